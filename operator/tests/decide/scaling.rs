//! Scaling step by step: which members join and leave, in which order, and which pods are kept meanwhile.

use mainstay_crds::cluster::SpecMode;
use mainstay_operator::group::decide::{
    action::{GroupAction, MembershipChange, NewMode},
    decide,
    memory::Memory,
    observed::{GroupReplication, Mode, NodeId, Observed, Report, Role},
};

use crate::groups::*;

pub(crate) const RAFT: Mode = Mode::Raft;

/// The spec asks for another number or mode. New pods start, and wait as learners.
pub(crate) fn scale(observed: &mut Observed, replicas: usize, mode: Mode) {
    observed.wanted = GroupReplication { replicas, mode };
    for ordinal in observed.members.len()..replicas {
        let mut member = fresh(mode, ordinal as u64 + 1).members.remove(ordinal);
        remove(member.report.as_mut().expect("answers"));
        observed.members.push(member);
    }
}

/// The broker is not a member, and knows it.
fn remove(report: &mut Report) {
    report.role = Role::Learner;
    report.problem = "this node is not a member of its group".to_owned();
}

pub(crate) fn leader(observed: &mut Observed) -> &mut Report {
    let mut reports = observed.members.iter_mut().filter_map(|member| member.report.as_mut());
    reports.find(|report| report.role == Role::Leader).expect("there is a leader")
}

/// Another member takes over the leadership.
fn lead(observed: &mut Observed, node: NodeId) {
    let old = leader(observed).clone();
    for report in observed.members.iter_mut().filter_map(|member| member.report.as_mut()) {
        report.epoch = epoch(old.epoch.number + 1, node.get());
        (report.voted_epoch, report.highest, report.last_epoch) = (report.epoch, report.epoch, report.epoch);
        report.leader = Some(node);
        if report.node == node {
            *report = Report { node, epoch: report.epoch, leader: report.leader, ..old.clone() };
        } else if report.role == Role::Leader {
            (report.role, report.serving, report.writable) = (Role::Follower, false, false);
            report.voters.clear();
        }
    }
}

/// The leader carries out a change, and the new members catch up at once.
fn carry_out(observed: &mut Observed, change: &MembershipChange) {
    let leader = leader(observed);
    assert_eq!(change.version, leader.membership_version);
    assert!(change.voters.contains(&leader.node), "a leader that leaves hands over first");
    if let NewMode::Other(mode) = change.mode {
        let is_allowed = leader.voters.len() == 1 || leader.voters == change.voters;
        assert!(is_allowed, "several voters cannot change together with the mode");
        leader.kind = GroupReplication { replicas: change.voters.len(), mode }.kind();
    }
    leader.write_quorum = match (change.mode, leader.kind) {
        (NewMode::WriteQuorum(voters), SpecMode::Sync) => voters as usize,
        (NewMode::Other(mode), _) => mode.write_quorum(change.voters.len()),
        (NewMode::Same, SpecMode::Raft) => RAFT.write_quorum(change.voters.len()),
        (NewMode::Same, SpecMode::Async) => 1,
        (NewMode::Same, SpecMode::Sync) if change.voters.len() >= leader.voters.len() => leader.write_quorum,
        other => panic!("{other:?}"),
    };
    leader.membership_version += 2;
    leader.voters = change.voters.clone();
    let leader = leader.clone();
    for report in observed.members.iter_mut().filter_map(|member| member.report.as_mut()) {
        if !change.voters.contains(&report.node) {
            remove(report);
        } else if report.node != leader.node {
            let (node, role) = (report.node, Role::Follower);
            let (serving, writable, voters) = (false, false, Vec::new());
            *report = Report { node, role, serving, writable, voters, ..leader.clone() };
        }
    }
}

