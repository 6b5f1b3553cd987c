//! The handle of a log, which the rest of the broker uses.

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::channel;
use std::thread::{self, JoinHandle};
use std::time::Instant;

use mainstay_record::{Batch, LogIndex, TailFate};
use parking_lot::Mutex;

use crate::core::LogCore;
use crate::error::{IoFailure, LogError, OpenError, ReadError, RepairError};
use crate::extent::Extent;
use crate::fs::{FileSystem, remove_if_there, sync_parent};
use crate::index::{Scrubbed, SegmentInfo};
use crate::manual::{DiskWork, ManualWriter};
use crate::metrics::LogMetrics;
use crate::options::LogOptions;
use crate::preallocation::{PreallocationThread, Preallocator, SpaceStatus};
use crate::recovery::{LogBase, Recovered};
use crate::segment::index_path;
use crate::snapshot::{largest_snapshot, room_for_next};
use crate::truncation::QuarantineFile;
use crate::view::{Ending, LogView, WriterCommand};
use crate::writer::{LogEvent, Writer, WriterMetrics};

/// The writer runs on its own thread, or is driven by the owner of a log without threads.
enum WriterKind {
    Thread(JoinHandle<Result<(), Arc<LogError>>>),
    Manual(Box<ManualWriter>),
}

/// Handle of a log; clones share it. When the last clone is dropped without [`Log::close`], the writer stops as if the
/// process had been killed.
#[derive(Clone)]
pub struct Log {
    inner: Arc<SharedLog>,
}

struct SharedLog {
    view: Arc<LogView>,
    segment_bytes: u64,
    metrics: Arc<Mutex<WriterMetrics>>,
    disk_space: Arc<SpaceStatus>,
    /// `None` after the log has ended.
    writer: Mutex<Option<WriterKind>>,
}

/// Adapts the options to the disk, and creates the preallocator.
fn prepare(fs: &Arc<dyn FileSystem>, options: &mut LogOptions) -> (Preallocator, Arc<SpaceStatus>) {
    options.fit(&**fs);
    let status = Arc::<SpaceStatus>::default();
    // The log preallocates a segment as soon as it is open, before the caller has seen any snapshot.
    status.kept_free.store(room_for_next(largest_snapshot(&**fs, &options.directory)), Ordering::Relaxed);
    (Preallocator::new(Arc::clone(fs), options, Arc::clone(&status)), status)
}

impl Log {
    /// Recovers the log and starts its writer thread. That thread calls `events`, which must not block. `events` must
    /// not own a clone of the log either, or the log would never be dropped.
    pub fn open(
        fs: Arc<dyn FileSystem>,
        mut options: LogOptions,
        events: Box<dyn Fn(LogEvent) + Send>,
    ) -> Result<(Self, Recovered), OpenError> {
        let (preallocator, disk_space) = prepare(&fs, &mut options);
        let source =
            PreallocationThread::start(preallocator, Arc::clone(&disk_space)).map_err(OpenError::Thread)?;
        let (core, recovered) = LogCore::open_with(fs, &options, Box::new(source))?;
        let (inner, writer) = SharedLog::new(&core, &options, disk_space, events);
        let thread = thread::Builder::new().name(format!("log-{}", options.group));
        let thread = thread.spawn(move || writer.run(core)).map_err(OpenError::Thread)?;
        *inner.writer.lock() = Some(WriterKind::Thread(thread));
        Ok((Self { inner: Arc::new(inner) }, recovered))
    }

    /// Like [`Self::open`], but without threads: the log uses the disk only in [`Self::write`] and [`Self::sync`],
    /// which also call `events`.
    pub fn open_manual(
        fs: Arc<dyn FileSystem>,
        mut options: LogOptions,
        events: Box<dyn Fn(LogEvent) + Send>,
    ) -> Result<(Self, Recovered), OpenError> {
        let (preallocator, disk_space) = prepare(&fs, &mut options);
        let (core, recovered) = LogCore::open_with(fs, &options, Box::new(preallocator.clone()))?;
        let (inner, writer) = SharedLog::new(&core, &options, Arc::clone(&disk_space), events);
        let writer = ManualWriter::new(writer, core, Arc::clone(&inner.view), (preallocator, disk_space));
        *inner.writer.lock() = Some(WriterKind::Manual(Box::new(writer)));
        Ok((Self { inner: Arc::new(inner) }, recovered))
    }

    /// Writes everything that is queued, and returns what the disk has to do next. Only for a log without threads.
    pub fn write(&self, now: Instant) -> DiskWork {
        match &mut *self.inner.writer.lock() {
            Some(WriterKind::Manual(writer)) => writer.write_at(now),
            _ => DiskWork::Nothing,
        }
    }

    /// The entries in the files, and whether all of them are durable. `None` for a log with threads, and after the log
    /// has ended.
    pub fn written(&self) -> Option<(Extent, bool)> {
        match &*self.inner.writer.lock() {
            Some(WriterKind::Manual(writer)) => writer.written(),
            _ => None,
        }
    }

