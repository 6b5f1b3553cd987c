//! The disk of a simulated process. The world decides when the log's writer runs, and every fdatasync takes time.

use std::time::Duration;

use mainstay_consensus::Moment;
use mainstay_record::EntryId;
use mainstay_replica::{Clock, Input as ReplicaInput};
use mainstay_storage::{DiskWork, LogEvent};

use super::{Broker, Context, Effect};

/// Pause between two attempts to write to a full disk.
const FULL_PAUSE: Duration = Duration::from_millis(100);

#[derive(Debug, Default)]
pub(super) struct Disk {
    /// An fdatasync is running, so nothing else is written.
    syncing: bool,
    /// A flush is scheduled.
    flush_scheduled: bool,
    /// When to retry a write that found no space.
    retry_at: Option<Moment>,
}

impl Disk {
    pub(super) fn next(&self) -> Option<Moment> {
        self.retry_at.filter(|_| !self.syncing)
    }
}

impl Broker {
    /// Writes waiting batches, unless the disk is busy.
    pub(super) fn work_disk(&mut self, context: &mut Context<'_>) {
        if self.disk.syncing || self.disk.retry_at.is_some_and(|at| at > context.now) {
            // The replica itself may have waited for the disk.
            return self.disk_changed(context);
        }
        self.disk.retry_at = None;
        match self.reader.log.write(self.host.instant()) {
            DiskWork::Nothing => {}
            DiskWork::Sync => self.begin_sync(context),
            DiskWork::SyncLater if self.disk.flush_scheduled => {}
            DiskWork::SyncLater => {
                self.disk.flush_scheduled = true;
                context.effects.push(Effect::ScheduleFlush);
            }
            DiskWork::WriteLater => self.disk.retry_at = Some(context.now.plus(FULL_PAUSE)),
        }
        self.disk_changed(context);
    }

    /// The last entry in the files, while the log waits for disk space.
    pub(crate) fn blocked_at(&self) -> Option<EntryId> {
        self.disk.retry_at.and_then(|_| self.reader.log.written()).map(|(extent, _)| extent.last)
    }

    pub(crate) fn quarantined_bytes(&self) -> u64 {
        self.reader.log.quarantined().iter().map(|file| file.bytes).sum()
    }

    fn begin_sync(&mut self, context: &mut Context<'_>) {
        self.disk.syncing = true;
        context.effects.push(Effect::SyncStarted);
    }

    pub(super) fn sync_ended(&mut self, context: &mut Context<'_>) {
        self.disk.syncing = false;
        self.reader.log.sync();
        self.disk_changed(context);
    }

    pub(super) fn flush_due(&mut self, context: &mut Context<'_>) {
        self.disk.flush_scheduled = false;
        if !self.disk.syncing {
            self.begin_sync(context);
        }
    }

    /// Tells the oracle the content of the disk, and passes on the events of the log.
    pub(super) fn disk_changed(&mut self, context: &mut Context<'_>) {
        let mut was_reset = false;
        while let Ok(input) = self.queue.try_recv() {
            match input {
                ReplicaInput::Log(event) => {
                    was_reset |= matches!(event, LogEvent::Reset);
                    context.effects.push(Effect::LogEvent(event));
                }
                input => self.ready.push(input),
            }
        }
        if let Some((extent, is_durable)) = self.reader.log.written() {
            context.oracle.log_written(self.reader.node, &extent, is_durable, was_reset);
            // A reset that has waited for space may be followed at once by appends and retention, which move the base.
            if was_reset && extent.last != extent.base && !self.is_receiving_snapshot() {
                context.oracle.log_caught_up_by_appends(self.reader.node);
            }
        }
    }
}
