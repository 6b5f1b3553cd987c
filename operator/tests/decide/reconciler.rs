//! The loop around the rules: what happens while calls fail, hang, or are overtaken by others.

use std::time::Duration;

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Time, jiff::Timestamp};
use mainstay_crds::{
    cluster::SpecMode,
    group::{OrderKind, RecordedOrder},
};
use mainstay_operator::group::{
    decide::{
        LEASE_INTERVAL,
        lease::{LEASE_DURATION, SHORT_LEASE_DURATION},
        observed::{Mode, Moment, Role},
    },
    host::{ApiRequest, BrokerRequest, HostError, HostRequest},
};

use crate::groups::{SYNC, at, converged, led, stop};
use crate::host::{Group, Reaction, World};
use crate::membership::with_a_new_volume;

fn answer(_: &HostRequest) -> Reaction {
    Reaction::Answer
}

/// Calls to the API server hang.
fn api_down(request: &HostRequest) -> Reaction {
    if matches!(request, HostRequest::Api(_)) { Reaction::Hang } else { Reaction::Answer }
}

fn writes_status(request: &ApiRequest) -> bool {
    matches!(request, ApiRequest::WriteStatus(_))
}

fn replaces_pod(request: &ApiRequest) -> bool {
    matches!(request, ApiRequest::EvictPod { .. } | ApiRequest::DeletePod { .. })
}

/// An order that an earlier operator has recorded.
fn order(epoch: i64) -> Option<RecordedOrder> {
    Some(RecordedOrder {
        epoch,
        member: "orders-0-1".to_owned(),
        kind: OrderKind::Campaign,
        reason: String::new(),
        issued_at: Time(Timestamp::UNIX_EPOCH),
    })
}

/// The longest time without a renewal of the lease.
fn longest_gap(world: &World) -> Duration {
    let (mut last, mut longest) = (at(0), Duration::ZERO);
    for lease in world.leases().into_iter().chain([world.now]) {
        longest = longest.max(lease.since(last));
        last = lease;
    }
    longest
}

#[test]
fn the_lease_is_renewed_while_the_api_server_hangs() {
    // Labels and status are not written yet, so there is always something to write.
    let mut group = Group::new(led(Mode::Async, 3, 0, 1));
    group.run(20_000, api_down);
    assert!(longest_gap(&group.world) <= LEASE_INTERVAL, "{:?}", group.world.leases());
    assert!(group.world.written(writes_status) > 1, "it is tried again");
}

#[test]
fn a_short_lease_becomes_a_long_one_before_a_silent_follower_has_timed_out() {
    let mut group = Group::new(converged(Mode::Async, 3).0);
    let last_lease = |group: &Group| {
        group.world.calls.iter().rev().find_map(|(_, request)| match request {
            HostRequest::Broker { request: BrokerRequest::GrantLease { duration, .. }, .. } => {
                Some(*duration)
            }
            _ => None,
        })
    };
    group.run(1999, |_| Reaction::Answer);
    assert_eq!(last_lease(&group), Some(SHORT_LEASE_DURATION));
    group.run(250, |request| match request {
        HostRequest::Broker { member, .. } if member == "orders-0-2" => Reaction::Hang,
        _ => Reaction::Answer,
    });
    assert_eq!(last_lease(&group), Some(LEASE_DURATION));
}

#[test]
fn leases_are_renewed_and_no_election_is_ordered_during_a_leadership_transfer() {
    let transfers_hang = |request: &HostRequest| match request {
        HostRequest::Broker { request: BrokerRequest::StepDown { .. }, .. } => Reaction::Hang,
        _ => Reaction::Answer,
    };
    let mut group = Group::new(converged(Mode::Async, 3).0);
    group.world.pod(0).outdated = true;
    group.run(6000, transfers_hang);
    let transfers = group.world.calls.iter().filter(|(_, request)| {
        matches!(request, HostRequest::Broker { request: BrokerRequest::StepDown { .. }, .. })
    });
    assert_eq!(transfers.count(), 1);
    assert!(longest_gap(&group.world) <= LEASE_INTERVAL, "{:?}", group.world.leases());

    // The leader has stepped down, and its successor is not elected yet.
    for member in &mut group.world.observed.members {
        let report = member.report.as_mut().expect("answers");
        (report.role, report.leader) = (Role::Follower, None);
    }
    group.run(2000, transfers_hang);
    assert_eq!(group.world.elections(), []);
    group.run(1000, answer);
    assert_eq!(group.world.elections().len(), 1, "the transfer has failed");
}

#[test]
fn an_order_is_sent_only_after_it_is_recorded() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.run(1000, answer);
    stop(&mut group.world.observed, 0);
    group.run(1500, api_down);
    assert_eq!(group.world.elections(), []);
    group.run(3000, answer);
    let elections = group.world.elections();
    let recorded = group.world.status().order.as_ref().map(|order| order.epoch);
    assert_eq!(elections.last().map(|(_, epoch)| *epoch as i64), recorded);
}

