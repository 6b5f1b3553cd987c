//! Scans the segments and decides which batches belong to the log.
//!
//! For a complete segment with an intact index file, the scan trusts that file; its batches are verified when they are
//! read. In all other segments, always including the newest, it verifies every batch: the checksum, that it continues
//! the log, and its position.
//!
//! A bad place is a torn write, and is cut, if it lies in the newest segment after everything known to be durable. Any
//! other bad place is damage, and the log is refused. The log is known to be durable up to the newest segment, and as
//! far as the checkpoint or a later intact write header says.
//!
//! Valid batches after a bad place prove nothing by themselves: one write holds many batches, and a disk may persist
//! its last sectors first.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, EntryId, GroupId, LogPosition, Timestamp};

use super::{LogBase, SegmentScanner};
use crate::error::{Damage, IoContext, IoFailure, OpenError};
use crate::extent::Extent;
use crate::fs::{FileSystem, OpenFile};
use crate::index::{Entries, Entry, IndexedReader, IndexedSegment, SealedIndex, SealedSummary, read_sealed};
use crate::segment::{HEADER_BLOCK, SegmentHeader, WriteHeader, parse_segment_name, segment_path};
use crate::stopped::Stopped;
use crate::tail::{EpochStart, LogTail};

/// A torn write that was cut from the end of the log. It had never become durable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TornTail {
    pub segment: PathBuf,
    /// File offset of the cut.
    pub offset: u64,
    /// Bytes from the cut to the last byte that was not zero.
    pub bytes: u64,
    pub what: Damage,
}

/// The content of a log when it was opened. All of it is durable.
#[derive(Debug, Clone)]
pub struct Recovered {
    /// The log starts with the batch after `base.last`.
    pub base: LogBase,
    /// The last batch, or `base.last` in an empty log.
    pub last: EntryId,
    pub end: LogPosition,
    pub last_timestamp: Timestamp,
    /// All epochs, including those of `base`.
    pub epochs: Vec<EpochStart>,
    /// The membership batches in order: the one of `base`, then those of the log.
    pub memberships: Vec<Batch>,
    pub torn_tail: Option<TornTail>,
    /// The log was shut down cleanly, so no write can have been lost.
    pub clean: bool,
    /// The operating system has not been restarted since the log was last opened, so no write since then can have been
    /// lost, flushed or not. This says nothing about earlier times: it is for people, programs must use `incomplete`.
    pub same_boot: bool,
    /// Batches that this replica acknowledged may be missing at the end. The replica must neither vote nor campaign,
    /// and its earlier acknowledgements must not count, until it has caught up with a leader that was elected without
    /// it; then call [`crate::Log::set_complete`]. A group of one has no leader to catch up with: it loses what
    /// [`crate::Flush::Async`] allows to be lost, and may be set complete at once.
    ///
    /// The flag is set in three cases, and stays set across restarts until the log is set complete:
    /// - The operating system was restarted without a clean shutdown of the log, and the log was or is written with
    ///   [`crate::Flush::Async`].
    /// - A corrupt suffix was moved away.
    /// - A torn tail was cut while one of the two copies of the checkpoint was damaged, so that the tail may have been
    ///   durable after all.
    ///
    /// With [`crate::Flush::Sync`] throughout, a power failure alone never sets it: everything that was reported
    /// durable is there.
    pub incomplete: bool,
    /// Why the log stopped last time, if it did.
    pub stopped: Option<Stopped>,
}

impl Recovered {
    pub fn extent(&self) -> Extent {
        Extent { base: self.base.last, last: self.last, epochs: self.epochs.clone() }
    }
}

/// Known facts that let a scan skip the verification of batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trust {
    /// The index files of complete segments.
    IndexFiles,
    Nothing,
}

/// The first place where the log is not as it was written, although it was durable there.
#[derive(Debug, Clone)]
pub(crate) struct FoundDamage {
    pub(crate) segment: PathBuf,
    pub(crate) offset: u64,
    pub(crate) what: Damage,
    pub(crate) durable: LogPosition,
}

