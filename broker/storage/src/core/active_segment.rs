//! The segment that the log writes to, and how the next one begins.

use std::io::IoSlice;
use std::path::Path;

use mainstay_record::GroupId;

use crate::error::IoFailure;
use crate::fs::{FileSystem, OpenFile, sync_parent};
use crate::index::IndexedSegment;
use crate::preallocation::Housekeeping;
use crate::recovery::LogBase;
use crate::segment::{HEADER_BLOCK, SegmentHeader, segment_path};

/// Bytes of batches in the first segment. It is small so that a new log is ready at once; each following segment is
/// eight times as large, up to the configured size.
const FIRST_SEGMENT_BYTES: u64 = 1024 * 1024;
const SEGMENT_GROWTH: u64 = 8;

/// The newest segment, which takes all writes.
#[derive(Debug)]
pub(crate) struct ActiveSegment {
    pub(crate) file: OpenFile,
    pub(crate) header: SegmentHeader,
    /// File offset after the last batch.
    pub(crate) offset: u64,
}

impl ActiveSegment {
    pub(crate) fn of_newest(segment: &IndexedSegment, file: OpenFile) -> Self {
        Self { file, header: segment.header, offset: segment.end_offset }
    }
}

/// Creates the first segment of a log that starts after `base`.
pub(crate) fn first_segment(
    fs: &dyn FileSystem,
    folder: &Path,
    group: GroupId,
    segment_bytes: u64,
    housekeeping: &mut dyn Housekeeping,
    base: &LogBase,
) -> Result<(IndexedSegment, ActiveSegment), IoFailure> {
    let planned = next_capacity(None, segment_bytes);
    let (file, capacity) = housekeeping.take_first(planned)?;
    let (first, base, timestamp) = (base.last.index.next(), base.position, base.timestamp);
    let header = SegmentHeader { group, base, first, capacity, salt: fs.entropy() };
    let file = begin_segment(fs, folder, file, &header)?;
    let segment = IndexedSegment::empty(file.clone(), header, timestamp);
    let active = ActiveSegment::of_newest(&segment, file);
    Ok((segment, active))
}

/// File size in bytes of the segment that follows one of `before` bytes.
pub(crate) fn next_capacity(before: Option<u64>, segment_bytes: u64) -> u64 {
    let grown =
        before.map_or(FIRST_SEGMENT_BYTES, |bytes| (bytes - HEADER_BLOCK).saturating_mul(SEGMENT_GROWTH));
    grown.min(segment_bytes) + HEADER_BLOCK
}

/// Turns a preallocated file into a segment. The file gets its segment name only after its header is durable.
pub(super) fn begin_segment(
    fs: &dyn FileSystem,
    folder: &Path,
    preallocated: OpenFile,
    header: &SegmentHeader,
) -> Result<OpenFile, IoFailure> {
    preallocated.write(&[IoSlice::new(&header.encode())], 0)?;
    preallocated.sync()?;
    let path = segment_path(folder, header.base);
    let file = preallocated.rename(fs, path.clone())?;
    sync_parent(fs, &path)?;
    Ok(file)
}
