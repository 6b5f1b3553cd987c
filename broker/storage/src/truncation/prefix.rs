//! Truncation of the log's prefix, and resetting the log to a new start.
//!
//! The new base is durable before anything is removed. If that is interrupted, the remaining files are removed when the
//! log is opened: all segments before the base, or all segments of a log that was being reset.

use std::path::{Path, PathBuf};

use mainstay_planted::{Fault, planted};
use mainstay_record::{GroupId, LogIndex};

use super::suffix::remove_segment;
use crate::core::{LogCore, first_segment};
use crate::error::{IoContext, IoFailure, LogError, is_full};
use crate::fs::FileSystem;
use crate::recovery::{Checkpoint, CheckpointFile, LogBase, StoredBase, list_segments};
use crate::segment::segment_path;

impl LogCore {
    pub(crate) fn remove_oldest_segments(&mut self, through: LogIndex) -> Result<(), LogError> {
        let found = {
            let index = self.reader.index().read();
            let count = index.removable(through);
            let newest = count.checked_sub(1).map(|at| &index.segments()[at]);
            newest.map(|s| (count, self.tail.base_through(s.last(), s.end, s.timestamp)))
        };
        let Some((count, base)) = found else { return Ok(()) };
        // Messages may have been copied forward from these segments, and the copies must survive a power failure.
        self.sync_written()?;
        let stored = StoredBase { base, resetting: false };
        let result = match planted(Fault::LeaveLogStartUnstored) {
            true => Ok(()),
            false => stored.store(&*self.fs, &self.folder, self.group),
        };
        match result {
            // Nothing was removed yet and no written batch is in doubt, so the log can go on.
            Err(error) if is_full(&error) => {
                tracing::warn!(%error, "no disk space to store the new log start offset; the oldest segments stay");
                return Ok(());
            }
            result => result?,
        }
        self.tail.truncate_prefix(&stored.base);
        self.base = stored.base;
        let removed = self.reader.index().write().remove_oldest(count);
        self.reader.close(&removed);
        self.housekeeping.retire(removed.iter().map(|segment| segment.path.to_path_buf()).collect());
        Ok(())
    }

    pub(crate) fn reset_to(
        &mut self,
        base: LogBase,
        quarantine_after: Option<LogIndex>,
    ) -> Result<(), LogError> {
        if !base.is_consistent() {
            return Err(LogError::InconsistentBase { last: base.last });
        }
        if let Some(after) = quarantine_after
            && after < self.tail.last().index
        {
            self.copy_tail_to_quarantine(after.max(self.tail.base().index))?;
        }
        let stored = StoredBase { base, resetting: true };
        let result = stored.store(&*self.fs, &self.folder, self.group);
        result.map_err(|error| LogError::Io(error).or_no_space())?;
        let naming = self.reader.hold_naming();
        let removed = self.reader.index().write().clear();
        drop(naming);
        self.reader.close(&removed);
        let stored = complete_reset(&*self.fs, &self.folder, self.group, &mut self.checkpoint, stored)?;
        let (segment, active) = first_segment(
            &*self.fs,
            &self.folder,
            self.group,
            self.segment_bytes,
            &mut *self.housekeeping,
            &stored.base,
        )?;
        self.tail.reset(&stored.base);
        self.base = stored.base;
        self.active = active;
        let mut index = self.reader.index().write();
        index.begin_segment(segment);
        index.set_epochs(self.tail.epochs());
        drop(index);
        self.dirty = false;
        self.counters.resets += 1;
        Ok(())
    }
}

/// Removes all segments of a log that is being reset, and records that the reset is complete. `stored` is durable
/// already.
pub(crate) fn complete_reset(
    fs: &dyn FileSystem,
    folder: &Path,
    group: GroupId,
    checkpoint: &mut CheckpointFile,
    stored: StoredBase,
) -> Result<StoredBase, IoFailure> {
    let all: Vec<PathBuf> =
        list_segments(fs, folder)?.into_iter().map(|base| segment_path(folder, base)).collect();
    remove_segments(fs, folder, &all)?;
    let durable = stored.base.position;
    checkpoint.store(Checkpoint { durable, clean: false, truncation: None, ..*checkpoint.current() })?;
    let stored = StoredBase { resetting: false, ..stored };
    stored.store(fs, folder, group)?;
    Ok(stored)
}

/// Removes the segments before the base that an interrupted truncation of the prefix left.
pub(crate) fn complete_prefix_truncation(
    fs: &dyn FileSystem,
    folder: &Path,
    base: &LogBase,
) -> Result<(), IoFailure> {
    let mut old = list_segments(fs, folder)?;
    old.retain(|found| *found < base.position);
    let old: Vec<PathBuf> = old.into_iter().map(|base| segment_path(folder, base)).collect();
    if old.is_empty() { Ok(()) } else { remove_segments(fs, folder, &old) }
}

fn remove_segments(fs: &dyn FileSystem, folder: &Path, paths: &[PathBuf]) -> Result<(), IoFailure> {
    for path in paths {
        remove_segment(fs, path)?;
    }
    fs.sync_dir(folder).during("fsync folder", folder)
}
