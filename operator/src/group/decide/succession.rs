//! Tells a planned change of the leader from a failover, and reports it.
//!
//! A new leader says itself whether its predecessor handed over, so it does not matter who asked for that, or when the
//! operator looks. A leader that is told to stop cannot always hand over, for example if it is the only replica.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use mainstay_crds::group::FailoverRecord;

use super::{
    action::GroupAction,
    leader::Leader,
    memory::Memory,
    observed::{Moment, Observed},
};

/// How long after a requested leadership transfer an older broker may begin to serve, and still count as planned.
const TRANSFER_WINDOW: Duration = Duration::from_secs(30);

/// Whether the last leader has been told to stop. It is no planned stop if the leader was lost before.
pub(super) fn leader_stops(observed: &Observed, memory: &Memory) -> bool {
    let last = memory.leader.as_ref().map(|last| &last.member).or(observed.recorded.leader.as_ref());
    let Some(member) = last.and_then(|name| observed.member(name)) else { return false };
    let is_fenced = observed.is_fenced(&member.name);
    let is_deleted = member.pod.as_ref().is_some_and(|pod| pod.deleting);
    if memory.voters.replication.replicas == 1 {
        // A single broker has no successor to wait for, so it may be gone before the next observation.
        is_fenced || (is_deleted && memory.leaderless_since.is_none())
    } else {
        (is_fenced || is_deleted) && member.report.is_some()
    }
}

fn was_handed_over(observed: &Observed, leader: Leader<'_>, memory: &Memory, now: Moment) -> bool {
    let told = observed.member(leader.member).and_then(|member| member.report.as_ref()?.handed_over);
    told.unwrap_or_else(|| is_requested_successor(observed, leader, memory, now))
}

/// The guess for a broker that is too old to tell: the last leader was asked to transfer the leadership to it, and
/// still answers, and no election was ordered.
fn is_requested_successor(observed: &Observed, leader: Leader<'_>, memory: &Memory, now: Moment) -> bool {
    let (Some(transfer), Some(last)) = (memory.transfer, &memory.leader) else { return false };
    transfer.from == last.epoch
        && transfer.to == leader.node
        && now.since(transfer.at) < TRANSFER_WINDOW
        && observed.ordered_epoch() != leader.epoch.number
        && observed.reports().any(|(_, report)| report.node == last.node)
}

/// Adds an event about the new leader. Returns the failover if the change was not planned.
pub(super) fn report(
    observed: &Observed,
    leader: Leader<'_>,
    memory: &Memory,
    gone_since: Option<Moment>,
    now: Moment,
    actions: &mut Vec<GroupAction>,
) -> Option<FailoverRecord> {
    let (to, epoch) = (leader.member, leader.epoch.number);
    let mut planned = |reason: &'static str, note: String| -> Option<FailoverRecord> {
        actions.push(GroupAction::Event { warning: false, reason, note });
        None
    };
    let Some(from) = observed.recorded.leader.clone() else {
        return planned("LeaderElected", format!("{to} leads, epoch {epoch}"));
    };
    if was_handed_over(observed, leader, memory, now) {
        return planned(
            "LeaderHandedOver",
            format!("{from} transferred the leadership to {to}, epoch {epoch}"),
        );
    }
    // An operator that became active meanwhile cannot know why a single broker has restarted.
    let is_unknown = memory.voters.replication.replicas == 1 && memory.leader.is_none();
    if from == to && (memory.leader_stops || is_unknown) {
        return planned("LeaderElected", format!("{to} leads again after a restart, epoch {epoch}"));
    }
    if memory.leader_stops {
        return planned("LeaderHandedOver", format!("{from} was told to stop; {to} leads, epoch {epoch}"));
    }
    let duration_ms = gone_since.map(|since| i64::try_from(now.since(since).as_millis()).unwrap_or(i64::MAX));
    let without =
        duration_ms.map_or_else(String::new, |millis| format!("; at most {millis} ms without a leader"));
    let note = format!("{to} leads, epoch {epoch}; {from} failed{without}");
    actions.push(GroupAction::Event { warning: true, reason: "FailedOver", note });
    let reason = observed
        .recorded
        .order
        .as_ref()
        .filter(|order| u64::try_from(order.epoch) == Ok(epoch))
        .map_or_else(|| "the replicas elected a new leader".to_owned(), |order| order.reason.clone());
    Some(FailoverRecord {
        from: Some(from),
        to: to.to_owned(),
        reason,
        at: Time(observed.wall_clock),
        duration_ms,
    })
}