    /// Makes the written batches durable. Only for a log without threads.
    pub fn sync(&self) {
        if let Some(WriterKind::Manual(writer)) = &mut *self.inner.writer.lock() {
            writer.sync();
        }
    }

    /// Executes queued commands at once if the log has no writer thread, because the caller is about to wait for them.
    fn write_if_manual(&self) {
        if let Some(WriterKind::Manual(writer)) = &mut *self.inner.writer.lock() {
            writer.write();
        }
    }

    /// Queues batches that continue the log, and makes them visible to [`Log::read`]. Never waits for the disk. Batches
    /// that do not continue the log stop it for good. Does nothing after the log was closed or has failed.
    pub fn append(&self, batches: Vec<Batch>) {
        self.inner.view.append(batches);
    }

    /// Removes everything after `keep`: at once for readers, and durably before later batches are written.
    pub fn truncate(&self, keep: LogIndex, fate: TailFate) {
        self.inner.view.truncate(keep, fate);
    }

    /// Requests the removal of the oldest segments whose batches all lie at or before `through`; [`Log::first`] moves
    /// when that is done. Never removes the active segment. Removes nothing if the disk has no space to store the new
    /// start.
    ///
    /// Call it only for committed batches that are no longer needed.
    pub fn truncate_prefix(&self, through: LogIndex) {
        self.inner.view.enqueue(WriterCommand::TruncatePrefix(through));
    }

    /// Empties the log and lets it start after `base`: at once for readers, and durably before later batches are
    /// written. The event [`LogEvent::Reset`] reports completion, and a `Durable` event for the new content follows.
    /// Before the reset, batches after `quarantine_after` are copied into a quarantine file.
    pub fn reset(&self, base: LogBase, quarantine_after: Option<LogIndex>) {
        self.keep_room_for_snapshot(0);
        self.inner.view.reset(base, quarantine_after);
    }

    /// Tells a reset that waits for space in quarantine about the log of a leader. Entries of that log are not copied.
    pub fn exempt_from_quarantine(&self, leader_log: Extent) {
        self.inner.view.exempt_from_quarantine(leader_log);
    }

    /// Keeps room for the snapshot after one of `file_bytes`, until the next reset. The log counts that room as used, and
    /// makes no segment of it.
    pub fn keep_room_for_snapshot(&self, file_bytes: u64) {
        self.inner.disk_space.kept_free.store(room_for_next(file_bytes), Ordering::Relaxed);
    }

    /// Bytes that can still be appended, approximately. Queued batches are already subtracted. `u64::MAX` if the free
    /// space of the disk is unknown.
    pub fn available(&self) -> u64 {
        let available = self.inner.disk_space.available.load(Ordering::Relaxed);
        if available == u64::MAX {
            available
        } else {
            available.saturating_sub(self.inner.view.backlog().bytes)
        }
    }

    /// Bytes of batches in one segment. On a small disk this is less than the configured size.
    pub fn segment_bytes(&self) -> u64 {
        self.inner.segment_bytes
    }

    /// Bytes that fit into the active segment: all that is left when no further segment can be made.
    pub fn room(&self) -> u64 {
        self.inner.disk_space.room.load(Ordering::Relaxed)
    }

    /// Asks the writer to make the queued batches durable without waiting for the flush interval. Returns at once.
    pub fn request_flush(&self) {
        self.inner.view.enqueue(WriterCommand::Flush);
    }

    /// Records durably that the log holds everything it ever acknowledged: see [`Recovered::incomplete`]. Waits for the
    /// writer, and so for the disk. If the disk is full, it returns at once and records nothing.
    pub fn set_complete(&self) {
        let (done, noted) = channel();
        self.inner.view.enqueue(WriterCommand::SetComplete(done));
        self.write_if_manual();
        // An error means that the log has stopped, which is reported elsewhere.
        let _ = noted.recv();
    }

    /// Verifies batches on the disk: from `from` on, about `max_bytes` of them. Start with [`Log::first`] and continue
    /// with the returned index. The caller decides how often to scrub.
    pub fn scrub(&self, from: LogIndex, max_bytes: usize) -> Result<Scrubbed, ReadError> {
        self.inner.view.reader().scrub(from.max(self.first()), max_bytes)
    }

    /// Makes the next start verify every batch of this segment, and so find its damage. A start otherwise trusts the
    /// index file of a complete segment.
    pub fn verify_at_next_start(&self, segment: &Path) -> Result<(), IoFailure> {
        let (fs, index) = (self.inner.view.reader().pool().fs(), index_path(segment));
        remove_if_there(fs, &index)?;
        sync_parent(fs, &index)
    }

