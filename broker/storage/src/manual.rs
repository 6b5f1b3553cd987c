//! A log without threads: its owner decides when the disk works. So a simulation can run the same code that writes real
//! logs, at times that it chooses.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Instant;

use crate::core::LogCore;
use crate::error::LogError;
use crate::extent::Extent;
use crate::preallocation::{Preallocator, SpaceStatus};
use crate::view::{Ending, LogView, WriterStep};
use crate::writer::{Writer, WriterProgress};

/// The next operation for the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskWork {
    Nothing,
    /// Sync the written batches now.
    Sync,
    /// Sync the written batches after the flush interval.
    SyncLater,
    /// Write the rest when there is disk space.
    WriteLater,
}

pub(crate) struct ManualWriter {
    writer: Writer,
    core: LogCore,
    view: Arc<LogView>,
    preallocator: Preallocator,
    disk_space: Arc<SpaceStatus>,
    due: DiskWork,
    /// Some commands wait for disk space.
    is_full: bool,
    /// The time of the last [`crate::Log::write`].
    now: Instant,
    result: Option<Result<(), Arc<LogError>>>,
}

impl ManualWriter {
    pub(crate) fn new(
        writer: Writer,
        core: LogCore,
        view: Arc<LogView>,
        (preallocator, disk_space): (Preallocator, Arc<SpaceStatus>),
    ) -> Self {
        let (due, now) = (DiskWork::Nothing, Instant::now());
        Self { writer, core, view, preallocator, disk_space, due, is_full: false, now, result: None }
    }

    pub(crate) fn write_at(&mut self, now: Instant) -> DiskWork {
        self.now = now;
        self.write()
    }

    /// Writes everything that is queued.
    pub(crate) fn write(&mut self) -> DiskWork {
        if self.result.is_some() {
            return DiskWork::Nothing;
        }
        loop {
            let has_work = self.is_full
                || match self.view.take(&mut self.writer.commands, None) {
                    Some(WriterStep::Commands(generation)) => {
                        self.writer.begin(generation);
                        true
                    }
                    Some(WriterStep::Failed(error)) => return self.end(Err(error)),
                    _ => false,
                };
            if !has_work {
                break;
            }
            match self.execute() {
                Ok(due) => self.due = due,
                Err(error) => return self.end(Err(error)),
            }
            if self.is_full {
                break;
            }
        }
        self.disk_space.refused.store(self.is_full, Ordering::Relaxed);
        self.disk_space.update(&self.preallocator);
        self.writer.report_space();
        self.due
    }

    fn execute(&mut self) -> Result<DiskWork, Arc<LogError>> {
        self.is_full = false;
        while let WriterProgress::Full(_) = self.writer.execute(&mut self.core)? {
            if !self.writer.make_space(&mut self.core)? {
                self.is_full = true;
                break;
            }
        }
        if self.is_full && !self.writer.has_unreported(&self.core) {
            return Ok(DiskWork::WriteLater);
        }
        if self.is_full || self.writer.must_sync(&self.core) {
            self.writer.begin_sync(&self.core);
            self.writer.set_busy(Some(self.now));
            return Ok(DiskWork::Sync);
        }
        // A sync that was due already stays due.
        Ok(if self.due == DiskWork::Sync { DiskWork::Sync } else { DiskWork::SyncLater })
    }

    pub(crate) fn sync(&mut self) {
        if self.result.is_none() {
            self.writer.set_busy(None);
            self.due = if self.is_full { DiskWork::WriteLater } else { DiskWork::Nothing };
            if let Err(error) = self.writer.sync(&mut self.core) {
                self.end(Err(error));
            }
        }
    }

    pub(crate) fn written(&self) -> Option<(Extent, bool)> {
        self.result.is_none().then(|| (self.core.tail().extent(), !self.core.is_dirty()))
    }

    /// Ends the log in the same way as the writer thread.
    pub(crate) fn finish(&mut self, ending: Ending) -> Result<(), Arc<LogError>> {
        if ending == Ending::Close {
            while self.write() != DiskWork::Nothing {
                if self.due == DiskWork::WriteLater {
                    return Err(Arc::new(LogError::WriterGone));
                }
                self.sync();
            }
        }
        if self.result.is_none() {
            let result = if ending == Ending::Close { self.core.finish() } else { Ok(()) };
            self.end(result);
        }
        self.result.clone().unwrap_or(Ok(()))
    }

    fn end(&mut self, result: Result<(), Arc<LogError>>) -> DiskWork {
        self.writer.end(&self.core, &result);
        self.result = Some(result);
        DiskWork::Nothing
    }
}
