//! Batches that form a log, and log events to wait for.

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_record::{
    Batch, BatchBuilder, BatchKind, EntryId, Epoch, GroupId, LogIndex, LogPosition, NodeId, Timestamp,
};
use mainstay_storage::{
    EpochStart, FileSystem, Flush, Log, LogBase, LogCore, LogError, LogEvent, LogOptions, MemFileSystem,
    OpenError, Recovered, Space,
};
use parking_lot::{Condvar, Mutex};

pub(crate) const GROUP: GroupId = GroupId(3);
/// A wait that takes longer than this hangs.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits for a state that the log reports by no event.
pub(crate) fn until(what: &str, reached: impl Fn() -> bool) {
    let deadline = Instant::now() + TIMEOUT;
    while !reached() {
        assert!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        std::thread::sleep(Duration::from_millis(1));
    }
}

/// `count` seeds from `MAINSTAY_BASE` on, by default from 0.
pub(crate) fn seeds(count: u64) -> Range<u64> {
    let base = std::env::var("MAINSTAY_BASE").map_or(0, |text| text.parse().unwrap());
    // The test harness shows this line only if the test fails.
    println!("repeat with: MAINSTAY_BASE={base}");
    base..base.saturating_add(count)
}

pub(crate) fn options(directory: impl Into<PathBuf>) -> LogOptions {
    LogOptions {
        directory: directory.into(),
        group: GROUP,
        segment_bytes: 64 * 1024,
        flush: Flush::Sync,
        cache_bytes: 1024 * 1024,
    }
}

pub(crate) fn epoch(number: u64) -> Epoch {
    Epoch::new(number, NodeId::new(0xa).unwrap())
}

/// A model of a log: creates its batches and knows what the log must hold.
#[derive(Debug, Clone, Default)]
pub(crate) struct LogModel {
    /// The base of the log.
    pub base: LogBase,
    pub batches: Vec<Batch>,
}

impl LogModel {
    pub(crate) fn new() -> Self {
        Self::default()
    }

    pub(crate) fn starting_after(base: LogBase) -> Self {
        Self { base, batches: Vec::new() }
    }

    pub(crate) fn last(&self) -> EntryId {
        self.batches.last().map_or(self.base.last, Batch::id)
    }

    pub(crate) fn end(&self) -> LogPosition {
        self.batches.last().map_or(self.base.position, |batch| batch.header().end_position())
    }

    /// Number of batches in the model through `index`.
    pub(crate) fn count_through(&self, index: u64) -> usize {
        index.saturating_sub(self.base.last.index.0) as usize
    }

    /// The base of a log that starts after the batch `index`.
    pub(crate) fn base_at(&self, index: u64) -> LogBase {
        let mut base = self.base.clone();
        for batch in &self.batches[..self.count_through(index)] {
            base.last = batch.id();
            base.position = batch.header().end_position();
            base.timestamp = batch.header().timestamp;
            if base.epochs.last().is_none_or(|start| start.epoch != batch.id().epoch) {
                base.epochs.push(EpochStart { epoch: batch.id().epoch, first: batch.index() });
            }
            if batch.header().kind == BatchKind::Membership {
                base.membership = Some(batch.clone());
            }
        }
        base
    }

    /// Removes the batches through `index`.
    pub(crate) fn truncate_prefix(&mut self, index: u64) {
        let base = self.base_at(index);
        self.batches.drain(..self.count_through(index));
        self.base = base;
    }

    pub(crate) fn write_as(&mut self, kind: BatchKind, epoch: Epoch, payload: &[u8]) -> Batch {
        let mut builder = BatchBuilder::default();
        builder.push(payload);
        let index = self.last().index.next();
        let timestamp = Timestamp(1000 + index.0);
        let batch = builder.seal(kind, GROUP, EntryId { epoch, index }, self.end(), timestamp);
        self.batches.push(batch.clone());
        batch
    }

    /// A batch with a payload of `bytes` bytes that names epoch and index.
    pub(crate) fn write(&mut self, epoch: Epoch, bytes: usize) -> Batch {
        let tag = format!("{epoch} {} ", self.last().index.next());
        let mut payload = tag.repeat(bytes / tag.len() + 1);
        payload.truncate(bytes);
        self.write_as(BatchKind::Data, epoch, payload.as_bytes())
    }

    pub(crate) fn write_many(&mut self, epoch: Epoch, count: usize, bytes: usize) -> Vec<Batch> {
        (0..count).map(|_| self.write(epoch, bytes)).collect()
    }

    pub(crate) fn truncate(&mut self, keep: u64) {
        self.batches.truncate(self.count_through(keep));
    }
}

/// The base of a log whose preceding entry has this index and epoch.
pub(crate) fn base_after(index: u64, epoch: Epoch, position: u64) -> LogBase {
    LogBase {
        last: EntryId { epoch, index: LogIndex(index) },
        position: LogPosition(position),
        timestamp: Timestamp(1000 + index),
        epochs: vec![EpochStart { epoch, first: LogIndex(index) }],
        membership: None,
    }
}

/// All batches, read in small steps.
pub(crate) fn read_all(log: &Log) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    let mut from = log.first();
    loop {
        let more = log.read(from, LogIndex(u64::MAX), 10_000).unwrap();
        let Some(last) = more.last() else { return batches };
        from = last.index().next();
        batches.extend(more);
    }
}

