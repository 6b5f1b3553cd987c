//! Promotions in Async groups. No replica is promoted while a granted lease may be valid.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use mainstay_crds::{
    BrokerGroupStatus,
    group::{OrderKind, RecordedOrder},
};
use mainstay_operator::group::decide::{
    decide, lease,
    memory::Memory,
    observed::{Mode, Moment, NodeId, Observed, Role},
};

use crate::groups::*;

/// A group of three whose leader has just got a lease, at 2 s.
fn leased() -> (Observed, Memory) {
    let (mut observed, memory) = converged(Mode::Async, 3);
    report_of(&mut observed, 0).received = at(2000);
    let memory = decide(&observed, &memory, at(2000)).memory;
    (observed, memory)
}

#[test]
fn a_promotion_waits_until_the_granted_lease_has_expired() {
    assert_eq!(promotion_time(true), at(3120), "the short lease, and the drift of clocks");
}

#[test]
fn a_silent_leader_is_replaced_only_after_the_time_of_a_long_lease() {
    assert_eq!(promotion_time(false), at(5320));
}

fn promotion_time(refuses_connections: bool) -> Moment {
    let (mut observed, mut memory) = leased();
    stop(&mut observed, 0);
    if refuses_connections {
        memory.connection_refused("orders-0-0");
    }
    let mut promoted = None;
    for millis in (2000..20_000).step_by(20) {
        let decision = decide(&observed, &memory, at(millis));
        assert_eq!(granted_leases(&decision), []);
        if let [(epoch, member, kind)] = &orders(&decision)[..] {
            promoted = Some(at(millis));
            assert_eq!((*epoch, member.as_str(), *kind), (2, "orders-0-1", OrderKind::Promote));
            break;
        }
        memory = decision.memory;
    }
    promoted.expect("a replica is promoted")
}

#[test]
fn a_short_lease_does_not_end_a_long_one_early() {
    let (mut observed, memory) = leased();
    report_of(&mut observed, 1).leader = None;
    let memory = decide(&observed, &memory, at(2000)).memory;
    report_of(&mut observed, 1).leader = Some(node_id(1));
    let mut memory = decide(&observed, &memory, at(2100)).memory;
    memory.connection_refused("orders-0-0");
    stop(&mut observed, 0);
    assert!(!lease::all_expired(&observed, &memory, at(2000).plus(lease::LEASE_DURATION)));
}

#[test]
fn a_lease_has_ended_on_a_slow_clock_when_a_fast_one_allows_a_promotion() {
    for duration in [lease::SHORT_LEASE_DURATION, lease::LEASE_DURATION] {
        let (held, waited) = (duration.div_f64(0.95), lease::with_drift(duration).div_f64(1.05));
        assert!(waited >= held, "the operator waits {waited:?}, and the leader holds its lease for {held:?}");
    }
}

#[test]
fn the_lease_of_a_leader_that_removes_itself_still_counts() {
    let (mut observed, memory) = leased();
    let leaving = report_of(&mut observed, 0);
    (leaving.role, leaving.leader) = (Role::Learner, Some(leaving.node));
    assert!(!lease::all_expired(&observed, &memory, at(2000)));
    report_of(&mut observed, 0).leader = None;
    assert!(lease::all_expired(&observed, &memory, at(2000)));
}

#[test]
fn an_async_leader_that_only_the_operator_cannot_reach_stays() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    observed.members[0].report = None;
    let hears = |observed: &mut Observed, ordinal: usize, leader: Option<NodeId>| {
        observed.members[ordinal].report.as_mut().expect("answers").leader = leader;
    };
    for millis in (10_000..60_000).step_by(200) {
        // A follower that has restarted does not hear the leader at once.
        let restarted = millis % 10_000 < 1000;
        hears(&mut observed, 1, (!restarted).then_some(node_id(1)));
        let decision = decide(&observed, &memory, at(millis));
        assert_eq!(orders(&decision), [], "{millis}");
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    hears(&mut observed, 1, None);
    hears(&mut observed, 2, None);
    let decision = decide(&observed, &memory, at(60_000));
    assert_eq!(orders(&decision), [(2, "orders-0-1".to_owned(), OrderKind::Promote)], "it is lost now");
}

