//! The log without threads: all operations run on the caller's thread.
//!
//! Both the writer thread and the simulator drive it. Invariant:
//! - The disk may be ahead of what was returned, but never behind it.
//! - After the first failure nothing more is written, because nobody can tell what a failed fdatasync has lost.

mod active_segment;
mod repair;

use std::io::IoSlice;
use std::path::PathBuf;
use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, EntryId, GroupId, LogIndex, LogPosition, TailFate};

use self::active_segment::begin_segment;
use crate::error::{LogError, ReadError};
use crate::fs::FileSystem;
use crate::index::{Entry, IndexedReader, IndexedSegment, Scrubbed, SealJob, SegmentInfo};
use crate::preallocation::{Housekeeping, Space};
use crate::recovery::{Checkpoint, CheckpointFile, LogBase};
use crate::segment::{HEADER_BLOCK, SegmentHeader, WriteHeader};
use crate::stopped::Stopped;
use crate::tail::LogTail;
use crate::truncation::QuarantineFile;

pub(crate) use self::active_segment::{ActiveSegment, first_segment, next_capacity};

/// Work done since the log was opened.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Counters {
    pub(crate) batches: u64,
    pub(crate) bytes: u64,
    pub(crate) writes: u64,
    pub(crate) syncs: u64,
    pub(crate) rolls: u64,
    pub(crate) truncations: u64,
    pub(crate) resets: u64,
    pub(crate) repairs: u64,
}

/// A log that its owner drives.
#[derive(Debug)]
pub struct LogCore {
    pub(crate) fs: Arc<dyn FileSystem>,
    pub(crate) folder: PathBuf,
    pub(crate) quarantine_folder: PathBuf,
    pub(crate) group: GroupId,
    pub(crate) segment_bytes: u64,
    pub(crate) housekeeping: Box<dyn Housekeeping>,
    pub(crate) reader: IndexedReader,
    pub(crate) active: ActiveSegment,
    pub(crate) checkpoint: CheckpointFile,
    pub(crate) tail: LogTail,
    pub(crate) base: LogBase,
    /// Some written batches are not covered by an fdatasync yet.
    pub(crate) dirty: bool,
    pub(crate) quarantined: Vec<QuarantineFile>,
    pub(crate) counters: Counters,
    pub(crate) failed: Option<Arc<LogError>>,
}

impl LogCore {
    /// The last written batch.
    pub const fn last(&self) -> EntryId {
        self.tail.last()
    }

    /// The log start offset: index of the oldest batch, or of the next one in an empty log.
    pub const fn first(&self) -> LogIndex {
        self.tail.base().index.next()
    }

    pub const fn base(&self) -> &LogBase {
        &self.base
    }

    /// The base of a log that starts after `last`, which is a batch of this log or the last one before it.
    pub fn base_at(&self, last: LogIndex) -> Result<LogBase, ReadError> {
        if last == self.base.last.index {
            return Ok(self.base.clone());
        }
        let batch = self.reader.read_one(last)?;
        let header = batch.header();
        Ok(self.tail.base_through(last, header.end_position(), header.timestamp))
    }

