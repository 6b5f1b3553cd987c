//! The tags of one topic. Each tag has a number, which queue indexes store. A tag filter can thus compare numbers
//! exactly, without reading messages.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::command::Filter;
use crate::tables::{shrink_if_sparse, table_bytes};

/// Maximum number of different tags of one topic.
pub const MAX_TAGS: usize = 1 << 20;
/// Maximum size of all different tags of one topic, in bytes.
pub const MAX_TAG_BYTES: usize = 64 * 1024 * 1024;

/// Number of a tag within its topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct TagId(u32);

impl TagId {
    /// No tag. No filter matches it.
    pub(crate) const NONE: Self = Self(0);
    /// A tag that did not fit into the table. Only the message contains its text.
    pub(crate) const UNLISTED: Self = Self(u32::MAX);

    pub(crate) const fn get(self) -> u32 {
        self.0
    }

    pub(crate) const fn from_raw(raw: u32) -> Self {
        Self(raw)
    }

    const fn position(self) -> Option<usize> {
        (self.0 as usize).checked_sub(1)
    }
}

/// The texts of consecutive tag numbers. `None` is a free number.
pub(crate) type TagTexts = Vec<Option<Arc<str>>>;

/// Texts per part.
const PART_TEXTS: usize = 1024;
/// The memory of a tag number besides its text: its place in the parts, a copy of that, its holders, and the header of
/// the text.
const NUMBER_BYTES: usize = 72;

/// The tags of all messages kept. When the last message with a tag is deleted, its number becomes free.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct TagTable {
    ids: foldhash::HashMap<Arc<str>, TagId>,
    /// All texts by number, starting at 1. The last number is never free. A part is copied before it changes while a
    /// frozen state shares it.
    parts: Vec<Arc<TagTexts>>,
    /// By number: how many queues contain the tag, plus the number of delayed and half messages with it.
    holders: Vec<u32>,
    free: BTreeSet<TagId>,
    bytes: usize,
    /// Like `holders`, for [`TagId::UNLISTED`].
    unlisted: u32,
}

impl TagTable {
    /// The number of `tag`. A new tag gets the lowest free number, and the caller must hold it. `None` if the table is
    /// full.
    pub(crate) fn intern(&mut self, tag: &str) -> Option<TagId> {
        if let Some(id) = self.ids.get(tag) {
            return Some(*id);
        }
        if self.ids.len() >= MAX_TAGS || self.bytes + tag.len() > MAX_TAG_BYTES {
            return None;
        }
        let text: Arc<str> = tag.into();
        let id = match self.free.pop_first() {
            Some(id) => {
                if let Some(slot) = self.slot(id) {
                    *slot = Some(text.clone());
                }
                id
            }
            None => self.append(Some(text.clone())),
        };
        self.bytes += tag.len();
        self.ids.insert(text, id);
        Some(id)
    }

    /// Adds the next tag of a snapshot. Returns false if it exists or the table is full.
    #[must_use]
    pub(crate) fn restore(&mut self, tag: &str) -> bool {
        let text: Arc<str> = tag.into();
        let fits = self.holders.len() < MAX_TAGS && self.bytes + tag.len() <= MAX_TAG_BYTES;
        if !fits || self.ids.contains_key(tag) {
            return false;
        }
        let id = self.append(Some(text.clone()));
        self.bytes += tag.len();
        self.ids.insert(text, id);
        true
    }

    /// Adds a free number of a snapshot. Returns false if there are too many.
    #[must_use]
    pub(crate) fn restore_free(&mut self) -> bool {
        if self.holders.len() >= MAX_TAGS {
            return false;
        }
        let id = self.append(None);
        self.free.insert(id);
        true
    }

    /// Whether every number is either free or held, and the last one is held.
    pub(crate) fn is_complete(&self) -> bool {
        let unused = self.holders.iter().filter(|holders| **holders == 0).count();
        unused == self.free.len() && self.holders.last().is_none_or(|holders| *holders > 0)
    }

