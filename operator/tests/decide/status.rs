//! The status: log positions, failovers, quarantined tails and conditions.

use mainstay_crds::{BrokerClusterStatus, BrokerGroupStatus, cluster};
use mainstay_operator::{
    cluster::status::{ObservedGroup, build},
    group::{
        decide::{
            action::GroupAction,
            decide,
            memory::Memory,
            observed::{Mode, Observed, Tail},
        },
        reconciler::Observation,
    },
};

use crate::groups::*;

#[test]
fn log_positions_alone_are_published_rarely() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    let mut writes = 0;
    for second in 3..63 {
        for member in &mut observed.members {
            let report = member.report.as_mut().expect("answers");
            report.last_index += 1000;
            report.persisted_index += 1000;
        }
        let decision = decide(&observed, &memory, at(second * 1000));
        writes += decision.actions.len();
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    assert!((5..=7).contains(&writes), "{writes} writes in a minute");
}

#[test]
fn the_cluster_is_not_ready_once_a_pod_is_outdated_even_if_the_recorded_status_is_older() {
    let (mut observed, memory) = converged(Mode::Raft, 3);
    observed.members[1].pod.as_mut().expect("has a pod").outdated = true;
    assert_eq!(observed.recorded.conditions[0].status, "True", "Ready");
    let status = decide(&observed, &memory, at(10_000)).status;
    let group = ObservedGroup {
        external_address: None,
        id: 0,
        name: "orders-0".to_owned(),
        mode: cluster::SpecMode::Raft,
        replicas: 3,
        is_outdated: false,
        observation: Some(Observation { observed: observed.clone(), status, generation: Some(2) }),
    };
    let recorded = BrokerClusterStatus::default();
    let status = build("orders", Some(2), &[group], None, None, &recorded, observed.wall_clock);
    let ready = &status.conditions[0];
    assert_eq!((ready.type_.as_str(), ready.reason.as_str()), ("Ready", "RollingOut"));
}

#[test]
fn a_failover_is_recorded_with_its_duration() {
    let (mut observed, memory) = converged(SYNC, 3);
    stop(&mut observed, 0);
    let decision = decide(&observed, &memory, at(10_000));
    execute(&mut observed, &decision.actions);
    let mut after = led(SYNC, 3, 1, 2);
    after.members[0] = observed.members[0].clone();
    after.recorded = observed.recorded.clone();
    for (member, old) in after.members.iter_mut().zip(&observed.members) {
        member.pod = old.pod.clone();
    }
    let new_leader = after.members[1].report.as_mut().expect("answers");
    new_leader.serving = false;
    let elected = decide(&after, &decision.memory, at(10_900));
    assert!(events(&elected).is_empty(), "the failover ends when the new leader serves");
    after.members[1].report.as_mut().expect("answers").serving = true;
    let served = decide(&after, &elected.memory, at(11_500));
    assert_eq!(events(&served), ["FailedOver"]);
    let record = published(&served).last_failover.clone().expect("recorded");
    assert_eq!((record.from.as_deref(), record.to.as_str()), (Some("orders-0-0"), "orders-0-1"));
    assert_eq!(record.duration_ms, Some(1500));
    assert!(record.reason.contains("orders-0-0 is unavailable"), "{}", record.reason);
    let leads = |a: &&GroupAction| {
        matches!(a, GroupAction::Label { member, role: Some("leader"), routable: true, .. }
            if member == "orders-0-1")
    };
    assert_eq!(served.actions.iter().filter(leads).count(), 1);

    let mut silent = after.clone();
    silent.members[1].report = None;
    let unanswered = decide(&silent, &served.memory, at(11_700));
    let again = decide(&after, &unanswered.memory, at(12_000));
    assert_eq!(
        events(&again),
        Vec::<&str>::new(),
        "there is one event, however long writing the status takes"
    );
    assert_eq!(published(&again).last_failover, Some(record));
}

#[test]
fn quarantined_tails_are_reported_and_stay_in_the_status_while_their_broker_is_silent() {
    let (mut observed, memory) = converged(Mode::Async, 2);
    let tail =
        Tail { file: "q/1".to_owned(), records: 7, batches: 2, bytes: 900, first_index: 90, last_index: 91 };
    observed.members[1].report.as_mut().expect("answers").quarantined.push(tail);
    let decision = decide(&observed, &memory, at(10_000));
    assert_eq!(events(&decision), ["TailQuarantined"]);
    let again = decide(&observed, &decision.memory, at(10_500));
    assert_eq!(events(&again), Vec::<&str>::new(), "although the status has not been written yet");
    execute(&mut observed, &decision.actions);
    observed.members[1].report = None;
    let decision = decide(&observed, &decision.memory, at(11_000));
    assert_eq!(events(&decision), Vec::<&str>::new());
    execute(&mut observed, &decision.actions);
    assert_eq!(observed.recorded.quarantined.len(), 1);
    assert!(observed.recorded.conditions.iter().any(|c| c.type_ == "Quarantined" && c.status == "True"));
}

