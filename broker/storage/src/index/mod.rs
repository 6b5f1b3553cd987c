//! The index: where each batch lies in its segment, and how it is read from there.
//!
//! The entries of the newest segment are in memory. Those of complete segments are in index files, so they take no
//! memory. Readers hold the lock only to look up segments and read the disk without it. If segments were truncated or
//! removed in the meantime, they start over.

mod index_file;
mod pool;
mod reader;
mod scrub;
mod seal;

use std::path::Path;
use std::sync::Arc;

use mainstay_record::{LogIndex, LogPosition, Timestamp};

use crate::fs::OpenFile;
use crate::segment::{HEADER_BLOCK, SegmentHeader};
use crate::tail::EpochStart;

pub(crate) use index_file::{SealedIndex, SealedSummary, read as read_sealed};
pub(crate) use reader::IndexedReader;
pub use scrub::Scrubbed;
pub(crate) use seal::SealJob;

/// The place of a batch in its segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Entry {
    /// File offset.
    pub(crate) offset: u32,
    pub(crate) length: u32,
    /// Log position relative to the segment's base.
    pub(crate) position: u32,
}

impl Entry {
    pub(crate) const fn end_offset(&self) -> u64 {
        self.offset as u64 + self.length as u64
    }

    /// Log position after the batch.
    pub(crate) const fn end_position(&self, base: LogPosition) -> LogPosition {
        LogPosition(base.0 + self.position as u64 + self.length as u64)
    }
}

/// Where the entries of a segment are kept.
#[derive(Debug, Clone)]
pub(crate) enum Entries {
    /// Shared only with the job that writes the index file.
    Memory(Arc<Vec<Entry>>),
    File(Arc<SealedIndex>),
}

#[derive(Debug)]
pub(crate) struct IndexedSegment {
    pub(crate) path: Arc<Path>,
    /// Kept open for the newest segment only.
    pub(crate) file: Option<OpenFile>,
    pub(crate) header: SegmentHeader,
    pub(crate) entries: Entries,
    pub(crate) count: u64,
    pub(crate) end: LogPosition,
    /// File offset after the last batch.
    pub(crate) end_offset: u64,
    /// Timestamp of the last batch.
    pub(crate) timestamp: Timestamp,
    /// How many truncations the log had seen when this segment became the newest. With another number, an index file
    /// made for the segment no longer applies.
    pub(crate) truncations_before: u64,
}

impl IndexedSegment {
    /// A segment without batches.
    pub(crate) fn empty(file: OpenFile, header: SegmentHeader, timestamp: Timestamp) -> Self {
        Self {
            path: file.path().into(),
            file: Some(file),
            header,
            entries: Entries::Memory(Arc::default()),
            count: 0,
            end: header.base,
            end_offset: HEADER_BLOCK,
            timestamp,
            truncations_before: 0,
        }
    }

    /// Index of the last batch, or of the one before the segment if it is empty.
    pub(crate) const fn last(&self) -> LogIndex {
        LogIndex(self.header.first.0 + self.count - 1)
    }

    pub(crate) const fn info(&self) -> SegmentInfo {
        SegmentInfo {
            first: self.header.first,
            last: self.last(),
            bytes: self.end.0 - self.header.base.0,
            file_bytes: self.header.capacity,
            newest: self.timestamp,
        }
    }

    /// Adds batches after the last one.
    pub(crate) fn extend(&mut self, added: impl IntoIterator<Item = Entry>, timestamp: Timestamp) {
        let Entries::Memory(entries) = &mut self.entries else { return };
        let entries = Arc::make_mut(entries);
        entries.extend(added);
        self.count = entries.len() as u64;
        self.timestamp = timestamp;
        if let Some(last) = entries.last() {
            self.end = last.end_position(self.header.base);
            self.end_offset = last.end_offset();
        }
    }
}

/// A segment of the log, for deciding what may be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SegmentInfo {
    pub first: LogIndex,
    /// One less than `first` if the segment has no batch yet.
    pub last: LogIndex,
    /// Bytes of the batches.
    pub bytes: u64,
    /// Length of the file, which never changes.
    pub file_bytes: u64,
    /// Timestamp of the last batch, or of the one before the segment if it is empty.
    pub newest: Timestamp,
}

