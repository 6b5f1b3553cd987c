//! Brings the members of a group to what the spec asks for: their number, their mode and their write quorum.
//!
//! New pods wait as learners until one change adds them all. The pods with the highest ordinals leave. If the mode
//! changes, too, it does so while the group has the most members. The rules here guarantee that
//! - a pod is recorded as one that may have a member before it gets one, and until it has none, so that it is not
//!   deleted;
//! - no member is removed unless those that stay have caught up, and a leader that leaves hands over first;
//! - all brokers that answer know the addresses of new members.

use std::time::Duration;

use mainstay_crds::cluster::SpecMode;
use mainstay_record::majority;

use super::{
    action::{GroupAction, MembershipChange, NewMode},
    addresses,
    leader::Leader,
    membership,
    memory::{Memory, Scaling},
    observed::{GroupReplication, Mode, Moment, NodeId, Observed, ObservedMember, Report, Role},
    rollout,
    voters::VotingMembers,
};

/// How long scaling may take before an event reports it, and a rollout goes on meanwhile.
pub const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a request may be on its way to the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Whether the members are those that the spec asks for. A lost one that waits for its replacement counts.
pub fn is_complete(observed: &Observed, voters: &VotingMembers) -> bool {
    voters.replication == observed.wanted
        && !observed.leaving_members().any(|member| is_voter(observed, member, voters))
}

/// Whether the leader has committed the members that the spec asks for. It reports new voters before they are
/// committed, and the last report of a late leader may still have the old ones.
pub(super) fn is_confirmed(observed: &Observed, leader: Leader<'_>, voters: &VotingMembers) -> bool {
    let report = observed.member(leader.member).and_then(|member| member.report.as_ref());
    let is_joint = report.is_some_and(|report| report.changing && report.learners.is_empty());
    !is_joint && is_complete(observed, &VotingMembers::in_force(observed, voters))
}

fn is_voter(observed: &Observed, member: &ObservedMember, voters: &VotingMembers) -> bool {
    observed.node_of(member).is_some_and(|node| voters.contains(node))
}

/// The actions that are due, and what the members wait for if they are not those that the spec asks for.
pub fn next_actions(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
) -> (Vec<GroupAction>, Option<String>) {
    let mut actions = Vec::new();
    let waits_for = match next(observed, leader, memory, now) {
        Ok(None) => None,
        Ok(Some(action)) => {
            let waits_for = match &action {
                GroupAction::ChangeMembership { reason, .. } => {
                    actions.extend(membership::event(memory, false, "ChangingMembers", reason));
                    membership::requested(memory)
                }
                GroupAction::StepDown { member, .. } => hands_over(member),
                _ => "cancelling a change that the spec no longer asks for".to_owned(),
            };
            actions.push(action);
            Some(waits_for)
        }
        Err(waits_for) => Some(waits_for),
    };
    actions.extend(report_delay(waits_for.as_deref(), memory, now));
    (actions, waits_for)
}

fn hands_over(leader: &str) -> String {
    format!("{leader} leaves, and hands over the leadership first")
}

/// One event if scaling takes long.
fn report_delay(waits_for: Option<&str>, memory: &mut Memory, now: Moment) -> Option<GroupAction> {
    let Some(why) = waits_for else {
        memory.scaling = None;
        return None;
    };
    let scaling = memory.scaling.get_or_insert(Scaling { since: now, reported: false });
    if scaling.reported || now.since(scaling.since) < TIMEOUT {
        return None;
    }
    scaling.reported = true;
    Some(GroupAction::Event { warning: true, reason: "ScalingDelayed", note: why.to_owned() })
}

