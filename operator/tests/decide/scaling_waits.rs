//! Scaling that cannot go on, and decisions that must not mistake pods that join or leave for members.

use mainstay_crds::{
    cluster::SpecMode,
    group::{Addresses, BrokerAddress, GroupAddresses, OrderKind},
};
use mainstay_operator::group::decide::{
    GroupDecision,
    action::GroupAction,
    decide,
    memory::Memory,
    observed::{GroupReplication, Mode, Observed, Role, Tail},
};

use crate::groups::*;
use crate::membership::with_a_new_volume;
use crate::scaling::{RAFT, leader, scale};

/// The membership changes that are requested in this time, and the events.
fn watch(
    observed: &mut Observed,
    memory: &mut Memory,
    seconds: std::ops::Range<u64>,
) -> (Vec<Vec<u64>>, Vec<&'static str>) {
    let (mut changes, mut reasons) = (Vec::new(), Vec::new());
    for second in seconds {
        let decision = decide(observed, memory, at(second * 1000));
        execute(observed, &decision.actions);
        reasons.extend(events(&decision));
        changes.extend(requested(&decision));
        *memory = decision.memory;
    }
    (changes, reasons)
}

fn requested(decision: &GroupDecision) -> Vec<Vec<u64>> {
    let voters = |action: &GroupAction| match action {
        GroupAction::ChangeMembership { change, .. } => {
            Some(change.voters.iter().map(|voter| voter.get()).collect())
        }
        _ => None,
    };
    decision.actions.iter().filter_map(voters).collect()
}

/// Reason and message of `Ready` in the recorded status.
fn ready(observed: &Observed) -> (&str, &str) {
    let ready = observed.recorded.conditions.iter().find(|condition| condition.type_ == "Ready");
    ready.map(|ready| (ready.reason.as_str(), ready.message.as_str())).expect("always there")
}

/// A change of the observation.
type Change = fn(&mut Observed);

#[test]
fn scaling_that_cannot_go_on_says_why_and_goes_back_without_a_trace() {
    let cases: [(usize, Change, &str); 7] = [
        (5, |observed| observed.members[4].report = None, "orders-0-4 does not answer yet"),
        (5, |observed| report_of(observed, 3).role = Role::Fenced, "orders-0-3 is not ready"),
        (5, |observed| leader(observed).writable = false, "does not reach enough members"),
        (
            1,
            |observed| report_of(observed, 0).problem = "receives a snapshot".to_owned(),
            "has not caught up",
        ),
        (1, |observed| report_of(observed, 0).persisted_index = 0, "has not caught up"),
        (1, |observed| observed.members[0].report = None, "orders-0-0 is needed, but it does not answer"),
        (1, |observed| report_of(observed, 1).quarantined.push(new_tail()), "orders-0-1 has quarantined"),
    ];
    for (replicas, break_something, why) in cases {
        let mut observed = led(RAFT, 3, 2, 1);
        for member in &mut observed.members {
            let report = member.report.as_mut().expect("answers");
            (report.last_index, report.persisted_index) = (5000, 5000);
        }
        let mut memory = Memory::new(at(0));
        watch(&mut observed, &mut memory, 0..10);
        scale(&mut observed, replicas, RAFT);
        break_something(&mut observed);
        let (changes, reasons) = watch(&mut observed, &mut memory, 10..100);
        assert!(changes.is_empty(), "{why}: {changes:?}");
        let (reason, message) = ready(&observed);
        assert!(reason == "Scaling" && message.contains(why), "{reason}: {message}");
        assert_eq!(reasons.iter().filter(|reason| **reason == "ScalingDelayed").count(), 1, "{reasons:?}");

        scale(&mut observed, 3, RAFT);
        observed.members.truncate(3);
        let (changes, _) = watch(&mut observed, &mut memory, 100..110);
        assert!(changes.is_empty() && ready(&observed).0 != "Scaling", "{changes:?}, {:?}", ready(&observed));
        assert_eq!(observed.recorded.member_pods, Some(3), "{why}");
    }
}

fn new_tail() -> Tail {
    Tail { file: "q/1".to_owned(), records: 7, batches: 2, bytes: 900, first_index: 90, last_index: 91 }
}

