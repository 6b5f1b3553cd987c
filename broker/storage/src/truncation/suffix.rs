//! Truncation of the log's tail.
//!
//! The order of the steps makes it atomic for recovery:
//! 1. A tail that is to be kept for people is copied into quarantine files.
//! 2. The checkpoint records durably what is to be removed.
//! 3. Newer segments and the index file of the segment that becomes the newest are removed, and the rest of that
//!    segment is overwritten with zeros.
//! 4. The checkpoint records that the truncation is complete.
//!
//! Nothing is appended before that, so no byte of the old tail can ever be taken for a part of the log again.

use std::path::{Path, PathBuf};

use mainstay_planted::{Fault, planted};
use mainstay_record::{LogIndex, LogPosition, TailFate, Timestamp};

use super::QuarantineFile;
use crate::core::{ActiveSegment, LogCore};
use crate::error::{IoFailure, LogError, ReadError};
use crate::fs::{FileSystem, OpenFile, ensure_room, remove_if_there, sync_parent};
use crate::index::{Entry, IndexedSegment};
use crate::recovery::{Checkpoint, PendingTruncation};
use crate::segment::{HEADER_BLOCK, SegmentHeader, index_path};

/// The place after the last batch that is kept.
#[derive(Debug)]
struct TruncationPoint {
    /// The segment that becomes the newest.
    file: OpenFile,
    header: SegmentHeader,
    /// File offset in that segment.
    offset: u64,
    end: LogPosition,
    timestamp: Timestamp,
    /// The batches that remain in that segment.
    entries: Vec<Entry>,
}

impl LogCore {
    pub(crate) fn truncate_suffix(&mut self, keep: LogIndex, fate: TailFate) -> Result<(), LogError> {
        let last = self.tail.last();
        if keep == last.index {
            return Ok(());
        }
        if keep > last.index {
            return Err(LogError::TruncateBeyondEnd { keep, last });
        }
        let base = self.tail.base();
        if keep < base.index {
            return Err(LogError::TruncateBelowBase { keep, base });
        }
        let point = self.truncation_point(keep)?;
        if fate == TailFate::Quarantine {
            self.quarantine_tail(keep, point.end)?;
        }
        let truncation = PendingTruncation { segment: point.header.base, offset: point.offset };
        let durable = point.end.min(self.checkpoint.current().durable);
        if !planted(Fault::SkipTruncationCheckpoint) {
            let intent = Checkpoint { truncation: Some(truncation), ..self.checkpoint_at(durable) };
            self.checkpoint.store(intent)?;
        }

        let removed = self.remove_from_index(&point);
        remove_tail(&*self.fs, &removed.newer, &point.file, point.offset, removed.end)?;

        self.tail.truncate(keep, point.end);
        self.reader.index().write().set_epochs(self.tail.epochs());
        self.active = ActiveSegment { file: point.file, header: point.header, offset: point.offset };
        // The fdatasync of the zeros covered the rest of this segment, and older segments were synced when they became
        // complete.
        self.dirty = false;
        self.checkpoint.store(self.checkpoint_at(point.end))?;
        self.counters.truncations += 1;
        Ok(())
    }

    /// Copies all batches after `keep`, which ends at `end`, into quarantine files, durably.
    fn quarantine_tail(&mut self, keep: LogIndex, end: LogPosition) -> Result<(), LogError> {
        // A copy that cannot fit would use up the space of all other files until it fails.
        ensure_room(&*self.fs, &self.quarantine_folder, self.tail.end().0 - end.0)
            .map_err(LogError::NoSpace)?;
        let (fs, last) = (&*self.fs, self.tail.last().index);
        for file in QuarantineFile::write(fs, &self.quarantine_folder, self.group, &self.reader, keep, last)?
        {
            self.quarantined.retain(|other| other.path != file.path);
            self.quarantined.push(file);
        }
        Ok(())
    }

    /// Copies all batches after `keep` into quarantine files, without truncating the log there.
    pub(super) fn copy_tail_to_quarantine(&mut self, keep: LogIndex) -> Result<(), LogError> {
        let end = self.truncation_point(keep)?.end;
        self.quarantine_tail(keep, end)
    }

    fn truncation_point(&self, keep: LogIndex) -> Result<TruncationPoint, ReadError> {
        if keep == self.tail.base().index {
            return self.truncation_point_at_base();
        }
        let (file, header, entry) = self.reader.entry(keep)?;
        let timestamp = self.reader.read(keep, keep, 0)?.first().map(|batch| batch.header().timestamp);
        Ok(TruncationPoint {
            file,
            header,
            offset: entry.end_offset(),
            end: entry.end_position(header.base),
            timestamp: timestamp.unwrap_or_default(),
            entries: self.reader.entries_through(keep)?,
        })
    }

    fn truncation_point_at_base(&self) -> Result<TruncationPoint, ReadError> {
        let oldest = self.reader.index().read().segments().first().map(|oldest| {
            let file = oldest.file.clone();
            (oldest.path.to_path_buf(), file, oldest.header)
        });
        let (path, file, header) = oldest.ok_or(ReadError::NotFound {
            index: self.tail.base().index,
            first: self.tail.base().index.next(),
            last: self.tail.last().index,
        })?;
        let file = file.map_or_else(|| OpenFile::open(&*self.fs, path), Ok)?;
        Ok(TruncationPoint {
            file,
            header,
            offset: HEADER_BLOCK,
            end: header.base,
            timestamp: self.base.timestamp,
            entries: Vec::new(),
        })
    }

    /// Removes the tail from the index. From then on no reader finds it, and no index file for it appears.
    fn remove_from_index(&self, point: &TruncationPoint) -> RemovedTail {
        let naming = self.reader.hold_naming();
        let entries = point.entries.clone();
        let mut index = self.reader.index().write();
        let removed = index.truncate(point.header.base, &point.file, entries, point.timestamp);
        drop(index);
        drop(naming);
        self.reader.close(&removed);
        RemovedTail {
            newer: removed.iter().skip(1).rev().map(|segment| segment.path.to_path_buf()).collect(),
            end: removed.first().map_or(HEADER_BLOCK, |segment: &IndexedSegment| segment.end_offset),
        }
    }
}

#[derive(Debug)]
struct RemovedTail {
    /// Segments that are removed whole, newest first.
    newer: Vec<PathBuf>,
    /// File offset after the last batch that was written to the segment that remains.
    end: u64,
}

/// Removes the segments `newer`, newest first, and the index file of `file`, and overwrites `file` from `offset` to
/// `end` with zeros. All of it is durable afterwards.
pub(crate) fn remove_tail(
    fs: &dyn FileSystem,
    newer: &[PathBuf],
    file: &OpenFile,
    offset: u64,
    end: u64,
) -> Result<(), IoFailure> {
    for path in newer {
        remove_segment(fs, path)?;
    }
    remove_if_there(fs, &index_path(file.path()))?;
    sync_parent(fs, file.path())?;
    file.write_zeros(offset, end)
}

/// Removes a segment and its index file. The caller syncs the folder.
pub(super) fn remove_segment(fs: &dyn FileSystem, path: &Path) -> Result<(), IoFailure> {
    remove_if_there(fs, path)?;
    remove_if_there(fs, &index_path(path))
}
