//! Moves the corrupt suffix of a log away: the log keeps the intact batches before the first damage.
//!
//! Use it only if other replicas hold the missing batches, or if people have decided to give them up. Nothing is
//! deleted: whatever leaves the log is durable in `damaged-<n>/` first. After an interruption the log is either still
//! refused when it is opened, or complete without the moved files; a second call continues the work.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mainstay_record::{EntryId, LogIndex, LogPosition};

use super::{QuarantineFile, complete_prefix_truncation, complete_reset};
use crate::error::{IoContext, IoFailure, OpenError, is_full};
use crate::fs::{FileSystem, OpenFile, make_folder, remove_if_there, replace_file, sync_parent};
use crate::index::IndexedReader;
use crate::options::LogOptions;
use crate::recovery::{
    Checkpoint, CheckpointFile, FoundDamage, LogBase, PendingTruncation, Scan, StoredBase, Trust,
    complete_truncation, list_segments, scan_log,
};
use crate::segment::{index_path, segment_path};

const COPY_CHUNK: u64 = 4 * 1024 * 1024;
const REASON_FILE: &str = "why";
/// This file exists in a `damaged-<n>/` directory until its intact batches are in quarantine files. It holds the index
/// after which they begin.
pub(super) const UNRESCUED: &str = "unrescued";

/// A corrupt suffix that was moved out of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CorruptSuffix {
    /// The last batch that the log keeps, and the log position after it.
    pub kept_through: EntryId,
    pub kept_end: LogPosition,
    /// The directory with everything that was moved.
    pub folder: PathBuf,
    /// The moved files. They keep the names that they had in the log's directories.
    pub moved: Vec<PathBuf>,
    /// Total bytes of the moved files.
    pub bytes: u64,
    /// Each damage that was found and its place, for people.
    pub what: Vec<String>,
}

/// Reads every byte of a closed log and moves everything from the first damage on away, durably. The log then opens
/// with the intact batches before it, and [`crate::Recovered::incomplete`] says that it must catch up. Returns `None`
/// if there is no damage; a torn tail does not count as damage.
///
/// The caller must hold the [`crate::DataFolder`], so that no other process uses the log meanwhile.
pub fn move_corrupt_suffix(
    fs: Arc<dyn FileSystem>,
    options: &LogOptions,
) -> Result<Option<CorruptSuffix>, OpenError> {
    move_suffix(&fs, options, Rescue::No)
}

/// Whether intact batches after the damage will be copied into quarantine files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rescue {
    No,
    /// The need for it is recorded durably before the batches leave the log.
    Later,
}

pub(crate) fn move_suffix(
    fs: &Arc<dyn FileSystem>,
    options: &LogOptions,
    rescue: Rescue,
) -> Result<Option<CorruptSuffix>, OpenError> {
    let log = options.directory.join("log");
    if !fs.exists(&log).during("stat", &log)? {
        return Ok(None);
    }
    let mut mover = Mover { fs: &**fs, options, rescue, log, suffix: None };
    let moved_quarantine = mover.move_damaged_quarantine()?;
    let stored = match StoredBase::load(mover.fs, &mover.log, options.group) {
        Ok(stored) => stored.unwrap_or_default(),
        Err(OpenError::DamagedFile { path, what }) => return mover.move_whole_log(&path, what).map(Some),
        Err(error) => return Err(error),
    };
    let (mut checkpoint, lost_checkpoint) = mover.open_checkpoint()?;
    let stored = match stored.resetting {
        true => complete_reset(mover.fs, &mover.log, options.group, &mut checkpoint, stored)?,
        false => stored,
    };
    complete_truncation(mover.fs, &mover.log, &mut checkpoint)?;
    complete_prefix_truncation(mover.fs, &mover.log, &stored.base)?;
    let reader = IndexedReader::new(Arc::clone(fs));
    let durable = checkpoint.current().durable;
    let scan = scan_log(&reader, &mover.log, options.group, &stored.base, durable, Trust::Nothing)?;
    match &scan.damage {
        Some(damage) => mover.truncate(&scan, damage, &mut checkpoint)?,
        None if moved_quarantine || lost_checkpoint => {}
        None => return Ok(None),
    }
    mover.finish(scan.tail.last(), scan.tail.end())
}