pub(crate) fn core_read_all(core: &LogCore) -> Vec<Batch> {
    let mut batches: Vec<Batch> = Vec::new();
    let mut from = core.first();
    while from <= core.last().index {
        batches.extend(core.read(from, core.last().index, 10_000).unwrap());
        from = batches.last().unwrap().index().next();
    }
    batches
}

/// Events that a log has reported.
#[derive(Debug, Clone, Default)]
pub(crate) struct Events {
    seen: Arc<(Mutex<Vec<LogEvent>>, Condvar)>,
}

impl Events {
    pub(crate) fn sink(&self) -> Box<dyn Fn(LogEvent) + Send> {
        let seen = Arc::clone(&self.seen);
        Box::new(move |event| {
            seen.0.lock().push(event);
            seen.1.notify_all();
        })
    }

    pub(crate) fn all(&self) -> Vec<LogEvent> {
        self.seen.0.lock().clone()
    }

    pub(crate) fn durable(&self) -> EntryId {
        let durable = |event: &LogEvent| match event {
            LogEvent::Durable { last } => Some(*last),
            _ => None,
        };
        self.all().iter().rev().find_map(durable).unwrap_or_default()
    }

    pub(crate) fn wait<T>(&self, what: &str, found: impl Fn(&LogEvent) -> Option<T>) -> T {
        let deadline = Instant::now() + TIMEOUT;
        let mut seen = self.seen.0.lock();
        loop {
            if let Some(value) = seen.iter().find_map(&found) {
                return value;
            }
            let late = self.seen.1.wait_until(&mut seen, deadline).timed_out();
            assert!(!late, "no {what} in time, only {seen:?}");
        }
    }

    pub(crate) fn wait_durable(&self, id: EntryId) {
        self.wait(&format!("{id} durable"), |event| match event {
            LogEvent::Durable { last } if *last == id => Some(()),
            LogEvent::Failed(error) => panic!("the log failed: {error}"),
            _ => None,
        });
    }

    pub(crate) fn wait_durable_or_failed(&self, id: EntryId) -> Result<(), Arc<LogError>> {
        self.wait(&format!("{id} durable or failed"), |event| match event {
            LogEvent::Durable { last } if *last == id => Some(Ok(())),
            LogEvent::Failed(error) => Some(Err(Arc::clone(error))),
            _ => None,
        })
    }

    pub(crate) fn wait_written(&self, id: EntryId) {
        self.wait(&format!("{id} written"), |event| match event {
            LogEvent::Written { last } if *last == id => Some(()),
            LogEvent::Failed(error) => panic!("the log failed: {error}"),
            _ => None,
        });
    }

    /// Waits until the latest report about disk space is this one.
    pub(crate) fn wait_space(&self, space: Space) {
        let deadline = Instant::now() + TIMEOUT;
        let mut seen = self.seen.0.lock();
        loop {
            let reported = |event: &LogEvent| match event {
                LogEvent::Space(space) => Some(*space),
                _ => None,
            };
            if seen.iter().rev().find_map(reported).unwrap_or_default() == space {
                return;
            }
            let late = self.seen.1.wait_until(&mut seen, deadline).timed_out();
            assert!(!late, "{space:?} was not reported in time, only {seen:?}");
        }
    }

    pub(crate) fn wait_failed(&self) -> Arc<LogError> {
        self.wait("failure", |event| match event {
            LogEvent::Failed(error) => Some(Arc::clone(error)),
            _ => None,
        })
    }
}

pub(crate) fn open(fs: &MemFileSystem, options: LogOptions) -> Result<(Log, Recovered, Events), OpenError> {
    open_on(Arc::new(fs.clone()), options)
}

pub(crate) fn open_on(
    fs: Arc<dyn FileSystem>,
    options: LogOptions,
) -> Result<(Log, Recovered, Events), OpenError> {
    let events = Events::default();
    let (log, recovered) = Log::open(fs, options, events.sink())?;
    Ok((log, recovered, events))
}

pub(crate) fn open_core(fs: &MemFileSystem, directory: &str) -> Result<(LogCore, Recovered), OpenError> {
    open_core_with(fs, directory, Flush::Sync)
}

pub(crate) fn open_core_with(
    fs: &MemFileSystem,
    directory: &str,
    flush: Flush,
) -> Result<(LogCore, Recovered), OpenError> {
    LogCore::open(Arc::new(fs.clone()), &LogOptions { flush, ..options(directory) })
}

/// The segments of a log, in order.
pub(crate) fn segments(fs: &dyn FileSystem, directory: impl AsRef<Path>) -> Vec<PathBuf> {
    let folder = directory.as_ref().join("log");
    let names = fs.list(&folder).unwrap();
    names
        .iter()
        .map(|name| folder.join(name))
        .filter(|path| path.extension().is_some_and(|e| e == "seg"))
        .collect()
}

/// The index files of a log, in order.
pub(crate) fn index_files(fs: &dyn FileSystem, directory: impl AsRef<Path>) -> Vec<PathBuf> {
    segments(fs, directory)
        .iter()
        .map(|path| path.with_extension("idx"))
        .filter(|path| fs.exists(path).unwrap())
        .collect()
}

/// Offset of a batch's bytes in a file.
pub(crate) fn find(content: &[u8], batch: &Batch) -> u64 {
    content.windows(batch.bytes().len()).position(|window| window == &batch.bytes()[..]).unwrap() as u64
}
