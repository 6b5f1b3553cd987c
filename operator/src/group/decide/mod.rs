//! The rules of the group reconciler: [`decide`] maps observations, memory and the time to actions.
//!
//! Pure: the same input gives the same output. A group in the desired state gives no actions, except that the lease of
//! an Async leader is renewed. The operator is responsible for liveness only, so a wrong, late or repeated decision may
//! cost an election but never a message.

pub mod action;
pub mod addresses;
pub mod election;
mod failover_ready;
pub mod forced_membership;
pub mod leader;
pub mod lease;
pub mod lost_nodes;
mod manual;
pub mod membership;
pub mod memory;
pub mod observed;
pub mod pod_failure;
pub mod rollout;
pub mod routing;
pub mod scaling;
pub mod status;
mod succession;
mod unknown;
pub mod volumes;
pub mod voters;

use std::time::Duration;

use mainstay_crds::{BrokerGroupStatus, actions::Activity};

use action::GroupAction;
use election::NoElection;
use leader::{Leader, Leadership};
use memory::{LastLeader, Memory};
use observed::{Mode, Moment, Observed};
use status::{Waits, equal_except_progress, signed};
use voters::VotingMembers;

/// Time between two reconciliations while the group has a healthy leader.
pub const HEALTHY_INTERVAL: Duration = Duration::from_secs(1);
/// The same in Async mode, where every reconciliation renews the leader's lease, and while the group is scaled.
pub const LEASE_INTERVAL: Duration = Duration::from_millis(500);
/// Time between two reconciliations while there is no healthy leader.
pub const NO_LEADER_INTERVAL: Duration = Duration::from_millis(200);
/// Time between two reconciliations in the first [`FAILOVER_TIME`] without a leader, if the operator has to find the
/// next one.
pub const FAILOVER_INTERVAL: Duration = Duration::from_millis(50);
const FAILOVER_TIME: Duration = Duration::from_millis(1500);
/// Longest time between two updates of the members' log positions in the status.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

/// The result of one reconciliation.
#[derive(Clone, Debug, PartialEq)]
pub struct GroupDecision {
    pub actions: Vec<GroupAction>,
    /// The status of the `BrokerGroup` after this observation.
    pub status: BrokerGroupStatus,
    pub memory: Memory,
    /// Time until the next reconciliation, counted from the start of this one.
    pub requeue_after: Duration,
}

/// Decides what to do with a group.
pub fn decide(observed: &Observed, memory: &Memory, now: Moment) -> GroupDecision {
    let mut memory = memory.clone();
    memory.note_answers(observed, now);
    memory.note_order(observed.ordered_epoch(), now);
    memory.voters = VotingMembers::in_force(observed, &memory.voters);
    if observed.actions.activity == Activity::Hibernated {
        return manual::hibernate(observed, &memory, now);
    }
    memory.leader_stops |= succession::leader_stops(observed, &memory);
    let leadership = leader::leadership(observed, &memory, now);
    let mut actions = routing::labels(observed, leadership);
    actions.extend(routing::withdraw_silent(observed, leadership.healthy(), &memory, now));
    let mut blocked = None;
    match leadership.healthy() {
        Some(leader) => {
            handle_leader(observed, leader, &mut memory, now, &mut actions);
            actions.extend(lease::grant(observed, leader, &mut memory, now));
            actions.extend(manual::transfer(observed, leader, &mut memory, now));
        }
        None => match election::elect(observed, leadership, &mut memory, now) {
            Ok(order) => {
                if let GroupAction::Order { member, kind, epoch, reason, .. } = &order {
                    let note = format!("{kind} of {member} in epoch {epoch}: {reason}");
                    actions.push(GroupAction::Event { warning: false, reason: "ElectionOrdered", note });
                }
                actions.insert(0, order);
            }
            Err(NoElection::NotYet) => {}
            Err(NoElection::Blocked(why)) => blocked = Some(why),
        },
    }
    let healthy = rollout::is_healthy(observed, leadership.healthy(), &memory, now);
    memory.healthy_since = if healthy { memory.healthy_since.or(Some(now)) } else { None };
    let (replacement, scaling) =
        change_members(observed, leadership.healthy(), &mut memory, now, &mut actions);
    let eviction = rollout::delayed_eviction(&memory, now).map(str::to_owned);
    let volumes = volumes::explain(observed, &memory);
    let stranded = lost_nodes::heal(observed, leadership.healthy(), &mut memory, now, &mut actions);
    let waits = Waits {
        stranded: stranded.as_deref(),
        election: blocked.as_deref(),
        volumes: volumes.as_deref(),
        replacement: &replacement,
        scaling: scaling.as_deref(),
        eviction: eviction.as_deref(),
    };
    let status = publish_status(observed, leadership, waits, &mut memory, now, &mut actions);
    let requeue_after = if let Some(since) = memory.leaderless_since {
        let replaces_leader = memory.leader.is_some() && memory.voters.replication.mode != Mode::Raft;
        if replaces_leader && now.since(since) < FAILOVER_TIME {
            FAILOVER_INTERVAL
        } else {
            NO_LEADER_INTERVAL
        }
    } else if memory.voters.replication.mode == Mode::Async || memory.scaling.is_some() {
        LEASE_INTERVAL
    } else {
        HEALTHY_INTERVAL
    };
    GroupDecision { actions, status, memory, requeue_after }
}

