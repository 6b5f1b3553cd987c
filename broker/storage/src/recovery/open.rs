//! Opening a log: completes an interrupted truncation or reset, scans the segments, cuts a torn tail, and makes the
//! rest durable.

use std::io::IoSlice;
use std::path::Path;
use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::LogPosition;

use super::{
    Checkpoint, CheckpointFile, PendingTruncation, Recovered, Scan, StoredBase, Trust, list_segments,
    scan_log,
};
use crate::core::{ActiveSegment, Counters, LogCore, first_segment, next_capacity};
use crate::error::{IoContext, IoFailure, OpenError};
use crate::fs::{FileSystem, OpenFile, make_folder, remove_if_there, remove_unfinished, sync_parent};
use crate::index::{Entries, IndexedReader, IndexedSegment, SealJob};
use crate::options::{Flush, LogOptions};
use crate::preallocation::{Housekeeping, Preallocator, remove_preallocated};
use crate::segment::{HEADER_BLOCK, index_path, segment_path};
use crate::stopped::Stopped;
use crate::tail::LogTail;
use crate::truncation::{QuarantineFile, complete_prefix_truncation, complete_reset, remove_tail};

const MIN_SEGMENT_BYTES: u64 = 64 * 1024;
const MAX_SEGMENT_BYTES: u64 = 1024 * 1024 * 1024;
const REWRITE_CHUNK: u64 = 4 * 1024 * 1024;

impl LogCore {
    /// Recovers the log. `flush` and `cache_bytes` of the options do not concern the core.
    pub fn open(fs: Arc<dyn FileSystem>, options: &LogOptions) -> Result<(Self, Recovered), OpenError> {
        let preallocator = Preallocator::new(Arc::clone(&fs), options, Arc::default());
        Self::open_with(fs, options, Box::new(preallocator))
    }

    pub(crate) fn open_with(
        fs: Arc<dyn FileSystem>,
        options: &LogOptions,
        mut housekeeping: Box<dyn Housekeeping>,
    ) -> Result<(Self, Recovered), OpenError> {
        if !(MIN_SEGMENT_BYTES..=MAX_SEGMENT_BYTES).contains(&options.segment_bytes) {
            let (option, rule) = ("segment_bytes", "it must be 64 KiB to 1 GiB");
            return Err(OpenError::InvalidOption { option, value: options.segment_bytes, rule });
        }
        let group = options.group;
        let folder = options.directory.join("log");
        let quarantine_folder = options.directory.join("quarantine");
        for path in [&folder, &quarantine_folder] {
            make_folder(&*fs, path)?;
        }
        remove_preallocated(&*fs, &folder)?;
        for path in [&folder, &quarantine_folder] {
            remove_unfinished(&*fs, path)?;
        }

        let stored = StoredBase::load(&*fs, &folder, group)?;
        let mut checkpoint = open_checkpoint(&*fs, &folder, options, stored.is_some())?;
        let mut stored = stored.unwrap_or_default();
        if stored.resetting {
            stored = complete_reset(&*fs, &folder, group, &mut checkpoint, stored)?;
        }
        let base = stored.base;
        complete_truncation(&*fs, &folder, &mut checkpoint)?;
        complete_prefix_truncation(&*fs, &folder, &base)?;
        remove_stray_indexes(&*fs, &folder)?;
        let before = *checkpoint.current();
        let reader = IndexedReader::new(Arc::clone(&fs));
        let scan = scan_log(&reader, &folder, group, &base, before.durable, Trust::IndexFiles)?;
        let mut scan = scan.intact()?;
        cut_torn_tail(&scan, &mut checkpoint)?;
        let active = match scan.segments.last() {
            Some(newest) => {
                make_durable(&*fs, newest, before.durable)?;
                active_segment(&*fs, newest)?
            }
            None => {
                let bytes = options.segment_bytes;
                let (segment, active) =
                    first_segment(&*fs, &folder, group, bytes, &mut *housekeeping, &base)?;
                scan.segments.push(segment);
                active
            }
        };
        let end = scan.tail.end();
        let same_boot = before.boot != 0 && before.boot == fs.boot_id();
        let async_flush = options.flush != Flush::Sync;
        let lost = (before.async_flush || async_flush) && !before.clean && !same_boot;
        // With flush Async, batches after the checkpoint were acknowledged, and damage in them looks like a torn write.
        let doubtful = scan.torn_tail.is_some() && (before.async_flush || !checkpoint.was_intact());
        let incomplete = before.incomplete || lost || doubtful;
        checkpoint.store(Checkpoint {
            durable: end,
            clean: false,
            incomplete,
            async_flush,
            boot: fs.boot_id(),
            truncation: None,
        })?;

        let recovered = Recovered {
            base: base.clone(),
            last: scan.tail.last(),
            end,
            last_timestamp: scan.last_timestamp,
            epochs: scan.tail.epochs().to_vec(),
            memberships: scan.tail.memberships().to_vec(),
            torn_tail: scan.torn_tail,
            clean: before.clean,
            same_boot,
            incomplete,
            stopped: Stopped::take(&*fs, &options.directory),
        };
        let quarantined = QuarantineFile::list(&*fs, &quarantine_folder, group)?;
        for segment in scan.segments {
            reader.index().write().begin_segment(segment);
        }
        reader.index().write().set_epochs(scan.tail.epochs());
        for job in unsealed(&reader, &scan.tail) {
            housekeeping.seal(job);
        }
        housekeeping.prepare(next_capacity(Some(active.header.capacity), options.segment_bytes));
        let core = Self {
            fs,
            folder,
            quarantine_folder,
            group,
            segment_bytes: options.segment_bytes,
            housekeeping,
            reader,
            active,
            checkpoint,
            tail: scan.tail,
            base,
            dirty: false,
            quarantined,
            counters: Counters::default(),
            failed: None,
        };
        Ok((core, recovered))
    }
}

