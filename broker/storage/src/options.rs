//! Options for opening a log.

use std::path::PathBuf;
use std::time::Duration;

use mainstay_record::GroupId;

use crate::fs::{FileSystem, file_sizes};

/// When written batches are synced to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Flush {
    /// Before they are reported, with one fdatasync for all waiting batches.
    Sync,
    /// At this interval. A power failure may lose the batches since the last fdatasync.
    Async { interval: Duration },
}

#[derive(Debug, Clone)]
pub struct LogOptions {
    /// The group's folder. The log creates `log/` and `quarantine/` in it.
    pub directory: PathBuf,
    pub group: GroupId,
    /// Bytes of batches in one segment: 64 KiB to 1 GiB. The first segments of a new log are smaller.
    pub segment_bytes: u64,
    pub flush: Flush,
    /// Bytes of the newest batches that stay in memory for reading. A second cache of the same size holds older batches
    /// that were read recently.
    pub cache_bytes: usize,
}

/// The log divides its disk into at least this many segments, because only whole segments free disk space.
const MIN_SEGMENTS: u64 = 8;
/// On a small disk, segments do not become smaller than this.
const MIN_REDUCED_BYTES: u64 = 1 << 20;

impl LogOptions {
    /// Reduces the segment size on a small disk.
    pub(crate) fn fit(&mut self, fs: &dyn FileSystem) {
        let free = fs.free_space(&self.directory).ok().flatten().unwrap_or(u64::MAX);
        if free / MIN_SEGMENTS >= self.segment_bytes || self.segment_bytes <= MIN_REDUCED_BYTES {
            return;
        }
        let disk = free.saturating_add(file_sizes(fs, &self.directory.join("log")).iter().sum());
        let largest = (disk / MIN_SEGMENTS).max(MIN_REDUCED_BYTES);
        if largest < self.segment_bytes {
            tracing::info!(disk, segment_bytes = largest, "small disk: the log uses smaller segments");
            self.segment_bytes = largest;
        }
    }
}
