//! How far the log is appended, persisted, committed and applied.
//!
//! Invariant: what is durable is persisted, too. The state may include more than is committed, since a snapshot can
//! hold batches that the core does not know to be committed since the start.

use mainstay_record::{Batch, EntryId, LogIndex, LogPosition};
use mainstay_storage::{Flush, LogEvent};

#[derive(Default)]
pub(super) struct Progress {
    flushes_async: bool,
    /// The end of the log, including batches that are not written yet.
    end: LogPosition,
    /// The last batch that the log writer reported as persisted.
    persisted: LogIndex,
    /// The last batch that survives a power cut. With flush Async, it lags behind `persisted`.
    durable: LogIndex,
    committed: LogIndex,
    applied: LogIndex,
    /// The log position behind the last applied batch.
    applied_end: LogPosition,
    /// Number of batches applied since the start.
    replayed: u64,
}

impl Progress {
    pub(super) fn new(flush: Flush) -> Self {
        Self { flushes_async: flush != Flush::Sync, ..Self::default() }
    }

    pub(super) const fn flushes_async(&self) -> bool {
        self.flushes_async
    }

    pub(super) const fn end(&self) -> LogPosition {
        self.end
    }

    pub(super) const fn persisted(&self) -> LogIndex {
        self.persisted
    }

    pub(super) const fn committed(&self) -> LogIndex {
        self.committed
    }

    pub(super) const fn applied(&self) -> LogIndex {
        self.applied
    }

    pub(super) const fn applied_end(&self) -> LogPosition {
        self.applied_end
    }

    pub(super) const fn replayed(&self) -> u64 {
        self.replayed
    }

    /// Whether committed batches wait to be applied.
    pub(super) fn is_behind(&self) -> bool {
        self.applied < self.committed
    }

    /// Whether a power cut could take a persisted batch at or before `through`.
    pub(super) fn may_lose(&self, through: LogIndex) -> bool {
        self.durable < through.min(self.persisted)
    }

    /// The log has other content now, all of it durable.
    pub(super) fn log_replaced(&mut self, last: LogIndex, end: LogPosition) {
        (self.persisted, self.durable, self.end) = (last, last, end);
    }

    /// `last` is now the last batch of the log.
    pub(super) fn log_ends_with(&mut self, last: &Batch) {
        self.end = last.header().end_position();
    }

    /// The end of the log is unknown until [`Self::log_ends_with`] is called.
    pub(super) fn log_truncated(&mut self, keep: LogIndex) {
        (self.persisted, self.durable) = (self.persisted.min(keep), self.durable.min(keep));
        self.end = LogPosition(0);
    }

    /// Returns the entry that `event` makes persisted. With flush Async, a written batch counts as persisted. If an
    /// fdatasync has already covered the batch, the log reports only that it is durable.
    pub(super) fn observe(&mut self, event: &LogEvent) -> Option<EntryId> {
        let last = match *event {
            LogEvent::Durable { last } => {
                self.durable = last.index;
                last
            }
            LogEvent::Written { last } if self.flushes_async => last,
            _ => return None,
        };
        self.persisted = last.index;
        Some(last)
    }

    pub(super) fn commit(&mut self, through: LogIndex) {
        self.committed = self.committed.max(through);
    }

    /// Takes back the commit of the batches after `keep`. Returns whether the state includes some of those batches.
    pub(super) fn uncommit_after(&mut self, keep: LogIndex) -> bool {
        self.committed = self.committed.min(keep);
        self.applied > keep
    }

    pub(super) fn batch_applied(&mut self, batch: &Batch) {
        (self.applied, self.applied_end) = (batch.index(), batch.header().end_position());
        self.replayed += 1;
    }

    pub(super) fn state_replaced(&mut self, applied: LogIndex, end: LogPosition) {
        (self.applied, self.applied_end) = (applied, end);
    }
}
