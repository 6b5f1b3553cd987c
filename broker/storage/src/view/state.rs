//! The state behind the view's lock: the visible log, the cached batches and the command queue.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use mainstay_record::{Batch, LogIndex, LogPosition};

use super::{Ending, Generation, WriteBacklog, WriterCommand, WriterStep};
use crate::error::{LogError, ReadError};
use crate::extent::Extent;
use crate::recovery::LogBase;
use crate::tail::LogTail;
use crate::truncation::QuarantineFile;

#[derive(Debug)]
pub(super) struct ViewState {
    pub(super) tail: LogTail,
    /// The newest batches without a gap, up to the last one.
    pub(super) recent: VecDeque<Batch>,
    pub(super) recent_bytes: usize,
    /// The last batch that is on the disk with its current content.
    pub(super) written: LogIndex,
    pub(super) generation: Generation,
    pub(super) queue: Vec<WriterCommand>,
    /// Generation of the first command in the queue.
    pub(super) queue_from: Generation,
    pub(super) queued: WriteBacklog,
    pub(super) quarantined: Vec<QuarantineFile>,
    /// Quarantine files that are no longer listed.
    pub(super) dismissed: Vec<PathBuf>,
    /// Entries that the newest reset need not copy into quarantine.
    pub(super) exempt: Option<Extent>,
    pub(super) ending: Option<Ending>,
    pub(super) failed: Option<Arc<LogError>>,
}

impl ViewState {
    /// The next work of the writer, if there is any. Moves all queued commands into the empty `commands`.
    pub(super) fn next(
        &mut self,
        commands: &mut Vec<WriterCommand>,
        flush_due: Option<Instant>,
    ) -> Option<WriterStep> {
        if let Some(failed) = &self.failed {
            return Some(WriterStep::Failed(Arc::clone(failed)));
        }
        if self.ending == Some(Ending::Abandon) {
            return Some(WriterStep::End(Ending::Abandon));
        }
        if flush_due.is_some_and(|due| due <= Instant::now()) {
            return Some(WriterStep::FlushDue);
        }
        if !self.queue.is_empty() {
            std::mem::swap(&mut self.queue, commands);
            let from = std::mem::replace(&mut self.queue_from, self.generation);
            return Some(WriterStep::Commands(from));
        }
        self.ending.map(WriterStep::End)
    }

    pub(super) const fn is_open(&self) -> bool {
        self.ending.is_none() && self.failed.is_none()
    }

    pub(super) fn fail(&mut self, error: LogError) {
        self.failed.get_or_insert_with(|| Arc::new(error));
    }

    pub(super) fn not_found(&self, index: LogIndex) -> ReadError {
        let (first, last) = (self.tail.base().index.next(), self.tail.last().index);
        ReadError::NotFound { index, first, last }
    }

    pub(super) fn first_cached(&self) -> LogIndex {
        LogIndex(self.tail.last().index.0 + 1 - self.recent.len() as u64)
    }

    pub(super) fn cached(&self, index: LogIndex) -> Option<&Batch> {
        let at = index.0.checked_sub(self.first_cached().0)?;
        self.recent.get(at as usize)
    }

    /// `None` if `from` is not in memory.
    pub(super) fn cached_range(
        &self,
        from: LogIndex,
        through: LogIndex,
        max_bytes: usize,
    ) -> Option<Vec<Batch>> {
        let at = from.0.checked_sub(self.first_cached().0)? as usize;
        let count = (through.0 - from.0 + 1) as usize;
        let mut bytes = 0;
        let mut batches = Vec::new();
        for batch in self.recent.range(at..).take(count) {
            bytes += batch.bytes().len();
            if bytes > max_bytes && !batches.is_empty() {
                break;
            }
            batches.push(batch.clone());
        }
        Some(batches)
    }

    pub(super) fn truncate(&mut self, keep: LogIndex, end: LogPosition) {
        while self.recent.back().is_some_and(|batch| batch.index() > keep) {
            self.recent_bytes -= self.recent.pop_back().map_or(0, |batch| batch.bytes().len());
        }
        self.tail.truncate(keep, end);
        self.written = self.written.min(keep);
        self.generation = self.generation.next();
    }

    pub(super) fn reset(&mut self, base: &LogBase) {
        self.recent.clear();
        self.recent_bytes = 0;
        self.tail.reset(base);
        self.written = base.last.index;
        self.generation = self.generation.next();
    }

    pub(super) fn drop_cached_through(&mut self, last: LogIndex) {
        while self.recent.front().is_some_and(|batch| batch.index() <= last) {
            self.recent_bytes -= self.recent.pop_front().map_or(0, |batch| batch.bytes().len());
        }
    }

    /// Drops the oldest batches that are on the disk until the others fit into the cache.
    pub(super) fn evict(&mut self, cache_bytes: usize) {
        while self.recent_bytes > cache_bytes
            && self.recent.front().is_some_and(|batch| batch.index() <= self.written)
        {
            self.recent_bytes -= self.recent.pop_front().map_or(0, |batch| batch.bytes().len());
        }
    }
}
