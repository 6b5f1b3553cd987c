//! A machine with a clock, a disk, their current faults, and the broker process if one runs.

use mainstay_record::NodeId;
use mainstay_storage::MemFileSystem;

use crate::broker::Broker;
use crate::time::{MachineClock, Time};

#[derive(Debug)]
pub(crate) struct Machine {
    pub(crate) id: NodeId,
    pub(crate) clock: MachineClock,
    pub(crate) disk: MemFileSystem,
    pub(crate) broker: Option<Broker>,
    /// Counts the processes, so that events for an earlier one can be ignored.
    pub(crate) incarnation: u64,
    /// The next scheduled wake-up.
    pub(crate) wake_at: Time,
    /// When the last event of the log arrives at the replica. They must arrive in order.
    pub(crate) reported_at: Time,
    /// The process is paused until then (SIGSTOP), but its clock continues.
    pub(crate) paused_until: Time,
    /// Until `slow_until`, each fdatasync takes this much longer. No fdatasync ends before `stuck_until`.
    pub(crate) slow_by: Time,
    pub(crate) slow_until: Time,
    pub(crate) stuck_until: Time,
    /// The power fails during one of the next writes.
    pub(crate) power_cut_pending: bool,
    /// The disk is full until then.
    pub(crate) full_until: Time,
    /// The broker refuses the operators' credentials until then.
    pub(crate) refuses_until: Time,
    /// The disk was corrupted, so the broker may refuse it for good.
    pub(crate) damaged: bool,
    /// The bytes to which an administrator has grown the volume, or 0.
    pub(crate) grown_to: u64,
    /// A write may have been torn, by an error or a power cut.
    pub(crate) had_torn_write: bool,
    /// The volume was replaced with an empty one, and the new replica is not a voter that has caught up yet.
    pub(crate) is_joining: bool,
    /// The last process had not caught up after a loss, or entries were lost since. The replica may lack entries that
    /// it has acknowledged.
    pub(crate) may_lack_entries: bool,
    /// Why the broker has refused the disk for good.
    pub(crate) disk_refused: Option<String>,
    /// Consecutive failed starts.
    pub(crate) failed_starts: u64,
}

impl Machine {
    pub(crate) fn new(id: NodeId, clock: MachineClock, disk: MemFileSystem) -> Self {
        Self {
            id,
            clock,
            disk,
            broker: None,
            incarnation: 0,
            wake_at: Time::MAX,
            reported_at: 0,
            paused_until: 0,
            slow_by: 0,
            slow_until: 0,
            stuck_until: 0,
            power_cut_pending: false,
            full_until: 0,
            refuses_until: 0,
            damaged: false,
            grown_to: 0,
            had_torn_write: false,
            is_joining: false,
            may_lack_entries: false,
            disk_refused: None,
            failed_starts: 0,
        }
    }

    /// Replaces the volume of a machine that is down. The next broker is another replica.
    pub(crate) fn replace_volume(&mut self, disk: MemFileSystem) {
        self.disk = disk;
        self.is_joining = true;
        self.damaged = false;
        self.disk_refused = None;
        self.failed_starts = 0;
    }

    /// Kills the process. Its writes survive in the page cache.
    pub(crate) fn kill(&mut self) {
        self.had_torn_write |= self.power_cut_pending;
        self.disk = if self.power_cut_pending { self.disk.crash() } else { self.disk.kill() };
        self.process_ended();
    }

    /// Cuts the power. All writes that are not synced are lost.
    pub(crate) fn cut_power(&mut self) {
        self.had_torn_write = true;
        self.disk = self.disk.crash();
        self.process_ended();
    }

    fn process_ended(&mut self) {
        if let Some(broker) = self.broker.take() {
            self.may_lack_entries = !broker.counts();
        }
        self.incarnation += 1;
        self.wake_at = Time::MAX;
        self.paused_until = 0;
        self.power_cut_pending = false;
    }

    pub(crate) fn is_up(&self) -> bool {
        self.broker.is_some()
    }
}