/// Followers notice only after a second or so that their leader is lost.
#[test]
fn followers_that_still_report_a_lost_async_leader_do_not_delay_its_replacement() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    observed.failover_delay = Duration::from_secs(5);
    observed.members[0].report = None;
    let mut promoted_at = None;
    for millis in (2500..20_000).step_by(100) {
        if millis == 4000 {
            for follower in &mut observed.members[1..] {
                follower.report.as_mut().expect("answers").leader = None;
            }
        }
        let decision = decide(&observed, &memory, at(millis));
        if !orders(&decision).is_empty() {
            promoted_at = Some(millis);
            break;
        }
        memory = decision.memory;
    }
    assert_eq!(promoted_at, Some(7500), "5 s after it did not answer");
}

#[test]
fn a_new_operator_waits_for_leases_that_an_earlier_one_may_have_granted() {
    let (mut observed, _) = converged(Mode::Async, 3);
    stop(&mut observed, 0);
    let memory = Memory::new(at(100_000));
    let mut decision = decide(&observed, &memory, at(100_000));
    for millis in (100_000..103_000).step_by(100) {
        decision = decide(&observed, &decision.memory, at(millis));
        assert_eq!(orders(&decision), [], "{millis}");
    }
    decision = decide(&observed, &decision.memory, at(103_000).plus(lease::MAX_CLOCK_DRIFT));
    assert_eq!(orders(&decision).len(), 1);
}

#[test]
fn a_restarted_async_leader_is_elected_again_and_loses_nothing() {
    let (mut observed, memory) = converged(Mode::Async, 3);
    let old = observed.members[0].report.as_mut().expect("answers");
    old.role = Role::Follower;
    old.serving = false;
    old.last_index = 120;
    for member in &mut observed.members {
        member.report.as_mut().expect("answers").leader = None;
    }
    let decision = decide(&observed, &memory, at(2500));
    assert_eq!(orders(&decision), [(2, "orders-0-0".to_owned(), OrderKind::Campaign)]);
}

#[test]
fn an_async_leader_gets_no_lease_while_an_order_for_a_higher_epoch_is_valid() {
    let (mut observed, memory) = converged(Mode::Async, 2);
    observed.recorded.order = Some(RecordedOrder {
        epoch: 5,
        member: "orders-0-1".to_owned(),
        kind: OrderKind::Promote,
        reason: String::new(),
        issued_at: Time(observed.wall_clock),
    });
    let mut memory = memory;
    for millis in (10_000..12_000).step_by(500) {
        let decision = decide(&observed, &memory, at(millis));
        assert_eq!((granted_leases(&decision), orders(&decision)), (vec![], vec![]), "{millis}");
        memory = decision.memory;
    }
    let decision = decide(&observed, &memory, at(12_000).plus(lease::MAX_CLOCK_DRIFT));
    assert_eq!(granted_leases(&decision), [(node_id(1), 77_000)], "the order has expired without effect");
    assert_eq!(orders(&decision), []);
}

/// An earlier operator promoted another replica and gave it a lease, but did not get to write that to the status. The
/// recorded leader does not know of its successor yet.
#[test]
fn the_recorded_leader_gets_no_lease_while_a_replica_that_was_promoted_later_may_hold_one() {
    let (mut observed, _) = converged(Mode::Async, 3);
    observed.recorded.order = Some(RecordedOrder {
        epoch: 2,
        member: "orders-0-1".to_owned(),
        kind: OrderKind::Promote,
        reason: String::new(),
        issued_at: Time(observed.wall_clock),
    });
    observed.members[1].report = None;
    let mut memory = Memory::new(at(100_000));
    let mut granted = None;
    for millis in (100_000..110_000).step_by(20) {
        let decision = decide(&observed, &memory, at(millis));
        if !granted_leases(&decision).is_empty() {
            granted = Some(at(millis));
            break;
        }
        memory = decision.memory;
    }
    let expired = at(100_000).plus(lease::LEASE_DURATION).plus(lease::MAX_CLOCK_DRIFT);
    assert_eq!(granted, Some(expired), "the lease of the promoted replica has expired by then");
}