    /// The segments of the log, in order.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.reader.index().read().list()
    }

    /// Bytes that all segments take on the disk.
    pub fn size_bytes(&self) -> u64 {
        self.segments().iter().map(|segment| segment.file_bytes).sum()
    }

    /// Disk space that is left for the log now.
    pub fn space(&self) -> Space {
        let free = self.fs.free_space(&self.folder).ok().flatten();
        Space::classify(Space::Plenty, free, HEADER_BLOCK + self.segment_bytes, false, false)
    }

    /// Stores in the group's directory why the log stopped.
    pub(crate) fn store_stop_reason(&self, error: &LogError) {
        if let Some(directory) = self.folder.parent() {
            Stopped::store(&*self.fs, directory, error);
        }
    }

    /// Bytes that still fit into the active segment.
    pub(crate) const fn room(&self) -> u64 {
        self.active.header.capacity.saturating_sub(self.active.offset)
    }

    /// Whether some written batches are not durable yet.
    pub const fn is_dirty(&self) -> bool {
        self.dirty
    }

    pub fn quarantined(&self) -> &[QuarantineFile] {
        &self.quarantined
    }

    pub(crate) const fn tail(&self) -> &LogTail {
        &self.tail
    }

    pub(crate) const fn reader(&self) -> &IndexedReader {
        &self.reader
    }

    pub(crate) const fn counters(&self) -> Counters {
        self.counters
    }

    /// Batches from `from` through `through`: at least one if there is one, at most about `max_bytes`.
    pub fn read(&self, from: LogIndex, through: LogIndex, max_bytes: usize) -> Result<Vec<Batch>, ReadError> {
        if from > through.min(self.last().index) {
            return Ok(Vec::new());
        }
        self.reader.read(from, through, max_bytes)
    }

    /// Writes batches that continue the log. They are durable after the next [`LogCore::sync`].
    ///
    /// [`LogError::NoSpace`] is not final: batches after [`LogCore::last`] were not written and can be tried again.
    pub fn append(&mut self, batches: &[Batch]) -> Result<(), Arc<LogError>> {
        self.fail_stop(|core| core.write(batches))
    }

    /// Makes all written batches durable.
    pub fn sync(&mut self) -> Result<(), Arc<LogError>> {
        self.fail_stop(Self::sync_written)
    }

    /// Removes all batches after `keep`, durably.
    pub fn truncate(&mut self, keep: LogIndex, fate: TailFate) -> Result<(), Arc<LogError>> {
        self.fail_stop(|core| core.truncate_suffix(keep, fate))
    }

    /// Removes the oldest segments whose batches all lie at or before `through`, and returns the new log start offset.
    /// Never removes the active segment. Removes nothing if the disk has no space to store the new start.
    ///
    /// Call it only for committed batches that are no longer needed.
    pub fn truncate_prefix(&mut self, through: LogIndex) -> Result<LogIndex, Arc<LogError>> {
        self.fail_stop(|core| core.remove_oldest_segments(through))?;
        Ok(self.first())
    }

    /// Empties the log and lets it start after `base`, durably. Before that, copies the batches after
    /// `quarantine_after` into a quarantine file.
    pub fn reset(&mut self, base: LogBase, quarantine_after: Option<LogIndex>) -> Result<(), Arc<LogError>> {
        self.fail_stop(|core| core.reset_to(base, quarantine_after))
    }

    /// Verifies batches on the disk: from `from` on, about `max_bytes` of them.
    pub fn scrub(&self, from: LogIndex, max_bytes: usize) -> Result<Scrubbed, ReadError> {
        self.reader.scrub(from.max(self.first()), max_bytes)
    }

    /// Records durably that the log holds everything it ever acknowledged: see [`crate::Recovered::incomplete`].
    pub fn set_complete(&mut self) -> Result<(), Arc<LogError>> {
        self.fail_stop(|core| {
            Ok(core.checkpoint.store(Checkpoint { incomplete: false, ..*core.checkpoint.current() })?)
        })
    }

    /// Makes all written batches durable and records a clean shutdown.
    pub fn close(mut self) -> Result<(), Arc<LogError>> {
        self.finish()
    }

    pub(crate) fn finish(&mut self) -> Result<(), Arc<LogError>> {
        self.fail_stop(|core| {
            core.sync_written()?;
            let checkpoint = Checkpoint { clean: true, ..core.checkpoint_at(core.tail.end()) };
            Ok(core.checkpoint.store(checkpoint)?)
        })
    }

    /// Runs an operation unless an earlier one has failed. A failure stops the log for good, except for lack of space.
    fn fail_stop<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, LogError>,
    ) -> Result<T, Arc<LogError>> {
        if let Some(failed) = &self.failed {
            return Err(Arc::clone(failed));
        }
        act(self).map_err(|error| {
            let error = Arc::new(error);
            if !matches!(*error, LogError::NoSpace(_)) {
                self.failed = Some(Arc::clone(&error));
            }
            error
        })
    }

    fn write(&mut self, mut batches: &[Batch]) -> Result<(), LogError> {
        while let Some(first) = batches.first() {
            let fitting = self.fitting(batches);
            if fitting == 0 {
                self.roll(HEADER_BLOCK + (WriteHeader::LEN + first.bytes().len()) as u64)?;
                continue;
            }
            let (now, rest) = batches.split_at(fitting);
            self.write_to_active(now)?;
            batches = rest;
        }
        Ok(())
    }

    /// How many of the batches fit into the active segment as one write.
    fn fitting(&self, batches: &[Batch]) -> usize {
        let mut end = self.active.offset + WriteHeader::LEN as u64;
        let fits = |batch: &&Batch| {
            end += batch.bytes().len() as u64;
            end <= self.active.header.capacity
        };
        batches.iter().take_while(fits).count()
    }

    fn write_to_active(&mut self, batches: &[Batch]) -> Result<(), LogError> {
        let header = WriteHeader { position: self.tail.end(), durable: self.checkpoint.current().durable };
        let header = header.encode(self.active.header.salt);
        let mut parts = Vec::with_capacity(batches.len() + 1);
        let mut entries = Vec::with_capacity(batches.len());
        let mut offset = self.active.offset + WriteHeader::LEN as u64;
        parts.push(IoSlice::new(&header));
        for batch in batches {
            let header = batch.header();
            self.tail.append(batch).map_err(|what| LogError::NotNext { found: header.id, what })?;
            let position = header.position.0 - self.active.header.base.0;
            entries.push(Entry { offset: offset as u32, length: header.length, position: position as u32 });
            parts.push(IoSlice::new(batch.bytes()));
            offset += u64::from(header.length);
        }
        self.dirty = true;
        self.active.file.write(&parts, self.active.offset)?;
        self.counters.writes += 1;
        self.counters.batches += batches.len() as u64;
        self.counters.bytes += offset - self.active.offset - WriteHeader::LEN as u64;
        self.active.offset = offset;
        if let Some(last) = batches.last() {
            let mut index = self.reader.index().write();
            index.extend(entries, last.header().timestamp);
            index.learn_epochs(self.tail.epochs());
        }
        Ok(())
    }

    pub(crate) fn sync_written(&mut self) -> Result<(), LogError> {
        if !self.dirty {
            return Ok(());
        }
        if planted(Fault::EarlyCheckpoint) {
            self.checkpoint.write(self.checkpoint_at(self.tail.end()))?;
        }
        if !planted(Fault::SkipFsync) {
            self.active.file.sync()?;
        }
        self.dirty = false;
        self.counters.syncs += 1;
        self.checkpoint.write(self.checkpoint_at(self.tail.end()))?;
        Ok(())
    }

    /// The checkpoint of an open log that is durable up to `durable`.
    pub(crate) fn checkpoint_at(&self, durable: LogPosition) -> Checkpoint {
        Checkpoint { durable, clean: false, truncation: None, ..*self.checkpoint.current() }
    }

    /// Completes the active segment and begins one of at least `needed` bytes.
    fn roll(&mut self, needed: u64) -> Result<(), LogError> {
        // Recovery relies on it: every segment that has a successor is complete and durable.
        self.sync_written()?;
        let planned = next_capacity(Some(self.active.header.capacity), self.segment_bytes);
        let (first, end) = (self.tail.last().index.next(), self.tail.end());
        let taken = self.housekeeping.take(planned.max(needed), needed);
        let (file, capacity) = taken.map_err(|error| LogError::Io(error).or_no_space())?;
        let header = SegmentHeader { group: self.group, base: end, first, capacity, salt: self.fs.entropy() };
        let file = begin_segment(&*self.fs, &self.folder, file, &header)?;
        self.checkpoint.write_and_sync(self.checkpoint_at(end))?;
        self.housekeeping.prepare(next_capacity(Some(capacity), self.segment_bytes));
        let newest = self.reader.index().read().segments().last().map(|segment| segment.timestamp);
        let segment = IndexedSegment::empty(file.clone(), header, newest.unwrap_or_default());
        self.active = ActiveSegment::of_newest(&segment, file);
        self.reader.index().write().begin_segment(segment);
        self.seal_complete();
        self.counters.rolls += 1;
        Ok(())
    }

    /// Requests the index file of the segment that has just been completed.
    fn seal_complete(&mut self) {
        let job = {
            let index = self.reader.index().read();
            let complete = index.segments().iter().rev().nth(1);
            complete.and_then(|segment| SealJob::new(segment, &self.tail, &self.reader))
        };
        if let Some(job) = job {
            self.housekeeping.seal(job);
        }
    }
}