/// Does what brokers and Kubernetes do, for 20 s. Returns the steps.
pub(crate) fn run(observed: &mut Observed, memory: &mut Memory, from: u64) -> Vec<String> {
    let mut steps = Vec::new();
    for half_second in 0..40 {
        let decision = decide(observed, memory, at(from + half_second * 500));
        execute(observed, &decision.actions);
        for action in &decision.actions {
            match action {
                GroupAction::ChangeMembership { change, .. } => {
                    let voters: Vec<u64> = change.voters.iter().map(|voter| voter.get()).collect();
                    steps.push(format!("{voters:?} {:?}", change.mode));
                    carry_out(observed, change);
                }
                GroupAction::StepDown { to, .. } => {
                    steps.push(format!("{} leads", to.get()));
                    lead(observed, *to);
                }
                _ => {}
            }
        }
        // The StatefulSet deletes the pods with the highest ordinals.
        let pods = observed.wanted.replicas.max(observed.member_pods());
        if observed.members.len() > pods {
            observed.members.truncate(pods);
            steps.push(format!("{pods} pods"));
        }
        let voters = leader(observed).voters.clone();
        for voter in voters {
            assert!(observed.reports().any(|(_, report)| report.node == voter), "the pod of {voter} is gone");
        }
        *memory = decision.memory;
    }
    let ready = observed.recorded.conditions.iter().find(|condition| condition.type_ == "Ready");
    assert_eq!(ready.map(|ready| ready.status.as_str()), Some("True"));
    steps
}

/// A group of one that was created as such.
fn single() -> (Observed, Memory) {
    let (mut observed, memory) = converged(RAFT, 1);
    leader(&mut observed).kind = SpecMode::Async;
    (observed, memory)
}

#[test]
fn a_group_grows_from_one_to_five_and_shrinks_again() {
    let (mut observed, mut memory) = single();
    scale(&mut observed, 3, RAFT);
    assert_eq!(run(&mut observed, &mut memory, 10_000), ["[1, 2, 3] Other(Raft)"]);
    scale(&mut observed, 5, RAFT);
    assert_eq!(run(&mut observed, &mut memory, 30_000), ["[1, 2, 3, 4, 5] Same"]);
    lead(&mut observed, node_id(5));
    scale(&mut observed, 3, RAFT);
    assert_eq!(run(&mut observed, &mut memory, 50_000), ["3 leads", "[1, 2, 3] Same", "3 pods"]);
    scale(&mut observed, 1, RAFT);
    assert_eq!(run(&mut observed, &mut memory, 70_000), ["1 leads", "[1] Same", "1 pods"]);
}

#[test]
fn every_mode_is_reached_from_a_single_member() {
    let (mut observed, mut memory) = single();
    let sync = |min_in_sync| Mode::Sync { min_in_sync };
    let steps = [
        (2, Mode::Async, "[1, 2] Other(Async)"),
        (1, RAFT, "[1] Same"),
        (3, sync(2), "[1, 2, 3] Other(Sync { min_in_sync: 2 })"),
        (3, sync(3), "[1, 2, 3] WriteQuorum(3)"),
        (5, sync(3), "[1, 2, 3, 4, 5] WriteQuorum(3)"),
        (1, RAFT, "[1] WriteQuorum(1)"),
        (3, RAFT, "[1, 2, 3] Other(Raft)"),
    ];
    for (round, (replicas, mode, expected)) in (1..).zip(steps) {
        scale(&mut observed, replicas, mode);
        let steps = run(&mut observed, &mut memory, round * 20_000);
        assert_eq!(steps[0], expected);
        assert_eq!(steps.iter().filter(|step| step.contains('[')).count(), 1, "{steps:?}");
    }
}

#[test]
fn several_members_change_the_mode() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    let sync = |min_in_sync| Mode::Sync { min_in_sync };
    let steps: [(usize, Mode, &[&str]); 8] = [
        (3, sync(2), &["[1, 2, 3] Other(Sync { min_in_sync: 2 })"]),
        (3, Mode::Async, &["[1, 2, 3] Other(Async)"]),
        (3, RAFT, &["[1, 2, 3] Other(Raft)"]),
        (3, sync(3), &["[1, 2, 3] Other(Sync { min_in_sync: 2 })", "[1, 2, 3] WriteQuorum(3)"]),
        (3, Mode::Async, &["[1, 2, 3] WriteQuorum(2)", "[1, 2, 3] Other(Async)"]),
        // The mode changes while there are the most members.
        (5, RAFT, &["[1, 2, 3, 4, 5] Same", "[1, 2, 3, 4, 5] Other(Raft)"]),
        (2, Mode::Async, &["[1, 2, 3, 4, 5] Other(Async)", "[1, 2] Same", "2 pods"]),
        (3, sync(2), &["[1, 2, 3] Same", "[1, 2, 3] Other(Sync { min_in_sync: 2 })"]),
    ];
    for (round, (replicas, mode, expected)) in (1..).zip(steps) {
        scale(&mut observed, replicas, mode);
        assert_eq!(run(&mut observed, &mut memory, round * 20_000), expected, "to {mode:?}");
    }
}
