//! Repairs a closed log in the way that an administrator chooses.

use std::path::Path;
use std::sync::Arc;

use super::{Inspection, list_segments, verify};
use crate::core::LogCore;
use crate::error::OpenError;
use crate::fs::{FileSystem, OpenFile};
use crate::options::{Flush, LogOptions};
use crate::recovery::TornTail;
use crate::segment::{HEADER_BLOCK, SegmentHeader, segment_path};
use crate::truncation::{CorruptSuffix, QuarantineFile, Rescue, finish_rescue, move_suffix};

const SEGMENT_BYTES: std::ops::RangeInclusive<u64> = 64 * 1024..=1024 * 1024 * 1024;

/// How to repair a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Repair {
    /// Complete interrupted operations and cut a torn tail, as a starting broker would. A log with damage is refused.
    CutTornTail,
    /// Keep the log before the first damage, and move everything from there on into a folder of its own. Intact batches
    /// after the damage are copied into quarantine files, from which their messages can be sent again. A broker does
    /// this by itself if other replicas have the whole log.
    MoveCorruptSuffix,
}

/// The result of a repair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Repaired {
    Nothing,
    Cut(TornTail),
    /// With the quarantine files that hold the intact batches after the damage.
    CorruptSuffixMoved(CorruptSuffix, Vec<QuarantineFile>),
    /// An earlier repair was interrupted. Its quarantine files are complete now.
    Rescued(Vec<QuarantineFile>),
}

/// Repairs a closed log.
pub fn repair(fs: Arc<dyn FileSystem>, directory: &Path, how: Repair) -> Result<Repaired, OpenError> {
    let inspection = Inspection::open(Arc::clone(&fs), directory)?;
    let options = LogOptions {
        directory: directory.to_owned(),
        group: inspection.group,
        segment_bytes: largest_segment(&inspection)?.clamp(*SEGMENT_BYTES.start(), *SEGMENT_BYTES.end()),
        flush: Flush::Sync,
        cache_bytes: 0,
    };
    match how {
        Repair::CutTornTail => {
            let report = verify(Arc::clone(&fs), directory)?;
            if report.is_intact() && report.torn_tail.is_none() && report.unfinished.is_empty() {
                return Ok(Repaired::Nothing);
            }
            let (core, recovered) = LogCore::open(fs, &options)?;
            // Dropping it without a clean shutdown leaves the log as it was: not shut down cleanly.
            drop(core);
            Ok(recovered.torn_tail.map_or(Repaired::Nothing, Repaired::Cut))
        }
        Repair::MoveCorruptSuffix => {
            let suffix = move_suffix(&fs, &options, Rescue::Later)?;
            let rescued = finish_rescue(&*fs, directory, inspection.group)?;
            Ok(match suffix {
                Some(suffix) => Repaired::CorruptSuffixMoved(suffix, rescued),
                None if rescued.is_empty() => Repaired::Nothing,
                None => Repaired::Rescued(rescued),
            })
        }
    }
}

/// Bytes of batches in the largest segment, which is the best guess at the configured segment size.
fn largest_segment(inspection: &Inspection) -> Result<u64, OpenError> {
    let mut largest = 0;
    for base in list_segments(&*inspection.fs, &inspection.log)? {
        let file = OpenFile::open(&*inspection.fs, segment_path(&inspection.log, base))?;
        if let Ok(Some(header)) = SegmentHeader::read_any(&file) {
            largest = largest.max(header.capacity.saturating_sub(HEADER_BLOCK));
        }
    }
    Ok(largest)
}
