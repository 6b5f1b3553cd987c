//! Replaces a replica whose volume is lost. Its pod returns with an empty volume, which makes it a new node. The new
//! node takes the place of the lost one. Pods that are being added or removed are handled by [`super::scaling`].
//!
//! The leader changes the membership through the log, and the quorums of both the old and the new membership are
//! required until the change is committed. So a wrong request costs time, but never a message. The rules here guarantee
//! that a node is replaced only if it is really lost: every pod that might still be that node must answer.

use std::time::Duration;

use super::{
    action::{GroupAction, MembershipChange, NewMode},
    election, forced_membership,
    leader::{self, Leader},
    memory::{Memory, RequestedChange},
    observed::{Mode, Moment, NodeId, Observed, Report, Role},
};

/// How long a new node must have waited before it replaces a lost one.
pub const REPLACEMENT_DELAY: Duration = Duration::from_secs(10);
/// Time until the same leader is asked for the same change again.
pub const RETRY_INTERVAL: Duration = Duration::from_secs(30);
/// The same after a refusal. A new leader refuses changes for a moment.
pub const REFUSED_INTERVAL: Duration = Duration::from_secs(3);

/// Says that a change was requested, and has not begun yet.
pub(super) const REQUESTED: &str = "the change of the members has been requested";

/// The membership actions that are due, and the reason why a new node does not replace a lost one yet.
pub fn next_actions(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
) -> (Vec<GroupAction>, String) {
    let mut actions = forced_membership::send_recorded(observed);
    let waits_for = match replacement(observed, leader, memory, now) {
        Ok(action) => {
            match &action {
                GroupAction::ChangeMembership { reason, .. } => {
                    actions.extend(event(memory, true, "ReplacingMember", reason));
                }
                GroupAction::RecordForcedMembership { version, reason, .. } => {
                    let note = format!("forced membership {version}: {reason}");
                    actions.push(GroupAction::Event { warning: true, reason: "MembershipNamed", note });
                }
                _ => {}
            }
            actions.push(action);
            requested(memory)
        }
        Err(waits_for) => waits_for,
    };
    (actions, waits_for)
}

/// The action that replaces a lost node: an ordinary change through the log, or a forced membership. The error says
/// what the new node waits for.
fn replacement(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
) -> Result<GroupAction, String> {
    let newest = leader::newest_leader(observed);
    let report = newest.and_then(|newest| observed.member(newest.member)?.report.as_ref());
    let (newest, report) = newest.zip(report).ok_or("the group has no leader")?;
    let new_node = longest_waiting(observed, report, memory, now)?;
    if leader.is_some_and(|leader| leader.serving && leader.node == newest.node) {
        next_change(observed, newest, report, new_node, memory, now)
    } else {
        forced_membership::next(observed, report, new_node, memory, now)
    }
}

/// The change to request from the leader, if one is due.
fn next_change(
    observed: &Observed,
    leader: Leader<'_>,
    report: &Report,
    new_node: NewNode,
    memory: &mut Memory,
    now: Moment,
) -> Result<GroupAction, String> {
    check_no_change(observed, report)?;
    let lost = lost_node(observed, &report.voters)?;
    let voters = voters_with(report, lost, new_node.node);
    let change = MembershipChange { version: report.membership_version, voters, mode: NewMode::Same };
    request(observed, leader, change, new_node.reason(lost), memory, now)
}

/// Asks the leader for a change, unless it was asked for the same one a moment ago.
pub(super) fn request(
    observed: &Observed,
    leader: Leader<'_>,
    change: MembershipChange,
    reason: String,
    memory: &mut Memory,
    now: Moment,
) -> Result<GroupAction, String> {
    // An order that may still be valid could promote a node that the change removes.
    let promoting = memory.voters.replication.mode == Mode::Async
        && (memory.pending_order.is_some() || election::order_may_be_valid(observed, memory, now));
    if promoting {
        return Err("an election order may still be valid".to_owned());
    }
    let last = memory.change.as_ref().filter(|last| {
        last.leader == leader.epoch && last.version == change.version && last.voters == change.voters
    });
    let refusal = last.and_then(|last| last.refusal.clone());
    let interval = if refusal.is_some() { REFUSED_INTERVAL } else { RETRY_INTERVAL };
    if last.is_some_and(|last| now.since(last.at) < interval) {
        return Err(refusal.unwrap_or_else(|| REQUESTED.to_owned()));
    }
    memory.change = Some(RequestedChange {
        leader: leader.epoch,
        version: change.version,
        voters: change.voters.clone(),
        at: now,
        refusal,
    });
    Ok(GroupAction::ChangeMembership { member: leader.member.to_owned(), change, reason })
}