#[test]
fn a_refused_change_is_explained_and_tried_again() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 5, RAFT);
    let mut requests = 0;
    for second in 10..30 {
        let mut decision = decide(&observed, &memory, at(second * 1000));
        execute(&mut observed, &decision.actions);
        if !requested(&decision).is_empty() {
            requests += 1;
            decision.memory.change_answered(Some("refused: too few members".to_owned()));
        }
        memory = decision.memory;
    }
    assert!((5..=8).contains(&requests), "{requests}");
    assert!(ready(&observed).1.contains("refused: too few members"), "{:?}", ready(&observed));
}

#[test]
fn a_group_is_not_ready_before_its_new_voters_are_committed() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 3, Mode::Async);
    let report = leader(&mut observed);
    (report.kind, report.write_quorum, report.changing) = (SpecMode::Async, 1, true);
    watch(&mut observed, &mut memory, 10..12);
    assert_eq!(ready(&observed).0, "Scaling", "{:?}", ready(&observed));
    leader(&mut observed).changing = false;
    watch(&mut observed, &mut memory, 12..13);
    assert_eq!(ready(&observed).0, "AsExpected", "{:?}", ready(&observed));
}

/// Otherwise the status would be `Ready` and name the old mode.
#[test]
fn a_group_is_not_ready_while_only_followers_report_the_new_mode() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 3, Mode::Async);
    watch(&mut observed, &mut memory, 10..11);
    for ordinal in 0..3 {
        let report = report_of(&mut observed, ordinal);
        (report.kind, report.write_quorum) = (SpecMode::Async, 1);
        report.membership_version += 2;
    }
    let late = observed.members[0].report.take();
    let mode = |observed: &Observed| observed.recorded.voters.as_ref().map(|voters| voters.mode);
    watch(&mut observed, &mut memory, 11..12);
    assert_eq!((ready(&observed).0, mode(&observed)), ("Scaling", Some(SpecMode::Raft)));
    observed.members[0].report = late;
    watch(&mut observed, &mut memory, 12..13);
    assert_eq!((ready(&observed).0, mode(&observed)), ("AsExpected", Some(SpecMode::Async)));
}

#[test]
fn a_change_that_is_not_wanted_any_more_is_abandoned() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 5, RAFT);
    assert_eq!(watch(&mut observed, &mut memory, 10..15).0, [[1, 2, 3, 4, 5]]);
    // The leader waits until the new members have caught up.
    let report = leader(&mut observed);
    (report.changing, report.learners) = (true, vec![node_id(4), node_id(5)]);
    let abandons = |observed: &Observed, memory: &Memory| {
        let decision = decide(observed, memory, at(20_000));
        decision.actions.iter().any(|action| matches!(action, GroupAction::AbandonChange { .. }))
    };
    assert!(!abandons(&observed, &memory));
    scale(&mut observed, 3, RAFT);
    assert!(abandons(&observed, &memory));
    assert!(abandons(&observed, &Memory::new(at(19_000))), "also after a restart of the operator");
    watch(&mut observed, &mut memory, 20..25);
    assert_eq!(observed.recorded.member_pods, Some(5), "the new pods may still become members");
    let report = leader(&mut observed);
    (report.changing, report.learners) = (false, Vec::new());
    assert!(watch(&mut observed, &mut memory, 25..30).0.is_empty());
    assert_eq!(observed.recorded.member_pods, Some(3));
}

#[test]
fn pods_that_join_or_leave_are_not_taken_for_lost_members() {
    // The new pods cannot start. Member 3 has lost its volume, and is replaced all the same.
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 5, RAFT);
    (observed.members[3].report, observed.members[4].report) = (None, None);
    with_a_new_volume(&mut observed, 2, 9);
    assert_eq!(watch(&mut observed, &mut memory, 10..25).0, [[1, 2, 9]]);

    // A pod that leaves is silent, and another one has lost its volume.
    let (mut observed, mut memory) = converged(RAFT, 5);
    scale(&mut observed, 3, RAFT);
    observed.members[4].report = None;
    with_a_new_volume(&mut observed, 1, 9);
    assert_eq!(watch(&mut observed, &mut memory, 10..25).0, [[1, 3, 4, 5, 9]]);

    // The new volume is that of a pod that leaves.
    let (mut observed, mut memory) = converged(RAFT, 5);
    scale(&mut observed, 3, RAFT);
    with_a_new_volume(&mut observed, 4, 9);
    assert_eq!(watch(&mut observed, &mut memory, 10..25).0, [[1, 2, 3]]);
}

