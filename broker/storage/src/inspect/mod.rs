//! Inspection of a closed log, for administrators.
//!
//! It changes nothing, not even what opening the log would complete. The caller must hold the [`crate::DataFolder`], so
//! that no other process uses the log meanwhile.

mod dump;
mod repair;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use mainstay_record::{EntryId, GroupId, LogIndex, LogPosition};

use crate::error::{IoContext, IoFailure, OpenError};
use crate::fs::{FileSystem, OpenFile};
use crate::index::{IndexedReader, SegmentInfo, read_sealed};
use crate::recovery::{CheckpointFile, Scan, StoredBase, TornTail, Trust, list_segments, scan_log};
use crate::segment::{SegmentHeader, segment_path};
use crate::snapshot::{Snapshot, SnapshotError, inspect_snapshots};
use crate::stopped::Stopped;
use crate::truncation::QuarantineFile;

pub use dump::Dump;
pub use repair::{Repair, Repaired, repair};

/// A damaged place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DamagedPlace {
    pub path: PathBuf,
    /// File offset, if the damage has one.
    pub offset: Option<u64>,
    pub what: String,
}

/// A segment, and whether it has an intact index file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SegmentReport {
    pub path: PathBuf,
    pub info: SegmentInfo,
    pub has_index_file: bool,
}

/// The content of a group's directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InspectionReport {
    pub group: GroupId,
    /// The last entry before the log, and the last intact batch in it.
    pub base: EntryId,
    pub last: EntryId,
    pub end: LogPosition,
    /// How far the log is known to be durable, if its checkpoint is readable.
    pub durable: Option<LogPosition>,
    /// The log was shut down cleanly.
    pub clean: bool,
    /// The operating system has not been restarted since the log was last opened.
    pub same_boot: bool,
    /// See [`crate::Recovered::incomplete`].
    pub incomplete: bool,
    pub segments: Vec<SegmentReport>,
    /// A write that never became durable. Opening the log cuts it.
    pub torn_tail: Option<TornTail>,
    /// Interrupted operations that opening the log completes. If there are any, batches are not read.
    pub unfinished: Vec<&'static str>,
    pub damage: Vec<DamagedPlace>,
    /// Intact snapshots, oldest first.
    pub snapshots: Vec<Snapshot>,
    /// Divergent tails that were moved out of the log.
    pub quarantined: Vec<QuarantineFile>,
    /// Folders with corrupt suffixes that were moved out of the log.
    pub corrupt_suffixes: Vec<PathBuf>,
    /// Why the log stopped, if it did.
    pub stopped: Option<Stopped>,
}

/// Reads every batch and every snapshot. Damage is part of the report; an error means that the directory could not be
/// inspected.
pub fn verify(fs: Arc<dyn FileSystem>, directory: &Path) -> Result<InspectionReport, OpenError> {
    let inspection = Inspection::open(fs, directory)?;
    let mut report = inspection.empty_report()?;
    inspection.small_files(&mut report)?;
    inspection.quarantine(&mut report)?;
    inspection.snapshots(&mut report)?;
    if report.unfinished.is_empty() {
        inspection.batches(&mut report)?;
    }
    Ok(report)
}

/// The directory under inspection.
struct Inspection {
    fs: Arc<dyn FileSystem>,
    directory: PathBuf,
    log: PathBuf,
    group: GroupId,
}

impl Inspection {
    fn open(fs: Arc<dyn FileSystem>, directory: &Path) -> Result<Self, OpenError> {
        let log = directory.join("log");
        let group = find_group(&*fs, &log)?;
        Ok(Self { fs, directory: directory.to_owned(), log, group })
    }

    fn empty_report(&self) -> Result<InspectionReport, IoFailure> {
        let names = self.fs.list(&self.directory).during("list", &self.directory)?;
        let suffixes = names.iter().filter(|name| name.to_string_lossy().starts_with("damaged-"));
        Ok(InspectionReport {
            group: self.group,
            base: EntryId::ZERO,
            last: EntryId::ZERO,
            end: LogPosition(0),
            durable: None,
            clean: false,
            same_boot: false,
            incomplete: false,
            segments: Vec::new(),
            torn_tail: None,
            unfinished: Vec::new(),
            damage: Vec::new(),
            snapshots: Vec::new(),
            quarantined: Vec::new(),
            corrupt_suffixes: suffixes.map(|name| self.directory.join(name)).collect(),
            stopped: Stopped::read(&*self.fs, &self.directory)?,
        })
    }

