//! The log as callers see it, and the queue of commands for the writer.
//!
//! The view is ahead of the disk: it shows a batch as soon as it is appended, and hides a tail as soon as its
//! truncation is requested. Batches that are not written yet are always in memory; older ones as long as they fit. The
//! lock is held for memory operations only.

mod command;
mod exemption;
mod read_cache;
mod state;

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_record::{Batch, LogIndex, LogPosition, TailFate};
use parking_lot::{Condvar, Mutex, MutexGuard};

pub(crate) use self::command::{WriterCommand, last_kept, take_prefix_truncation};
use self::read_cache::ReadCache;
use self::state::ViewState;
use crate::error::{LogError, ReadError};
use crate::extent::Extent;
use crate::index::{IndexedReader, SegmentInfo};
use crate::recovery::LogBase;
use crate::tail::LogTail;
use crate::truncation::QuarantineFile;

/// How long the writer waits for commands before it reports itself idle.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the writer retries while the disk is full.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// How the log ends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Execute all queued commands, then record a clean shutdown.
    Close,
    /// The last handle was dropped: stop as if the process had been killed.
    Abandon,
}

/// The writer's next step.
#[derive(Debug)]
pub(crate) enum WriterStep {
    /// Execute the commands that were handed over. The batches among them belong to this generation and the following
    /// ones.
    Commands(Generation),
    FlushDue,
    /// There was nothing to do for a while.
    Idle,
    End(Ending),
    Failed(Arc<LogError>),
}

/// The writer's step after a wait for disk space.
#[derive(Debug)]
pub(crate) enum WhileFull {
    TryAgain,
    Ended,
    Failed(Arc<LogError>),
}

/// Counts truncations and resets. So an event about a removed batch is not mistaken for one about the batch that
/// replaced it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct Generation(u64);

impl Generation {
    pub(crate) const fn next(self) -> Self {
        Self(self.0 + 1)
    }
}

/// Batches that were appended but not written yet.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct WriteBacklog {
    pub(crate) batches: u64,
    pub(crate) bytes: u64,
}

#[derive(Debug)]
pub(crate) struct LogView {
    state: Mutex<ViewState>,
    work: Condvar,
    reader: IndexedReader,
    read_cache: ReadCache,
    cache_bytes: usize,
}

impl LogView {
    pub(crate) fn new(
        tail: LogTail,
        quarantined: Vec<QuarantineFile>,
        reader: IndexedReader,
        cache_bytes: usize,
    ) -> Self {
        let state = ViewState {
            written: tail.last().index,
            tail,
            recent: VecDeque::new(),
            recent_bytes: 0,
            generation: Generation(0),
            queue: Vec::new(),
            queue_from: Generation(0),
            queued: WriteBacklog::default(),
            quarantined,
            dismissed: Vec::new(),
            exempt: None,
            ending: None,
            failed: None,
        };
        let read_cache = ReadCache::new(cache_bytes);
        Self { state: Mutex::new(state), work: Condvar::new(), reader, read_cache, cache_bytes }
    }

    pub(crate) fn append(&self, batches: Vec<Batch>) {
        let mut state = self.state.lock();
        if !state.is_open() || batches.is_empty() {
            return;
        }
        for batch in &batches {
            let header = batch.header();
            if let Err(what) = state.tail.append(batch) {
                state.fail(LogError::NotNext { found: header.id, what });
                break;
            }
            state.queued.batches += 1;
            state.queued.bytes += u64::from(header.length);
            state.recent_bytes += batch.bytes().len();
            state.recent.push_back(batch.clone());
        }
        state.queue.push(WriterCommand::Append(batches));
        state.evict(self.cache_bytes);
        self.wake(state);
    }

    pub(crate) fn truncate(&self, keep: LogIndex, fate: TailFate) {
        let mut state = self.state.lock();
        let last = state.tail.last();
        if !state.is_open() || keep == last.index {
            return;
        }
        match self.end_of(&state, keep) {
            Ok(end) => {
                state.truncate(keep, end);
                self.read_cache.clear();
                state.queue.push(WriterCommand::Truncate(keep, fate));
            }
            Err(error) => state.fail(error),
        }
        self.wake(state);
    }

