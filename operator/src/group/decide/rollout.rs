//! Rolling restart of outdated pods: one at a time and only while the group is healthy. Followers go first; the leader
//! is restarted after it has transferred the leadership. These pods are evicted, so that PodDisruptionBudgets count.

use std::time::Duration;

use super::{
    action::GroupAction,
    leader::Leader,
    memory::{Eviction, Memory, RequestedTransfer},
    observed::{Moment, NodeId, Observed, ObservedMember, Report},
    scaling, volumes,
};

/// How long a group must have been healthy before its next pod is restarted.
pub const MIN_HEALTHY_TIME: Duration = Duration::from_secs(3);
/// How many log entries a healthy follower may lag behind the leader.
pub const MAX_LAG: u64 = 1000;
/// Time until a leadership transfer is requested again.
pub const TRANSFER_TIMEOUT: Duration = Duration::from_secs(15);
/// Time until a transfer is requested again that the leader has refused at once.
const REFUSED_TRANSFER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long an eviction may take before the status says that it is delayed.
pub const EVICTION_TIMEOUT: Duration = Duration::from_secs(10);
/// How long an outdated pod must have been silent before it is replaced although the group is not healthy. Perhaps only
/// the new version can start.
pub const STUCK_POD_TIMEOUT: Duration = Duration::from_secs(30);

/// Whether the leader serves, and every member in force is ready and up to date.
///
/// Scaling comes first, so that a single broker is restarted only when another one can take over. But it holds up a
/// rollout only for a while, because it may itself need the new version.
pub fn is_healthy(observed: &Observed, leader: Option<Leader<'_>>, memory: &Memory, now: Moment) -> bool {
    let Some(leader) = leader.filter(|leader| leader.serving && leader.writable) else { return false };
    let voters = &memory.voters;
    let reports = || observed.reports().filter(|(_, report)| voters.includes(report));
    let is_settled = scaling::is_complete(observed, voters) && reports().all(|(_, report)| !report.changing);
    let takes_long = memory.scaling.is_some_and(|scaling| now.since(scaling.since) >= scaling::TIMEOUT);
    let healthy = reports().filter(|(member, report)| {
        let ready = member.pod.as_ref().is_some_and(|pod| pod.ready && !pod.deleting);
        ready && keeps_up(report, leader)
    });
    (is_settled || takes_long) && healthy.count() == voters.replication.replicas
}

/// Whether a voter has almost everything that the leader has.
pub(super) fn keeps_up(report: &Report, leader: Leader<'_>) -> bool {
    report.role.is_voter()
        && report.problem.is_empty()
        && report.persisted_index.saturating_add(MAX_LAG) >= leader.last_index
}

/// The next action of the rollout, if one is possible now.
pub fn next_action(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
) -> Option<GroupAction> {
    let outdated = |member: &&ObservedMember| {
        member.pod.as_ref().is_some_and(|pod| pod.outdated && !pod.deleting)
            && !volumes::goes_with_pod(observed, member)
    };
    let leads = |member: &&ObservedMember| leader.is_some_and(|leader| leader.member == member.name);
    let last_eviction = memory.eviction.take();
    if !is_healthy(observed, leader, memory, now) {
        let any_missing = observed.wanted_members().any(|m| m.pod.as_ref().is_none_or(|pod| pod.deleting));
        return observed
            .wanted_members()
            .filter(outdated)
            .find(|member| {
                !any_missing
                    && !leads(member)
                    && !observed.is_fenced(&member.name)
                    && member.pod.as_ref().is_some_and(|pod| !pod.ready)
                    && memory.silent_for(&member.name, now) >= STUCK_POD_TIMEOUT
            })
            .and_then(|member| {
                let uid = member.pod.as_ref()?.uid.clone();
                Some(GroupAction::DeletePod { member: member.name.clone(), uid })
            });
    }
    let healthy_for = memory.healthy_since.map_or(Duration::ZERO, |since| now.since(since));
    if healthy_for < MIN_HEALTHY_TIME {
        return None;
    }
    let outdated = |member: &&ObservedMember| outdated(member) || volumes::is_due(observed, memory, member);
    let followers = observed.wanted_members().filter(outdated).filter(|member| !leads(member));
    // The pod that has taken up the PodDisruptionBudget goes first, because no other one can be evicted.
    let follower = followers.min_by_key(|member| memory.disrupted.as_ref() != Some(&member.name));
    if let Some(follower) = follower {
        volumes::note_eviction(observed, leader?, memory, follower);
        return evict(follower, last_eviction, memory, now);
    }
    let outdated_leader = observed.wanted_members().find(outdated)?;
    if memory.voters.replication.replicas == 1 {
        return evict(outdated_leader, last_eviction, memory, now);
    }
    transfer_leadership(observed, leader?, memory, now)
}

/// Asks the leader to transfer the leadership to the most advanced member that stays.
pub(super) fn transfer_leadership(
    observed: &Observed,
    leader: Leader<'_>,
    memory: &mut Memory,
    now: Moment,
) -> Option<GroupAction> {
    let successor = observed
        .wanted_members()
        .filter_map(|member| member.report.as_ref())
        .filter(|report| report.node != leader.node && memory.voters.includes(report))
        .max_by_key(|report| report.persisted_index)
        .map(|report| report.node)?;
    request_transfer(leader, successor, memory, now)
}

/// Asks the leader to transfer the leadership to this node, unless it was asked for a transfer a moment ago.
pub(super) fn request_transfer(
    leader: Leader<'_>,
    successor: NodeId,
    memory: &mut Memory,
    now: Moment,
) -> Option<GroupAction> {
    if let Some(last) = memory.transfer
        && now.since(last.at) < (if last.refused { REFUSED_TRANSFER_TIMEOUT } else { TRANSFER_TIMEOUT })
    {
        return None;
    }
    memory.transfer = Some(RequestedTransfer { from: leader.epoch, to: successor, at: now, refused: false });
    Some(GroupAction::StepDown {
        member: leader.member.to_owned(),
        to: successor,
        timeout: Duration::from_secs(5),
    })
}

/// Evicts the pod. If it is the pod of the last eviction, that one has not succeeded yet.
fn evict(
    member: &ObservedMember,
    last: Option<Eviction>,
    memory: &mut Memory,
    now: Moment,
) -> Option<GroupAction> {
    let uid = member.pod.as_ref()?.uid.clone();
    let since = last.filter(|last| last.uid == uid).map_or(now, |last| last.since);

    memory.eviction = Some(Eviction { member: member.name.clone(), uid: uid.clone(), since });
    Some(GroupAction::EvictPod { member: member.name.clone(), uid })
}

/// The pod whose eviction has been tried for a while.
pub fn delayed_eviction(memory: &Memory, now: Moment) -> Option<&str> {
    let eviction = memory.eviction.as_ref()?;
    (now.since(eviction.since) >= EVICTION_TIMEOUT).then_some(eviction.member.as_str())
}