    pub(crate) fn text(&self, id: TagId) -> Option<Arc<str>> {
        let at = id.position()?;
        self.parts.get(at / PART_TEXTS)?.get(at % PART_TEXTS)?.clone()
    }

    /// Whether the table lacks tags of some messages.
    pub(crate) const fn has_unlisted(&self) -> bool {
        self.unlisted > 0
    }

    pub(crate) fn knows(&self, id: TagId) -> bool {
        id == TagId::UNLISTED
            || id.position().is_some_and(|at| at < self.holders.len()) && !self.free.contains(&id)
    }

    /// Adds a reference: a queue that now contains the tag, or a delayed or half message.
    pub(crate) fn hold(&mut self, id: TagId) {
        if id == TagId::UNLISTED {
            self.unlisted += 1;
        }
        if let Some(holders) = id.position().and_then(|at| self.holders.get_mut(at)) {
            *holders += 1;
        }
    }

    /// Removes a reference. The number becomes free when there are none left.
    pub(crate) fn release(&mut self, id: TagId) {
        if id == TagId::UNLISTED {
            self.unlisted = self.unlisted.saturating_sub(1);
        }
        let Some(holders) = id.position().and_then(|at| self.holders.get_mut(at)) else { return };
        *holders = holders.saturating_sub(1);
        if *holders > 0 {
            return;
        }
        if let Some(text) = self.slot(id).and_then(Option::take) {
            self.ids.remove(&text);
            shrink_if_sparse(&mut self.ids);
            self.bytes -= text.len();
            self.free.insert(id);
        }
        self.remove_trailing_free_numbers();
    }

    /// Free numbers at the end are removed, so that tables with the same tags are equal.
    fn remove_trailing_free_numbers(&mut self) {
        while let Some(part) = self.parts.last_mut()
            && part.last().is_some_and(Option::is_none)
        {
            Arc::make_mut(part).pop();
            if part.is_empty() {
                self.parts.pop();
            }
            self.free.pop_last();
            self.holders.pop();
        }
    }

    /// The estimated memory, in bytes. The allocator rounds texts up by as much as a quarter.
    pub(crate) fn memory(&self) -> usize {
        self.bytes + self.bytes / 4 + self.holders.len() * NUMBER_BYTES + table_bytes(&self.ids)
    }

    pub(crate) fn parts(&self) -> &[Arc<TagTexts>] {
        &self.parts
    }

    fn append(&mut self, text: Option<Arc<str>>) -> TagId {
        match self.parts.last_mut() {
            Some(part) if part.len() < PART_TEXTS => Arc::make_mut(part).push(text),
            _ => self.parts.push(Arc::new(vec![text])),
        }
        self.holders.push(0);
        TagId(self.holders.len() as u32)
    }

    fn slot(&mut self, id: TagId) -> Option<&mut Option<Arc<str>>> {
        let at = id.position()?;
        Arc::make_mut(self.parts.get_mut(at / PART_TEXTS)?).get_mut(at % PART_TEXTS)
    }

    /// Resolves the filter to tag numbers. Tags that no message has are omitted.
    pub(crate) fn resolve(&self, filter: &Filter) -> TagMatch {
        match filter {
            // The results of the evaluation are checked separately.
            Filter::All | Filter::Evaluated(_) => TagMatch::All,
            Filter::Tags(tags) => {
                let mut ids: Vec<TagId> =
                    tags.iter().filter_map(|tag| self.ids.get(tag.as_str()).copied()).collect();
                ids.sort_unstable();
                // Messages with unlisted tags may match as well. The leader has to read them.
                ids.extend(self.has_unlisted().then_some(TagId::UNLISTED));
                TagMatch::AnyOf(ids)
            }
        }
    }
}

