//! Properties of the decisions for random observations in random order.

use std::collections::BTreeMap;
use std::mem::discriminant;

use mainstay_crds::group::OrderKind;
use mainstay_operator::group::decide::{
    action::GroupAction,
    decide, election,
    memory::Memory,
    observed::{Epoch, Mode, Moment, NodeId, Observed, Report, Role},
};
use proptest::prelude::*;

use crate::groups::*;
use crate::scaling::{run, scale};

fn any_mode() -> impl Strategy<Value = Mode> {
    prop_oneof![Just(Mode::Raft), Just(SYNC), Just(Mode::Async)]
}

prop_compose! {
    fn any_report(node: u64)(
        role in prop_oneof![
            Just(Role::Bootstrapping), Just(Role::Follower), Just(Role::Follower), Just(Role::Candidate),
            Just(Role::Leader), Just(Role::Fenced)
        ],
        number in 0..6_u64, candidate in 1..4_u64, granted in 0..6_u64, highest in 0..6_u64,
        leader in proptest::option::of(1..4_u64), last_index in 0..5_u64, serving: bool, writable: bool,
    ) -> Report {
        let mut report = report(node, role);
        report.epoch = epoch(number, if role == Role::Leader { node } else { candidate });
        report.voted_epoch = epoch(granted, candidate);
        report.highest = epoch(highest, candidate);
        report.last_epoch = epoch(number, candidate);
        report.leader = leader.map(node_id);
        report.last_index = last_index;
        report.persisted_index = last_index;
        report.serving = serving && role == Role::Leader;
        report.writable = writable && role == Role::Leader;
        report
    }
}

fn any_round() -> impl Strategy<Value = (Vec<Option<Report>>, u64, Vec<bool>)> {
    let reports: Vec<_> = (1..=3).map(|node| proptest::option::weighted(0.7, any_report(node))).collect();
    (reports, 50..1500_u64, proptest::collection::vec(any::<bool>(), 3))
}

