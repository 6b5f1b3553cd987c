//! The operator's memory of a group between two reconciliations. Losing it in a restart costs time, never
//! safety: the operator waits from `started` until leases of an earlier operator must have expired.

use std::{collections::BTreeMap, time::Duration};

use mainstay_crds::{
    BrokerGroupStatus,
    group::{FailoverRecord, OrderKind},
};

use super::{
    lost_nodes::Evidence,
    observed::{Epoch, Moment, NodeId, Observed, Report},
    volumes::Move,
    voters::VotingMembers,
};

/// How long a silent member still counts in the status with its last report. It may only have answered late.
pub const SILENCE_TOLERANCE: Duration = Duration::from_secs(3);

/// A leadership transfer that fails within this time has not held up the producers for long.
const QUICK_REFUSAL: Duration = Duration::from_millis(300);

/// The last healthy leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LastLeader {
    pub member: String,
    pub node: NodeId,
    pub epoch: Epoch,
    /// When it was last observed.
    pub at: Moment,
}

/// An election order that was given and has not led to a leader yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PendingOrder {
    pub epoch: u64,
    pub member: String,
    pub kind: OrderKind,
    /// The order expires by this reading of the member's clock.
    pub as_of_clock_ms: u64,
    /// The time at which the order was given or last renewed.
    pub sent: Moment,
    /// The API server has not confirmed yet that the order is recorded, so no broker has it. Set by the executor.
    pub recording: bool,
    /// The broker refused the order or never received it.
    pub refused: bool,
}

/// A leadership transfer that the operator has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RequestedTransfer {
    /// Epoch of the leader that was asked.
    pub from: Epoch,
    pub to: NodeId,
    pub at: Moment,
    /// The leader has refused the transfer at once.
    pub refused: bool,
}

/// The eviction of an outdated pod.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Eviction {
    pub member: String,
    pub uid: String,
    /// When it was first tried.
    pub since: Moment,
}

/// A lease that was granted to an Async leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GrantedLease {
    pub node: NodeId,
    pub epoch: Epoch,
    /// On the leader, every lease so far expires before this, also with drifting clocks.
    pub until: Moment,
    /// A leader that may only be slow is not replaced before this. A promotion would cost acknowledged messages.
    pub sticks_until: Moment,
}

/// A membership change that a leader was asked for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestedChange {
    /// Epoch of that leader. A change that has not begun is lost with its leader.
    pub leader: Epoch,
    /// Version of the membership that it changes.
    pub version: u64,
    pub voters: Vec<NodeId>,
    pub at: Moment,
    /// Why it was refused, or not answered, this time or the last time.
    pub refusal: Option<String>,
}

/// Members that are not yet those that the spec asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Scaling {
    pub since: Moment,
    /// An event has said that it takes long.
    pub reported: bool,
}