/// Restarts, replaces, adds and removes members. Returns what a replacement and what scaling wait for.
fn change_members(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
    actions: &mut Vec<GroupAction>,
) -> (String, Option<String>) {
    if observed.actions.activity == Activity::Paused {
        const PAUSED: &str = "the cluster is paused";
        actions.extend(addresses::next_actions(observed));
        // A forced membership that some brokers have already must reach the others.
        actions.extend(forced_membership::send_recorded(observed));
        (memory.eviction, memory.scaling) = (None, None);
        return (
            PAUSED.to_owned(),
            (!scaling::is_complete(observed, &memory.voters)).then(|| PAUSED.to_owned()),
        );
    }
    actions.extend(rollout::next_action(observed, leader, memory, now));
    actions.extend(volumes::next_action(observed, leader, memory));
    actions.extend(addresses::next_actions(observed));
    let (changes, replacement) = membership::next_actions(observed, leader, memory, now);
    actions.extend(changes);
    let (changes, scaling) = scaling::next_actions(observed, leader, memory, now);
    actions.extend(changes);
    (replacement, scaling)
}

/// Updates the memory for a healthy leader, and reports a new one.
fn handle_leader(
    observed: &Observed,
    leader: Leader<'_>,
    memory: &mut Memory,
    now: Moment,
    actions: &mut Vec<GroupAction>,
) {
    let known = memory.leader.as_ref().is_some_and(|last| last.epoch == leader.epoch);
    if !leader.serving && !known {
        // Elected but not serving yet: the failover is not over.
        memory.pending_order = None;
        return;
    }
    let recorded = &observed.recorded;
    let same = recorded.leader.as_deref() == Some(leader.member)
        && recorded.leader_node_id.as_deref() == Some(leader.node.to_string().as_str())
        && recorded.epoch == Some(signed(leader.epoch.number));
    let gone_since = memory.leaderless_since.or(memory.leader.as_ref().map(|last| last.at));
    if !same {
        // Under a new leader, a rollout waits again until the group has been healthy for a while.
        memory.healthy_since = None;
    }
    if !same
        && !known
        && let Some(failover) = succession::report(observed, leader, memory, gone_since, now, actions)
    {
        memory.last_failover = Some(failover);
    }
    memory.leaderless_since = None;
    memory.pending_order = None;
    memory.failures = 0;
    memory.failed_candidate = None;
    memory.retry_at = Moment::default();
    memory.leader = Some(LastLeader {
        member: leader.member.to_owned(),
        node: leader.node,
        epoch: leader.epoch,
        at: now,
    });
    memory.leader_stops = succession::leader_stops(observed, memory);
    memory.transfer = memory.transfer.filter(|transfer| transfer.from == leader.epoch);
}

