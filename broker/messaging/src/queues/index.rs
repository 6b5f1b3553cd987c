//! The index of one queue. For each offset it has the log record, the timestamp and the tag of a message, in 16 bytes.
//! FIFO messages need 16 bytes more for their message groups.
//!
//! The index is divided into chunks, so that it can grow without copying all of it.
//!
//! Offsets have no gaps. Records and timestamps ascend with the offsets, because they belong to the record that added
//! the message to the queue.

use std::collections::VecDeque;
use std::sync::Arc;

use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::queues::chunk::{Chunk, Indexed};
use crate::queues::tags::{TagId, TagMatch, TagTable};
use crate::tables::{is_sparse, shrink_if_sparse, table_bytes};
use crate::types::QueueOffset;
use crate::types::message_group::MessageGroup;

/// The highest offset that clients support.
const MAX_OFFSET: u64 = i64::MAX as u64;
/// The pointers to a queue or chunk, and its item in a frozen state.
const OVERHEAD_BYTES: usize = 96;
/// An offset in the list of a message group. The list doubles when it grows.
const GROUPED_BYTES: usize = 16;
/// What the smallest list of offsets takes besides its first one.
const LIST_BYTES: usize = 16;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct QueueIndex {
    /// Shared with frozen states. A shared chunk is copied before it changes.
    chunks: Vec<Arc<Chunk>>,
    end: u64,
    /// The newest offset of each tag. It shows quickly that no new message matches a filter.
    newest_of_tag: foldhash::HashMap<TagId, u64>,
    /// The offsets of each message group, in ascending order.
    message_groups: foldhash::HashMap<MessageGroup, VecDeque<u64>>,
}

impl QueueIndex {
    /// An empty queue whose first message gets the offset `first`.
    pub(crate) fn beginning_at(first: u64) -> Self {
        Self { end: first, ..Self::default() }
    }

    /// The oldest offset kept.
    pub(crate) fn start(&self) -> u64 {
        self.chunks.first().map_or(self.end, |chunk| chunk.first())
    }

    /// The offset after the newest message.
    pub(crate) const fn end(&self) -> u64 {
        self.end
    }

    /// The estimated memory, in bytes.
    pub(crate) fn memory(&self) -> usize {
        let of_chunk = |chunk: &Arc<Chunk>| OVERHEAD_BYTES + chunk.memory() + chunk.grouped() * GROUPED_BYTES;
        let chunks: usize = self.chunks.iter().map(of_chunk).sum();
        // The next message copies the last chunk if a frozen state shares it.
        let copy = self.chunks.last().map_or(0, |chunk| chunk.memory());
        let message_groups = table_bytes(&self.message_groups) + self.message_groups.len() * LIST_BYTES;
        size_of::<Self>() + OVERHEAD_BYTES + chunks + copy + message_groups + table_bytes(&self.newest_of_tag)
    }

    /// Appends a message. `tags` must contain its tag.
    pub(crate) fn push(&mut self, message: Indexed, tags: &mut TagTable) -> QueueOffset {
        let offset = self.end;
        let tag = message.tag;
        match self.chunks.last_mut() {
            Some(chunk) if chunk.fits(&message) => Arc::make_mut(chunk).push(&message),
            _ => self.chunks.push(Arc::new(Chunk::new(offset, message))),
        }
        if tag != TagId::NONE && self.newest_of_tag.insert(tag, offset).is_none() {
            tags.hold(tag);
        }
        if let Some(message_group) = message.message_group {
            self.message_groups.entry(message_group).or_default().push_back(offset);
        }
        self.end = offset + 1;
        QueueOffset(offset)
    }

