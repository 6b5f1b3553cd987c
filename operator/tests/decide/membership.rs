//! Replacing a replica whose volume is lost.

use mainstay_operator::group::decide::{
    GroupDecision,
    action::GroupAction,
    decide,
    membership::{REPLACEMENT_DELAY, RETRY_INTERVAL},
    memory::Memory,
    observed::{Mode, Observed, Role},
};

use crate::groups::{at, converged, node_id, published, stop};

/// Member `ordinal` returns with an empty volume, which makes it another node.
pub(crate) fn with_a_new_volume(observed: &mut Observed, ordinal: usize, node: u64) {
    let report = observed.members[ordinal].report.as_mut().expect("answers");
    report.node = node_id(node);
    report.role = Role::Learner;
    report.leader = None;
    (report.last_index, report.persisted_index) = (0, 0);
    report.problem = "this node is not a member of its group".to_owned();
}

fn changes(decision: &GroupDecision) -> Vec<Vec<u64>> {
    let change = |action: &GroupAction| match action {
        GroupAction::ChangeMembership { change, .. } => {
            Some(change.voters.iter().map(|voter| voter.get()).collect())
        }
        _ => None,
    };
    decision.actions.iter().filter_map(change).collect()
}

/// All membership changes that are requested in this time.
fn requested(observed: &Observed, memory: &mut Memory, from: u64, seconds: u64) -> Vec<Vec<u64>> {
    let mut found = Vec::new();
    for second in 0..seconds {
        let decision = decide(observed, memory, at((from + second) * 1000));
        found.extend(changes(&decision));
        *memory = decision.memory;
    }
    found
}

#[test]
fn a_new_node_replaces_the_lost_one_after_a_delay() {
    for mode in [Mode::Raft, Mode::Sync { min_in_sync: 2 }, Mode::Async] {
        let (mut observed, mut memory) = converged(mode, 3);
        with_a_new_volume(&mut observed, 2, 9);
        let early = requested(&observed, &mut memory, 10, REPLACEMENT_DELAY.as_secs());
        assert!(early.is_empty(), "{early:?}");
        assert_eq!(
            requested(&observed, &mut memory, 10 + REPLACEMENT_DELAY.as_secs(), 5),
            [[1, 2, 9]],
            "{mode:?}, once"
        );
        let later =
            requested(&observed, &mut memory, 15 + REPLACEMENT_DELAY.as_secs(), RETRY_INTERVAL.as_secs());
        assert_eq!(later, [[1, 2, 9]], "and again if nothing has changed");
        observed.members[0].report.as_mut().expect("answers").changing = true;
        let meanwhile = requested(&observed, &mut memory, 100, 60);
        assert!(meanwhile.is_empty(), "{meanwhile:?}");
    }
}

#[test]
fn a_node_that_may_still_exist_is_not_replaced() {
    let (mut observed, mut memory) = converged(Mode::Raft, 5);
    with_a_new_volume(&mut observed, 2, 9);
    stop(&mut observed, 3);
    // Pod 3 does not answer, but it was node 4 when it last did. So node 3 is the lost one.
    assert_eq!(requested(&observed, &mut memory, 10, 15), [[1, 2, 4, 5, 9]]);
    let (mut observed, mut memory) = converged(Mode::Raft, 5);
    with_a_new_volume(&mut observed, 2, 9);
    stop(&mut observed, 3);
    observed.recorded.members.retain(|member| member.pod != "orders-0-3");
    let unknown = requested(&observed, &mut memory, 10, 15);
    assert!(unknown.is_empty(), "{unknown:?}");
}

#[test]
fn nodes_are_replaced_one_at_a_time_under_a_serving_leader() {
    let (mut observed, mut memory) = converged(Mode::Raft, 5);
    with_a_new_volume(&mut observed, 2, 9);
    with_a_new_volume(&mut observed, 3, 8);
    assert_eq!(requested(&observed, &mut memory, 10, 15), [[1, 2, 4, 5, 9]]);
    // The leader does not serve.
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    with_a_new_volume(&mut observed, 2, 9);
    observed.members[0].report.as_mut().expect("answers").serving = false;
    let none = requested(&observed, &mut memory, 10, 60);
    assert!(none.is_empty(), "{none:?}");
}

#[test]
fn a_replacement_that_loses_its_volume_is_replaced_as_well() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    with_a_new_volume(&mut observed, 2, 9);
    assert_eq!(requested(&observed, &mut memory, 10, 15), [[1, 2, 9]]);
    // The leader waits until node 9 has caught up.
    let leader = observed.members[0].report.as_mut().expect("answers");
    (leader.changing, leader.learners) = (true, vec![node_id(9)]);
    let meanwhile = requested(&observed, &mut memory, 25, 60);
    assert!(meanwhile.is_empty(), "{meanwhile:?}");
    with_a_new_volume(&mut observed, 2, 10);
    assert_eq!(requested(&observed, &mut memory, 85, 15), [[1, 2, 10]]);
}

/// The leader that had begun to add the new node was lost, and the next one does not know of that.
#[test]
fn a_new_node_that_takes_itself_for_a_voter_replaces_the_lost_one() {
    for role in [Role::Follower, Role::Candidate] {
        let (mut observed, mut memory) = converged(Mode::Raft, 5);
        with_a_new_volume(&mut observed, 2, 9);
        observed.members[2].report.as_mut().expect("answers").role = role;
        assert_eq!(requested(&observed, &mut memory, 10, 15), [[1, 2, 4, 5, 9]]);
    }
}

#[test]
fn the_status_says_what_a_new_node_waits_for() {
    let assert_waits = |observed: &Observed, memory: &Memory, second: u64, expected: &str| {
        let decision = decide(observed, memory, at(second * 1000));
        let problem = published(&decision).members[2].problem.clone().expect("it is not a member");
        assert!(problem.contains(expected), "{problem}");
    };
    let (mut observed, mut memory) = converged(Mode::Raft, 5);
    with_a_new_volume(&mut observed, 2, 9);
    assert_waits(&observed, &memory, 10, "a new node waits for 10 s");
    requested(&observed, &mut memory, 10, 15);
    assert_waits(&observed, &memory, 25, "has been requested");
    let leader = observed.members[0].report.as_mut().expect("answers");
    (leader.changing, leader.learners) = (true, vec![node_id(9)]);
    assert_waits(&observed, &memory, 26, "orders-0-2 is catching up");

    // A pod that never answered could be the lost node.
    observed.members[0].report.as_mut().expect("answers").changing = false;
    stop(&mut observed, 3);
    observed.recorded.members.retain(|member| member.pod != "orders-0-3");
    assert_waits(&observed, &memory, 80, "orders-0-3 does not answer");
}
