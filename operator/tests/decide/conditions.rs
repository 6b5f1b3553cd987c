//! The reasons in the conditions: disks, pods that do not run, and replicas on one node.

use mainstay_operator::group::decide::{
    action::GroupAction,
    decide,
    memory::Memory,
    observed::{DiskState, Mode, Observed, PodState},
};

use crate::groups::*;
use crate::host::{Group, Reaction};

/// Status, reason and message of a condition.
fn condition(observed: &Observed, type_: &str) -> (bool, String, String) {
    let decision = decide(observed, &Memory::new(at(0)), at(0));
    let found = published(&decision).conditions.iter().find(|condition| condition.type_ == type_).cloned();
    let found = found.expect("always there");
    (found.status == "True", found.reason, found.message)
}

#[test]
fn a_full_disk_is_named_if_new_messages_are_refused() {
    let mut observed = led(SYNC, 3, 0, 1);
    report_of(&mut observed, 1).disk = DiskState::Full;
    assert!(condition(&observed, "Writable").0, "the other replicas are enough");
    report_of(&mut observed, 0).short_of_space = true;
    let (status, reason, message) = condition(&observed, "Writable");
    assert_eq!((status, reason.as_str()), (false, "NotEnoughDiskSpace"));
    assert!(message.starts_with("not enough disk space on orders-0-1: orders-0-0 refuses"), "{message}");
    let decision = decide(&observed, &Memory::new(at(0)), at(0));
    let problem = published(&decision).members[1].problem.clone();
    assert_eq!(problem.as_deref(), Some("its disk has no space for new messages"));
}

#[test]
fn the_member_whose_memory_is_full_is_named() {
    let mut observed = led(SYNC, 3, 0, 1);
    let leader = report_of(&mut observed, 0);
    (leader.short_of_space, leader.short_of_memory) = (true, Some("orders-0-2".to_owned()));
    let (status, reason, message) = condition(&observed, "Writable");
    assert_eq!((status, reason.as_str()), (false, "NotEnoughMemory"));
    assert!(message.starts_with("not enough memory on orders-0-2: orders-0-0 refuses"), "{message}");
}

#[test]
fn a_disk_that_does_not_answer_counts_if_the_group_needs_it() {
    for (mode, replicas, hung, writable) in [
        (Mode::Raft, 1, 0, false),
        (Mode::Raft, 3, 0, false),
        (SYNC, 2, 1, false),
        (SYNC, 3, 1, true),
        (Mode::Async, 2, 1, true),
    ] {
        let mut observed = led(mode, replicas, 0, 1);
        report_of(&mut observed, hung).disk = DiskState::Hung;
        let (status, reason, message) = condition(&observed, "Writable");
        assert_eq!(status, writable, "{mode:?} with {replicas} replicas: {message}");
        let named = reason == "DiskHung" && message.contains(&format!("orders-0-{hung}"));
        assert_eq!(named, !writable, "{reason}: {message}");
    }
    let mut observed = led(SYNC, 3, 0, 1);
    report_of(&mut observed, 1).disk = DiskState::Hung;
    observed.members[2].report = None;
    assert_eq!(condition(&observed, "Writable").1, "DiskHung", "only the leader can write");
}

#[test]
fn progress_in_the_text_of_a_problem_is_published_rarely() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    let mut writes = 0;
    for second in 3..63 {
        report_of(&mut observed, 1).problem = format!("receives log and snapshot: {second} of 900 MiB");
        let decision = decide(&observed, &memory, at(second * 1000));
        writes += decision.actions.iter().filter(|action| matches!(action, GroupAction::Publish(_))).count();
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    assert!((5..=8).contains(&writes), "{writes} writes in a minute");
}