#[test]
fn an_order_that_a_broker_refuses_is_followed_by_one_with_a_higher_epoch() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.run(1000, answer);
    stop(&mut group.world.observed, 0);
    group.run(2000, |request| match request {
        HostRequest::Broker { request: BrokerRequest::Elect { .. }, .. } => {
            Reaction::Fail(HostError::Failed("refused".to_owned()))
        }
        _ => Reaction::Answer,
    });
    let epochs: Vec<u64> = group.world.elections().into_iter().map(|(_, epoch)| epoch).collect();
    assert_eq!(epochs[..2], [2, 3], "it does not wait until the first one has expired");
}

#[test]
fn an_order_is_not_sent_if_a_newer_one_is_recorded() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.run(1000, answer);
    group.world.write_status(|status| status.order = order(7));
    stop(&mut group.world.observed, 0);
    group.run(3000, answer);
    let first = group.world.elections().into_iter().next();
    assert_eq!(
        first.map(|(_, epoch)| epoch),
        Some(8),
        "the one that would have replaced no order was not sent"
    );
}

/// Otherwise it could be promoted while the leader that has returned holds a new lease.
#[test]
fn no_replica_is_promoted_if_the_leader_returns_before_the_order_is_recorded() {
    let healthy = converged(Mode::Async, 3).0;
    let mut group = Group::new(healthy.clone());
    group.run(1000, answer);
    stop(&mut group.world.observed, 0);
    let orders = |group: &Group| {
        let orders = |request: &HostRequest| {
            let HostRequest::Api(ApiRequest::WriteStatus(wanted)) = request else { return false };
            wanted.status.as_ref().is_some_and(|status| status.order.is_some())
        };
        group.world.calls.iter().filter(|(_, request)| orders(request)).count()
    };
    while orders(&group) == 0 {
        assert!(group.world.now < at(20_000), "no promotion was ordered");
        group.run(100, api_down);
    }
    let leases = group.world.leases().len();
    group.world.observed.members = healthy.members;
    group.run(600, api_down);
    assert!(group.world.leases().len() > leases, "the leader gets a lease again");
    group.run(5000, answer);
    assert_eq!(group.world.elections(), []);
}

#[test]
fn a_status_that_conflicts_is_written_again_and_keeps_newer_orders() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.run(1000, answer);
    let before = group.world.written(writes_status);
    group.world.write_status(|status| status.order = order(7));
    let leader = group.world.observed.members[0].report.as_mut().expect("answers");
    leader.short_of_space = true;
    group.run(1100, answer);
    assert_eq!(group.world.written(writes_status) - before, 2);
    let status = group.world.status();
    assert_eq!(status.order, order(7));
    let writable = status.conditions.iter().find(|condition| condition.type_ == "Writable");
    assert_eq!(writable.map(|condition| condition.status.as_str()), Some("False"));
}

#[test]
fn an_eviction_is_called_off_when_the_pod_is_needed() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.world.pod(1).outdated = true;
    let evictions_hang = |request: &HostRequest| match request {
        HostRequest::Api(ApiRequest::EvictPod { .. }) => Reaction::Hang,
        _ => Reaction::Answer,
    };
    while group.world.written(replaces_pod) == 0 {
        assert!(group.world.now < at(20_000), "no pod was evicted");
        group.run(100, evictions_hang);
    }
    assert_eq!(group.world.cancelled, []);
    stop(&mut group.world.observed, 0);
    group.run(1000, evictions_hang);
    let evicted =
        HostRequest::Api(ApiRequest::EvictPod { name: "orders-0-1".to_owned(), uid: "uid-1".to_owned() });
    assert_eq!(group.world.cancelled, [evicted]);
    group.run(10_000, answer);
    assert_eq!(group.world.written(replaces_pod), 1, "it is not evicted while a pod is missing");
}

/// Kubernetes evicts no pod that several PodDisruptionBudgets select, whatever they allow.
#[test]
fn a_pod_with_several_budgets_is_deleted_unless_it_is_the_only_broker() {
    for (mode, replicas, deletions) in [(SYNC, 3, 1), (Mode::Raft, 1, 0)] {
        let mut group = Group::new(converged(mode, replicas).0);
        group.world.pod(replicas as usize - 1).outdated = true;
        group.run(6000, |request| match request {
            HostRequest::Api(ApiRequest::EvictPod { .. }) => Reaction::Fail(HostError::SeveralBudgets),
            _ => Reaction::Answer,
        });
        let deletes = |request: &ApiRequest| matches!(request, ApiRequest::DeletePod { .. });
        assert_eq!(group.world.written(deletes), deletions, "{mode:?}");
    }
}

