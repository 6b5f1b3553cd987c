//! How far the log is appended, persisted, committed and applied.
//!
//! Invariant: what is durable is persisted, too. The state may include more than is committed, since a snapshot can
//! hold batches that the core does not know to be committed since the start.

use mainstay_record::{Batch, EntryId, LogIndex, LogPosition};
use mainstay_storage::{Flush, LogEvent};

#[derive(Default)]
pub(super) struct Marks {
    /// The end of the log, including batches that are not written yet.
    pub(super) end: LogPosition,
    /// The last batch that the log writer reported as persisted.
    pub(super) persisted: LogIndex,
    /// The last batch that survives a power cut. With flush Async, it lags behind `persisted`.
    durable: LogIndex,
    pub(super) committed: LogIndex,
    pub(super) applied: LogIndex,
    /// The log position behind the last applied batch.
    pub(super) applied_end: LogPosition,
    /// Number of batches applied since the start.
    pub(super) replayed: u64,
}

/// Others may read the marks, but only the methods here move them.
pub(super) struct LogProgress {
    flushes_async: bool,
    at: Marks,
}

impl LogProgress {
    pub(super) fn new(flush: Flush) -> Self {
        Self { flushes_async: flush != Flush::Sync, at: Marks::default() }
    }

    pub(super) const fn flushes_async(&self) -> bool {
        self.flushes_async
    }

    pub(super) const fn at(&self) -> &Marks {
        &self.at
    }

    /// Whether committed batches wait to be applied.
    pub(super) fn is_behind(&self) -> bool {
        self.at.applied < self.at.committed
    }

    /// Whether a power cut could take a persisted batch at or before `through`.
    pub(super) fn may_lose(&self, through: LogIndex) -> bool {
        self.at.durable < through.min(self.at.persisted)
    }

    /// The log has other content now, all of it durable.
    pub(super) fn log_replaced(&mut self, last: LogIndex, end: LogPosition) {
        (self.at.persisted, self.at.durable, self.at.end) = (last, last, end);
    }

    /// `last` is now the last batch of the log.
    pub(super) fn log_ends_with(&mut self, last: &Batch) {
        self.at.end = last.header().end_position();
    }

    /// The end of the log is unknown until [`Self::log_ends_with`] is called.
    pub(super) fn log_truncated(&mut self, keep: LogIndex) {
        (self.at.persisted, self.at.durable) = (self.at.persisted.min(keep), self.at.durable.min(keep));
        self.at.end = LogPosition(0);
    }

    /// Returns the entry that `event` makes persisted. With flush Async, a written batch counts as persisted. If an
    /// fdatasync has already covered the batch, the log reports only that it is durable.
    pub(super) fn observe(&mut self, event: &LogEvent) -> Option<EntryId> {
        let (last, durable) = match *event {
            LogEvent::Durable { last } => (last, last.index),
            LogEvent::Written { last } if self.flushes_async => (last, self.at.durable),
            _ => return None,
        };
        (self.at.persisted, self.at.durable) = (last.index, durable);
        Some(last)
    }

    pub(super) fn commit(&mut self, through: LogIndex) {
        self.at.committed = self.at.committed.max(through);
    }

    /// Takes back the commit of the batches after `keep`. Returns whether the state includes some of those batches.
    pub(super) fn uncommit_after(&mut self, keep: LogIndex) -> bool {
        self.at.committed = self.at.committed.min(keep);
        self.at.applied > keep
    }

    pub(super) fn batch_applied(&mut self, batch: &Batch) {
        (self.at.applied, self.at.applied_end) = (batch.index(), batch.header().end_position());
        self.at.replayed += 1;
    }

    pub(super) fn state_replaced(&mut self, applied: LogIndex, end: LogPosition) {
        (self.at.applied, self.at.applied_end) = (applied, end);
    }
}