    /// Repairs a damaged batch in place, with the intact copy of another replica: see [`LogCore::repair`]. Waits for
    /// the writer, and so for the disk.
    pub fn repair(&self, batch: Batch) -> Result<(), RepairError> {
        let (reply, answer) = channel();
        self.inner.view.enqueue(WriterCommand::Repair(batch, reply));
        self.write_if_manual();
        answer.recv().unwrap_or_else(|_| {
            let failure = self.failure().unwrap_or_else(|| Arc::new(LogError::WriterGone));
            Err(RepairError::Stopped(failure))
        })
    }

    /// The log start offset: index of the oldest batch, or of the next one in an empty log. Earlier entries exist only
    /// in snapshots.
    pub fn first(&self) -> LogIndex {
        self.inner.view.first()
    }

    /// All entries of the log, including those that are not written yet.
    pub fn extent(&self) -> Extent {
        self.inner.view.extent()
    }

    /// The base of a log that starts after the batch `last`; a snapshot through `last` needs it, too. Reads that batch,
    /// so it may access the disk.
    pub fn base_at(&self, last: LogIndex) -> Result<LogBase, ReadError> {
        self.inner.view.base_at(last)
    }

    /// The segments on the disk, in order.
    pub fn segments(&self) -> Vec<SegmentInfo> {
        self.inner.view.segments()
    }

    /// Bytes that all segments take on the disk.
    pub fn size_bytes(&self) -> u64 {
        self.segments().iter().map(|segment| segment.file_bytes).sum()
    }

    /// Batches from `from` through `through` in order: at least one if there is one, at most about `max_bytes`.
    /// Accesses the disk only for batches that are no longer in memory, and never waits for the writer.
    pub fn read(&self, from: LogIndex, through: LogIndex, max_bytes: usize) -> Result<Vec<Batch>, ReadError> {
        self.inner.view.read(from, through, max_bytes)
    }

    pub fn batch(&self, index: LogIndex) -> Result<Batch, ReadError> {
        self.inner.view.batch(index)
    }

    /// The batch if it is in memory. Never accesses the disk.
    pub fn cached(&self, index: LogIndex) -> Option<Batch> {
        self.inner.view.cached(index)
    }

    /// Divergent tails that were moved out of the log, also by earlier processes.
    pub fn quarantined(&self) -> Vec<QuarantineFile> {
        self.inner.view.quarantined()
    }

    /// Removes a quarantine file that no longer exists under its name from the list.
    pub fn dismiss(&self, file: &QuarantineFile) {
        self.inner.view.dismiss(file);
    }

    /// Why the log has stopped, if it has.
    pub fn failure(&self) -> Option<Arc<LogError>> {
        self.inner.view.failed()
    }

    pub fn metrics(&self) -> LogMetrics {
        self.metrics_at(Instant::now())
    }

    /// Like [`Self::metrics`], with the time from the clock that the caller uses for [`Self::write`].
    pub fn metrics_at(&self, now: Instant) -> LogMetrics {
        let backlog = self.inner.view.backlog();
        LogMetrics {
            queued_batches: backlog.batches,
            queued_bytes: backlog.bytes,
            space: self.inner.disk_space.space.get(),
            ..self.inner.metrics.lock().snapshot(now)
        }
    }

    /// Executes all queued commands, records a clean shutdown and joins the writer. This closes all clones of the
    /// handle.
    pub fn close(self) -> Result<(), Arc<LogError>> {
        self.inner.end(Ending::Close)
    }
}

impl SharedLog {
    fn new(
        core: &LogCore,
        options: &LogOptions,
        disk_space: Arc<SpaceStatus>,
        events: Box<dyn Fn(LogEvent) + Send>,
    ) -> (Self, Writer) {
        let view = Arc::new(LogView::new(
            core.tail().clone(),
            core.quarantined().to_vec(),
            core.reader().clone(),
            options.cache_bytes,
        ));
        let metrics = Arc::<Mutex<WriterMetrics>>::default();
        let shared = (Arc::clone(&disk_space), Arc::clone(&metrics));
        disk_space.room.store(core.room(), Ordering::Relaxed);
        disk_space.available.store(u64::MAX, Ordering::Relaxed);
        let writer = Writer::new(Arc::clone(&view), options.flush, events, shared);
        let segment_bytes = options.segment_bytes;
        (Self { view, segment_bytes, metrics, disk_space, writer: Mutex::new(None) }, writer)
    }

    fn end(&self, ending: Ending) -> Result<(), Arc<LogError>> {
        self.view.end(ending);
        let writer = match self.writer.lock().take() {
            Some(WriterKind::Thread(writer)) => writer,
            Some(WriterKind::Manual(mut writer)) => return writer.finish(ending),
            None => return Ok(()),
        };
        if writer.thread().id() == thread::current().id() {
            return Ok(());
        }
        writer.join().unwrap_or_else(|_| Err(Arc::new(LogError::WriterGone)))
    }
}

impl Drop for SharedLog {
    fn drop(&mut self) {
        // The outcome does not matter here: callers that need it close the log.
        let _ = self.end(Ending::Abandon);
    }
}

impl fmt::Debug for Log {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Log").field("metrics", &self.metrics()).finish_non_exhaustive()
    }
}
