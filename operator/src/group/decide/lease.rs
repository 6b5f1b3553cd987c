//! The lease that the operator grants to the leader in Async mode. While it is valid, no other replica is promoted.
//!
//! The leader counts the lease from a reading of its own clock. The operator counts it from when that reading arrived,
//! which is later. So the lease expires on the leader first, however long the network delays it.
//!
//! A failover has to wait for the end of the lease. So the lease is short while all members follow the leader: then
//! they give it leases of their own, and the operator's only bridges the time until it notices that one is missing.
//! But only a leader that refuses connections is replaced so soon. A leader that is only silent is replaced after the
//! time of a long lease.

use std::time::Duration;

use mainstay_planted::{Fault, planted};

use super::{
    action::GroupAction,
    leader::{Leader, leadership},
    memory::{GrantedLease, Memory},
    observed::{Mode, Moment, Observed, Report, Role},
};

/// The long lease, for a leader that some member does not follow.
pub const LEASE_DURATION: Duration = Duration::from_secs(3);
/// The lease of a leader that all members follow.
pub const SHORT_LEASE_DURATION: Duration = Duration::from_secs(1);
/// Upper bound on the drift between two clocks during the long lease, if one is 5% slow and the other 5% fast. The
/// replicas allow for the same rates among themselves. Real clocks drift far less.
pub const MAX_CLOCK_DRIFT: Duration = Duration::from_millis(320);

/// Grants or renews the leader's lease, unless another leader may still hold one.
pub fn grant(
    observed: &Observed,
    leader: Leader<'_>,
    memory: &mut Memory,
    now: Moment,
) -> Option<GroupAction> {
    if memory.voters.replication.mode != Mode::Async || memory.pending_order.is_some() {
        return None;
    }
    let report = observed.member(leader.member)?.report.as_ref()?;
    let last = memory.granted_lease.as_ref();
    let renewal = last.is_some_and(|lease| lease.node == leader.node && lease.epoch == leader.epoch);
    if !renewal && !may_grant_first(observed, leader, memory, now) && !planted(Fault::OverlappingLeases) {
        return None;
    }
    let follows = |report: &Report| report.leader == Some(leader.node);
    let all_follow = observed.possible_members().all(|member| member.report.as_ref().is_some_and(follows));
    let duration = if all_follow { SHORT_LEASE_DURATION } else { LEASE_DURATION };
    let earlier = last.filter(|_| renewal).map(|lease| lease.until);
    let until = report.received.plus(with_drift(duration)).max(earlier.unwrap_or_default());
    let sticks_until = report.received.plus(with_drift(LEASE_DURATION));
    memory.granted_lease = Some(GrantedLease { node: leader.node, epoch: leader.epoch, until, sticks_until });
    Some(GroupAction::GrantLease {
        member: leader.member.to_owned(),
        node: leader.node,
        epoch: leader.epoch,
        as_of_clock_ms: report.clock_ms,
        duration,
    })
}

/// Replaces a short lease by a long one while an observation still waits for members. Waiting for their timeout would
/// outlast the short lease.
pub fn extend(observed: &Observed, memory: &mut Memory, now: Moment) -> Option<GroupAction> {
    let leader = leadership(observed, memory, now).healthy()?;
    let lease = memory.granted_lease.as_ref()?;
    let is_short = lease.until <= now.plus(with_drift(SHORT_LEASE_DURATION));
    if is_short && lease.epoch == leader.epoch { grant(observed, leader, memory, now) } else { None }
}

/// The time on the operator's clock after which a lease has certainly ended on the leader's.
pub fn with_drift(duration: Duration) -> Duration {
    duration + MAX_CLOCK_DRIFT.mul_f64(duration.div_duration_f64(LEASE_DURATION))
}

/// Whether a leader may get its first lease from this operator. Either no other replica can hold a lease any more, or
/// it is the leader in the recorded status: if an earlier operator granted a lease, then to that leader. That is not
/// certain once an election for a higher epoch was ordered: the status may lag behind the new leader.
fn may_grant_first(observed: &Observed, leader: Leader<'_>, memory: &Memory, now: Moment) -> bool {
    if memory.granted_lease.as_ref().is_some_and(|lease| lease.epoch > leader.epoch) {
        return false;
    }
    let recorded_leader = memory.granted_lease.is_none()
        && observed.ordered_epoch() <= leader.epoch.number
        && observed.recorded.leader_node_id.as_deref() == Some(leader.node.to_string().as_str())
        && observed.recorded.epoch.and_then(|epoch| u64::try_from(epoch).ok()) == Some(leader.epoch.number);
    recorded_leader || all_expired_except(observed, Some(leader), memory, now)
}

/// Whether every lease that this or an earlier operator may have granted has expired.
pub fn all_expired(observed: &Observed, memory: &Memory, now: Moment) -> bool {
    all_expired_except(observed, None, memory, now) || planted(Fault::OverlappingLeases)
}

fn all_expired_except(observed: &Observed, leader: Option<Leader<'_>>, memory: &Memory, now: Moment) -> bool {
    let is_other_leader =
        |report: &Report| leads(report) && leader.is_none_or(|leader| leader.node != report.node);
    // The pod of the lease holder may have no member any more.
    let holder_answers =
        |lease: &GrantedLease| observed.reports().any(|(_, report)| report.node == lease.node);
    let all_answer = observed.possible_members().all(|member| member.report.is_some())
        && memory.granted_lease.as_ref().is_none_or(holder_answers);
    if all_answer && !observed.reports().any(|(_, report)| is_other_leader(report)) {
        return true;
    }
    match &memory.granted_lease {
        None => now.since(memory.started) >= with_drift(LEASE_DURATION),
        Some(lease) => {
            let resigned = observed.reports().any(|(_, report)| {
                report.node == lease.node && (!leads(report) || report.epoch > lease.epoch)
            });
            resigned || now >= lease.until.max(lease.sticks_until)
        }
    }
}

/// A leader that removes itself reports as a learner, but leads until the change is committed.
fn leads(report: &Report) -> bool {
    report.role == Role::Leader || (report.role == Role::Learner && report.leader == Some(report.node))
}
