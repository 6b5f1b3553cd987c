//! Seals complete segments: writes their index files, outside of the write path.
//!
//! This is optional. Without an index file, the next start reads the whole segment.

use std::sync::Arc;

use super::{Entries, Entry, IndexedReader, IndexedSegment, SealedSummary, index_file};
use crate::error::IoFailure;
use crate::fs::{remove_if_there, sync_parent};
use crate::tail::LogTail;

/// A complete segment that needs an index file.
#[derive(Debug)]
pub(crate) struct SealJob {
    summary: SealedSummary,
    path: Arc<std::path::Path>,
    entries: Arc<Vec<Entry>>,
    truncations_before: u64,
    reader: IndexedReader,
}

impl SealJob {
    /// `None` if the segment is empty or already has its index file. `tail` must reach at least to the end of the
    /// segment.
    pub(crate) fn new(segment: &IndexedSegment, tail: &LogTail, reader: &IndexedReader) -> Option<Self> {
        let Entries::Memory(entries) = &segment.entries else { return None };
        if segment.count == 0 {
            return None;
        }
        let past = tail.base_through(segment.last(), segment.end, segment.timestamp);
        let (epochs, memberships) = tail.since(segment.header.first);
        let last = segment.last();
        let summary = SealedSummary {
            header: segment.header,
            count: segment.count,
            last: past.last,
            timestamp: segment.timestamp,
            end: segment.end,
            end_offset: segment.end_offset,
            epochs: epochs.iter().take_while(|start| start.first <= last).copied().collect(),
            memberships: memberships.iter().take_while(|batch| batch.index() <= last).cloned().collect(),
        };
        Some(Self {
            summary,
            path: Arc::clone(&segment.path),
            entries: Arc::clone(entries),
            truncations_before: segment.truncations_before,
            reader: reader.clone(),
        })
    }

    /// Writes the index file. A failure only makes the next start slower.
    pub(crate) fn run(self) {
        let path = Arc::clone(&self.path);
        if let Err(error) = self.write() {
            tracing::warn!(segment = %path.display(), %error, "cannot write the index file of a complete segment");
        }
    }

    fn write(self) -> Result<(), IoFailure> {
        let fs = self.reader.pool().fs();
        if !self.is_current(&self.reader.index().read()) {
            return Ok(());
        }
        let (file, sealed) = index_file::write(self.reader.pool(), &self.path, &self.summary, &self.entries)?;
        let naming = self.reader.hold_naming();
        if !self.is_current(&self.reader.index().read()) {
            return remove_if_there(fs, file.path());
        }
        file.rename(fs, sealed.path().to_owned())?;
        sync_parent(fs, sealed.path())?;
        let mut index = self.reader.index().write();
        let own = |segment: &&mut IndexedSegment| segment.header.salt == self.summary.header.salt;
        if let Some(segment) = index.segments.iter_mut().find(own) {
            segment.entries = Entries::File(Arc::new(sealed));
        }
        drop(index);
        drop(naming);
        Ok(())
    }

    /// Whether the segment still exists, is complete, and was not truncated since.
    fn is_current(&self, index: &super::Index) -> bool {
        let complete = index.segments.split_last().map_or(&[][..], |(_, complete)| complete);
        complete.iter().any(|segment| {
            segment.header.salt == self.summary.header.salt
                && segment.truncations_before == self.truncations_before
        })
    }
}