#[test]
fn a_forced_membership_is_sent_only_after_it_is_recorded() {
    let all_needed = Mode::Sync { min_in_sync: 2 };
    let mut group = Group::new(converged(all_needed, 2).0);
    group.run(1000, answer);
    with_a_new_volume(&mut group.world.observed, 1, 9);
    let leader = group.world.observed.members[0].report.as_mut().expect("answers");
    (leader.writable, leader.serving) = (false, false);
    let sent = |world: &World| {
        let sends = |request: &HostRequest| {
            matches!(request, HostRequest::Broker { request: BrokerRequest::ForceMembership { .. }, .. })
        };
        world.calls.iter().filter(|(_, request)| sends(request)).count()
    };
    group.run(15_000, api_down);
    assert_eq!(sent(&group.world), 0);
    group.run(5000, answer);
    let recorded = group.world.status().membership.clone().expect("is recorded");
    assert_eq!((recorded.version, recorded.min_in_sync), (2, 2));
    assert_eq!(recorded.node_ids, ["0000000000000001", "0000000000000009"]);
    assert!(sent(&group.world) > 0);

    // The status is written again and again, and keeps it.
    group.world.observed.members[1].report.as_mut().expect("answers").role = Role::Follower;
    group.run(15_000, answer);
    assert_eq!(group.world.status().membership, Some(recorded));
}

#[test]
fn a_new_number_of_replicas_is_acted_on_at_once_and_a_refusal_is_in_the_status() {
    let mut group = Group::new(converged(Mode::Raft, 3).0);
    group.run(6000, answer);
    let changes_members = |request: &HostRequest| {
        matches!(request, HostRequest::Broker { request: BrokerRequest::ChangeMembership(_), .. })
    };
    group.change_spec(|spec| (spec.replicas, spec.mode) = (1, SpecMode::None));
    group.run(1500, |request| match request {
        request if changes_members(request) => Reaction::Fail(HostError::Failed("not now".to_owned())),
        _ => Reaction::Answer,
    });
    let requests = group.world.calls.iter().filter(|(_, request)| changes_members(request)).count();
    assert_eq!(requests, 1);
    let ready = group.world.status().conditions.iter().find(|condition| condition.type_ == "Ready");
    let ready = ready.expect("always there");
    assert!(ready.reason == "Scaling" && ready.message.contains("not now"), "{ready:?}");
}

#[test]
fn an_operator_that_is_not_active_only_reads() {
    let mut group = Group::new(led(Mode::Async, 3, 0, 1));
    group.world.is_active = false;
    group.run(5000, answer);
    assert_eq!(group.world.calls, []);
    group.world.is_active = true;
    group.run(1000, answer);
    assert!(group.world.written(writes_status) > 0);
}

#[test]
fn an_order_that_is_recorded_late_is_still_valid() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.run(1000, answer);
    stop(&mut group.world.observed, 0);
    group.run(8000, api_down);
    group.run(1, answer);
    let age = |(sent, request): &(Moment, HostRequest)| match request {
        HostRequest::Broker { request: BrokerRequest::Elect { as_of_clock_ms, .. }, .. } => {
            Some(sent.since(at(*as_of_clock_ms)))
        }
        _ => None,
    };
    let ages: Vec<Duration> = group.world.calls.iter().filter_map(age).collect();
    assert!(matches!(ages[..], [age] if age < Duration::from_secs(1)), "{ages:?}");
    assert_eq!(group.world.elections()[0].1, 2, "the first order was not given up");
}

#[test]
fn the_pod_that_has_taken_up_the_budget_is_deleted_first() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.world.pod(1).outdated = true;
    group.world.pod(2).outdated = true;
    group.run(8000, |request| match request {
        HostRequest::Api(ApiRequest::EvictPod { .. }) => {
            Reaction::Fail(HostError::BudgetTaken { pod: "orders-0-2".to_owned() })
        }
        _ => Reaction::Answer,
    });
    let deletes = |request: &ApiRequest| matches!(request, ApiRequest::DeletePod { .. });
    let deletes_third =
        |request: &ApiRequest| matches!(request, ApiRequest::DeletePod { name, .. } if name == "orders-0-2");
    assert_eq!((group.world.written(deletes), group.world.written(deletes_third)), (1, 1));
}

#[test]
fn a_refused_transfer_is_soon_requested_again() {
    let transfers = |request: &HostRequest| {
        matches!(request, HostRequest::Broker { request: BrokerRequest::StepDown { .. }, .. })
    };
    let mut group = Group::new(converged(SYNC, 3).0);
    group.world.pod(0).outdated = true;
    group.run(8000, |request| match request {
        request if transfers(request) => Reaction::Fail(HostError::Failed("not now".to_owned())),
        _ => Reaction::Answer,
    });
    assert!(group.world.calls.iter().filter(|(_, request)| transfers(request)).count() > 1);
}
