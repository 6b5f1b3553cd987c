//! Moves to another storage class: a volume is given up only while the group can do without it.

use mainstay_operator::group::decide::{
    action::GroupAction,
    decide,
    memory::Memory,
    observed::{Mode, Observed, Tail},
    volumes::{ClaimState, OutdatedClaim},
};

use crate::groups::*;

/// A healthy group whose volumes all have the wrong class. The first member leads.
fn moving(mode: Mode, replicas: u64) -> (Observed, Memory) {
    let (mut observed, memory) = converged(mode, replicas);
    let names = observed.members.iter().map(|member| member.name.clone());
    observed.outdated_claims = names
        .map(|member| OutdatedClaim { member, version: "1".to_owned(), state: ClaimState::Bound })
        .collect();
    (observed, memory)
}

fn steps(observed: &Observed, memory: &mut Memory) -> Vec<String> {
    let decision = decide(observed, memory, at(10_000));
    *memory = decision.memory;
    let step = |action: GroupAction| match action {
        GroupAction::EvictPod { member, .. } => Some(format!("evict {member}")),
        GroupAction::DeleteClaim { member, .. } => Some(format!("delete {member}")),
        GroupAction::StepDown { .. } => Some("transfer".to_owned()),
        _ => None,
    };
    decision.actions.into_iter().filter_map(step).collect()
}

fn stopping(observed: &mut Observed, ordinal: usize) {
    observed.members[ordinal].pod.as_mut().expect("has a pod").deleting = true;
}

fn quarantine(observed: &mut Observed) {
    let tail = Tail { file: "q".to_owned(), records: 1, batches: 1, bytes: 1, first_index: 1, last_index: 1 };
    observed.members[1].report.as_mut().expect("answers").quarantined.push(tail);
}

#[test]
fn the_claim_of_an_evicted_follower_is_deleted_unless_something_has_happened_meanwhile() {
    let (mut observed, mut memory) = moving(Mode::Raft, 3);
    let before_eviction = memory.clone();
    assert_eq!(steps(&observed, &mut memory), ["evict orders-0-1"]);
    stopping(&mut observed, 1);
    assert_eq!(steps(&observed, &mut memory.clone()), ["delete orders-0-1"]);
    assert!(steps(&observed, &mut { before_eviction }).is_empty(), "somebody else has deleted the pod");

    let troubles: [fn(&mut Observed); 8] = [
        |observed| observed.members[2].report.as_mut().expect("answers").persisted_index -= 1,
        |observed| observed.members[1].report.as_mut().expect("answers").last_epoch.number -= 1,
        |observed| stop(observed, 0),
        |observed| stop(observed, 2),
        |observed| stopping(observed, 2),
        |observed| observed.members[2].report.as_mut().expect("answers").problem = "lost entries".to_owned(),
        |observed| observed.outdated_claims[2].state = ClaimState::Deleting,
        quarantine,
    ];
    for (number, trouble) in troubles.into_iter().enumerate() {
        let mut observed = observed.clone();
        trouble(&mut observed);
        assert!(steps(&observed, &mut memory.clone()).is_empty(), "trouble {number}");
    }
}

#[test]
fn the_leader_hands_over_before_it_moves() {
    let (mut observed, mut memory) = moving(Mode::Async, 3);
    observed.outdated_claims.truncate(1);
    assert_eq!(steps(&observed, &mut memory), ["transfer"]);
}

#[test]
fn a_group_that_needs_every_volume_does_not_move_and_says_why() {
    for (mode, replicas) in [(Mode::Raft, 1), (Mode::Async, 2), (SYNC, 2), (Mode::Sync { min_in_sync: 3 }, 3)]
    {
        let (observed, mut memory) = moving(mode, replicas);
        assert!(steps(&observed, &mut memory).is_empty(), "{mode:?}");
        let ready = decide(&observed, &memory, at(11_000)).status.conditions.remove(0);
        assert_eq!(ready.reason, "MovingVolumes");
        assert!(ready.message.contains("at least 3 replicas"), "{}", ready.message);
    }
}

#[test]
fn a_claim_that_cannot_be_deleted_does_not_restart_its_broker_for_ever() {
    let (mut observed, mut memory) = moving(Mode::Raft, 3);
    let mut evictions = 0;
    for _ in 0..10 {
        evictions += steps(&observed, &mut memory).len();
        observed.members[1].pod.as_mut().expect("has a pod").uid.push('+');
    }
    assert_eq!(evictions, 3);
}

#[test]
fn a_rollout_spares_a_pod_whose_deleted_claim_has_the_only_copy() {
    let (mut observed, mut memory) = moving(Mode::Raft, 1);
    observed.members[0].pod.as_mut().expect("has a pod").outdated = true;
    assert_eq!(steps(&observed, &mut memory), ["evict orders-0-0"]);
    observed.outdated_claims[0].state = ClaimState::Deleting;
    assert!(steps(&observed, &mut memory).is_empty());
}