/// The next step towards the members that the spec asks for. The error says what it waits for.
fn next(
    observed: &Observed,
    leader: Option<Leader<'_>>,
    memory: &mut Memory,
    now: Moment,
) -> Result<Option<GroupAction>, String> {
    let leader = leader.filter(|leader| leader.serving);
    let report = leader.and_then(|leader| observed.member(leader.member)?.report.as_ref());
    if let Some((leader, report)) = leader.zip(report)
        && report.changing
        && is_outdated_change(observed, report, memory)
    {
        memory.change = None;
        return Ok(Some(GroupAction::AbandonChange { member: leader.member.to_owned() }));
    }
    if is_complete(observed, &memory.voters) {
        return Ok(None);
    }
    let (leader, report) = leader.zip(report).ok_or("the group has no leader")?;
    membership::check_no_change(observed, report)?;
    let voters = wanted_voters(observed, report)?;
    let (voters, mode) = next_change(observed.wanted, report, voters);
    if matches!(mode, NewMode::Other(_)) && report.voters.len() > 1 {
        check_versions(observed)?;
        if report.voters.len() == 2 {
            // The change needs both, so a disk that is lost meanwhile would stop the group for good.
            return Err("the mode of two replicas cannot change; scale to one or three first".to_owned());
        }
    }
    check_copies(observed, leader, report, &voters)?;
    if !leader.writable {
        return Err("the leader does not reach enough members to commit a change".to_owned());
    }
    addresses::check(observed)?;
    if observed.member_pods() < observed.wanted.replicas {
        return Err("the new pods are being recorded".to_owned());
    }
    if !voters.contains(&leader.node) {
        let transfer = rollout::transfer_leadership(observed, leader, memory, now);
        return transfer.map(Some).ok_or_else(|| hands_over(leader.member));
    }
    let change = MembershipChange { version: report.membership_version, voters, mode };
    let wanted = observed.wanted;
    let reason = format!("the spec asks for replicas {}, mode {}", wanted.replicas, wanted.describe_mode());
    membership::request(observed, leader, change, reason, memory, now).map(Some)
}

/// Whether the change in progress leads to members that the spec does not ask for any more.
fn is_outdated_change(observed: &Observed, leader: &Report, memory: &Memory) -> bool {
    // A change that replaces a lost member keeps their number.
    let is_outdated = |number: usize| number != observed.wanted.replicas && number != leader.voters.len();
    memory.change.as_ref().is_some_and(|change| is_outdated(change.voters.len()))
        || observed
            .leaving_members()
            .any(|member| observed.node_of(member).is_some_and(|node| leader.learners.contains(&node)))
}

/// The nodes behind the pods that the spec asks for, sorted. Fails while one of them cannot be a member.
fn wanted_voters(observed: &Observed, leader: &Report) -> Result<Vec<NodeId>, String> {
    let mut voters = Vec::new();
    let mut some_join = false;
    for member in observed.wanted_members() {
        let known = observed.node_of(member).filter(|node| leader.voters.contains(node));
        let joins = member.report.as_ref().filter(|report| {
            // One that was removed long ago may not know it yet.
            matches!(report.role, Role::Learner | Role::Follower | Role::Candidate)
        });
        match known.or(joins.map(|report| report.node)) {
            Some(node) => voters.push(node),
            None if member.report.is_none() => return Err(format!("{} does not answer yet", member.name)),
            None => return Err(format!("{} is not ready to become a member", member.name)),
        }
        some_join |= known.is_none();
    }
    if some_join && membership::lost_node(observed, &leader.voters).is_ok() {
        return Err("a lost member is replaced first".to_owned());
    }
    voters.sort_unstable();
    Ok(voters)
}

/// The next change on the way to these voters and this mode.
fn next_change(spec: GroupReplication, leader: &Report, wanted: Vec<NodeId>) -> (Vec<NodeId>, NewMode) {
    let (voters, mode) = (leader.voters.len(), spec.mode);
    match mode {
        _ if wanted.len() == 1 && leader.kind == SpecMode::Sync => (wanted, NewMode::WriteQuorum(1)),
        _ if wanted.len() == 1 => (wanted, NewMode::Same),
        _ if voters == 1 => (wanted, NewMode::Other(mode)),
        _ if spec.kind() != leader.kind && wanted.len() > voters => (wanted, NewMode::Same),
        _ if spec.kind() != leader.kind => (leader.voters.clone(), mode_step(mode, leader)),
        Mode::Sync { min_in_sync } => (wanted, NewMode::WriteQuorum(min_in_sync)),
        Mode::Async | Mode::Raft => (wanted, NewMode::Same),
    }
}