#[test]
fn ready_names_the_pod_that_does_not_run_and_the_reason() {
    let mut observed = led(Mode::Raft, 3, 0, 1);
    observed.members[1].pod.as_mut().expect("has a pod").ready = false;
    for (state, expected) in [
        (PodState::Running, "2 of 3 brokers are ready, but not orders-0-1"),
        (PodState::Failed("no such image".to_owned()), "2 of 3 brokers are ready; orders-0-1: no such image"),
        (
            PodState::Unscheduled("no node fits".to_owned()),
            "2 of 3 brokers are ready; orders-0-1: cannot be scheduled: no node fits",
        ),
    ] {
        observed.members[1].pod.as_mut().expect("has a pod").state = state;
        let (status, reason, message) = condition(&observed, "Ready");
        assert_eq!((status, reason.as_str(), message.as_str()), (false, "BrokersNotReady", expected));
    }

    // A new group has no leader yet, but that is not the reason.
    let mut observed = fresh(Mode::Raft, 3);
    for member in &mut observed.members {
        member.report = None;
        let pod = member.pod.as_mut().expect("has a pod");
        (pod.ready, pod.state) = (false, PodState::Failed("no such image".to_owned()));
    }
    let (_, reason, message) = condition(&observed, "Ready");
    assert_eq!(reason, "BrokersNotReady");
    assert_eq!(message, "0 of 3 brokers are ready; orders-0-0: no such image");
}

#[test]
fn events_explain_what_the_pods_do_not_say() {
    let mut group = Group::new(converged(SYNC, 3).0);
    let ready = |group: &Group| {
        let ready = group.world.status().conditions.iter().find(|condition| condition.type_ == "Ready");
        ready.expect("always there").message.clone()
    };
    group.world.failure = Some("storage class not found".to_owned());
    let pod = group.world.pod(1);
    (pod.ready, pod.state) = (false, PodState::Creating);
    group.run(12_000, |_| Reaction::Answer);
    assert_eq!(ready(&group), "2 of 3 brokers are ready; orders-0-1: storage class not found");

    // The event is still there, but it explains nothing any more.
    group.world.pod(1).state = PodState::Running;
    group.run(2000, |_| Reaction::Answer);
    assert_eq!(ready(&group), "2 of 3 brokers are ready, but not orders-0-1");
}

/// `FailoverReady` of a group with its pods on these nodes. The first one leads.
fn on_nodes(mode: Mode, nodes: &[&str]) -> (bool, String, String) {
    let mut observed = led(mode, nodes.len() as u64, 0, 1);
    for (member, node) in observed.members.iter_mut().zip(nodes) {
        let pod = member.pod.as_mut().expect("has a pod");
        (pod.node, pod.zone) = (Some((*node).to_owned()), Some("north".to_owned()));
    }
    condition(&observed, "FailoverReady")
}

#[test]
fn a_group_that_would_not_survive_the_leaders_node_is_not_ready_for_a_failover() {
    for (mode, nodes) in
        [(Mode::Raft, &["a", "a", "b"][..]), (SYNC, &["a", "a", "a"][..]), (Mode::Async, &["a", "a"][..])]
    {
        let (status, reason, message) = on_nodes(mode, nodes);
        assert_eq!((status, reason.as_str()), (false, "SameNode"), "{mode:?} {nodes:?}");
        assert!(message.contains("orders-0-1") && message.contains("node a"), "{message}");
    }
    for (mode, nodes) in [(Mode::Raft, &["a", "b", "b"][..]), (Mode::Async, &["a", "a", "b"][..])] {
        let (status, _, message) = on_nodes(mode, nodes);
        assert!(status, "{mode:?} {nodes:?}: {message}");
        assert!(
            message.contains("but the leader shares zone north with orders-0-1, orders-0-2"),
            "{message}"
        );
    }
}

#[test]
fn the_leaders_zone_is_named_if_a_failover_needs_a_replica_in_it() {
    for (zones, is_named) in [(["a", "a", "b"], true), (["a", "b", "b"], false), (["a", "b", "c"], false)] {
        let mut observed = led(Mode::Raft, 3, 0, 1);
        for (member, zone) in observed.members.iter_mut().zip(zones) {
            member.pod.as_mut().expect("has a pod").zone = Some(zone.to_owned());
        }
        let (status, _, message) = condition(&observed, "FailoverReady");
        assert_eq!((status, message.contains("zone a with orders-0-1;")), (true, is_named), "{message}");
    }
}
