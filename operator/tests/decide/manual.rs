//! Actions of administrators: a leadership transfer, a fence, a pause and hibernation.

use mainstay_crds::actions::{Activity, Transfer};
use mainstay_operator::group::decide::{
    action::GroupAction,
    decide,
    memory::Memory,
    observed::{Mode, Observed, Role},
};

use crate::groups::*;

/// All actions of one decision a second, for a minute from `start`.
fn for_a_minute(observed: &mut Observed, memory: &mut Memory, start: u64) -> Vec<GroupAction> {
    let mut actions = Vec::new();
    for second in start..start + 60 {
        let decision = decide(observed, memory, at(second * 1000));
        execute(observed, &decision.actions);
        actions.extend(decision.actions);
        *memory = decision.memory;
    }
    actions
}

fn is_order(action: &GroupAction) -> bool {
    matches!(action, GroupAction::Order { .. })
}

#[test]
fn a_requested_transfer_is_no_failover_and_binds_only_one_leader() {
    let (mut observed, memory) = converged(SYNC, 3);
    observed.actions.transfer = Some(Transfer { epoch: 1, to: "orders-0-2".to_owned() });
    let asked = decide(&observed, &memory, at(10_000));
    assert!(
        matches!(&asked.actions[..], [GroupAction::StepDown { to, .. }] if *to == node_id(3)),
        "{asked:?}"
    );

    observed.members = led(SYNC, 3, 2, 2).members;
    let mut done = decide(&observed, &asked.memory, at(10_500));
    assert_eq!((events(&done), &published(&done).last_failover), (vec!["LeaderHandedOver"], &None));

    observed.members = led(SYNC, 3, 0, 3).members;
    let later = for_a_minute(&mut observed, &mut done.memory, 11);
    assert!(!later.iter().any(|action| matches!(action, GroupAction::StepDown { .. })), "{later:?}");
}

#[test]
fn a_transfer_waits_for_a_successor_that_can_lead() {
    let obstacles: [fn(&mut Observed); 4] = [
        |observed| observed.members[2].report = None,
        |observed| observed.members[0].report.as_mut().expect("answers").last_index = 5000,
        |observed| observed.members[2].report.as_mut().expect("answers").role = Role::Learner,
        |observed| observed.actions.fenced = vec!["orders-0-2".to_owned()],
    ];
    for obstacle in obstacles {
        let (mut observed, mut memory) = converged(Mode::Raft, 3);
        observed.actions.transfer = Some(Transfer { epoch: 1, to: "orders-0-2".to_owned() });
        obstacle(&mut observed);
        let actions = for_a_minute(&mut observed, &mut memory, 10);
        assert!(!actions.iter().any(|action| matches!(action, GroupAction::StepDown { .. })), "{actions:?}");
    }
}

#[test]
fn the_status_says_whether_a_fenced_broker_has_stopped() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    observed.actions.fenced = vec!["orders-0-1".to_owned()];
    for_a_minute(&mut observed, &mut memory, 10);
    assert!(observed.recorded.conditions[0].message.ends_with("but its broker still runs"));
    assert_eq!(observed.recorded.conditions[2].reason, "TooFewReplicas");
    observed.members[1].report = None;
    let pod = observed.members[1].pod.as_mut().expect("has a pod");
    (pod.ready, pod.outdated) = (false, true);
    let actions = for_a_minute(&mut observed, &mut memory, 70);
    assert!(actions.iter().all(|action| matches!(action, GroupAction::Publish(_))), "{actions:?}");
    let ready = &observed.recorded.conditions[0];
    assert!(ready.reason == "Fenced" && ready.message.ends_with("orders-0-1 is fenced"), "{ready:?}");
    assert_eq!(observed.recorded.members[1].role, "Fenced");
}

#[test]
fn a_paused_group_keeps_its_pods_and_members_but_gets_a_leader() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    observed.actions.activity = Activity::Paused;
    observed.wanted.replicas = 2;
    observed.members[1].pod.as_mut().expect("has a pod").outdated = true;
    let actions = for_a_minute(&mut observed, &mut memory, 10);
    let is_harmless =
        |action: &GroupAction| matches!(action, GroupAction::Publish(_) | GroupAction::GrantLease { .. });
    assert!(actions.iter().all(is_harmless), "{actions:?}");
    assert!(actions.iter().any(|action| matches!(action, GroupAction::GrantLease { .. })));
    stop(&mut observed, 0);
    assert!(for_a_minute(&mut observed, &mut memory, 70).iter().any(is_order));
}

/// The old leader may have acknowledged messages that no follower has, and its pod may be the last one to return.
#[test]
fn after_a_hibernation_an_async_group_waits_for_all_its_members() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    observed.actions.activity = Activity::Hibernated;
    stop(&mut observed, 0);
    let asleep = for_a_minute(&mut observed, &mut memory, 10);
    assert!(matches!(asleep[..], [GroupAction::Publish(_)]), "{asleep:?}");
    assert!(observed.recorded.conditions.iter().all(|condition| condition.reason == "Hibernated"));

    observed.actions.activity = Activity::Running;
    assert!(!for_a_minute(&mut observed, &mut memory, 70).iter().any(is_order));
    let mut returned = observed.members[1].report.clone().expect("answers");
    (returned.node, returned.last_index) = (node_id(1), 101);
    observed.members[0].report = Some(returned);
    let ordered = orders(&decide(&observed, &memory, at(130_000)));
    assert!(matches!(&ordered[..], [(2, member, _)] if member == "orders-0-0"), "{ordered:?}");
}
