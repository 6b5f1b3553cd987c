//! Elections in Sync and Raft mode, and the first election of any group.

use std::time::Duration;

use mainstay_crds::group::OrderKind;
use mainstay_operator::group::decide::{
    NO_LEADER_INTERVAL,
    action::GroupAction,
    decide, election,
    memory::Memory,
    observed::{Mode, Observed, Role},
};

use crate::groups::*;

#[test]
fn the_first_leader_is_elected_when_enough_replicas_have_started() {
    let mut observed = fresh(SYNC, 3);
    observed.members[2].report.as_mut().expect("answers").role = Role::Bootstrapping;
    observed.members[1].report.as_mut().expect("answers").role = Role::Bootstrapping;
    let memory = Memory::new(at(0));
    let decision = decide(&observed, &memory, at(0));
    assert_eq!(orders(&decision), []);
    assert_eq!(events(&decision), Vec::<&str>::new(), "no warning while a group is starting");
    let decision = decide(&fresh(SYNC, 3), &memory, at(0));
    assert_eq!(orders(&decision), [(1, "orders-0-0".to_owned(), OrderKind::Campaign)]);
    assert_eq!(decision.requeue_after, NO_LEADER_INTERVAL);

    let mut observed = fresh(Mode::Async, 2);
    observed.members[1].report.as_mut().expect("answers").role = Role::Bootstrapping;
    assert_eq!(
        orders(&decide(&observed, &memory, at(60_000))),
        [],
        "no leader before all replicas have started"
    );
    let decision = decide(&fresh(Mode::Async, 2), &memory, at(0));
    assert_eq!(orders(&decision), [(1, "orders-0-0".to_owned(), OrderKind::Campaign)]);
}

#[test]
fn a_last_voter_that_has_lost_its_membership_in_a_crash_gets_an_order() {
    let (mut observed, memory) = converged(SYNC, 3);
    let mut shrunk = observed.clone();
    let report = shrunk.members[0].report.as_mut().expect("answers");
    (report.voters, report.write_quorum, report.changing) = (vec![report.node], 1, true);
    report.membership_version += 2;
    let memory = decide(&shrunk, &memory, at(1_000)).memory;

    for report in observed.members.iter_mut().filter_map(|member| member.report.as_mut()) {
        (report.role, report.leader, report.serving) = (Role::Follower, None, false);
        (report.voters, report.write_quorum, report.changing) = (Vec::new(), 1, true);
        report.membership_version += 1;
    }
    assert_eq!(orders(&decide(&observed, &memory, at(2_000))).len(), 1);
}

#[test]
fn raft_groups_elect_by_themselves() {
    let (mut observed, memory) = converged(Mode::Raft, 3);
    stop(&mut observed, 0);
    let decision = decide(&observed, &memory, at(10_000));
    assert_eq!(orders(&decision), []);
    assert_eq!(decision.requeue_after, NO_LEADER_INTERVAL);
    assert!(!published(&decision).writable);
    assert_eq!(published(&decision).leader.as_deref(), Some("orders-0-0"));
    let routable =
        |action: &GroupAction| matches!(action, GroupAction::Label { routable: true, role: None, .. });
    assert_eq!(
        decision.actions.iter().filter(|a| routable(a)).count(),
        2,
        "clients reach the remaining brokers"
    );
}

#[test]
fn a_lost_sync_leader_is_replaced_by_the_replica_with_the_longest_log() {
    let (mut observed, memory) = converged(SYNC, 3);
    stop(&mut observed, 0);
    observed.members[2].report.as_mut().expect("answers").last_index = 101;
    let decision = decide(&observed, &memory, at(10_000));
    assert_eq!(orders(&decision), [(2, "orders-0-2".to_owned(), OrderKind::Campaign)]);
    execute(&mut observed, &decision.actions);

    let decision = decide(&observed, &decision.memory, at(10_200));
    assert_eq!(orders(&decision), [], "the order is still valid");
    let decision = decide(&observed, &decision.memory, at(10_000 + election::ORDER_VALID.as_millis() as u64));
    let decision = decide(&observed, &decision.memory, at(15_000));
    assert_eq!(
        orders(&decision),
        [(3, "orders-0-2".to_owned(), OrderKind::Campaign)],
        "then one with a higher epoch follows"
    );
}

