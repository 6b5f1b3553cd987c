//! The status tells unknown from false, and tells kstatus whether to wait.

use k8s_openapi::{apimachinery::pkg::apis::meta::v1::Condition, jiff::Timestamp};
use mainstay_crds::{
    BrokerClusterStatus, cluster,
    condition::reason,
    group::{Addresses, Departure, GroupAddresses},
};
use mainstay_operator::{
    cluster::status::{ObservedGroup, SpecRefusal, build},
    group::{
        decide::{
            decide,
            memory::Memory,
            observed::{Mode, Observed},
        },
        reconciler::Observation,
    },
};

use crate::groups::*;

const GREEN: [&str; 3] = ["Ready=True", "Writable=True", "FailoverReady=True"];
const UNKNOWN: [&str; 4] = ["Ready=Unknown", "Writable=Unknown", "FailoverReady=Unknown", "Reconciling=True"];

fn shown(conditions: &[Condition]) -> Vec<String> {
    conditions.iter().map(|condition| format!("{}={}", condition.type_, condition.status)).collect()
}

fn group(id: i32, observed: Option<Observed>) -> ObservedGroup {
    let observation = observed.map(|observed| {
        let status = decide(&observed, &Memory::new(at(0)), at(0)).status;
        Observation { observed, status, generation: Some(1) }
    });
    ObservedGroup {
        id,
        name: format!("orders-{id}"),
        mode: cluster::SpecMode::Raft,
        replicas: 3,
        external_address: None,
        is_outdated: observation.is_none(),
        observation,
    }
}

fn cluster_status(
    groups: &[ObservedGroup],
    refusal: Option<&SpecRefusal>,
    recorded: &BrokerClusterStatus,
) -> BrokerClusterStatus {
    build("orders", Some(1), groups, refusal, None, recorded, Timestamp::UNIX_EPOCH)
}

#[test]
fn brokers_that_do_not_answer_keep_their_state_for_seconds_and_are_unknown_then() {
    for (mode, replicas) in [(Mode::Raft, 3), (SYNC, 3), (Mode::Async, 2)] {
        let (mut observed, memory) = converged(mode, replicas);
        for member in &mut observed.members {
            member.report = None;
        }
        // The second operator has just taken over.
        for memory in [memory, Memory::new(at(10_000))] {
            let late = decide(&observed, &memory, at(10_000));
            assert_eq!(shown(&late.status.conditions), GREEN, "{mode:?}");
            let silent = decide(&observed, &late.memory, at(30_000));
            assert_eq!(shown(&silent.status.conditions), UNKNOWN, "{mode:?}");
            assert_eq!([events(&late), events(&silent)].concat(), Vec::<&str>::new(), "{mode:?}");
        }
        for member in &mut observed.members {
            member.pod = None;
        }
        let gone = decide(&observed, &Memory::new(at(10_000)), at(10_000));
        assert_eq!(shown(&gone.status.conditions)[1], "Writable=False", "{mode:?}");
    }
}

#[test]
fn a_cluster_whose_groups_have_not_been_observed_is_unknown() {
    let healthy = [group(0, Some(led(Mode::Raft, 3, 0, 1)))];
    let recorded = cluster_status(&healthy, None, &BrokerClusterStatus::default());
    assert_eq!(shown(&recorded.conditions), GREEN);
    for groups in [vec![], vec![group(0, None)]] {
        let status = cluster_status(&groups, None, &recorded);
        assert_eq!(shown(&status.conditions), UNKNOWN);
        assert_eq!((&*status.brokers, &*status.leaders, status.replicas), ("?/3", "orders-0-0", 3));
    }
    let one_is_down = [group(0, None), group(1, Some(fresh(Mode::Raft, 3)))];
    assert_eq!(shown(&cluster_status(&one_is_down, None, &recorded).conditions)[1], "Writable=False");
}

#[test]
fn only_groups_in_the_routes_count_for_writing() {
    let listed = |departure| GroupAddresses {
        address: String::new(),
        external_address: None,
        members: Vec::new(),
        departure,
    };
    let cases = [
        (vec![listed(None)], "Writable=True"),
        (vec![listed(None), listed(None)], "Writable=False"),
        (vec![listed(None), listed(Some(Departure::Unrouted))], "Writable=True"),
    ];
    for (groups, writable) in cases {
        let mut first = led(Mode::Raft, 3, 0, 1);
        first.addresses = Some(Addresses { revision: String::new(), groups });
        let groups = [group(0, Some(first)), group(1, Some(fresh(Mode::Raft, 3)))];
        let status = cluster_status(&groups, None, &BrokerClusterStatus::default());
        assert_eq!(shown(&status.conditions)[..2], ["Ready=False", writable]);
    }
}

#[test]
fn only_a_spec_that_must_change_is_stalled() {
    let groups = [group(0, Some(led(Mode::Raft, 3, 0, 1)))];
    let cases = [
        (reason::INVALID_SPEC, "Stalled=True"),
        (reason::IMMUTABLE_FIELD, "Stalled=True"),
        (reason::SCALING, "Reconciling=True"),
        (reason::SECRET_UNUSABLE, "Reconciling=True"),
    ];
    let mut status = BrokerClusterStatus::default();
    for (reason, expected) in cases {
        status = cluster_status(&groups, Some(&SpecRefusal { reason, message: String::new() }), &status);
        assert_eq!(shown(&status.conditions)[3..], [expected]);
    }
    assert_eq!(shown(&cluster_status(&groups, None, &status).conditions), GREEN);
}

#[test]
fn a_fence_hides_no_fault() {
    let fenced = |unready: &[usize]| {
        let mut observed = led(Mode::Raft, 3, 0, 1);
        observed.actions.fenced = vec!["orders-0-1".to_owned()];
        for ordinal in unready {
            observed.members[*ordinal].pod.as_mut().expect("has a pod").ready = false;
        }
        group(0, Some(observed))
    };
    let says_fenced = |groups: &[ObservedGroup]| {
        cluster_status(groups, None, &BrokerClusterStatus::default()).conditions[0].reason == reason::FENCED
    };
    assert!(says_fenced(&[fenced(&[1])]));
    assert!(!says_fenced(&[fenced(&[1, 2])]));
    assert!(!says_fenced(&[fenced(&[1]), group(1, Some(fresh(Mode::Raft, 3)))]));
}