#[test]
fn elections_and_leases_go_by_the_members_in_force() {
    // Two of three are enough, although the spec asks for five.
    let (mut observed, memory) = converged(SYNC, 3);
    scale(&mut observed, 5, SYNC);
    (observed.members[3].report, observed.members[4].report) = (None, None);
    stop(&mut observed, 0);
    for memory in [memory, Memory::new(at(9000))] {
        let decision = decide(&observed, &memory, at(10_000));
        assert_eq!(orders(&decision), [(2, "orders-0-1".to_owned(), OrderKind::Campaign)]);
    }

    // Former members return with their old logs. They do not know that they were removed.
    let (mut observed, mut memory) = converged(RAFT, 1);
    scale(&mut observed, 3, Mode::Async);
    for ordinal in [1, 2] {
        report_of(&mut observed, ordinal).role = Role::Follower;
    }
    stop(&mut observed, 0);
    for second in 10..60 {
        let decision = decide(&observed, &memory, at(second * 1000));
        assert_eq!(orders(&decision), [], "they lack what was acknowledged since");
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }

    let (mut observed, memory) = converged(Mode::Async, 3);
    scale(&mut observed, 1, RAFT);
    assert_eq!(granted_leases(&decide(&observed, &memory, at(10_000))).len(), 1, "it still has followers");
}

/// The leader was lost before it could report the new membership.
#[test]
fn an_election_does_not_wait_for_members_that_have_left() {
    let (mut observed, memory) = converged(SYNC, 5);
    scale(&mut observed, 3, SYNC);
    stop(&mut observed, 0);
    for ordinal in 1..5 {
        let report = report_of(&mut observed, ordinal);
        (report.membership_version, report.write_quorum) = (3, 2);
        if ordinal >= 3 {
            report.role = Role::Learner;
        }
    }
    for memory in [memory, Memory::new(at(9000))] {
        let decision = decide(&observed, &memory, at(10_000));
        assert_eq!(orders(&decision), [(2, "orders-0-1".to_owned(), OrderKind::Campaign)]);
    }
}

#[test]
fn the_recorded_pods_do_not_shrink_below_the_spec() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 5, RAFT);
    observed.recorded.member_pods = Some(5);
    observed.members[4].report = None;
    watch(&mut observed, &mut memory, 10..20);
    assert_eq!(observed.recorded.member_pods, Some(5));
}

#[test]
fn a_former_leader_does_not_say_which_pods_may_go() {
    let (mut observed, mut memory) = converged(Mode::Async, 5);
    scale(&mut observed, 3, Mode::Async);
    observed.members[0].report = None;
    let former = report_of(&mut observed, 1);
    (former.role, former.epoch) = (Role::Leader, epoch(0, 2));
    former.voters = vec![node_id(1), node_id(2), node_id(3)];
    watch(&mut observed, &mut memory, 10..20);
    assert_eq!(observed.recorded.member_pods, Some(5));
}

#[test]
fn a_rollout_waits_for_scaling_but_not_for_long() {
    let evicted_at = |replicas: usize, learners: &[u64]| {
        let (mut observed, mut memory) = converged(RAFT, 3);
        scale(&mut observed, replicas, RAFT);
        let report = leader(&mut observed);
        report.learners = learners.iter().copied().map(node_id).collect();
        report.changing = !learners.is_empty();
        observed.members[1].pod.as_mut().expect("has a pod").outdated = true;
        observed.members[3..].iter_mut().for_each(|member| member.report = None);
        (10..100).find(|second| {
            let decision = decide(&observed, &memory, at(second * 1000));
            execute(&mut observed, &decision.actions);
            memory = decision.memory;
            let evicts = |action: &GroupAction| matches!(action, GroupAction::EvictPod { .. });
            decision.actions.iter().any(evicts)
        })
    };
    assert_eq!(evicted_at(3, &[]), Some(10));
    assert_eq!(evicted_at(5, &[]), Some(43), "30 s, and 3 s in which the group must be healthy");
    assert_eq!(evicted_at(5, &[4, 5]), Some(43), "the leader waits for new members that have failed");
}