#[test]
fn a_leader_that_returns_within_the_failover_delay_is_not_replaced() {
    let (healthy, memory) = converged(SYNC, 3);
    let mut observed = healthy.clone();
    observed.failover_delay = Duration::from_secs(5);
    stop(&mut observed, 0);
    let first = decide(&observed, &memory, at(10_000));
    assert_eq!(orders(&first), []);
    let later = decide(&observed, &first.memory, at(14_900));
    assert_eq!(orders(&later), []);
    let back = decide(&healthy, &later.memory, at(14_950));
    assert_eq!(orders(&back), []);
    let again = decide(&observed, &back.memory, at(15_100));
    assert_eq!(orders(&again), [], "the delay starts again");
    let due = decide(&observed, &again.memory, at(20_200));
    assert_eq!(orders(&due).len(), 1);
}

#[test]
fn a_silent_leader_that_followers_report_is_not_replaced_at_once() {
    let (mut observed, mut memory) = converged(SYNC, 3);
    observed.members[0].report = None;
    let mut ordered_after = None;
    for millis in (10_000..20_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        if !orders(&decision).is_empty() {
            ordered_after = Some(millis - 10_000);
            break;
        }
        assert!(
            !decision.actions.iter().any(|action| matches!(action, GroupAction::Label { .. })),
            "{decision:?}"
        );
        memory = decision.memory;
    }
    assert_eq!(ordered_after, Some(3000));
}

#[test]
fn too_few_replicas_block_a_sync_election_and_one_event_reports_it() {
    let (mut observed, memory) = converged(SYNC, 3);
    stop(&mut observed, 0);
    stop(&mut observed, 1);
    let decision = decide(&observed, &memory, at(10_000));
    assert_eq!(orders(&decision), []);
    assert_eq!(events(&decision), ["ElectionBlocked"]);
    let again = decide(&observed, &decision.memory, at(10_200));
    assert_eq!(events(&again), Vec::<&str>::new(), "although the status has not been written yet");
    execute(&mut observed, &decision.actions);
    let again = decide(&observed, &decision.memory, at(30_000));
    assert_eq!((orders(&again), events(&again)), (vec![], vec![]));
}

/// The member that gets the first order for an election while nothing changes.
fn first_candidate(observed: &Observed, mut memory: Memory) -> Option<String> {
    (11..30).find_map(|second| {
        let decision = decide(observed, &memory, at(second * 1000));
        memory = decision.memory.clone();
        orders(&decision).pop().map(|(_, member, _)| member)
    })
}

#[test]
fn a_pair_gets_a_leader_although_its_new_voter_still_takes_itself_for_a_learner() {
    let (mut observed, memory) = converged(SYNC, 2);
    let restarted = observed.members[0].report.as_mut().expect("answers");
    (restarted.role, restarted.leader, restarted.serving) = (Role::Follower, None, false);
    restarted.membership_version += 1;
    observed.members[1].report = Some(report(7, Role::Learner));
    assert_eq!(first_candidate(&observed, memory).as_deref(), Some("orders-0-0"));
}

#[test]
fn new_voters_that_have_not_received_their_membership_count_for_an_election() {
    let (mut observed, memory) = converged(SYNC, 3);
    let restarted = report_of(&mut observed, 0);
    (restarted.role, restarted.leader, restarted.serving) = (Role::Follower, None, false);
    for ordinal in [1, 2] {
        let new = report_of(&mut observed, ordinal);
        (new.role, new.leader, new.membership_version) = (Role::Learner, None, 0);
    }
    assert_eq!(first_candidate(&observed, memory).as_deref(), Some("orders-0-0"));
}

#[test]
fn two_of_three_elect_a_leader_while_the_third_is_being_replaced() {
    let (mut observed, memory) = converged(SYNC, 3);
    let leader = observed.members[0].report.as_mut().expect("answers");
    leader.voters.push(report(7, Role::Learner).node);
    leader.changing = true;
    stop(&mut observed, 1);
    let memory = decide(&observed, &memory, at(10_000)).memory;
    let restarted = observed.members[0].report.as_mut().expect("answers");
    (restarted.role, restarted.leader, restarted.serving) = (Role::Follower, None, false);
    assert!(first_candidate(&observed, memory).is_some());
}
