//! The losses of data that the faults have caused, so that the checks can tell them from those of a bug.

use mainstay_record::{Batch, EntryId, Epoch, LogIndex, NodeId};

use super::Oracle;

impl Oracle {
    /// A replica has lost its log.
    pub(crate) fn log_lost(&mut self, node: NodeId) {
        self.replicas.entry(node).or_default().log_lost();
    }

    /// A new group replaces the old one. Its epochs start again.
    pub(crate) fn new_group(&mut self) {
        self.highest_served = Epoch::ZERO;
    }

    /// A replica may have lost acknowledged entries.
    pub(crate) fn lost_entries(&mut self, node: NodeId) {
        self.replicas.entry(node).or_default().may_lack_entries = true;
    }

    /// A power cut may take the entries that are not durable on this replica from the whole group.
    pub(crate) fn lost_flush_window(&mut self, node: NodeId) {
        self.may_lose_committed = true;
        let replica = self.replicas.entry(node).or_default();
        replica.may_lack_entries = true;
        let unsynced = (replica.durable.0 + 1..=replica.entries.last.index.0).map(LogIndex);
        self.forfeited.extend(unsynced.filter_map(|index| replica.entries.entry(index)));
    }

    /// An administrator gives up the committed entries that are not in the log through `best`.
    pub(crate) fn data_loss_accepted(&mut self, best: EntryId) {
        self.may_lose_committed = true;
        self.statistics.accepted_data_losses += 1;
        let kept = self.history(best).unwrap_or_default().iter().map(Batch::id).collect();
        self.forfeited.extend(self.overridden(&kept));
    }

    pub(crate) fn may_lack_entries(&self, node: NodeId) -> bool {
        self.replicas.get(&node).is_some_and(|replica| replica.may_lack_entries)
    }

    /// The replica has all entries again.
    pub(crate) fn caught_up(&mut self, node: NodeId) {
        self.replicas.entry(node).or_default().may_lack_entries = false;
    }
}