    /// Accesses the disk if the batch lies in a complete segment. Truncations hardly ever reach that far.
    fn end_of(&self, state: &ViewState, index: LogIndex) -> Result<LogPosition, LogError> {
        let (base, last) = (state.tail.base(), state.tail.last());
        if index > last.index {
            return Err(LogError::TruncateBeyondEnd { keep: index, last });
        }
        if index < base.index {
            return Err(LogError::TruncateBelowBase { keep: index, base });
        }
        match state.cached(index) {
            Some(batch) => Ok(batch.header().end_position()),
            None if index == base.index => Ok(state.tail.base_end()),
            None => Ok(self.reader.end_of(index)?),
        }
    }

    /// Queues a command that does not change what callers see. Returns false after the log has ended.
    pub(crate) fn enqueue(&self, command: WriterCommand) -> bool {
        let mut state = self.state.lock();
        let open = state.is_open();
        if open {
            state.queue.push(command);
            self.wake(state);
        }
        open
    }

    /// Moves the visible start of the log to `base`.
    pub(crate) fn prefix_truncated(&self, base: &LogBase) {
        let mut state = self.state.lock();
        // If a reset is queued, the view already shows the start after that reset.
        if state.tail.base().index < base.last.index && base.last.index <= state.tail.last().index {
            state.tail.truncate_prefix(base);
            state.drop_cached_through(base.last.index);
        }
    }

    pub(crate) fn reset(&self, base: LogBase, quarantine_after: Option<LogIndex>) {
        let mut state = self.state.lock();
        if !state.is_open() {
            return;
        }
        if base.is_consistent() {
            state.reset(&base);
            state.exempt = None;
            self.read_cache.clear();
            state.queue.push(WriterCommand::Reset(Box::new(base), quarantine_after));
        } else {
            state.fail(LogError::InconsistentBase { last: base.last });
        }
        self.wake(state);
    }

    pub(crate) fn first(&self) -> LogIndex {
        self.state.lock().tail.base().index.next()
    }

    /// The base of a log that starts after `last`.
    pub(crate) fn base_at(&self, last: LogIndex) -> Result<LogBase, ReadError> {
        {
            let state = self.state.lock();
            if last == state.tail.base().index {
                return Ok(state.tail.log_base());
            }
        }
        let batch = self.batch(last)?;
        let header = batch.header();
        let state = self.state.lock();
        let whole = state.tail.base().index <= last && last <= state.tail.last().index;
        if !whole {
            return Err(state.not_found(last));
        }
        Ok(state.tail.base_through(last, header.end_position(), header.timestamp))
    }

    fn wake(&self, state: MutexGuard<'_, ViewState>) {
        drop(state);
        self.work.notify_one();
    }

    /// Batches from `from` through `through`: from memory, or from the disk if the first of them is not in memory.
    pub(crate) fn read(
        &self,
        from: LogIndex,
        through: LogIndex,
        max_bytes: usize,
    ) -> Result<Vec<Batch>, ReadError> {
        loop {
            let (generation, through) = {
                let state = self.state.lock();
                let through = through.min(state.tail.last().index);
                if from <= state.tail.base().index {
                    return Err(state.not_found(from));
                }
                if from > through {
                    return Ok(Vec::new());
                }
                if let Some(batches) = state.cached_range(from, through, max_bytes) {
                    return Ok(batches);
                }
                (state.generation, through.min(state.first_cached().prev()))
            };
            match self.reader.read(from, through, max_bytes) {
                Err(ReadError::NotFound { .. }) if self.state.lock().generation != generation => {}
                result => return result,
            }
        }
    }

    pub(crate) fn batch(&self, index: LogIndex) -> Result<Batch, ReadError> {
        if let Some(batch) = self.cached(index) {
            return Ok(batch);
        }
        let read = || {
            let found = self.read(index, index, 0)?.pop();
            found.ok_or_else(|| self.state.lock().not_found(index))
        };
        self.read_cache.get_or_read(index, read)
    }

    pub(crate) fn cached(&self, index: LogIndex) -> Option<Batch> {
        let state = self.state.lock();
        if index <= state.tail.base().index {
            return None;
        }
        state.cached(index).cloned().or_else(|| self.read_cache.get(index))
    }

    pub(crate) const fn reader(&self) -> &IndexedReader {
        &self.reader
    }

    pub(crate) fn segments(&self) -> Vec<SegmentInfo> {
        self.reader.index().read().list()
    }