/// A number of replicas with a mode that fits it.
fn any_replication() -> impl Strategy<Value = (usize, Mode)> {
    let sync = (2..6_u32).prop_flat_map(|replicas| (Just(replicas as usize), 2..=replicas));
    prop_oneof![
        Just((1, Mode::Raft)),
        prop_oneof![Just(3), Just(5)].prop_map(|replicas| (replicas, Mode::Raft)),
        (2..6_usize).prop_map(|replicas| (replicas, Mode::Async)),
        sync.prop_map(|(replicas, min_in_sync)| (replicas, Mode::Sync { min_in_sync })),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, failure_persistence: None, ..ProptestConfig::default() })]

    /// The group follows any sequence of specs by changes that brokers accept.
    #[test]
    fn every_number_and_mode_is_reached(wanted in proptest::collection::vec(any_replication(), 1..5)) {
        let (mut observed, mut memory) = converged(Mode::Raft, 3);
        for (round, (replicas, mode)) in (1..).zip(wanted) {
            let before = observed.wanted;
            if (before.replicas, replicas) == (2, 2) && discriminant(&before.mode) != discriminant(&mode) {
                // Two replicas keep their mode, so the group first grows.
                scale(&mut observed, 3, mode);
                run(&mut observed, &mut memory, round * 40_000 - 20_000);
            }
            scale(&mut observed, replicas, mode);
            run(&mut observed, &mut memory, round * 40_000);
            prop_assert_eq!(memory.voters.replication, observed.wanted);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    /// For any reports of the brokers, in any order:
    /// - the epochs of orders only grow, and each epoch is ordered from one member only;
    /// - no election is ordered in Raft mode or while a healthy leader is observed;
    /// - in Async mode, no replica is promoted while a granted lease may be valid.
    #[test]
    fn orders_are_safe(mode in any_mode(), rounds in proptest::collection::vec(any_round(), 1..40)) {
        let mut observed = fresh(mode, 3);
        let mut memory = Memory::new(at(0));
        let mut now = 0;
        // The ordered epochs, each with its candidate.
        let mut ordered: BTreeMap<u64, String> = BTreeMap::new();
        let mut leases: Vec<(NodeId, Epoch, Moment)> = Vec::new();
        let mut ordered_at = at(0);
        for (reports, step, ready) in rounds {
            now += step;
            for ((member, report), ready) in observed.members.iter_mut().zip(reports).zip(ready) {
                member.report = report.map(|mut report| { report.received = at(now); report });
                member.pod.as_mut().expect("has a pod").ready = ready;
            }
            // A broker that does not lead any more, or leads another epoch, has lost the lease of the old epoch.
            leases.retain(|(holder, granted, _)| {
                observed.reports().all(|(_, r)| r.node != *holder || (r.role == Role::Leader && r.epoch <= *granted))
            });
            let before = observed.clone();
            let decision = decide(&observed, &memory, at(now));
            let new_orders = orders(&decision);
            prop_assert!(new_orders.len() <= 1);
            for (number, member, kind) in new_orders {
                ordered_at = at(now);
                prop_assert!(mode != Mode::Raft);
                prop_assert!(number > before.ordered_epoch(), "{number} is not higher than the recorded epoch");
                for (_, report) in before.reports() {
                    prop_assert!(number > report.voted_epoch.number && number > report.epoch.number);
                }
                prop_assert!(ordered.insert(number, member.clone()).is_none(), "{number} was ordered twice");
                let target = before.member(&member).and_then(|m| m.report.as_ref()).expect("answers");
                prop_assert!(target.role.is_voter());
                if let Mode::Sync { .. } = mode {
                    let healthy = before.reports().any(|(_, r)| r.role == Role::Leader && r.writable
                        && before.reports().all(|(_, other)| other.role != Role::Leader || other.epoch <= r.epoch));
                    prop_assert!(!healthy, "a healthy leader is not replaced");
                }
                if kind == OrderKind::Promote {
                    for (holder, _, until) in &leases {
                        prop_assert!(at(now) > *until, "{holder} may hold its lease until {until:?}");
                    }
                    let voters = before.reports().filter(|(_, r)| r.role.is_voter());
                    let best = voters.map(|(_, r)| (r.last_epoch, r.last_index)).max().expect("there is a voter");
                    prop_assert_eq!((target.last_epoch, target.last_index), best);
                }
            }
            for (node, _) in granted_leases(&decision) {
                prop_assert!(mode == Mode::Async);
                let report = before.reports().find(|(_, r)| r.node == node).expect("answers").1;
                let open = at(now) < ordered_at.plus(election::ORDER_VALID);
                prop_assert!(report.role == Role::Leader);
                prop_assert!(report.epoch.number >= before.ordered_epoch() || !open, "another replica may be promoted");
                for (holder, granted, until) in &leases {
                    let same = *holder == node && *granted == report.epoch;
                    prop_assert!(same || at(now) > *until, "{holder} may hold its lease until {until:?}");
                }
                let duration = decision.actions.iter().find_map(|action| match action {
                    GroupAction::GrantLease { duration, .. } => Some(*duration),
                    _ => None,
                });
                leases.push((node, report.epoch, at(now).plus(duration.expect("is granted"))));
            }
            let routable = |o: &Observed| o.members.iter().filter(|m| m.pod.as_ref().is_some_and(|p| p.routable)).count();
            execute(&mut observed, &decision.actions);
            prop_assert!(routable(&observed) >= 1, "clients can always reach a broker");
            memory = decision.memory;
        }
    }

    /// The same input gives the same output.
    #[test]
    fn decisions_are_deterministic(mode in any_mode(), round in any_round()) {
        let mut observed = fresh(mode, 3);
        for (member, report) in observed.members.iter_mut().zip(round.0) {
            member.report = report;
        }
        let memory = Memory::new(at(0));
        prop_assert_eq!(decide(&observed, &memory, at(9000)), decide(&observed, &memory, at(9000)));
    }
}