/// A filter with the tag numbers of one topic.
#[derive(Debug)]
pub(crate) enum TagMatch {
    All,
    /// Sorted.
    AnyOf(Vec<TagId>),
}

impl TagMatch {
    /// Whether a message with this tag matches. `None` for an unlisted tag, because only the message contains its text.
    pub(crate) fn matches(&self, tag: TagId) -> Option<bool> {
        match self {
            Self::All => Some(true),
            Self::AnyOf(_) if tag == TagId::UNLISTED => None,
            Self::AnyOf(ids) => Some(ids.binary_search(&tag).is_ok()),
        }
    }

    pub(crate) fn may_match(&self, tag: TagId) -> bool {
        self.matches(tag).unwrap_or(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_keeps_its_number_and_filters_compare_numbers() {
        let mut table = TagTable::default();
        let a = table.intern("a").unwrap();
        let b = table.intern("b").unwrap();
        assert_ne!(a, b);
        assert_eq!(table.intern("a"), Some(a));
        let filter = table.resolve(&Filter::Tags(vec!["b".into(), "unseen".into()]));
        assert!(filter.may_match(b) && !filter.may_match(a) && !filter.may_match(TagId::NONE));
        assert!(table.resolve(&Filter::All).may_match(TagId::NONE));
    }

    #[test]
    fn a_full_table_accepts_only_known_tags() {
        let mut table = TagTable::default();
        let tag = |n: usize| format!("{n:032768}");
        let fits = MAX_TAG_BYTES / 32768;
        for n in 0..fits {
            assert!(table.intern(&tag(n)).is_some());
        }
        assert_eq!(table.intern("x"), None);
        assert!(table.intern(&tag(0)).is_some());
    }

    fn table(texts: &[&str]) -> TagTable {
        let mut table = TagTable::default();
        for text in texts {
            let id = table.intern(text).unwrap();
            table.hold(id);
        }
        table
    }

    #[test]
    fn the_number_of_a_released_tag_is_reused() {
        let mut table = table(&["a", "b", "c"]);
        let [a, b, c] = [1, 2, 3].map(TagId);
        table.hold(a);
        table.release(a);
        assert!(table.knows(a) && table.is_complete());
        table.release(a);
        assert!(!table.knows(a) && table.knows(b) && table.is_complete());
        assert!(!table.resolve(&Filter::Tags(vec!["a".into()])).may_match(a));
        assert_eq!(table.intern("d"), Some(a));
        assert!(table.resolve(&Filter::Tags(vec!["d".into()])).may_match(a));
        table.hold(a);
        table.release(b);
        table.release(c);
        assert_eq!(table, self::table(&["d"]), "the released tags left no trace");
        assert_eq!(table.intern("e"), Some(b));
    }

    #[test]
    fn released_tags_make_room_in_a_full_table() {
        let mut table = TagTable::default();
        let half = MAX_TAG_BYTES / 2;
        let ids = ["x", "y"].map(|text| table.intern(&text.repeat(half)).unwrap());
        ids.into_iter().for_each(|id| table.hold(id));
        assert_eq!(table.intern("z"), None);
        table.release(ids[0]);
        assert_eq!(table.intern("z"), Some(ids[0]));
        assert!(table.intern(&"x".repeat(half - 1)).is_some());
    }

    #[test]
    fn tags_of_many_parts_can_be_released_in_any_order() {
        let texts: Vec<String> = (0..5000).map(|n| n.to_string()).collect();
        let mut table = table(&texts.iter().map(String::as_str).collect::<Vec<_>>());
        let frozen = table.parts().to_vec();
        for n in 0..5000u32 {
            table.release(TagId((n * 7919) % 5000 + 1));
            assert!(table.is_complete());
        }
        assert_eq!(table, TagTable::default());
        let kept = frozen.iter().flat_map(|part| part.iter()).filter(|text| text.is_some()).count();
        assert_eq!(kept, 5000, "shared parts do not change");
    }
}