/// Complete segments without an intact index file.
fn unsealed(reader: &IndexedReader, tail: &LogTail) -> Vec<SealJob> {
    let index = reader.index().read();
    let complete = index.segments().split_last().map_or(&[][..], |(_, complete)| complete);
    complete.iter().filter_map(|segment| SealJob::new(segment, tail, reader)).collect()
}

fn active_segment(fs: &dyn FileSystem, newest: &IndexedSegment) -> Result<ActiveSegment, IoFailure> {
    let file = match &newest.file {
        Some(file) => file.clone(),
        None => OpenFile::open(fs, newest.path.to_path_buf())?,
    };
    Ok(ActiveSegment::of_newest(newest, file))
}

/// Removes index files whose segment is gone.
fn remove_stray_indexes(fs: &dyn FileSystem, folder: &Path) -> Result<(), IoFailure> {
    let names = fs.list(folder).during("list", folder)?;
    for name in &names {
        let path = folder.join(name);
        let segment = path.with_extension("seg");
        let is_index = path == index_path(&segment);
        if is_index && segment.file_name().is_some_and(|name| names.binary_search(&name.to_owned()).is_err())
        {
            remove_if_there(fs, &path)?;
        }
    }
    Ok(())
}

fn open_checkpoint(
    fs: &dyn FileSystem,
    folder: &Path,
    options: &LogOptions,
    has_base: bool,
) -> Result<CheckpointFile, OpenError> {
    let path = folder.join("mark");
    if let Some(checkpoint) = CheckpointFile::open(fs, &path, options.group)? {
        return Ok(checkpoint);
    }
    if has_base || !list_segments(fs, folder)?.is_empty() {
        return Err(OpenError::DamagedFile { path, what: "it is missing although the log exists" });
    }
    Ok(CheckpointFile::create(fs, &path, options.group, Checkpoint::new(fs))?)
}

/// Completes a truncation of the tail that an earlier process began. All zeros are written again even if the file reads
/// as zeros already, because the page cache may show writes that never reached the disk.
pub(crate) fn complete_truncation(
    fs: &dyn FileSystem,
    folder: &Path,
    checkpoint: &mut CheckpointFile,
) -> Result<(), OpenError> {
    let Some(truncation) = checkpoint.current().truncation else { return Ok(()) };
    let newer = list_segments(fs, folder)?.into_iter().rev().take_while(|base| *base > truncation.segment);
    let newer: Vec<_> = newer.map(|base| segment_path(folder, base)).collect();
    let file = OpenFile::open(fs, segment_path(folder, truncation.segment))?;
    let capacity = file.len()?;
    remove_tail(fs, &newer, &file, truncation.offset, capacity)?;
    let done = Checkpoint { truncation: None, ..*checkpoint.current() };
    Ok(checkpoint.store(done)?)
}

fn cut_torn_tail(scan: &Scan, checkpoint: &mut CheckpointFile) -> Result<(), IoFailure> {
    let (Some(torn), Some(segment)) = (&scan.torn_tail, scan.segments.last()) else { return Ok(()) };
    let Some(file) = &segment.file else { return Ok(()) };
    tracing::warn!(
        segment = %torn.segment.display(), offset = torn.offset, bytes = torn.bytes, reason = %torn.what,
        "cut a torn write at the end of the log",
    );
    let truncation = PendingTruncation { segment: segment.header.base, offset: torn.offset };
    let intent = Checkpoint { truncation: Some(truncation), clean: false, ..*checkpoint.current() };
    checkpoint.store(intent)?;
    file.write_zeros(torn.offset, torn.offset + torn.bytes)
}

/// Makes the batches after `durable` in the newest segment durable. They are written again before the fdatasync: after
/// a failed fdatasync the page cache holds data that is not on the disk but counts as clean, so a second fdatasync
/// alone would do nothing.
fn make_durable(fs: &dyn FileSystem, newest: &IndexedSegment, durable: LogPosition) -> Result<(), IoFailure> {
    let (Some(file), Entries::Memory(entries)) = (&newest.file, &newest.entries) else { return Ok(()) };
    let known = entries.partition_point(|entry| newest.header.base.0 + u64::from(entry.position) < durable.0);
    let mut at = known.checked_sub(1).map_or(HEADER_BLOCK, |last| entries[last].end_offset());
    let end = newest.end_offset;
    while at < end && !planted(Fault::TrustPageCache) {
        let bytes = file.read(at, REWRITE_CHUNK.min(end - at) as usize)?;
        file.write(&[IoSlice::new(&bytes)], at)?;
        at += bytes.len() as u64;
    }
    file.sync()?;
    sync_parent(fs, file.path())
}
