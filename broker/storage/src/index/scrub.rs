//! Scrubbing: verifies batches on the disk before they are needed.

use bytes::Bytes;
use mainstay_record::{LogIndex, LogPosition};

use super::reader::{IndexedReader, Limit, ReadPlan, damaged};
use super::{Entry, Index};
use crate::error::{Damage, ReadError};
use crate::fs::OpenFile;
use crate::segment::{HEADER_BLOCK, SegmentHeader, WriteHeader};

/// Result of scrubbing some batches.
#[derive(Debug)]
pub enum Scrubbed {
    /// All batches are intact.
    Intact {
        /// Where to continue; `None` at the end of the written batches.
        next: Option<LogIndex>,
        /// Bytes that were read.
        bytes: u64,
    },
    /// The batch `index` or the header before it is damaged. [`crate::Log::repair`] can repair it.
    Damaged { index: LogIndex, error: ReadError },
}

impl IndexedReader {
    /// Reads batches from the disk, from `from` on and about `max_bytes` of one segment, together with all headers that
    /// recovery needs.
    pub(crate) fn scrub(&self, from: LogIndex, max_bytes: usize) -> Result<Scrubbed, ReadError> {
        let (before, last) = {
            let index = self.index().read();
            if from > index.last() {
                return Ok(Scrubbed::Intact { next: None, bytes: 0 });
            }
            (index.before(from), index.last())
        };
        // The previous batch tells where a write header before this one would start.
        let limit = Limit { at_least: 2, batches: u64::MAX, bytes: max_bytes };
        let found = self.with_entries(before, limit, |plan, entries| {
            let entries_from = if before == from { entries } else { &entries[1..] };
            let end = match (before == from, entries.first()) {
                (false, Some(previous)) => previous.end_offset(),
                _ => HEADER_BLOCK,
            };
            let file = self.file(plan)?;
            if let Some(found) = plan.scrub(&file, from, end, entries_from)? {
                return Ok(found);
            }
            let next = LogIndex(from.0 + entries_from.len() as u64);
            let bytes = entries_from.last().map_or(0, |last| last.end_offset() - end);
            Ok(Scrubbed::Intact { next: (next <= last).then_some(next), bytes })
        });
        match found {
            // Neither the index file nor the segment tells where the batch lies.
            Err(error @ ReadError::Damaged { .. }) => Ok(Scrubbed::Damaged { index: from, error }),
            found => found,
        }
    }
}

impl Index {
    /// The batch before `from` in the same segment, or `from` if it is the first.
    fn before(&self, from: LogIndex) -> LogIndex {
        let first = self.find(from).map_or(from, |segment| segment.header.first);
        from.prev().max(first)
    }
}

impl ReadPlan {
    /// Checks the entries from batch `from` on. `end` is the file offset after the previous batch.
    fn scrub(
        &self,
        file: &OpenFile,
        from: LogIndex,
        mut end: u64,
        entries: &[Entry],
    ) -> Result<Option<Scrubbed>, ReadError> {
        let found =
            |index, offset, what| Ok(Some(Scrubbed::Damaged { index, error: damaged(file, offset, what) }));
        if from == self.header.first && SegmentHeader::read_any(file)? != Some(self.header) {
            return found(from, 0, Damage::SegmentHeader);
        }
        let start = end;
        let length = entries.last().map_or(0, |last| last.end_offset() - start);
        let bytes = Bytes::from(file.read(start, length as usize)?);
        for (entry, index) in entries.iter().zip((from.0..).map(LogIndex)) {
            let within = (u64::from(entry.offset) - start) as usize;
            if u64::from(entry.offset) != end {
                let position = LogPosition(self.header.base.0 + u64::from(entry.position));
                let write = WriteHeader::decode(&bytes[(end - start) as usize..], self.header.salt);
                if write.is_none_or(|write| write.position != position) {
                    return found(index, end, Damage::WriteHeader);
                }
            }
            if let Err(what) = self.decode(&bytes.slice(within..within + entry.length as usize), entry, index)
            {
                return found(index, entry.offset.into(), what);
            }
            end = entry.end_offset();
        }
        Ok(None)
    }
}