    fn small_files(&self, report: &mut InspectionReport) -> Result<(), OpenError> {
        let stored = damage_as_finding(StoredBase::load(&*self.fs, &self.log, self.group), report)?;
        let path = self.log.join("mark");
        match damage_as_finding(CheckpointFile::open(&*self.fs, &path, self.group), report)? {
            Some(Some(file)) => {
                let checkpoint = file.current();
                report.durable = Some(checkpoint.durable);
                report.clean = checkpoint.clean;
                report.incomplete = checkpoint.incomplete;
                report.same_boot = checkpoint.boot != 0 && checkpoint.boot == self.fs.boot_id();
                if checkpoint.truncation.is_some() {
                    report.unfinished.push("a truncation of the log");
                }
                if !file.was_intact() {
                    let what = "one of its two checkpoints is not intact".to_owned();
                    report.damage.push(DamagedPlace { path, offset: None, what });
                }
            }
            Some(None) => {
                report.damage.push(DamagedPlace { path, offset: None, what: "it is missing".to_owned() })
            }
            None => {}
        }
        let stored = stored.flatten().unwrap_or_default();
        if stored.resetting {
            report.unfinished.push("a reset of the log");
        }
        report.base = stored.base.last;
        report.last = stored.base.last;
        report.end = stored.base.position;
        Ok(())
    }

    fn quarantine(&self, report: &mut InspectionReport) -> Result<(), OpenError> {
        let folder = self.directory.join("quarantine");
        if self.fs.exists(&folder).during("stat", &folder)? {
            let list = QuarantineFile::list(&*self.fs, &folder, self.group);
            report.quarantined = damage_as_finding(list, report)?.unwrap_or_default();
        }
        Ok(())
    }

    fn snapshots(&self, report: &mut InspectionReport) -> Result<(), IoFailure> {
        for snapshot in inspect_snapshots(&self.fs, &self.directory, self.group)? {
            match snapshot {
                Ok(snapshot) => report.snapshots.push(snapshot),
                Err(SnapshotError::Damaged { path, offset, what }) => {
                    report.damage.push(DamagedPlace { path, offset: Some(offset), what: what.to_owned() });
                }
                Err(SnapshotError::Io(error)) => return Err(error),
                Err(error) => {
                    let path = self.directory.join("snapshot");
                    report.damage.push(DamagedPlace { path, offset: None, what: error.to_string() });
                }
            }
        }
        Ok(())
    }

    fn batches(&self, report: &mut InspectionReport) -> Result<(), OpenError> {
        let reader = IndexedReader::new(Arc::clone(&self.fs));
        let Some(scan) = damage_as_finding(self.scan(&reader), report)? else { return Ok(()) };
        if let Some(found) = &scan.damage {
            report.damage.push(DamagedPlace {
                path: found.segment.clone(),
                offset: Some(found.offset),
                what: found.what.to_string(),
            });
        }
        report.last = scan.tail.last();
        report.end = scan.tail.end();
        for segment in &scan.segments {
            let has_index_file = read_sealed(reader.pool(), &segment.path, &segment.header)?.is_some();
            report.segments.push(SegmentReport {
                path: segment.path.to_path_buf(),
                info: segment.info(),
                has_index_file,
            });
        }
        report.torn_tail = scan.torn_tail;
        Ok(())
    }

    /// Verifies every batch up to the first damage.
    fn scan(&self, reader: &IndexedReader) -> Result<Scan, OpenError> {
        let stored = StoredBase::load(&*self.fs, &self.log, self.group)?.unwrap_or_default();
        let checkpoint = CheckpointFile::open(&*self.fs, &self.log.join("mark"), self.group);
        let durable = match checkpoint {
            Ok(checkpoint) => checkpoint.map_or(LogPosition(0), |file| file.current().durable),
            Err(OpenError::DamagedFile { .. }) => LogPosition(0),
            Err(error) => return Err(error),
        };
        scan_log(reader, &self.log, self.group, &stored.base, durable, Trust::Nothing)
    }
}

/// The group of the first readable segment.
fn find_group(fs: &dyn FileSystem, log: &Path) -> Result<GroupId, OpenError> {
    if fs.exists(log).during("stat", log)? {
        for base in list_segments(fs, log)? {
            let file = OpenFile::open(fs, segment_path(log, base))?;
            if let Ok(Some(header)) = SegmentHeader::read_any(&file) {
                return Ok(header.group);
            }
        }
    }
    Err(OpenError::DamagedFile { path: log.to_owned(), what: "no segment in it can be read" })
}

/// Adds damage to the report instead of returning an error.
fn damage_as_finding<T>(
    result: Result<T, OpenError>,
    report: &mut InspectionReport,
) -> Result<Option<T>, OpenError> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(OpenError::DamagedFile { path, what }) => {
            let finding = DamagedPlace { path, offset: None, what: what.to_owned() };
            if !report.damage.contains(&finding) {
                report.damage.push(finding);
            }
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

impl InspectionReport {
    /// Whether there is no damage. Torn tails and interrupted operations do not count as damage.
    pub const fn is_intact(&self) -> bool {
        self.damage.is_empty()
    }

    pub const fn first(&self) -> LogIndex {
        self.base.index.next()
    }
}
