//! Tells the oracle what a replica has done since the last step.

use mainstay_consensus::{ElectionRole, Membership, Mode, View};
use mainstay_record::{EntryId, Epoch, LogIndex, NodeId};
use mainstay_replica::{ReadHandle, Replica};
use mainstay_storage::{Extent, Log};

use super::Context;

/// Approximate bytes of batches in one read.
const READ_BYTES: usize = 1 << 20;

/// The state of the replica as the oracle knows it.
#[derive(Debug)]
pub(super) struct Observer {
    node: NodeId,
    /// The entries of the log.
    log: Extent,
    commit: LogIndex,
    applied: LogIndex,
    snapshot: Option<LogIndex>,
    /// The epoch that the replica leads.
    pub(super) led: Option<Epoch>,
    losses: u64,
    pub(super) caught_up: bool,
    is_receiving_snapshot: bool,
    membership: Membership,
    /// The last entry when this leader last changed the membership. Zero if it has not.
    changed_at: LogIndex,
    /// A requested change waits for new members to catch up.
    is_change_requested: bool,
}

impl Observer {
    pub(super) fn new(replica: &Replica, reader: &ReadHandle, context: &mut Context<'_>) -> Self {
        let (node, log) = (reader.node, &reader.log);
        let view = replica.consensus().view(context.now);
        let extent = log.extent();
        let voted_epoch = view.voted_epoch.max(view.last.epoch);
        let on_disk = log.written().map_or_else(Extent::default, |(extent, _)| extent);
        context.oracle.started(node, &on_disk, voted_epoch);
        if !view.integrity.caught_up {
            context.oracle.lost_entries(node);
        }
        if let Some(applied) = extent.entry(replica.applied()).filter(|id| *id != EntryId::ZERO) {
            context.oracle.snapshot_loaded(context.node, applied);
        }
        Self {
            node,
            log: extent,
            commit: LogIndex::ZERO,
            applied: replica.applied(),
            snapshot: replica.newest_snapshot(),
            led: None,
            losses: view.integrity.losses,
            caught_up: view.integrity.caught_up,
            is_receiving_snapshot: false,
            membership: view.membership,
            changed_at: LogIndex::ZERO,
            is_change_requested: false,
        }
    }

    pub(super) fn observe(&mut self, replica: &Replica, log: &Log, context: &mut Context<'_>) {
        let view = replica.consensus().view(context.now);
        let is_receiving_snapshot = replica.is_receiving_snapshot();
        // A reset is no truncation: the replica counts as one that has lost its log.
        let was_reset =
            view.integrity.losses != self.losses || is_receiving_snapshot || self.is_receiving_snapshot;
        self.observe_log(log, was_reset, context);
        if self.is_receiving_snapshot && !is_receiving_snapshot && view.base != EntryId::ZERO {
            context.oracle.snapshot_received(self.node);
        }
        if view.integrity.caught_up && !self.caught_up {
            context.oracle.caught_up(self.node);
        }
        self.observe_commit(&view, context);
        if replica.applied() > self.applied
            && !was_reset
            && let Some(id) = self.log.entry(replica.applied())
        {
            context.oracle.applied(context.node, id);
        }
        self.observe_membership(&view, context);
        self.observe_role(&view, context);
        let statistics = &mut context.oracle.statistics;
        statistics.rewinds += u64::from(replica.applied() < self.applied && !was_reset);
        let snapshot = replica.newest_snapshot();
        statistics.snapshots += u64::from(snapshot > self.snapshot);
        (self.applied, self.snapshot) = (replica.applied(), snapshot);
        (self.losses, self.caught_up) = (view.integrity.losses, view.integrity.caught_up);
        self.is_receiving_snapshot = is_receiving_snapshot;
    }

    fn observe_log(&mut self, log: &Log, was_reset: bool, context: &mut Context<'_>) {
        let extent = log.extent();
        if (extent.base, extent.last) == (self.log.base, self.log.last) {
            return;
        }
        let shared = self.log.shared_with(&extent);
        if let Some(shared) = shared.filter(|_| !was_reset) {
            let gone = (shared.0 + 1..=self.log.last.index.0).filter_map(|at| self.log.entry(LogIndex(at)));
            let gone: Vec<EntryId> = gone.collect();
            if !gone.is_empty() {
                context.oracle.truncated(context.node, &gone);
            }
        }
        let mut next = shared.unwrap_or(extent.base.index).max(extent.base.index).next();
        while next <= extent.last.index
            && let Ok(batches) = log.read(next, extent.last.index, READ_BYTES)
            && !batches.is_empty()
        {
            for batch in &batches {
                let prev = extent.entry(batch.index().prev()).unwrap_or(extent.base);
                context.oracle.appended(context.node, prev, batch);
                next = batch.index().next();
            }
        }
        self.log = extent;
    }

    fn observe_commit(&mut self, view: &View, context: &mut Context<'_>) {
        // A log reset also resets the commit index.
        self.commit = self.commit.min(view.commit);
        let first = self.commit.max(self.log.base.index).0 + 1;
        let entries = (first..=view.commit.0).filter_map(|at| self.log.entry(LogIndex(at)));
        let entries: Vec<EntryId> = entries.collect();
        if view.role == ElectionRole::Leader
            && let Some(last) = entries.last()
        {
            // A commit may complete a membership change, so the membership from before this step counts.
            context.oracle.leader_commits(view.epoch, *last, &self.membership);
        }
        for id in entries {
            context.oracle.committed(context.node, id, view.epoch);
        }
        self.commit = view.commit;
    }

    fn observe_membership(&mut self, view: &View, context: &mut Context<'_>) {
        self.is_change_requested = view.change.is_some();
        if view.membership == self.membership {
            return;
        }
        if self.led == Some(view.epoch) {
            context.oracle.change_begins(&view.membership, view.last.index);
            let is_complete = self.membership.is_joint() && !view.membership.is_joint();
            context.oracle.statistics.membership_changes += u64::from(is_complete);
            let kind = |membership: &Membership| std::mem::discriminant(&membership.mode());
            let before = self.membership.replaces().filter(|_| is_complete);
            let has_new_mode = before.is_some_and(|before| kind(&before) != kind(&view.membership));
            context.oracle.statistics.mode_changes += u64::from(has_new_mode);
            // Followers that have not heard that the change was taken back may elect a leader without the next entries.
            context.oracle.forced |= self.membership.leaves_async() && view.membership.mode() == Mode::Async;
            self.changed_at = view.last.index;
        }
        self.membership = view.membership.clone();
    }

    /// The membership, if it is committed and no change is under way. Only for a leader that serves, because that one
    /// has committed the membership that it began with.
    pub(super) fn settled_membership(&self) -> Option<&Membership> {
        let is_changing = self.is_change_requested || self.membership.is_joint();
        (!is_changing && self.changed_at <= self.commit).then_some(&self.membership)
    }

    fn observe_role(&mut self, view: &View, context: &mut Context<'_>) {
        let leads = (view.role == ElectionRole::Leader).then_some(view.epoch);
        if let Some(epoch) = leads.filter(|_| leads != self.led) {
            context.oracle.became_leader(context.node, context.incarnation, epoch, view.last.index);
            self.changed_at = LogIndex::ZERO;
        }
        if leads.is_none() {
            context.oracle.lease_ended(context.node);
        }
        self.led = leads;
    }
}