/// The event about a requested change, except after a refusal: then the same change is requested again and again.
pub(super) fn event(memory: &Memory, warning: bool, reason: &'static str, note: &str) -> Option<GroupAction> {
    let is_first = memory.change.as_ref().is_none_or(|change| change.refusal.is_none());
    is_first.then(|| GroupAction::Event { warning, reason, note: note.to_owned() })
}

/// The reason why the members wait after a request.
pub(super) fn requested(memory: &Memory) -> String {
    let refusal = memory.change.as_ref().and_then(|change| change.refusal.clone());
    refusal.unwrap_or_else(|| REQUESTED.to_owned())
}

/// Fails while the leader changes the membership. A change whose new node is lost as well would never end: the leader
/// gives it up for the next request.
pub(super) fn check_no_change(observed: &Observed, leader: &Report) -> Result<(), String> {
    if !leader.changing || lost_node(observed, &leader.learners).is_ok() {
        return Ok(());
    }
    Err(match leader.learners.first() {
        Some(learner) => {
            let pod = observed.members.iter().find(|member| observed.node_of(member) == Some(*learner));
            format!(
                "{} is catching up to become a member",
                pod.map_or("a new replica", |pod| pod.name.as_str())
            )
        }
        None => "a change of the members is not committed yet".to_owned(),
    })
}

/// A node that waits to become a member, and its pod.
pub(super) struct NewNode {
    pub(super) pod: String,
    pub(super) node: NodeId,
}

impl NewNode {
    pub(super) fn reason(&self, lost: NodeId) -> String {
        format!("{} has a new volume: node {} replaces node {lost}", self.pod, self.node)
    }
}

/// The leader's voters with the new node in the place of the lost one, sorted.
pub(super) fn voters_with(leader: &Report, lost: NodeId, new: NodeId) -> Vec<NodeId> {
    let mut voters: Vec<NodeId> = leader.voters.iter().copied().filter(|voter| *voter != lost).collect();
    voters.push(new);
    voters.sort_unstable();
    voters
}

/// The node that has waited longest to become a member. Fails if it has not waited long enough.
fn longest_waiting(
    observed: &Observed,
    leader: &Report,
    memory: &mut Memory,
    now: Moment,
) -> Result<NewNode, String> {
    // If a leader was lost together with a change that it had begun, the new node may wrongly report as a voter.
    let is_able = |role: Role| matches!(role, Role::Learner | Role::Follower | Role::Candidate);
    let waiting: Vec<(String, NodeId)> = observed
        .reports()
        .filter(|(member, _)| observed.is_wanted(member))
        .filter(|(_, report)| is_able(report.role) && !leader.voters.contains(&report.node))
        .map(|(member, report)| (member.name.clone(), report.node))
        .collect();
    memory.waiting_since.retain(|node, _| waiting.iter().any(|(_, known)| known == node));
    for (_, node) in &waiting {
        memory.waiting_since.entry(*node).or_insert(now);
    }
    let since = |node: &NodeId| memory.waiting_since.get(node).copied().unwrap_or(now);
    // After a forced membership, the leader counts a new node as a member before that node knows of it.
    let (pod, node) = waiting.into_iter().min_by_key(|(_, node)| since(node)).ok_or("it is catching up")?;
    if now.since(since(&node)) < REPLACEMENT_DELAY {
        return Err(format!("a new node waits for {} s", REPLACEMENT_DELAY.as_secs()));
    }
    Ok(NewNode { pod, node })
}

/// The first of these nodes that is lost: no pod that answers is this node, and no silent pod was this node when it
/// last answered. The error says why there is none. A silent pod that never had a member is none of them.
pub(super) fn lost_node(observed: &Observed, nodes: &[NodeId]) -> Result<NodeId, String> {
    let mut existing: Vec<NodeId> = observed.reports().map(|(_, report)| report.node).collect();
    for silent in observed.possible_members().filter(|member| member.report.is_none()) {
        let node = observed.node_of(silent);
        existing.push(node.ok_or_else(|| format!("{} does not answer, and could be any node", silent.name))?);
    }
    let lost = nodes.iter().copied().find(|node| !existing.contains(node));
    lost.ok_or_else(|| "no member is lost".to_owned())
}