/// The leadership for the status. A leader that may only have answered late still counts, unless the brokers that
/// answer do not hear it. `completed` is the observation with the last reports of late brokers.
fn shown_leadership<'a>(
    observed: &Observed,
    leadership: Leadership<'a>,
    completed: &'a Observed,
    memory: &Memory,
    now: Moment,
) -> Leadership<'a> {
    let may_be_late = match leadership {
        Leadership::ReportedByFollowers => true,
        Leadership::Absent => observed.reports().next().is_none(),
        Leadership::Healthy(_) | Leadership::WithoutQuorum(_) => false,
    };
    match leader::leadership(completed, memory, now) {
        late @ Leadership::Healthy(_) if may_be_late => late,
        _ => leadership,
    }
}

/// Returns the status that follows from the observation, and publishes it if the recorded one is out of date.
fn publish_status(
    observed: &Observed,
    leadership: Leadership<'_>,
    waits: Waits<'_>,
    memory: &mut Memory,
    now: Moment,
    actions: &mut Vec<GroupAction>,
) -> BrokerGroupStatus {
    let completed = memory.with_late_answers(observed);
    let leadership = shown_leadership(observed, leadership, &completed, memory, now);
    let (observed, blocked) = (&completed, waits.election.filter(|_| leadership.healthy().is_none()));
    // The status names a new leader only once it serves.
    let not_serving_yet = leadership
        .healthy()
        .is_some_and(|leader| memory.leader.as_ref().is_none_or(|last| last.epoch != leader.epoch));
    let waits = Waits { election: blocked, ..waits };
    let mut status = status::build(observed, leadership, &memory.voters, waits);
    unknown::await_first_answers(observed, memory, now, &mut status);
    let member_pods = scaling::member_pods(observed, leadership.healthy(), memory, now);
    status.member_pods = i32::try_from(member_pods).ok();
    if not_serving_yet {
        let recorded = &observed.recorded;
        status.leader = recorded.leader.clone();
        status.leader_node_id = recorded.leader_node_id.clone();
        status.epoch = recorded.epoch;
    }
    // Another operator may have recorded a newer one.
    let failovers = [status.last_failover.take(), memory.last_failover.clone()];
    status.last_failover = failovers.into_iter().flatten().max_by_key(|failover| failover.at.clone());
    report_problems(memory.last_status.as_ref().unwrap_or(&observed.recorded), &status, actions);
    let stale = memory.published_at.is_none_or(|at| now.since(at) >= PROGRESS_INTERVAL);
    let due =
        if stale { status != observed.recorded } else { !equal_except_progress(&status, &observed.recorded) };
    if due {
        memory.published_at = Some(now);
        actions.push(GroupAction::Publish(Box::new(status.clone())));
    }
    memory.last_status = Some(status.clone());
    status
}

/// Adds events for problems that the status `before` does not contain.
fn report_problems(before: &BrokerGroupStatus, status: &BrokerGroupStatus, actions: &mut Vec<GroupAction>) {
    use mainstay_crds::condition::{WRITABLE, reason::ELECTION_BLOCKED};
    for tail in status.quarantined.iter().filter(|tail| !before.quarantined.contains(tail)) {
        let note = format!(
            "{} quarantined {} records ({} bytes) of its log that the current leader does not have: {}",
            tail.pod, tail.records, tail.bytes, tail.file
        );
        actions.push(GroupAction::Event { warning: true, reason: "TailQuarantined", note });
    }
    let blocked = |status: &BrokerGroupStatus| {
        let found = status.conditions.iter().find(|c| c.type_ == WRITABLE && c.reason == ELECTION_BLOCKED);
        found.map(|condition| condition.message.clone())
    };
    // A group without a first leader is only waiting for its brokers to start.
    let had_leader = before.leader.is_some();
    if let Some(note) = blocked(status).filter(|_| had_leader && blocked(before).is_none()) {
        actions.push(GroupAction::Event { warning: true, reason: "ElectionBlocked", note });
    }
}