#[derive(Debug, Default)]
pub(crate) struct Index {
    segments: Vec<IndexedSegment>,
    /// The epoch that each batch must have. A batch of another epoch is left from an older write, and means that the
    /// disk has lost the newer one.
    epochs: Vec<EpochStart>,
    /// Counts truncations and removals of segments, so that readers notice when their plan is outdated.
    changes: u64,
    truncations: u64,
}

impl Index {
    /// Adds the newest segment. The previous one is complete from then on.
    pub(crate) fn begin_segment(&mut self, mut segment: IndexedSegment) {
        if let Some(complete) = self.segments.last_mut() {
            complete.file = None;
        }
        segment.truncations_before = self.truncations;
        self.segments.push(segment);
    }

    /// Adds batches to the newest segment.
    pub(crate) fn extend(&mut self, entries: impl IntoIterator<Item = Entry>, timestamp: Timestamp) {
        if let Some(segment) = self.segments.last_mut() {
            segment.extend(entries, timestamp);
        }
    }

    pub(crate) fn set_epochs(&mut self, epochs: &[EpochStart]) {
        self.epochs = epochs.to_vec();
    }

    /// Adds the epochs that are new in `epochs`, which starts with those already known.
    pub(crate) fn learn_epochs(&mut self, epochs: &[EpochStart]) {
        self.epochs.extend_from_slice(epochs.get(self.epochs.len()..).unwrap_or_default());
    }

    /// The epoch of the batch at `from`, and all epochs that begin after it through `through`.
    fn epochs_of(&self, from: LogIndex, through: LogIndex) -> Vec<EpochStart> {
        let start = self.epochs.partition_point(|start| start.first <= from).saturating_sub(1);
        self.epochs[start..].iter().take_while(|start| start.first <= through).copied().collect()
    }

    pub(crate) fn segments(&self) -> &[IndexedSegment] {
        &self.segments
    }

    pub(crate) fn first(&self) -> LogIndex {
        self.segments.first().map_or(LogIndex(1), |segment| segment.header.first)
    }

    pub(crate) fn last(&self) -> LogIndex {
        self.segments.last().map_or(LogIndex::ZERO, IndexedSegment::last)
    }

    pub(crate) fn list(&self) -> Vec<SegmentInfo> {
        self.segments.iter().map(IndexedSegment::info).collect()
    }

    /// The segment that holds a batch.
    fn find(&self, index: LogIndex) -> Option<&IndexedSegment> {
        let after = self.segments.partition_point(|segment| segment.header.first <= index);
        self.segments.get(after.checked_sub(1)?).filter(|segment| index <= segment.last())
    }

    /// How many of the oldest segments are complete and hold only batches at or before `through`.
    pub(crate) fn removable(&self, through: LogIndex) -> usize {
        let complete = self.segments.split_last().map_or(&[][..], |(_, complete)| complete);
        complete.partition_point(|segment| segment.last() <= through)
    }

    /// Removes the oldest `count` segments.
    pub(crate) fn remove_oldest(&mut self, count: usize) -> Vec<IndexedSegment> {
        self.changes += 1;
        self.segments.drain(..count).collect()
    }

    /// Removes all segments.
    pub(crate) fn clear(&mut self) -> Vec<IndexedSegment> {
        self.truncations += 1;
        self.remove_oldest(self.segments.len())
    }

    /// Removes the segments after the one that begins at `base`. That one becomes the newest, with `entries`, of which
    /// the last has `timestamp`. Returns the removed segments and the former state of the truncated one, oldest first.
    pub(crate) fn truncate(
        &mut self,
        base: LogPosition,
        file: &OpenFile,
        entries: Vec<Entry>,
        timestamp: Timestamp,
    ) -> Vec<IndexedSegment> {
        self.changes += 1;
        self.truncations += 1;
        let keep = self.segments.partition_point(|segment| segment.header.base < base);
        let removed = self.segments.split_off(keep);
        if let Some(last) = removed.first() {
            let mut kept = IndexedSegment::empty(file.clone(), last.header, timestamp);
            kept.extend(entries, timestamp);
            kept.truncations_before = self.truncations;
            self.segments.push(kept);
        }
        removed
    }
}