/// A leader transfers the leadership while the operator orders a campaign in a higher epoch. The campaign fails, and
/// the new leader must get its lease all the same.
#[test]
fn an_async_leader_gets_its_lease_although_an_order_came_after_its_transfer() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    for member in &mut observed.members {
        let report = member.report.as_mut().expect("answers");
        report.role = Role::Follower;
        report.leader = None;
    }
    let decision = decide(&observed, &memory, at(3000));
    assert_eq!(orders(&decision).len(), 1, "without a leader, a campaign is ordered");
    execute(&mut observed, &decision.actions);
    memory = decision.memory;
    let ordered_epoch = observed.ordered_epoch();
    let transferred = led(Mode::Async, 3, 2, ordered_epoch);
    observed.members = transferred.members;
    for member in &mut observed.members {
        let report = member.report.as_mut().expect("answers");
        report.epoch = epoch(ordered_epoch - 1, 3);
        report.voted_epoch = report.epoch;
        report.highest = report.epoch;
        report.last_epoch = report.epoch;
    }
    observed.recorded.order.as_mut().expect("ordered").epoch = ordered_epoch as i64;
    let mut leased_after = None;
    for millis in (3200..20_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        assert_eq!(orders(&decision), [], "{millis}: the leader is not replaced");
        execute(&mut observed, &decision.actions);
        if leased_after.is_none() && !granted_leases(&decision).is_empty() {
            leased_after = Some(millis);
        }
        memory = decision.memory;
    }
    assert!(leased_after.is_some_and(|millis| millis <= 5600), "{leased_after:?}");
    assert_eq!(observed.recorded.leader.as_deref(), Some("orders-0-2"));
}

#[test]
fn a_replica_is_promoted_after_two_failed_campaigns() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    for member in &mut observed.members {
        let report = member.report.as_mut().expect("answers");
        report.role = Role::Follower;
        report.leader = None;
    }
    let mut kinds = Vec::new();
    for millis in (10_000..40_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        kinds.extend(orders(&decision).into_iter().map(|(_, _, kind)| kind));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    assert_eq!(kinds[..3], [OrderKind::Campaign, OrderKind::Campaign, OrderKind::Promote]);
}

/// The API server was down while the first leader led.
#[test]
fn a_lost_leader_that_the_status_never_named_is_replaced() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    observed.recorded = BrokerGroupStatus::default();
    stop(&mut observed, 0);
    let mut promoted = Vec::new();
    for millis in (10_000..20_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        promoted.extend(orders(&decision));
        memory = decision.memory;
    }
    assert_eq!(promoted.first(), Some(&(2, "orders-0-1".to_owned(), OrderKind::Promote)));
}

/// The cluster was deleted, and created again with its old volumes.
#[test]
fn without_a_leader_on_record_a_promotion_waits_for_every_member() {
    let mut observed = led(Mode::Async, 3, 0, 7);
    for member in &mut observed.members {
        let report = member.report.as_mut().expect("answers");
        (report.role, report.leader) = (Role::Follower, None);
    }
    let mut late = observed.members[2].report.take().expect("answered");
    late.last_index = 140;
    let mut memory = Memory::new(at(0));
    for millis in (0..60_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        assert_eq!(orders(&decision), [], "{millis}");
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    let writable = observed.recorded.conditions.iter().find(|condition| condition.type_ == "Writable");
    let message = &writable.expect("always there").message;
    assert!(message.contains("orders-0-2 does not answer yet"), "{message}");

    observed.members[2].report = Some(late);
    let decision = decide(&observed, &memory, at(60_000));
    assert_eq!(orders(&decision), [(8, "orders-0-2".to_owned(), OrderKind::Campaign)]);
    // With a new volume, it has no log that could be longer.
    observed.members[2].report = Some(report(9, Role::Learner));
    let decision = decide(&observed, &memory, at(60_000));
    assert_eq!(orders(&decision), [(8, "orders-0-0".to_owned(), OrderKind::Promote)]);
}

#[test]
fn a_replica_that_is_catching_up_takes_turns_with_another_while_a_member_is_missing() {
    for (catching_up, failures, expected) in
        [(false, 0, "orders-0-1"), (true, 0, "orders-0-2"), (true, 1, "orders-0-1")]
    {
        let (mut observed, memory) = leased();
        stop(&mut observed, 0);
        let longest = observed.members[1].report.as_mut().expect("answers");
        (longest.last_index, longest.catching_up) = (longest.last_index + 10, catching_up);
        let mut memory = decide(&observed, &memory, at(2000)).memory;
        memory.failures = failures;
        let decision = decide(&observed, &memory, at(20_000));
        assert_eq!(orders(&decision), [(2, expected.to_owned(), OrderKind::Promote)]);
    }
}