/// The memory of one group.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Memory {
    /// When this operator began to reconcile the group.
    pub started: Moment,
    /// Since when the group has had no healthy leader.
    pub leaderless_since: Option<Moment>,
    /// Since when every member has been healthy.
    pub healthy_since: Option<Moment>,
    pub leader: Option<LastLeader>,
    /// The last leader was told to stop, so its end is no failure.
    pub leader_stops: bool,
    /// The last failover that this operator reported. Writing it to the status may take several reconciliations.
    pub last_failover: Option<FailoverRecord>,
    pub pending_order: Option<PendingOrder>,
    /// Epoch of the newest election order in the recorded status, and when it was first observed there.
    pub order_seen: Option<(u64, Moment)>,
    /// Consecutive orders that led to no leader.
    pub failures: u32,
    /// The member that got the last of them.
    pub failed_candidate: Option<String>,
    /// No new order before this time.
    pub retry_at: Moment,
    pub granted_lease: Option<GrantedLease>,
    /// The transfer that the current leader was last asked for.
    pub transfer: Option<RequestedTransfer>,
    /// The leader has not answered that request yet, so its successor may be about to be elected. Set by the executor.
    pub transferring: bool,
    /// The eviction that the last reconciliation decided on.
    pub eviction: Option<Eviction>,
    /// The pod that had taken up the PodDisruptionBudget at the last eviction. Set by the executor.
    pub disrupted: Option<String>,
    pub last_move: Option<Move>,
    pub evidence: Evidence,
    /// When the status was last written.
    pub published_at: Option<Moment>,
    /// The status that the last reconciliation decided on, whether it has been written yet or not.
    pub last_status: Option<BrokerGroupStatus>,
    /// Since when each node has been waiting to become a member.
    pub waiting_since: BTreeMap<NodeId, Moment>,
    /// The membership in force. Set at the beginning of every decision.
    pub voters: VotingMembers,
    /// The membership change that was last requested.
    pub change: Option<RequestedChange>,
    pub scaling: Option<Scaling>,
    /// When a membership was last forced.
    pub forced_at: Option<Moment>,
    /// Since when each silent member has not answered.
    pub silent_since: BTreeMap<String, Moment>,
    /// The last report of each member that answers, or has been silent for less than [`SILENCE_TOLERANCE`].
    pub last_reports: BTreeMap<String, Report>,
}

impl Memory {
    pub fn new(started: Moment) -> Self {
        Self { started, ..Self::default() }
    }

    /// How long a member has not answered. Zero if it answered in the last observation.
    pub fn silent_for(&self, member: &str, now: Moment) -> Duration {
        self.silent_since.get(member).map_or(Duration::ZERO, |since| now.since(*since))
    }

    /// A call to this member has failed at once, as it does when its process is dead.
    pub fn connection_refused(&mut self, member: &str) {
        let leads = self.leader.as_ref().is_some_and(|leader| leader.member == member);
        if let Some(lease) = self.granted_lease.as_mut().filter(|_| leads) {
            lease.sticks_until = lease.until;
        }
    }

    /// The order of this epoch did not reach its broker or was refused, so there is no need to wait for its result.
    pub fn order_refused(&mut self, epoch: u64) {
        if let Some(pending) = self.pending_order.as_mut().filter(|pending| pending.epoch == epoch) {
            pending.refused = true;
        }
    }

    /// The requested leadership transfer has failed.
    pub fn transfer_failed(&mut self, now: Moment) {
        if let Some(transfer) = &mut self.transfer {
            transfer.refused = now.since(transfer.at) < QUICK_REFUSAL;
        }
    }

    /// The leader has answered the request for a membership change, with this refusal if it does not begin.
    pub fn change_answered(&mut self, refusal: Option<String>) {
        if let Some(change) = &mut self.change {
            change.refusal = refusal;
        }
    }

    pub(super) fn note_order(&mut self, ordered_epoch: u64, now: Moment) {
        if ordered_epoch != 0 && self.order_seen.is_none_or(|(seen, _)| seen != ordered_epoch) {
            self.order_seen = Some((ordered_epoch, now));
        }
    }

    pub(super) fn note_answers(&mut self, observed: &Observed, now: Moment) {
        for member in &observed.members {
            if let Some(report) = &member.report {
                self.silent_since.remove(&member.name);
                self.last_reports.insert(member.name.clone(), report.clone());
                continue;
            }
            self.silent_since.entry(member.name.clone()).or_insert(now);
            let runs = member.pod.as_ref().is_some_and(|pod| !pod.deleting);
            if !runs || self.silent_for(&member.name, now) >= SILENCE_TOLERANCE {
                self.last_reports.remove(&member.name);
            }
        }
    }

    /// The observation, completed with the last reports of members that may only have answered late.
    pub(super) fn with_late_answers(&self, observed: &Observed) -> Observed {
        let mut completed = observed.clone();
        for member in &mut completed.members {
            if member.report.is_none() {
                member.report = self.last_reports.get(&member.name).cloned();
            }
        }
        completed
    }
}