/// The log as scanned so far.
#[derive(Debug)]
pub(crate) struct Scan {
    pub(crate) tail: LogTail,
    pub(crate) last_timestamp: Timestamp,
    pub(crate) segments: Vec<IndexedSegment>,
    pub(crate) torn_tail: Option<TornTail>,
    /// The scan ended at this damage.
    pub(crate) damage: Option<FoundDamage>,
}

/// Base positions of the segments in a directory, in order.
pub(crate) fn list_segments(fs: &dyn FileSystem, folder: &Path) -> Result<Vec<LogPosition>, IoFailure> {
    let names = fs.list(folder).during("list", folder)?;
    let mut bases: Vec<_> = names.iter().filter_map(|name| parse_segment_name(name.to_str()?)).collect();
    bases.sort_unstable();
    Ok(bases)
}

/// Scans all segments of a log that starts after `base`, without changing anything. `durable` comes from the
/// checkpoint.
pub(crate) fn scan_log(
    reader: &IndexedReader,
    folder: &Path,
    group: GroupId,
    base: &LogBase,
    durable: LogPosition,
    trust: Trust,
) -> Result<Scan, OpenError> {
    let fs = reader.pool().fs();
    let mut bases = list_segments(fs, folder)?;
    // An interrupted truncation of the prefix may have left segments that are no longer part of the log.
    bases.retain(|found| *found >= base.position);
    let mut scan = Scan {
        tail: LogTail::new(group, base),
        last_timestamp: base.timestamp,
        segments: Vec::with_capacity(bases.len()),
        torn_tail: None,
        damage: None,
    };
    for (at, base) in bases.iter().enumerate() {
        let file = OpenFile::open(fs, segment_path(folder, *base))?;
        scan.damage = scan.segment(reader, file, *base, bases.get(at + 1).copied(), group, durable, trust)?;
        if scan.damage.is_some() {
            return Ok(scan);
        }
    }
    if scan.tail.end() < durable {
        let (segment, offset) = scan.segments.last().map_or_else(
            || (segment_path(folder, base.position), 0),
            |segment| (segment.path.to_path_buf(), segment.end_offset),
        );
        scan.damage = Some(FoundDamage { segment, offset, what: Damage::Missing { durable }, durable });
    }
    Ok(scan)
}

impl Scan {
    /// The scan itself, or an error if it found damage.
    pub(crate) fn intact(self) -> Result<Self, OpenError> {
        match self.damage {
            Some(FoundDamage { segment, offset, what, durable }) => {
                Err(OpenError::Damaged { segment, offset, what, durable })
            }
            None => Ok(self),
        }
    }

    #[allow(clippy::too_many_arguments, reason = "what is known of a segment before it is read")]
    fn segment(
        &mut self,
        reader: &IndexedReader,
        file: OpenFile,
        base: LogPosition,
        next: Option<LogPosition>,
        group: GroupId,
        durable: LogPosition,
        trust: Trust,
    ) -> Result<Option<FoundDamage>, OpenError> {
        let durable = durable.max(next.unwrap_or(base));
        let path = file.path().to_owned();
        let damaged = |offset, what| Ok(Some(FoundDamage { segment: path.clone(), offset, what, durable }));
        let Some(header) = SegmentHeader::read(&file, group)? else {
            return damaged(0, Damage::SegmentHeader);
        };
        if base != self.tail.end() || header.base != base || header.first != self.tail.last().index.next() {
            return damaged(0, Damage::SegmentGap { found: base, expected: self.tail.end() });
        }
        let found = file.len()?;
        if found != header.capacity {
            return damaged(found, Damage::SegmentLength { found, expected: header.capacity });
        }
        if trust == Trust::IndexFiles
            && let Some(next) = next
            && let Some((summary, index)) = read_sealed(reader.pool(), &path, &header)?
            && summary.end == next
            && self.tail.append_sealed(&summary)
        {
            self.add_sealed(path, summary, index);
            return Ok(None);
        }

        let mut scanner = SegmentScanner::new(&file, header.capacity);
        let mut entries = Vec::new();
        let (offset, bad) = self.batches(&mut scanner, &header, next, &mut entries)?;
        let diagnosis = match bad {
            Some(what) => diagnose(&mut scanner, &header, offset, what, self.tail.end(), durable)?,
            None => Diagnosis::Intact,
        };
        let mut segment = IndexedSegment::empty(file, header, self.last_timestamp);
        segment.extend(entries, self.last_timestamp);
        if next.is_some() {
            segment.file = None;
        }
        self.segments.push(segment);
        match diagnosis {
            Diagnosis::Intact => Ok(None),
            Diagnosis::Torn(torn) => {
                self.torn_tail = Some(torn);
                Ok(None)
            }
            Diagnosis::Damaged(damage) => Ok(Some(damage)),
        }
    }