    /// Deletes the messages before `start`, and returns their number.
    pub(crate) fn trim_to(&mut self, start: u64, tags: &mut TagTable) -> u64 {
        let before = self.start();
        if start <= before {
            return 0;
        }
        self.trim_message_groups(start);
        self.chunks.drain(..self.chunks.partition_point(|chunk| chunk.end() <= start));
        if let Some(first) = self.chunks.first_mut()
            && first.first() < start
        {
            *first = Arc::new(first.tail(start));
        }
        for (tag, _) in self.newest_of_tag.extract_if(|_, newest| *newest < start) {
            tags.release(tag);
        }
        shrink_if_sparse(&mut self.newest_of_tag);
        shrink_if_sparse(&mut self.message_groups);
        start - before
    }

    fn trim_message_groups(&mut self, start: u64) {
        let deleted = self.chunks.iter().take_while(|chunk| chunk.first() < start);
        let deleted = deleted.flat_map(|chunk| chunk.message_groups_from(chunk.first()));
        for (_, message_group) in deleted.take_while(|(offset, _)| *offset < start) {
            if let Some(offsets) = self.message_groups.get_mut(&message_group) {
                offsets.pop_front();
                if offsets.is_empty() {
                    self.message_groups.remove(&message_group);
                } else if is_sparse(offsets.len(), offsets.capacity()) {
                    offsets.shrink_to_fit();
                }
            }
        }
    }

    /// The first message of the message group from `offset` on.
    pub(crate) fn next_in_message_group(&self, message_group: MessageGroup, offset: u64) -> Option<u64> {
        let offsets = self.message_groups.get(&message_group)?;
        offsets.get(offsets.partition_point(|other| *other < offset)).copied()
    }

    /// The offsets of all messages whose body is in `record`.
    pub(crate) fn offsets_of(&self, record: RecordId) -> Vec<u64> {
        let mut places: Vec<u64> = self.chunks.iter().flat_map(|chunk| chunk.moved_from(record)).collect();
        let own = self.first_after(record).checked_sub(1);
        let is_it = |offset: &u64| self.get(*offset).is_some_and(|message| message.body == record);
        places.extend(own.filter(is_it));
        places.sort_unstable();
        places.dedup();
        places
    }

    /// The number of messages of the message group from `from` to before `end`.
    pub(crate) fn count_in_message_group(&self, message_group: MessageGroup, from: u64, end: u64) -> u64 {
        let Some(offsets) = self.message_groups.get(&message_group) else { return 0 };
        let before = |end: u64| offsets.partition_point(|other| *other < end) as u64;
        before(end).saturating_sub(before(from))
    }

    /// The lowest batch that holds the body of a message from `offset` on.
    pub(crate) fn lowest_body(&self, offset: u64) -> Option<LogIndex> {
        let first = self.chunks.partition_point(|chunk| chunk.end() <= offset);
        let chunks = &self.chunks[first..];
        let moved = chunks.iter().filter_map(|chunk| chunk.lowest_moved(offset)).min();
        // These batches ascend with the offsets, so the first one is the lowest.
        let own = chunks.iter().find_map(|chunk| chunk.lowest_own(offset));
        moved.into_iter().chain(own).min()
    }

    /// Makes the message refer to its body in `to`. Returns false if the body was not in `from`.
    pub(crate) fn move_body(&mut self, offset: u64, from: RecordId, to: RecordId) -> bool {
        let chunk = self.chunk_of(offset).and_then(|at| self.chunks.get_mut(at));
        chunk.is_some_and(|chunk| Arc::make_mut(chunk).move_body(offset, from, to))
    }