fn copy_all(source: &OpenFile, length: u64, copy: &OpenFile) -> Result<(), IoFailure> {
    let mut at = 0;
    while at < length {
        let bytes = source.read(at, COPY_CHUNK.min(length - at) as usize)?;
        copy.write(&[IoSlice::new(&bytes)], at)?;
        at += bytes.len() as u64;
    }
    copy.sync()
}

struct Mover<'a> {
    fs: &'a dyn FileSystem,
    options: &'a LogOptions,
    rescue: Rescue,
    log: PathBuf,
    suffix: Option<CorruptSuffix>,
}

impl Mover<'_> {
    /// The suffix that is being moved. The first call creates its directory.
    fn suffix(&mut self) -> Result<&mut CorruptSuffix, IoFailure> {
        if self.suffix.is_none() {
            let mut number = 1;
            let folder = loop {
                let folder = self.options.directory.join(format!("damaged-{number}"));
                if !self.fs.exists(&folder).during("stat", &folder)? {
                    break folder;
                }
                number += 1;
            };
            make_folder(self.fs, &folder)?;
            let (kept_through, kept_end) = (EntryId::ZERO, LogPosition(0));
            let (moved, bytes, what) = (Vec::new(), 0, Vec::new());
            self.suffix = Some(CorruptSuffix { kept_through, kept_end, folder, moved, bytes, what });
        }
        self.suffix.as_mut().ok_or_else(|| IoFailure {
            operation: "make",
            path: self.options.directory.clone(),
            source: std::io::ErrorKind::NotFound.into(),
        })
    }

    fn add_reason(&mut self, what: String) -> Result<(), IoFailure> {
        self.suffix()?.what.push(what);
        Ok(())
    }

    /// Records durably that the intact batches after `after` still have to be rescued.
    fn record_rescue(&mut self, after: LogIndex) -> Result<(), IoFailure> {
        if self.rescue == Rescue::No {
            return Ok(());
        }
        let path = self.suffix()?.folder.join(UNRESCUED);
        replace_file(self.fs, &path, &[IoSlice::new(after.0.to_string().as_bytes())]).map(drop)
    }

    /// Moves a file into the directory, durably.
    fn move_file(&mut self, path: &Path) -> Result<(), IoFailure> {
        let fs = self.fs;
        if !fs.exists(path).during("stat", path)? {
            return Ok(());
        }
        let bytes = OpenFile::open(fs, path.to_owned())?.len()?;
        let suffix = self.suffix()?;
        let target = suffix.folder.join(path.file_name().unwrap_or_default());
        fs.rename(path, &target).during("move", path)?;
        sync_parent(fs, &target)?;
        sync_parent(fs, path)?;
        suffix.bytes += bytes;
        suffix.moved.push(target);
        Ok(())
    }

    /// Copies a file that stays in the log in part.
    fn copy_file(&mut self, path: &Path) -> Result<(), IoFailure> {
        let fs = self.fs;
        let source = OpenFile::open(fs, path.to_owned())?;
        let length = source.len()?;
        let suffix = self.suffix()?;
        let target = suffix.folder.join(path.file_name().unwrap_or_default());
        let copy = OpenFile::create(fs, target.clone())?;
        if let Err(error) = copy_all(&source, length, &copy) {
            remove_if_there(fs, &target)?;
            return Err(error);
        }
        sync_parent(fs, &target)?;
        suffix.bytes += length;
        suffix.moved.push(target);
        Ok(())
    }

    /// Moves damaged quarantine files. Returns whether there were any.
    fn move_damaged_quarantine(&mut self) -> Result<bool, OpenError> {
        let folder = self.options.directory.join("quarantine");
        if !self.fs.exists(&folder).during("stat", &folder)? {
            return Ok(false);
        }
        let mut any = false;
        loop {
            match QuarantineFile::list(self.fs, &folder, self.options.group) {
                Ok(_) => return Ok(any),
                Err(OpenError::DamagedFile { path, what }) => {
                    any = true;
                    self.add_reason(format!("{}: {what}", path.display()))?;
                    self.move_file(&path)?;
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Opens the checkpoint, and returns whether it was lost. An unreadable one is moved away and replaced by a new
    /// one, which records nothing as durable; then batches may be missing at the end even if no damage is found.
    fn open_checkpoint(&mut self) -> Result<(CheckpointFile, bool), OpenError> {
        let path = self.log.join("mark");
        match CheckpointFile::open(self.fs, &path, self.options.group) {
            Ok(Some(checkpoint)) => return Ok((checkpoint, false)),
            Ok(None) => self.add_reason(format!("{}: it is missing", path.display()))?,
            Err(OpenError::DamagedFile { what, .. }) => {
                self.add_reason(format!("{}: {what}", path.display()))?;
                self.move_file(&path)?;
            }
            Err(error) => return Err(error),
        }
        let checkpoint = Checkpoint { incomplete: true, ..Checkpoint::new(self.fs) };
        Ok((CheckpointFile::create(self.fs, &path, self.options.group, checkpoint)?, true))
    }

    /// Removes everything from the damage on from the log.
    fn truncate(
        &mut self,
        scan: &Scan,
        damage: &FoundDamage,
        checkpoint: &mut CheckpointFile,
    ) -> Result<(), OpenError> {
        self.add_reason(format!("{} at byte {}: {}", damage.segment.display(), damage.offset, damage.what))?;
        let newest = scan.segments.last();
        self.record_rescue(scan.tail.last().index)?;
        if let Some(newest) = newest
            && *newest.path == *damage.segment
        {
            match self.copy_file(&newest.path) {
                // Other replicas hold these batches; the copy would only help people to look into the damage.
                Err(error) if is_full(&error) && self.rescue == Rescue::No => {
                    self.add_reason(format!("{} is not copied: {error}", newest.path.display()))?;
                }
                copied => copied?,
            }
        }
        for base in list_segments(self.fs, &self.log)?.into_iter().rev() {
            if newest.is_none_or(|newest| base > newest.header.base) {
                let path = segment_path(&self.log, base);
                self.move_file(&path)?;
                self.move_file(&index_path(&path))?;
            }
        }
        let truncation =
            newest.map(|newest| PendingTruncation { segment: newest.header.base, offset: newest.end_offset });
        let durable = scan.tail.end();
        let current = *checkpoint.current();
        checkpoint.store(Checkpoint { durable, clean: false, incomplete: true, truncation, ..current })?;
        complete_truncation(self.fs, &self.log, checkpoint)
    }

    /// Moves all segments, because without its base no batch of the log can be placed.
    fn move_whole_log(mut self, base: &Path, what: &str) -> Result<CorruptSuffix, OpenError> {
        self.add_reason(format!("{}: {what}", base.display()))?;
        self.record_rescue(LogIndex::ZERO)?;
        for segment in list_segments(self.fs, &self.log)?.into_iter().rev() {
            let path = segment_path(&self.log, segment);
            self.move_file(&path)?;
            self.move_file(&index_path(&path))?;
        }
        let (mut checkpoint, _) = self.open_checkpoint()?;
        let durable = LogPosition(0);
        let current = *checkpoint.current();
        checkpoint.store(Checkpoint {
            durable,
            clean: false,
            incomplete: true,
            truncation: None,
            ..current
        })?;
        self.move_file(base)?;
        let empty = LogBase::default();
        let done = self.finish(empty.last, empty.position)?;
        done.ok_or(OpenError::DamagedFile { path: base.to_owned(), what: "its checksum does not match" })
    }

    fn finish(
        mut self,
        kept_through: EntryId,
        kept_end: LogPosition,
    ) -> Result<Option<CorruptSuffix>, OpenError> {
        let fs = self.fs;
        let suffix = self.suffix()?;
        (suffix.kept_through, suffix.kept_end) = (kept_through, kept_end);
        let text = format!("{}\nThe log continues after {kept_through}.\n", suffix.what.join("\n"));
        let path = suffix.folder.join(REASON_FILE);
        replace_file(fs, &path, &[IoSlice::new(text.as_bytes())])?;
        tracing::warn!(
            folder = %suffix.folder.display(), kept = %kept_through, what = suffix.what.join("; "),
            "moved the corrupt suffix of the log away",
        );
        Ok(self.suffix)
    }
}
