//! Reads big-endian fields, and never past the end of its input.

/// Why bytes of a client cannot be used. The text is the name of a field.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    #[error("{0} is truncated")]
    Truncated(&'static str),
    #[error("{0} is invalid")]
    Invalid(&'static str),
    #[error("{0} is missing")]
    Missing(&'static str),
    #[error("{field} is {found}, at most {max} is allowed")]
    TooLarge { field: &'static str, found: usize, max: usize },
    #[error("{part} is not the expected JSON: {problem}")]
    Json { part: &'static str, problem: String },
}

impl WireError {
    pub(crate) const fn at_most(field: &'static str, found: usize, max: usize) -> Result<usize, Self> {
        if found > max { Err(Self::TooLarge { field, found, max }) } else { Ok(found) }
    }

    pub(crate) fn json(part: &'static str, error: &serde_json::Error) -> Self {
        // The parser quotes the input, which may be long.
        Self::Json { part, problem: error.to_string().chars().take(200).collect() }
    }
}

pub(crate) struct WireReader<'a>(pub(crate) &'a [u8]);

impl<'a> WireReader<'a> {
    pub(crate) fn array<const N: usize>(&mut self, field: &'static str) -> Result<[u8; N], WireError> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or(WireError::Truncated(field))?;
        self.0 = rest;
        Ok(*bytes)
    }

    pub(crate) fn i32(&mut self, field: &'static str) -> Result<i32, WireError> {
        self.array(field).map(i32::from_be_bytes)
    }

    pub(crate) fn u64(&mut self, field: &'static str) -> Result<u64, WireError> {
        self.array(field).map(u64::from_be_bytes)
    }

    /// Bytes that follow their length, which takes `N` bytes.
    pub(crate) fn counted<const N: usize>(&mut self, field: &'static str) -> Result<&'a [u8], WireError> {
        let length = self.array::<N>(field)?.iter().fold(0, |sum, byte| sum << 8 | usize::from(*byte));
        let (bytes, rest) = self.0.split_at_checked(length).ok_or(WireError::Truncated(field))?;
        self.0 = rest;
        Ok(bytes)
    }

    /// As [`Self::counted`], for UTF-8.
    pub(crate) fn text<const N: usize>(&mut self, field: &'static str) -> Result<&'a str, WireError> {
        std::str::from_utf8(self.counted::<N>(field)?).map_err(|_| WireError::Invalid(field))
    }
}
