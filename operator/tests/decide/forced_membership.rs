//! Replacing a lost replica in groups where every replica is needed to commit.

use std::collections::BTreeMap;

use mainstay_crds::cluster::SpecMode;
use mainstay_operator::group::decide::{
    action::GroupAction,
    decide,
    membership::REPLACEMENT_DELAY,
    memory::Memory,
    observed::{Mode, NodeId, Observed, Report, Role},
};
use proptest::prelude::*;

use crate::groups::{at, converged, epoch, events, execute, fresh, node_id, orders, report, report_of, stop};
use crate::membership::with_a_new_volume;

const ALL_OF_TWO: Mode = Mode::Sync { min_in_sync: 2 };
const ALL_OF_THREE: Mode = Mode::Sync { min_in_sync: 3 };

/// Version, voters and `min_in_sync` of a forced membership.
type Membership = (u64, Vec<u64>, u32);

/// A change of the observation.
type Change = fn(&mut Observed);

fn raw(voters: &[NodeId]) -> Vec<u64> {
    voters.iter().map(|voter| voter.get()).collect()
}

fn recorded(actions: &[GroupAction]) -> Vec<Membership> {
    let record = |action: &GroupAction| match action {
        GroupAction::RecordForcedMembership { version, voters, min_in_sync, .. } => {
            Some((*version, raw(voters), *min_in_sync))
        }
        _ => None,
    };
    actions.iter().filter_map(record).collect()
}

fn sent(actions: &[GroupAction]) -> Vec<(String, Membership)> {
    let send = |action: &GroupAction| match action {
        GroupAction::SendForcedMembership { member, version, voters, min_in_sync } => {
            Some((member.clone(), (*version, raw(voters), *min_in_sync)))
        }
        _ => None,
    };
    actions.iter().filter_map(send).collect()
}

/// The leader reaches too few replicas to commit.
fn cannot_commit(observed: &mut Observed, leader: usize) {
    let report = report_of(observed, leader);
    (report.writable, report.serving) = (false, false);
}

/// A group of two whose follower has lost its volume and returned as node 9.
fn pair_without_follower() -> (Observed, Memory) {
    let (mut observed, memory) = converged(ALL_OF_TWO, 2);
    with_a_new_volume(&mut observed, 1, 9);
    cannot_commit(&mut observed, 0);
    (observed, memory)
}

/// All memberships that are recorded in these seconds while the observation stays the same.
fn all_recorded(observed: &Observed, memory: &mut Memory, seconds: std::ops::Range<u64>) -> Vec<Membership> {
    let mut found = Vec::new();
    for fifth in seconds.start * 5..seconds.end * 5 {
        let decision = decide(observed, memory, at(fifth * 200));
        found.extend(recorded(&decision.actions));
        *memory = decision.memory;
    }
    found
}

#[test]
fn a_forced_membership_is_recorded_once_and_then_sent_until_it_is_known() {
    let (mut observed, mut memory) = pair_without_follower();
    let (mut recorded_after, mut sent_count, mut reasons) = (None, 0, Vec::new());
    for tenth in 0..300 {
        let now = 10_000 + tenth * 200;
        let decision = decide(&observed, &memory, at(now));
        assert_eq!(orders(&decision), [], "a leader without followers is not replaced");
        let sends = sent(&decision.actions);
        match recorded_after {
            None => assert!(sends.is_empty(), "sent before it was recorded: {sends:?}"),
            Some(_) => assert_eq!(sends, [("orders-0-0".to_owned(), (2, vec![1, 9], 2))], "every time"),
        }
        sent_count += sends.len();
        for membership in recorded(&decision.actions) {
            assert_eq!((&membership, recorded_after), (&(2, vec![1, 9], 2), None));
            recorded_after = Some(now - 10_000);
        }
        reasons.extend(events(&decision));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
        if sent_count == 5 {
            break;
        }
    }
    assert_eq!(recorded_after, Some(REPLACEMENT_DELAY.as_millis() as u64));
    assert_eq!(reasons.iter().filter(|reason| **reason == "MembershipNamed").count(), 1, "{reasons:?}");
    assert_eq!(reasons.iter().filter(|reason| **reason == "ElectionBlocked").count(), 1, "{reasons:?}");
    // The leader has taken the membership, and the new node is a follower.
    let leader = report_of(&mut observed, 0);
    (leader.membership_version, leader.voters) = (2, vec![node_id(1), node_id(9)]);
    let new_node = report_of(&mut observed, 1);
    (new_node.membership_version, new_node.role) = (2, Role::Follower);
    for second in 100..160 {
        let decision = decide(&observed, &memory, at(second * 1000));
        assert_eq!((recorded(&decision.actions), sent(&decision.actions)), (vec![], vec![]));
        memory = decision.memory;
    }
}

