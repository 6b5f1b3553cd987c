//! Rolling restarts: outdated pods are replaced one at a time, the leader last.

use std::{collections::BTreeMap, time::Duration};

use mainstay_operator::group::decide::{
    action::GroupAction,
    decide,
    observed::{Mode, Observed},
    rollout,
};

use crate::groups::*;

#[test]
fn followers_restart_first_and_the_leader_after_a_leadership_transfer() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    for member in &mut observed.members {
        member.pod.as_mut().expect("has a pod").outdated = true;
    }
    let mut steps = Vec::new();
    let mut transferred = None;
    let ready = |observed: &Observed| {
        let ready = observed.recorded.conditions.iter().find(|condition| condition.type_ == "Ready");
        ready.map(|ready| (ready.status.clone(), ready.reason.clone())).expect("always there")
    };
    for second in 10..120 {
        let decision = decide(&observed, &memory, at(second * 1000));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
        let old = observed.members.iter().any(|m| m.pod.as_ref().is_some_and(|pod| pod.outdated));
        let expected = if old { ("False", "RollingOut") } else { ("True", "AsExpected") };
        assert_eq!(ready(&observed), (expected.0.to_owned(), expected.1.to_owned()), "{second}");
        for action in &decision.actions {
            match action {
                GroupAction::EvictPod { member, .. } => {
                    if let Some(at) = transferred {
                        assert!(
                            second - at >= rollout::MIN_HEALTHY_TIME.as_secs(),
                            "the group must have been healthy for a while"
                        );
                    }
                    steps.push(format!("evict {member}"));
                    let ordinal = observed.members.iter().position(|m| m.name == *member).expect("known");
                    let pod = observed.members[ordinal].pod.as_mut().expect("has a pod");
                    pod.outdated = false;
                    pod.uid.push('+');
                }
                GroupAction::StepDown { member, to, .. } => {
                    transferred = Some(second);
                    steps.push(format!("{member} transfers to {to}"));
                    let pods: BTreeMap<_, _> =
                        observed.members.iter().map(|m| (m.name.clone(), m.pod.clone())).collect();
                    let recorded = observed.recorded.clone();
                    observed = led(Mode::Raft, 3, to.get() as usize - 1, 2);
                    observed.recorded = recorded;
                    for member in &mut observed.members {
                        member.pod = pods[&member.name].clone();
                    }
                }
                _ => {}
            }
        }
    }
    assert_eq!(ready(&observed).0, "True");
    assert_eq!(
        steps,
        [
            "evict orders-0-1",
            "evict orders-0-2",
            "orders-0-0 transfers to 0000000000000003",
            "evict orders-0-0"
        ]
    );
    assert!(observed.recorded.last_failover.is_none(), "a planned change is not a failover");
}

#[test]
fn a_rollout_stops_at_the_first_pod_that_does_not_return() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    observed.members[0].pod.as_mut().expect("has a pod").outdated = true;
    observed.members[1].pod.as_mut().expect("has a pod").ready = false;
    observed.members[1].report = None;
    for second in 10..100 {
        let decision = decide(&observed, &memory, at(second * 1000));
        let acts = |action: &GroupAction| {
            matches!(
                action,
                GroupAction::EvictPod { .. } | GroupAction::DeletePod { .. } | GroupAction::StepDown { .. }
            )
        };
        assert!(!decision.actions.iter().any(acts), "{:?}", decision.actions);
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    // But an outdated pod that cannot start is replaced.
    observed.members[1].pod.as_mut().expect("has a pod").outdated = true;
    let decision = decide(&observed, &memory, at(100_000));
    assert!(
        decision
            .actions
            .iter()
            .any(|a| matches!(a, GroupAction::DeletePod { member, .. } if member == "orders-0-1"))
    );
    assert!(rollout::STUCK_POD_TIMEOUT < Duration::from_secs(90));
}

#[test]
fn the_status_says_that_an_eviction_is_delayed() {
    let (mut observed, mut memory) = converged(Mode::Raft, 3);
    observed.members[1].pod.as_mut().expect("has a pod").outdated = true;
    for second in 10..30 {
        let decision = decide(&observed, &memory, at(second * 1000));
        let evicts = |action: &GroupAction| {
            matches!(action, GroupAction::EvictPod { member, .. }
                if member == "orders-0-1")
        };
        assert!(decision.actions.iter().any(evicts), "{second}: it is tried again");
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
        let ready = observed.recorded.conditions.iter().find(|condition| condition.type_ == "Ready");
        let message = &ready.expect("always there").message;
        assert_eq!(message.contains("orders-0-1 cannot be evicted"), second >= 20, "{second}: {message}");
    }
}

/// The group after another member has become the leader.
fn with_leader(before: &Observed, leader: usize, epoch: u64) -> Observed {
    let mut after = led(Mode::Raft, 3, leader, epoch);
    after.recorded = before.recorded.clone();
    for (member, old) in after.members.iter_mut().zip(&before.members) {
        member.pod = old.pod.clone();
    }
    after
}

#[test]
fn a_failure_soon_after_a_requested_leadership_transfer_is_a_failover() {
    let (mut observed, memory) = converged(Mode::Raft, 3);
    observed.members[0].pod.as_mut().expect("has a pod").outdated = true;
    let asked = decide(&observed, &memory, at(10_000));
    let to_third =
        |action: &GroupAction| matches!(action, GroupAction::StepDown { to, .. } if *to == node_id(3));
    assert!(asked.actions.iter().any(to_third), "{:?}", asked.actions);
    execute(&mut observed, &asked.actions);

    let mut transferred = with_leader(&observed, 2, 2);
    let planned = decide(&transferred, &asked.memory, at(11_000));
    assert_eq!(events(&planned), ["LeaderHandedOver"]);
    execute(&mut transferred, &planned.actions);
    let mut successor_failed = with_leader(&transferred, 1, 3);
    stop(&mut successor_failed, 2);
    let decision = decide(&successor_failed, &planned.memory, at(20_000));
    assert_eq!(events(&decision), ["FailedOver"]);
    let failover = published(&decision).last_failover.clone().expect("recorded");
    assert_eq!((failover.from.as_deref(), failover.to.as_str()), (Some("orders-0-2"), "orders-0-1"));

    // The leader fails before it can transfer the leadership.
    let mut asked_failed = with_leader(&observed, 2, 2);
    stop(&mut asked_failed, 0);
    assert_eq!(events(&decide(&asked_failed, &asked.memory, at(13_000))), ["FailedOver"]);
}