    /// The messages whose bodies are in batches up to `through`, each with its offset.
    pub(crate) fn bodies_through(&self, through: LogIndex) -> impl Iterator<Item = (u64, RecordId)> + '_ {
        let chunks = self.chunks.iter().filter(move |chunk| {
            chunk.lowest_moved(0).is_some_and(|lowest| lowest <= through)
                || chunk.lowest_own(0).is_some_and(|lowest| lowest <= through)
        });
        chunks.flat_map(move |chunk| chunk.bodies_through(0, through))
    }

    pub(crate) fn get(&self, offset: u64) -> Option<Indexed> {
        self.chunks.get(self.chunk_of(offset)?)?.get(offset)
    }

    /// In order and without gaps.
    pub(crate) fn chunks(&self) -> &[Arc<Chunk>] {
        &self.chunks
    }

    /// Appends a chunk of a snapshot. Returns false if it does not follow the existing chunks.
    #[must_use]
    pub(crate) fn restore_chunk(&mut self, chunk: Chunk) -> bool {
        let newest = self.chunks.last().and_then(|last| last.newest());
        let follows = newest.is_none_or(|newest| {
            chunk.first() == self.end && chunk.oldest().is_some_and(|oldest| oldest.record >= newest.record)
        });
        if !follows || chunk.end() > MAX_OFFSET {
            return false;
        }
        let mut tags = chunk.tags_from(chunk.first()).peekable();
        while let Some((offset, tag)) = tags.next() {
            let again = tags.peek().is_some_and(|(_, next)| *next == tag);
            if tag != TagId::NONE && !again {
                self.newest_of_tag.insert(tag, offset);
            }
        }
        drop(tags);
        for (offset, message_group) in chunk.message_groups_from(chunk.first()) {
            self.message_groups.entry(message_group).or_default().push_back(offset);
        }
        self.end = chunk.end();
        self.chunks.push(Arc::new(chunk));
        true
    }

    /// Completes a queue of a snapshot. Returns false if `end` does not match its chunks.
    #[must_use]
    pub(crate) fn restore_end(&mut self, end: u64, tags: &mut TagTable) -> bool {
        if end > MAX_OFFSET || !self.chunks.is_empty() && self.end != end {
            return false;
        }
        self.end = end;
        self.newest_of_tag.keys().for_each(|tag| tags.hold(*tag));
        true
    }

    /// Whether a message from `offset` on may match the filter.
    pub(crate) fn has_match(&self, offset: u64, tags: &TagMatch) -> bool {
        match tags {
            TagMatch::All => offset < self.end,
            TagMatch::AnyOf(ids) => {
                ids.iter().any(|id| self.newest_of_tag.get(id).is_some_and(|newest| *newest >= offset))
            }
        }
    }

    /// Counts up to `most` messages from `offset` on that may match the filter. Examines only `reach` messages, but
    /// returns at least 1 if a later message may match.
    pub(crate) fn count_matches(&self, offset: u64, tags: &TagMatch, most: usize, reach: usize) -> usize {
        if most == 0 || !self.has_match(offset, tags) {
            return 0;
        }
        let offset = offset.max(self.start());
        if matches!(tags, TagMatch::All) {
            return usize::try_from(self.end - offset).unwrap_or(most).min(most);
        }
        let chunks = self.chunk_of(offset).map_or(&[][..], |first| &self.chunks[first..]);
        let near = chunks.iter().flat_map(|chunk| chunk.tags_from(offset)).take(reach);
        near.filter(|(_, tag)| tags.may_match(*tag)).take(most).count().max(1)
    }

    /// The first message from `offset` on that may match the filter.
    pub(crate) fn next_match(&self, offset: u64, tags: &TagMatch) -> Option<(u64, Indexed)> {
        if !self.has_match(offset, tags) {
            return None;
        }
        let offset = offset.max(self.start());
        self.chunks[self.chunk_of(offset)?..].iter().find_map(|chunk| {
            let (found, _) = chunk.tags_from(offset).find(|(_, tag)| tags.may_match(*tag))?;
            Some((found, chunk.get(found)?))
        })
    }

    /// The first offset that was added after `record`.
    pub(crate) fn first_after(&self, record: RecordId) -> u64 {
        self.partition_point(|message| message.record <= record)
    }

    /// The first offset that was added after `batch`.
    pub(crate) fn first_after_batch(&self, batch: LogIndex) -> u64 {
        self.first_after(RecordId { index: batch, slot: u32::MAX })
    }

    /// The first offset that was stored at or after `time`.
    pub(crate) fn first_stored_since(&self, time: Timestamp) -> u64 {
        self.partition_point(|message| message.stored_at < time)
    }

    /// The first offset for which `before` is false. It must be true for a leading part of the queue only.
    fn partition_point(&self, before: impl Fn(Indexed) -> bool) -> u64 {
        let starts_before = |chunk: &Arc<Chunk>| chunk.oldest().is_some_and(&before);
        let chunks = self.chunks.partition_point(starts_before);
        let Some(chunk) = chunks.checked_sub(1).and_then(|last| self.chunks.get(last)) else {
            return self.start();
        };
        chunk.partition_point(before)
    }

    fn chunk_of(&self, offset: u64) -> Option<usize> {
        if offset >= self.end {
            return None;
        }
        self.chunks.partition_point(|chunk| chunk.first() <= offset).checked_sub(1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::Filter;

    fn record(index: u64, slot: u32) -> RecordId {
        RecordId { index: LogIndex(index), slot }
    }

    /// The message at offset n is at log index 10 + n / 2, slot n % 2, with timestamp 1000 + n.
    fn filled(messages: u64, tag: impl Fn(u64) -> TagId) -> QueueIndex {
        let mut index = QueueIndex::default();
        for n in 0..messages {
            let message = Indexed::new(record(10 + n / 2, (n % 2) as u32), Timestamp(1000 + n), tag(n));
            let offset = index.push(message, &mut TagTable::default());
            assert_eq!(offset, QueueOffset(n));
        }
        index
    }

    #[test]
    fn finds_every_message_across_chunks() {
        let index = filled(5000, |_| TagId::NONE);
        assert_eq!((index.start(), index.end()), (0, 5000));
        for n in 0..5000 {
            let message = index.get(n).unwrap();
            assert_eq!(message.record, record(10 + n / 2, (n % 2) as u32));
            assert_eq!(message.stored_at, Timestamp(1000 + n));
            assert_eq!(index.first_after(message.record), n + 1);
            assert_eq!(index.first_stored_since(message.stored_at), n);
        }
        assert_eq!(index.get(5000), None);
        assert_eq!((index.first_after(record(0, 0)), index.first_stored_since(Timestamp(0))), (0, 0));
        assert_eq!(index.first_stored_since(Timestamp(10_000)), 5000);
    }

    #[test]
    fn large_gaps_between_indexes_and_times_are_stored_exactly() {
        let mut index = QueueIndex::default();
        let places =
            [(1, 0), (u64::from(u32::MAX) + 2, 5), (u64::from(u32::MAX) + 3, 1 << 40), (u64::MAX, u64::MAX)];
        for (at, time) in places {
            index.push(Indexed::new(record(at, 7), Timestamp(time), TagId::NONE), &mut TagTable::default());
        }
        for (offset, (at, time)) in places.into_iter().enumerate() {
            let message = index.get(offset as u64).unwrap();
            assert_eq!((message.record, message.stored_at), (record(at, 7), Timestamp(time)));
        }
    }

    #[test]
    fn an_empty_queue_has_no_messages() {
        let index = QueueIndex::default();
        assert_eq!((index.start(), index.end(), index.get(0)), (0, 0, None));
        assert_eq!((index.first_after(record(9, 9)), index.first_stored_since(Timestamp(9))), (0, 0));
        assert!(!index.has_match(0, &TagMatch::All) && index.next_match(0, &TagMatch::All).is_none());
    }

    #[test]
    fn matches_are_found_by_tag() {
        let mut table = TagTable::default();
        let rare = table.intern("rare").unwrap();
        let common = table.intern("common").unwrap();
        let index = filled(4000, |n| if n == 3000 { rare } else { common });
        let wanted = table.resolve(&Filter::Tags(vec!["rare".into()]));
        assert_eq!(index.next_match(0, &wanted).map(|(offset, _)| offset), Some(3000));
        assert_eq!(index.next_match(3000, &wanted).map(|(offset, _)| offset), Some(3000));
        assert!(!index.has_match(3001, &wanted) && index.next_match(3001, &wanted).is_none());
        assert!(index.has_match(3999, &TagMatch::All) && !index.has_match(4000, &TagMatch::All));
    }
}
