//! The writer: takes everything that is queued, writes it in one go and makes it durable with one fdatasync.
//!
//! Requests that arrive during an fdatasync share the next one. Invariant: an event is sent only after the disk
//! has done what the event says, and after the first failure only that failure is reported.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, EntryId, LogIndex};
use parking_lot::Mutex;

use crate::core::LogCore;
use crate::error::{LogError, RepairError};
use crate::metrics::LogMetrics;
use crate::options::Flush;
use crate::preallocation::{Space, SpaceStatus};
use crate::recovery::LogBase;
use crate::view::{
    Ending, Generation, LogView, WhileFull, WriterCommand, WriterStep, last_kept, take_prefix_truncation,
};

/// Reported by the writer, in log order. An event may name a batch that a later truncation has removed in the meantime,
/// so receivers must compare the epoch.
#[derive(Debug, Clone)]
pub enum LogEvent {
    /// Everything through `last` is written, but not synced yet. Only with [`Flush::Async`].
    Written { last: EntryId },
    /// Everything through `last` survives a power failure.
    Durable { last: EntryId },
    /// The log was reset, durably. All earlier events were about its old content.
    Reset,
    /// The remaining disk space has changed. Before the first of these events it is [`Space::Plenty`].
    Space(Space),
    /// The log has stopped for good.
    Failed(Arc<LogError>),
}

/// Metrics that the writer maintains for [`crate::Log::metrics`].
#[derive(Debug, Default)]
pub(crate) struct WriterMetrics {
    metrics: LogMetrics,
    busy_since: Option<Instant>,
}

impl WriterMetrics {
    pub(crate) fn snapshot(&self, now: Instant) -> LogMetrics {
        let busy_for = self.busy_since.map(|since| now.saturating_duration_since(since));
        LogMetrics { busy_for, ..self.metrics }
    }
}

/// How far the writer got with its commands.
pub(crate) enum WriterProgress {
    Done,
    /// The rest waits for disk space.
    Full(Arc<LogError>),
}

pub(crate) struct Writer {
    view: Arc<LogView>,
    flush: Flush,
    events: Box<dyn Fn(LogEvent) + Send>,
    metrics: Arc<Mutex<WriterMetrics>>,
    disk_space: Arc<SpaceStatus>,
    space: Space,
    /// Commands that were taken from the view and not executed yet, in reverse order.
    pub(crate) commands: Vec<WriterCommand>,
    /// Batches that will be written together.
    pending: Vec<Batch>,
    /// The generation to which the batches in `pending` belong.
    generation: Generation,
    /// A reset is queued, so batches that were appended before it are not written any more.
    reset_pending: bool,
    flush_due: Option<Instant>,
    flush_requested: bool,
    /// The last entry that was reported durable.
    durable: EntryId,
    ended: bool,
}

impl Writer {
    pub(crate) fn new(
        view: Arc<LogView>,
        flush: Flush,
        events: Box<dyn Fn(LogEvent) + Send>,
        (disk_space, metrics): (Arc<SpaceStatus>, Arc<Mutex<WriterMetrics>>),
    ) -> Self {
        Self {
            view,
            flush,
            events,
            metrics,
            disk_space,
            space: Space::Plenty,
            commands: Vec::new(),
            pending: Vec::new(),
            generation: Generation::default(),
            reset_pending: false,
            flush_due: None,
            flush_requested: false,
            durable: EntryId::ZERO,
            ended: false,
        }
    }

    /// Runs until the log is closed or dropped, or has failed.
    pub(crate) fn run(mut self, mut core: LogCore) -> Result<(), Arc<LogError>> {
        let result = loop {
            let next = self.view.next(&mut self.commands, self.flush_due);
            self.set_busy(Some(Instant::now()));
            let step = match next {
                WriterStep::Commands(generation) => self.execute_all(&mut core, generation),
                WriterStep::FlushDue => {
                    self.begin_sync(&core);
                    self.sync(&mut core)
                }
                WriterStep::Idle => Ok(()),
                WriterStep::End(Ending::Close) => break core.finish(),
                WriterStep::End(Ending::Abandon) => break Ok(()),
                WriterStep::Failed(error) => break Err(error),
            };
            self.set_busy(None);
            if let Err(error) = step {
                break Err(error);
            }
            self.report_space();
        };
        self.set_busy(None);
        self.end(&core, &result);
        result
    }

    /// Reports and stores why the log has ended, unless it was closed.
    pub(crate) fn end(&mut self, core: &LogCore, result: &Result<(), Arc<LogError>>) {
        self.ended = true;
        if let Err(error) = result {
            self.report_failure(error);
            core.store_stop_reason(error);
        }
    }