/// Fails while pods are outdated. Older brokers do not know how the mode of several members changes.
fn check_versions(observed: &Observed) -> Result<(), String> {
    let is_outdated = |member: &&ObservedMember| member.pod.as_ref().is_some_and(|pod| pod.outdated);
    match observed.members.iter().find(is_outdated) {
        Some(member) => Err(format!("{} is outdated, and is replaced before the mode changes", member.name)),
        None => Ok(()),
    }
}

/// The next step to another kind of mode. The write quorum is a majority meanwhile: if every member were needed, one
/// that is lost in the middle of the change would keep it from ending.
fn mode_step(mode: Mode, leader: &Report) -> NewMode {
    let voters = leader.voters.len();
    let majority = majority(voters);
    let min_in_sync = u32::try_from(majority).unwrap_or(u32::MAX);
    match mode {
        _ if leader.kind == SpecMode::Sync && leader.write_quorum > majority => {
            NewMode::WriteQuorum(min_in_sync)
        }
        Mode::Sync { .. } => NewMode::Other(Mode::Sync { min_in_sync }),
        Mode::Async | Mode::Raft => NewMode::Other(mode),
    }
}

/// Fails if members leave although one that stays could lack something, or the only copy of some messages would leave.
fn check_copies(
    observed: &Observed,
    leader: Leader<'_>,
    report: &Report,
    voters: &[NodeId],
) -> Result<(), String> {
    let votes =
        |member: &&ObservedMember| observed.node_of(member).is_some_and(|node| report.voters.contains(&node));
    if report.voters.iter().all(|voter| voters.contains(voter)) {
        return Ok(());
    }
    for member in observed.wanted_members().filter(votes) {
        let problem = match &member.report {
            None => "does not answer",
            Some(report) if !rollout::keeps_up(report, leader) => "has not caught up",
            Some(_) => continue,
        };
        return Err(format!("the copy of {} is needed, but it {problem}", member.name));
    }
    let only_copy = |member: &&ObservedMember| {
        member.report.as_ref().is_some_and(|report| !report.quarantined.is_empty())
    };
    match observed.leaving_members().filter(votes).find(only_copy) {
        Some(member) => Err(format!("{} has quarantined messages, which nobody else has", member.name)),
        None => Ok(()),
    }
}

/// How many pods may have a member from now on. The StatefulSet keeps at least as many.
pub fn member_pods(observed: &Observed, leader: Option<Leader<'_>>, memory: &Memory, now: Moment) -> usize {
    // A former leader that is cut off may know an older membership.
    let leader = leader.filter(|leader| leader.serving);
    let report = leader.and_then(|leader| observed.member(leader.member)?.report.as_ref());
    let Some(report) = report else { return observed.member_pods() };
    let voting = observed.members.iter().filter(|member| is_voter(observed, member, &memory.voters));
    let pods: Vec<usize> = voting.map(|member| member.ordinal + 1).collect();
    // Those that are about to join are recorded first.
    let may_join = addresses::check(observed).is_ok() && wanted_voters(observed, report).is_ok();
    let joining = if may_join { observed.wanted.replicas } else { 0 };
    let needed = pods.iter().copied().max().unwrap_or(0).max(joining);
    let may_begin = memory.change.as_ref().is_some_and(|change| {
        change.version == report.membership_version && now.since(change.at) < REQUEST_TIMEOUT
    });
    let is_certain = !report.changing && !may_begin && pods.len() == memory.voters.replication.replicas;
    // A later decision may add the wanted pods before it learns that a lower number was recorded.
    let kept = if is_certain {
        observed.member_pods().min(observed.wanted.replicas)
    } else {
        observed.member_pods()
    };
    needed.max(kept)
}