#[test]
fn the_remaining_replica_is_elected_before_the_membership_is_forced() {
    let (mut observed, mut memory) = converged(ALL_OF_TWO, 2);
    with_a_new_volume(&mut observed, 0, 9);
    let lost = report_of(&mut observed, 0);
    (lost.serving, lost.writable, lost.voters) = (false, false, Vec::new());
    report_of(&mut observed, 1).leader = None;
    let mut elections = Vec::new();
    let mut memberships = Vec::new();
    for tenth in 0..200 {
        let decision = decide(&observed, &memory, at(10_000 + tenth * 200));
        for (number, member, _) in orders(&decision) {
            elections.push(member);
            let survivor = report_of(&mut observed, 1);
            survivor.role = Role::Leader;
            survivor.leader = Some(node_id(2));
            (survivor.epoch, survivor.voted_epoch) = (epoch(number, 2), epoch(number, 2));
            survivor.highest = survivor.voted_epoch;
            (survivor.voters, survivor.write_quorum) = (vec![node_id(1), node_id(2)], 2);
        }
        memberships.extend(recorded(&decision.actions));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    assert_eq!(elections, ["orders-0-1"], "once");
    assert_eq!(memberships, [(2, vec![2, 9], 2)]);
}

#[test]
fn every_remaining_voter_gets_the_membership_until_it_knows_it() {
    let (mut observed, mut memory) = converged(ALL_OF_THREE, 3);
    with_a_new_volume(&mut observed, 2, 9);
    // The other follower still hears the leader, so the leader is healthy although it cannot commit.
    cannot_commit(&mut observed, 0);
    for second in 0..=REPLACEMENT_DELAY.as_secs() {
        let decision = decide(&observed, &memory, at((10 + second) * 1000));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    let all = |observed: &Observed| sent(&decide(observed, &memory, at(30_000)).actions);
    let membership = (2, vec![1, 2, 9], 3);
    let expected = ["orders-0-0", "orders-0-1"].map(|member| (member.to_owned(), membership.clone()));
    assert_eq!(all(&observed), expected);
    report_of(&mut observed, 0).membership_version = 2;
    assert_eq!(all(&observed), expected[1..]);
}

#[test]
fn no_membership_is_forced_if_there_is_another_way_or_a_node_may_still_exist() {
    let cases: [(&str, Change); 7] = [
        ("the leader commits", |observed| report_of(observed, 0).writable = true),
        ("a change is in progress", |observed| report_of(observed, 0).changing = true),
        ("not every replica is needed", |observed| report_of(observed, 0).write_quorum = 1),
        ("the voters are unknown", |observed| report_of(observed, 0).voters.clear()),
        ("there is no leader", |observed| report_of(observed, 0).role = Role::Follower),
        ("a follower knows a newer membership", |observed| report_of(observed, 1).membership_version = 5),
        ("no node waits to become a member", |observed| report_of(observed, 1).role = Role::Fenced),
    ];
    for (case, change) in cases {
        let (mut observed, mut memory) = pair_without_follower();
        change(&mut observed);
        let memberships = all_recorded(&observed, &mut memory, 10..70);
        assert!(memberships.is_empty(), "{case}: {memberships:?}");
    }
    for kind in [SpecMode::Raft, SpecMode::Async] {
        let (mut observed, mut memory) = pair_without_follower();
        report_of(&mut observed, 0).kind = kind;
        let memberships = all_recorded(&observed, &mut memory, 10..70);
        assert!(memberships.is_empty(), "{kind:?}: {memberships:?}");
    }
    // A silent pod may know more, even if it is known not to be the lost node.
    let (mut observed, mut memory) = converged(ALL_OF_THREE, 3);
    with_a_new_volume(&mut observed, 2, 9);
    cannot_commit(&mut observed, 0);
    stop(&mut observed, 1);
    let memberships = all_recorded(&observed, &mut memory, 10..70);
    assert!(memberships.is_empty(), "{memberships:?}");
}

/// For example, somebody asked the leader for a change by hand before the new node was lost.
#[test]
fn a_membership_is_forced_although_a_change_waits_for_a_lost_node() {
    let (mut observed, mut memory) = pair_without_follower();
    let leader = report_of(&mut observed, 0);
    (leader.changing, leader.learners) = (true, vec![node_id(7)]);
    assert_eq!(all_recorded(&observed, &mut memory, 10..21), [(2, vec![1, 9], 2)]);
}

#[test]
fn a_recorded_version_is_not_used_again() {
    let (mut observed, mut memory) = pair_without_follower();
    let first = all_recorded(&observed, &mut memory, 10..21);
    assert_eq!(first, [(2, vec![1, 9], 2)]);
    let record = GroupAction::RecordForcedMembership {
        version: 2,
        voters: vec![node_id(1), node_id(9)],
        min_in_sync: 2,
        reason: String::new(),
    };
    execute(&mut observed, &[record]);
    // Node 9 is lost, too, before any broker knows the recorded membership. That one must be sent first.
    with_a_new_volume(&mut observed, 1, 8);
    assert_eq!(all_recorded(&observed, &mut memory, 21..80), Vec::<Membership>::new());
    let leader = report_of(&mut observed, 0);
    (leader.membership_version, leader.voters) = (2, vec![node_id(1), node_id(9)]);
    assert_eq!(all_recorded(&observed, &mut memory, 80..82), [(3, vec![1, 8], 2)]);
}

fn any_answer() -> impl Strategy<Value = Report> {
    let role = prop_oneof![
        3 => Just(Role::Leader),
        3 => Just(Role::Learner),
        2 => Just(Role::Follower),
        1 => Just(Role::Candidate),
        1 => Just(Role::Fenced),
    ];
    let voters = proptest::sample::subsequence(vec![1, 2, 3, 4, 5], 2..=3);
    let flags = (any::<bool>(), proptest::bool::weighted(0.2), proptest::bool::weighted(0.9));
    (role, 1..6_u64, 0..4_u64, voters, flags, 1..3_u64).prop_map(
        |(role, node, version, voters, (serving, writable, all), number)| {
            let mut report = report(node, role);
            report.membership_version = version;
            report.epoch = epoch(number, node);
            (report.voted_epoch, report.highest) = (report.epoch, report.epoch);
            if role == Role::Leader {
                report.kind = SpecMode::Sync;
                (report.serving, report.writable) = (serving && writable, writable);
                report.write_quorum = if all { voters.len() } else { 1 };
                report.voters = voters.into_iter().map(node_id).collect();
            }
            report
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 512, failure_persistence: None, ..ProptestConfig::default() })]

    /// For any reports of the brokers:
    /// - each version has one content and is higher than every known version;
    /// - no node is left out that answers, or that a silent pod may be;
    /// - as many copies as before are needed;
    /// - brokers get only the recorded membership.
    #[test]
    fn memberships_are_forced_safely(
        rounds in proptest::collection::vec(
            (proptest::collection::vec(proptest::option::weighted(0.9, any_answer()), 2..=3), 1..8_usize), 1..20,
        ),
        restarts in proptest::collection::vec(any::<bool>(), 20),
    ) {
        let replicas = rounds[0].0.len();
        let mut observed = fresh(Mode::Sync { min_in_sync: replicas as u32 }, replicas as u64);
        let mut memory = Memory::new(at(0));
        let mut now = 0;
        let mut all: BTreeMap<u64, Membership> = BTreeMap::new();
        for ((reports, times), restart) in rounds.into_iter().zip(restarts) {
            for (member, report) in observed.members.iter_mut().zip(reports) {
                member.report = report;
            }
            if restart {
                // Another operator takes over.
                memory = Memory::new(at(now));
            }
            for _ in 0..times {
                now += 4000;
                let before = observed.clone();
                let decision = decide(&observed, &memory, at(now));
                for membership in recorded(&decision.actions) {
                    let (version, voters, min_in_sync) = membership.clone();
                    prop_assert!(version > before.forced_version());
                    for (_, report) in before.reports() {
                        prop_assert!(version > report.membership_version);
                    }
                    prop_assert!(all.insert(version, membership).is_none(), "{version} is used twice");
                    prop_assert!(before.possible_members().all(|member| member.report.is_some()));
                    let leaders = before.reports().map(|(_, r)| r).filter(|r| r.role == Role::Leader);
                    let leader = leaders.max_by_key(|r| r.epoch).expect("there is a leader");
                    prop_assert!(!leader.writable);
                    prop_assert_eq!(min_in_sync as usize, leader.write_quorum);
                    prop_assert_eq!(voters.len(), leader.voters.len());
                    for (_, report) in before.reports().filter(|(_, r)| leader.voters.contains(&r.node)) {
                        prop_assert!(voters.contains(&report.node.get()), "{} answers but is left out", report.node);
                    }
                }
                for (member, membership) in sent(&decision.actions) {
                    prop_assert_eq!(all.get(&membership.0), Some(&membership), "sent although it is not recorded");
                    prop_assert_eq!(membership.0, before.forced_version());
                    let report = before.member(&member).and_then(|m| m.report.as_ref()).expect("answers");
                    prop_assert!(report.membership_version < membership.0 && membership.1.contains(&report.node.get()));
                }
                execute(&mut observed, &decision.actions);
                memory = decision.memory;
            }
        }
    }
}