#[test]
fn brokers_get_new_addresses_before_members_are_added() {
    let addresses = |revision: &str| {
        let broker =
            |ordinal| BrokerAddress { member: format!("orders-0-{ordinal}"), address: String::new() };
        let group = GroupAddresses {
            address: String::new(),
            external_address: None,
            departure: None,
            members: (0..5).map(broker).collect(),
        };
        Some(Addresses { revision: revision.to_owned(), groups: vec![group] })
    };
    let told = |observed: &Observed, memory: &Memory| {
        let decision = decide(observed, memory, at(10_000));
        let member = |action: &GroupAction| match action {
            GroupAction::SetAddresses { member, .. } => Some(member.clone()),
            _ => None,
        };
        (decision.actions.iter().filter_map(member).collect::<Vec<_>>(), requested(&decision))
    };
    let (mut observed, memory) = converged(RAFT, 3);
    scale(&mut observed, 5, RAFT);
    observed.recorded.member_pods = Some(5);
    observed.addresses = addresses("new");
    for (ordinal, revision) in [None, Some("new"), Some("old"), Some(""), Some("")].into_iter().enumerate() {
        report_of(&mut observed, ordinal).addresses_revision = revision.map(str::to_owned);
    }
    let others = ["orders-0-2", "orders-0-3", "orders-0-4"].map(str::to_owned).to_vec();
    assert_eq!(told(&observed, &memory), (others, vec![]), "the first one is too old");
    for ordinal in 2..5 {
        report_of(&mut observed, ordinal).addresses_revision = Some("new".to_owned());
    }
    assert_eq!(told(&observed, &memory), (vec![], vec![]), "the first one would not reach new members");
    report_of(&mut observed, 0).addresses_revision = Some("new".to_owned());
    assert_eq!(told(&observed, &memory), (vec![], vec![vec![1, 2, 3, 4, 5]]));
}

#[test]
fn the_mode_changes_after_outdated_brokers_are_replaced() {
    let (mut observed, mut memory) = converged(RAFT, 3);
    scale(&mut observed, 3, Mode::Async);
    observed.members[1].pod.as_mut().expect("has a pod").outdated = true;
    assert_eq!(watch(&mut observed, &mut memory, 10..20).0, Vec::<Vec<u64>>::new());
    assert!(ready(&observed).1.contains("orders-0-1 is outdated"), "{:?}", ready(&observed));
    observed.members[1].pod.as_mut().expect("has a pod").outdated = false;
    assert_eq!(watch(&mut observed, &mut memory, 20..21).0, [[1, 2, 3]]);
}

#[test]
fn two_replicas_keep_their_mode() {
    let (mut observed, mut memory) = converged(Mode::Async, 2);
    scale(&mut observed, 2, SYNC);
    assert_eq!(watch(&mut observed, &mut memory, 10..20).0, Vec::<Vec<u64>>::new());
    assert!(ready(&observed).1.contains("scale to one or three first"), "{:?}", ready(&observed));
}

/// A leader that has just changed the mode may be lost before the others know that.
#[test]
fn without_a_leader_the_mode_that_the_others_know_decides() {
    let cases = [
        (Mode::Async, SYNC, Some(OrderKind::Promote)),
        (SYNC, RAFT, Some(OrderKind::Campaign)),
        (RAFT, Mode::Async, None),
    ];
    for (old, new, expected) in cases {
        let (mut observed, mut memory) = converged(old, 3);
        scale(&mut observed, 3, new);
        let report = leader(&mut observed);
        (report.kind, report.write_quorum) =
            (GroupReplication { replicas: 3, mode: new }.kind(), new.write_quorum(3));
        report.membership_version = 3;
        watch(&mut observed, &mut memory, 10..12);
        assert_eq!(memory.voters.replication.mode, new);
        stop(&mut observed, 0);
        let kind = (12..40).find_map(|second| {
            let decision = decide(&observed, &memory, at(second * 1000));
            execute(&mut observed, &decision.actions);
            memory = decision.memory.clone();
            orders(&decision).first().map(|(_, _, kind)| *kind)
        });
        assert_eq!(kind, expected, "{old:?} to {new:?}");
    }
}