    /// Executes the commands that were just taken from the view. Waits for disk space if necessary.
    fn execute_all(&mut self, core: &mut LogCore, generation: Generation) -> Result<(), Arc<LogError>> {
        self.begin(generation);
        while let WriterProgress::Full(error) = self.execute(core)? {
            self.wait_for_space(core, error)?;
        }
        if self.must_sync(core) {
            self.begin_sync(core);
            return self.sync(core);
        }
        if let Flush::Async { interval } = self.flush {
            self.flush_due.get_or_insert_with(|| Instant::now() + interval);
        }
        Ok(())
    }

    /// Prepares the commands that were just taken from the view.
    pub(crate) fn begin(&mut self, generation: Generation) {
        self.commands.reverse();
        self.generation = generation;
    }

    /// Executes commands until all are done or the disk is full.
    pub(crate) fn execute(&mut self, core: &mut LogCore) -> Result<WriterProgress, Arc<LogError>> {
        while let Some(command) = self.commands.pop() {
            let after_pending = !matches!(
                command,
                WriterCommand::Append(_) | WriterCommand::Flush | WriterCommand::SetComplete(_)
            );
            if after_pending && let WriterProgress::Full(error) = self.write_pending(core)? {
                self.commands.push(command);
                return Ok(WriterProgress::Full(error));
            }
            if let WriterProgress::Full(error) = self.execute_one(core, command)? {
                return Ok(WriterProgress::Full(error));
            }
        }
        self.write_pending(core)
    }

    /// Executes one command. If the disk is full, the command becomes the next one again.
    fn execute_one(
        &mut self,
        core: &mut LogCore,
        command: WriterCommand,
    ) -> Result<WriterProgress, Arc<LogError>> {
        match command {
            WriterCommand::Append(batches) if self.reset_pending => {
                self.view.written(&batches, self.generation)
            }
            WriterCommand::Append(batches) if self.pending.is_empty() => self.pending = batches,
            WriterCommand::Append(batches) => self.pending.extend(batches),
            WriterCommand::Truncate(keep, fate) => {
                if !self.reset_pending || keep < core.last().index {
                    let truncation = core.truncate(keep, fate);
                    if let WriterProgress::Full(error) = progress(truncation)? {
                        self.commands.push(WriterCommand::Truncate(keep, fate));
                        return Ok(WriterProgress::Full(error));
                    }
                }
                self.view.set_quarantined(core.quarantined());
                self.generation = self.generation.next();
            }
            WriterCommand::TruncatePrefix(through) => self.truncate_prefix(core, through)?,
            WriterCommand::Flush => self.flush_requested = true,
            WriterCommand::SetComplete(done) => {
                core.set_complete()?;
                let _ = done.send(());
            }
            WriterCommand::Repair(batch, reply) => {
                let repaired = core.repair(&batch);
                let failed = match &repaired {
                    Err(RepairError::Stopped(error)) => Some(Arc::clone(error)),
                    _ => None,
                };
                let _ = reply.send(repaired);
                failed.map_or(Ok(()), Err)?;
            }
            WriterCommand::Reset(base, quarantine_after) => {
                let needed = |after| self.view.quarantine_after(after, &core.tail().extent());
                let reset = core.reset(LogBase::clone(&base), quarantine_after.map(needed));
                if let WriterProgress::Full(error) = progress(reset)? {
                    self.commands.push(WriterCommand::Reset(base, quarantine_after));
                    return Ok(WriterProgress::Full(error));
                }
                self.reset_pending = false;
                self.view.set_quarantined(core.quarantined());
                (self.events)(LogEvent::Reset);
                self.generation = self.generation.next();
            }
        }
        Ok(WriterProgress::Done)
    }

    fn truncate_prefix(&self, core: &mut LogCore, through: LogIndex) -> Result<(), Arc<LogError>> {
        core.truncate_prefix(through)?;
        self.view.prefix_truncated(core.base());
        Ok(())
    }

    /// Whether written batches must be synced now. With [`Flush::Async`] they are reported as written instead, unless a
    /// truncation has synced them already.
    pub(crate) fn must_sync(&self, core: &LogCore) -> bool {
        if self.flush == Flush::Sync || self.flush_requested || !core.is_dirty() {
            return true;
        }
        self.update_metrics(core, None);
        (self.events)(LogEvent::Written { last: core.last() });
        false
    }

    fn write_pending(&mut self, core: &mut LogCore) -> Result<WriterProgress, Arc<LogError>> {
        if self.pending.is_empty() {
            return Ok(WriterProgress::Done);
        }
        // Some batches may have been written before the disk was full.
        let written = self.pending.partition_point(|batch| batch.index() <= core.last().index);
        let appended = progress(core.append(&self.pending[written..]))?;
        if matches!(appended, WriterProgress::Done) {
            self.view.written(&self.pending, self.generation);
            self.pending.clear();
        }
        Ok(appended)
    }