#[test]
fn a_leader_without_disk_space_is_reported_but_not_replaced() {
    for (mode, replicas) in [(Mode::Raft, 3), (SYNC, 3), (Mode::Raft, 1)] {
        let (mut observed, memory) = converged(mode, replicas);
        observed.members[0].report.as_mut().expect("answers").short_of_space = true;
        let decision = decide(&observed, &memory, at(10_000));
        assert!(matches!(decision.actions[..], [GroupAction::Publish(_)]), "{:?}", decision.actions);
        assert!(!published(&decision).writable);
        execute(&mut observed, &decision.actions);
        assert_eq!(decide(&observed, &decision.memory, at(60_000)).actions, []);
    }
}

#[test]
fn one_late_answer_changes_no_condition_and_seconds_of_silence_do() {
    for (mode, replicas) in [(Mode::Raft, 1), (Mode::Raft, 3), (SYNC, 3), (Mode::Async, 2)] {
        // One of the brokers answers late, or all of them do.
        let all = replicas as usize;
        for late in (0..all).map(|one| one..one + 1).chain(std::iter::once(0..all)) {
            let (mut observed, memory) = converged(mode, replicas);
            for member in &mut observed.members[late.clone()] {
                member.report = None;
            }
            let once = decide(&observed, &memory, at(3000));
            let reported =
                |action: &GroupAction| matches!(action, GroupAction::Publish(_) | GroupAction::Event { .. });
            assert!(!once.actions.iter().any(reported), "{mode:?} {late:?}: {:?}", once.actions);

            let silent = decide(&observed, &once.memory, at(6000));
            let fulfilled = |status: &BrokerGroupStatus| {
                status.conditions.iter().filter(|condition| condition.status == "True").count()
            };
            let (before, after) = (fulfilled(&observed.recorded), fulfilled(published(&silent)));
            assert!(after < before, "{mode:?} {late:?}: {before}, then {after}");
        }
    }
}

#[test]
fn failover_readiness_depends_on_the_mode() {
    let condition = |observed: &Observed| {
        let decision = decide(observed, &Memory::new(at(0)), at(0));
        let found = published(&decision).conditions.iter().find(|c| c.type_ == "FailoverReady").cloned();
        let found = found.expect("always there");
        (found.status == "True", found.reason)
    };
    assert_eq!(condition(&led(Mode::Raft, 1, 0, 1)), (false, "SingleReplica".to_owned()));
    assert!(condition(&led(Mode::Raft, 3, 0, 1)).0);
    assert!(condition(&led(SYNC, 3, 0, 1)).0);
    assert_eq!(
        condition(&led(SYNC, 2, 0, 1)),
        (false, "TooFewReplicas".to_owned()),
        "no writes without the second replica"
    );
    let mut raft = led(Mode::Raft, 3, 0, 1);
    raft.members[2].report = None;
    assert_eq!(condition(&raft), (false, "TooFewReplicas".to_owned()));
    let mut behind = led(Mode::Async, 2, 0, 1);
    behind.members[1].report.as_mut().expect("answers").persisted_index = 99;
    assert_eq!(condition(&behind), (false, "UnshippedTail".to_owned()));
    assert!(condition(&led(Mode::Async, 2, 0, 1)).0);
}

#[test]
fn a_group_is_not_ready_for_a_failover_while_a_needed_follower_is_catching_up() {
    let condition = |observed: &Observed| {
        let decision = decide(observed, &Memory::new(at(0)), at(0));
        let found = published(&decision).conditions.iter().find(|c| c.type_ == "FailoverReady").cloned();
        found.expect("always there")
    };
    for (mode, replicas) in [(Mode::Raft, 3), (SYNC, 3), (Mode::Async, 2)] {
        let mut observed = led(mode, replicas, 0, 1);
        // It has all entries already, but its vote does not count yet.
        let follower = observed.members[1].report.as_mut().expect("answers");
        follower.problem = "this node's log may lack entries that it acknowledged".to_owned();
        let found = condition(&observed);
        assert_eq!(
            (found.status.as_str(), found.reason.as_str()),
            ("False", "FollowersNotReady"),
            "{mode:?}"
        );
        assert!(found.message.contains("orders-0-1"), "{}", found.message);
    }
    // The other followers are enough.
    for (mode, replicas) in [(Mode::Raft, 5), (Mode::Async, 3)] {
        let mut observed = led(mode, replicas, 0, 1);
        observed.members[1].report.as_mut().expect("answers").problem =
            "receives log and snapshot".to_owned();
        assert_eq!(condition(&observed).status, "True", "{mode:?}");
    }
}

#[test]
fn a_pod_leaves_the_services_only_if_the_leader_does_not_hear_it_either() {
    let (mut observed, memory) = converged(Mode::Raft, 3);
    observed.members[2].report = None;
    let memory = decide(&observed, &memory, at(3000)).memory;
    let is_marked = |observed: &Observed, millis| {
        let marks = |action: &GroupAction| {
            matches!(action, GroupAction::MarkNotReady { member, .. }
                if member == "orders-0-2")
        };
        decide(observed, &memory, at(millis)).actions.iter().any(marks)
    };
    assert!(!is_marked(&observed, 6000), "only the operator may be cut off");
    report_of(&mut observed, 0).unheard = vec![node_id(3)];
    assert!(!is_marked(&observed, 5999) && is_marked(&observed, 6000));
    report_of(&mut observed, 0).writable = false;
    assert!(!is_marked(&observed, 6000), "the leader may be the one that is cut off");
}
