//! The named fields of a header (`extFields`). All names and values share one allocation.

use std::fmt::{Display, Write};
use std::str::FromStr;

use crate::WireError;

/// Decoders refuse a header with more fields. Clients send about 20.
pub(crate) const MAX_FIELDS: usize = 128;

/// Names and values, all as text. Of several fields with one name, the first counts.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Fields {
    text: String,
    /// Where each name and its value end in `text`.
    ends: Vec<(usize, usize)>,
}

impl Fields {
    pub(crate) fn with_capacity(bytes: usize) -> Self {
        Self { text: String::with_capacity(bytes), ends: Vec::with_capacity(16) }
    }

    pub fn push(&mut self, name: &str, value: impl Display) {
        self.text.push_str(name);
        let name_end = self.text.len();
        // Writing to a String does not fail.
        let _ = write!(self.text, "{value}");
        self.ends.push((name_end, self.text.len()));
    }

    /// The length of all names and values.
    pub const fn text_bytes(&self) -> usize {
        self.text.len()
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&str, &str)> {
        let mut next = 0;
        self.ends.iter().map(move |&(middle, end)| {
            (&self.text[std::mem::replace(&mut next, end)..middle], &self.text[middle..end])
        })
    }

    /// `None` for an empty value as well: some clients send that for a field which is not set.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.iter()
            .find(|(other, _)| *other == name)
            .map(|(_, value)| value)
            .filter(|value| !value.is_empty())
    }

    /// # Errors
    /// When the field is missing.
    pub fn text(&self, name: &'static str) -> Result<&str, WireError> {
        self.get(name).ok_or(WireError::Missing(name))
    }

    /// # Errors
    /// When the value is not a `T`.
    pub fn optional<T: FromStr>(&self, name: &'static str) -> Result<Option<T>, WireError> {
        self.get(name).map(|text| text.parse().map_err(|_| WireError::Invalid(name))).transpose()
    }

    /// # Errors
    /// When the field is missing, or its value is not a `T`.
    pub fn required<T: FromStr>(&self, name: &'static str) -> Result<T, WireError> {
        self.optional(name)?.ok_or(WireError::Missing(name))
    }

    pub fn is_true(&self, name: &str) -> bool {
        self.get(name) == Some("true")
    }
}