    /// Executes queued commands that may free disk space before their turn. Returns false if there are none.
    pub(crate) fn make_space(&mut self, core: &mut LogCore) -> Result<bool, Arc<LogError>> {
        // Its caller would have to wait until there is space. Without the record, the next start treats the log as
        // incomplete, which is safe.
        let waits_for_nothing = |command: &WriterCommand| !matches!(command, WriterCommand::SetComplete(_));
        self.commands.retain(waits_for_nothing);
        self.view.retain_commands(waits_for_nothing);
        let has_reset = self.commands.iter().any(WriterCommand::is_reset);
        if !self.reset_pending && (has_reset || self.view.has_reset()) {
            // A reset replaces the follower's log by that of the leader. It must not wait for batches that do not fit
            // on the disk.
            self.reset_pending = true;
            self.view.written(&self.pending, self.generation);
            self.pending.clear();
            return Ok(true);
        }
        self.commands.reverse();
        let own = take_prefix_truncation(&mut self.commands);
        self.commands.reverse();
        // Truncations that were queued after a reset concern the log after that reset.
        let through = own.or_else(|| if has_reset { None } else { self.view.take_prefix_truncation() });
        let Some(through) = through else { return Ok(false) };
        // Behind a waiting truncation, the files still hold the old tail, which may have to go into quarantine.
        let limits = [last_kept(&self.commands), self.view.last_kept()];
        self.truncate_prefix(core, limits.into_iter().flatten().fold(through, LogIndex::min))?;
        Ok(true)
    }

    /// Waits briefly for disk space. Reports what was written so far, because the receiver may free space as a
    /// consequence.
    fn wait_for_space(&mut self, core: &mut LogCore, error: Arc<LogError>) -> Result<(), Arc<LogError>> {
        self.report_space();
        // A full disk is not a hung disk: it answers.
        self.set_busy(Some(Instant::now()));
        if self.has_unreported(core) {
            self.begin_sync(core);
            self.sync(core)?;
        }
        if self.make_space(core)? {
            return Ok(());
        }
        match self.view.wait_for_space() {
            WhileFull::TryAgain => Ok(()),
            WhileFull::Ended => Err(error),
            WhileFull::Failed(error) => Err(error),
        }
    }

    pub(crate) fn report_space(&mut self) {
        let space = self.disk_space.space.get();
        if space != self.space {
            self.space = space;
            tracing::info!(%space, "the disk space for the log has changed");
            (self.events)(LogEvent::Space(space));
        }
    }

    /// Whether some written batches were not reported durable yet.
    pub(crate) fn has_unreported(&self, core: &LogCore) -> bool {
        core.is_dirty() || self.durable != core.last()
    }

    /// Must be called before each [`Self::sync`].
    pub(crate) fn begin_sync(&self, core: &LogCore) {
        if planted(Fault::ReportBeforeFsync) {
            (self.events)(LogEvent::Durable { last: core.last() });
        }
    }

    /// Records since when the disk has been busy.
    pub(crate) fn set_busy(&self, since: Option<Instant>) {
        self.metrics.lock().busy_since = since;
    }

    pub(crate) fn sync(&mut self, core: &mut LogCore) -> Result<(), Arc<LogError>> {
        (self.flush_due, self.flush_requested) = (None, false);
        let started = Instant::now();
        core.sync()?;
        self.update_metrics(core, Some(started.elapsed()));
        self.durable = core.last();
        (self.events)(LogEvent::Durable { last: self.durable });
        Ok(())
    }

    /// Updates the metrics. Must run before the event that makes others read them.
    fn update_metrics(&self, core: &LogCore, sync: Option<Duration>) {
        self.disk_space.room.store(core.room(), Ordering::Relaxed);
        let counters = core.counters();
        let metrics = &mut self.metrics.lock().metrics;
        metrics.batches = counters.batches;
        metrics.bytes = counters.bytes;
        metrics.writes = counters.writes;
        metrics.syncs = counters.syncs;
        metrics.rolls = counters.rolls;
        metrics.truncations = counters.truncations;
        let took = sync.unwrap_or_default();
        metrics.sync_time += took;
        metrics.sync_max = metrics.sync_max.max(took);
    }

    fn report_failure(&self, error: &Arc<LogError>) {
        let error = self.view.fail(error);
        tracing::error!(%error, "the log has stopped for good");
        (self.events)(LogEvent::Failed(error));
    }
}

/// Separates a full disk from final failures.
fn progress(result: Result<(), Arc<LogError>>) -> Result<WriterProgress, Arc<LogError>> {
    match result {
        Ok(()) => Ok(WriterProgress::Done),
        Err(error) if matches!(*error, LogError::NoSpace(_)) => Ok(WriterProgress::Full(error)),
        Err(error) => Err(error),
    }
}

impl Drop for Writer {
    /// After a panic, callers must not wait for an event that never comes.
    fn drop(&mut self) {
        if !self.ended {
            self.report_failure(&Arc::new(LogError::WriterGone));
        }
    }
}