    pub(crate) fn quarantined(&self) -> Vec<QuarantineFile> {
        let state = self.state.lock();
        let listed = |file: &&QuarantineFile| !state.dismissed.contains(&file.path);
        state.quarantined.iter().filter(listed).cloned().collect()
    }

    pub(crate) fn dismiss(&self, file: &QuarantineFile) {
        self.state.lock().dismissed.push(file.path.clone());
    }

    pub(crate) fn set_quarantined(&self, files: &[QuarantineFile]) {
        self.state.lock().quarantined = files.to_vec();
    }

    pub(crate) fn backlog(&self) -> WriteBacklog {
        self.state.lock().queued
    }

    /// Requests the end of the log. Only the first request counts.
    pub(crate) fn end(&self, ending: Ending) {
        let mut state = self.state.lock();
        state.ending.get_or_insert(ending);
        self.wake(state);
    }

    /// Stops the log for good, unless it has stopped already. Returns the reason.
    pub(crate) fn fail(&self, error: &Arc<LogError>) -> Arc<LogError> {
        let mut state = self.state.lock();
        // Callers must not wait for commands that will never be executed.
        state.queue.clear();
        Arc::clone(state.failed.get_or_insert_with(|| Arc::clone(error)))
    }

    pub(crate) fn failed(&self) -> Option<Arc<LogError>> {
        self.state.lock().failed.clone()
    }

    /// Like [`Self::next`], without waiting.
    pub(crate) fn take(
        &self,
        commands: &mut Vec<WriterCommand>,
        flush_due: Option<Instant>,
    ) -> Option<WriterStep> {
        self.state.lock().next(commands, flush_due)
    }

    /// Waits for something to do, and moves all queued commands into the empty `commands`.
    pub(crate) fn next(&self, commands: &mut Vec<WriterCommand>, flush_due: Option<Instant>) -> WriterStep {
        let mut state = self.state.lock();
        loop {
            if let Some(next) = state.next(commands, flush_due) {
                return next;
            }
            let idle_until = Instant::now() + IDLE_INTERVAL;
            let until = flush_due.map_or(idle_until, |due| due.min(idle_until));
            let waited = self.work.wait_until(&mut state, until).timed_out();
            if waited && flush_due.is_none_or(|due| due > Instant::now()) {
                return WriterStep::Idle;
            }
        }
    }

    /// The entries that callers see.
    pub(crate) fn extent(&self) -> Extent {
        self.state.lock().tail.extent()
    }

    /// Takes the first queued truncation of the prefix before its turn, unless a reset comes before it.
    pub(crate) fn take_prefix_truncation(&self) -> Option<LogIndex> {
        take_prefix_truncation(&mut self.state.lock().queue)
    }

    /// The last batch that survives all queued truncations of the tail.
    pub(crate) fn last_kept(&self) -> Option<LogIndex> {
        last_kept(&self.state.lock().queue)
    }

    /// Drops queued commands for which `keeps` returns false.
    pub(crate) fn retain_commands(&self, keeps: impl Fn(&WriterCommand) -> bool) {
        self.state.lock().queue.retain(keeps);
    }

    /// Whether a reset is queued.
    pub(crate) fn has_reset(&self) -> bool {
        self.state.lock().queue.iter().any(WriterCommand::is_reset)
    }

    /// Waits briefly for disk space, or for a command that may free some.
    pub(crate) fn wait_for_space(&self) -> WhileFull {
        let mut state = self.state.lock();
        for last in [false, true] {
            if let Some(failed) = &state.failed {
                return WhileFull::Failed(Arc::clone(failed));
            }
            if state.ending.is_some() {
                return WhileFull::Ended;
            }
            if !last {
                let _ = self.work.wait_for(&mut state, RETRY_INTERVAL);
            }
        }
        WhileFull::TryAgain
    }

    /// Records that these batches are on the disk.
    pub(crate) fn written(&self, batches: &[Batch], generation: Generation) {
        let mut state = self.state.lock();
        state.queued.batches -= batches.len() as u64;
        state.queued.bytes -= batches.iter().map(|batch| u64::from(batch.header().length)).sum::<u64>();
        if state.generation == generation
            && let Some(last) = batches.last()
        {
            state.written = last.index();
            state.evict(self.cache_bytes);
        }
    }
}