    /// Adds a complete segment as its index file describes it.
    fn add_sealed(&mut self, path: PathBuf, summary: SealedSummary, index: SealedIndex) {
        self.last_timestamp = summary.timestamp;
        self.segments.push(IndexedSegment {
            path: path.into(),
            file: None,
            header: summary.header,
            entries: Entries::File(Arc::new(index)),
            count: summary.count,
            end: summary.end,
            end_offset: summary.end_offset,
            timestamp: summary.timestamp,
            truncations_before: 0,
        });
    }

    /// Reads batches up to `stop`, or up to the first place that holds none. Returns that place and what is wrong with
    /// it. If only zeros follow in the newest segment, nothing is wrong.
    fn batches(
        &mut self,
        scanner: &mut SegmentScanner<'_>,
        header: &SegmentHeader,
        stop: Option<LogPosition>,
        entries: &mut Vec<Entry>,
    ) -> Result<(u64, Option<Damage>), IoFailure> {
        let mut offset = HEADER_BLOCK;
        // A write header without its batches is part of the torn write, so the cut is made before it.
        let mut good = offset;
        while stop.is_none_or(|stop| self.tail.end() < stop) {
            let start = scanner.bytes(offset, WriteHeader::LEN)?;
            if let Some(write) = WriteHeader::decode(&start, header.salt) {
                if write.position != self.tail.end() {
                    let what = Damage::WritePosition { found: write.position, expected: self.tail.end() };
                    return Ok((good, Some(what)));
                }
                offset += WriteHeader::LEN as u64;
            }
            let batch = match scanner.batch(offset)? {
                Ok(batch) => batch,
                Err(what) => {
                    let empty = scanner.last_nonzero(good)?.is_none();
                    let what = match stop {
                        Some(found) if empty => Some(Damage::SegmentGap { found, expected: self.tail.end() }),
                        None if empty => None,
                        _ => Some(what.into()),
                    };
                    return Ok((good, what));
                }
            };
            if let Err(what) = self.tail.append(&batch) {
                return Ok((good, Some(what)));
            }
            let position = (batch.header().position.0 - header.base.0) as u32;
            entries.push(Entry { offset: offset as u32, length: batch.header().length, position });
            offset += u64::from(batch.header().length);
            good = offset;
            self.last_timestamp = batch.header().timestamp;
        }
        Ok((good, None))
    }
}

/// The finding of a scan at the end of a segment's batches.
#[derive(Debug)]
enum Diagnosis {
    Intact,
    Torn(TornTail),
    Damaged(FoundDamage),
}

/// Decides whether a bad place is a torn write or damage. It lies at file offset `offset` and log position `position`.
fn diagnose(
    scanner: &mut SegmentScanner<'_>,
    header: &SegmentHeader,
    offset: u64,
    what: Damage,
    position: LogPosition,
    durable: LogPosition,
) -> Result<Diagnosis, IoFailure> {
    let segment = scanner.path().to_owned();
    let end = scanner.last_nonzero(offset)?.map_or(offset, |last| last + 1);
    let recorded = scanner.recorded_durable(offset, end, header.salt)?.unwrap_or_default();
    let durable = durable.max(recorded);
    if durable > position && !planted(Fault::CutDamage) {
        return Ok(Diagnosis::Damaged(FoundDamage { segment, offset, what, durable }));
    }
    Ok(Diagnosis::Torn(TornTail { segment, offset, bytes: end - offset, what }))
}
