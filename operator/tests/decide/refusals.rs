//! Brokers that refuse the operator's credentials. They run, so they are not replaced.

use mainstay_crds::{BrokerGroupStatus, group::OrderKind};
use mainstay_operator::group::{
    decide::{
        decide,
        observed::{Mode, Observed},
    },
    host::{HostError, HostRequest},
};

use crate::groups::*;
use crate::host::{Group, Reaction};

/// The member answers only that it refuses the credentials.
fn refuse(observed: &mut Observed, ordinal: usize) {
    observed.members[ordinal].report = None;
    observed.members[ordinal].refuses_credentials = true;
}

/// The followers do not hear the leader any more.
fn lose_contact(observed: &mut Observed) {
    for report in observed.members.iter_mut().filter_map(|member| member.report.as_mut()) {
        report.leader = None;
    }
}

/// Reason and message of a condition.
fn condition(status: &BrokerGroupStatus, type_: &str) -> (String, String) {
    let found = status.conditions.iter().find(|condition| condition.type_ == type_);
    let found = found.expect("always there");
    (found.reason.clone(), found.message.clone())
}

#[test]
fn a_leader_that_refuses_the_operator_stays_while_followers_hear_it() {
    for mode in [SYNC, Mode::Async] {
        let (mut observed, mut memory) = converged(mode, 3);
        refuse(&mut observed, 0);
        for millis in (3000..60_000).step_by(200) {
            let decision = decide(&observed, &memory, at(millis));
            assert_eq!(orders(&decision), [], "{mode:?} {millis}");
            assert_eq!(events(&decision), Vec::<&str>::new(), "{mode:?} {millis}");
            execute(&mut observed, &decision.actions);
            memory = decision.memory;
        }
        for type_ in ["Ready", "Writable", "FailoverReady"] {
            let (reason, message) = condition(&observed.recorded, type_);
            assert_eq!(reason, "Unauthenticated", "{mode:?} {type_}: {message}");
            assert!(message.contains("orders-0-0"), "{message}");
        }
        assert_eq!(observed.recorded.members[0].role, "Unauthenticated");

        // Then it only answers late, which is no reason to replace it at once.
        observed.members[0].refuses_credentials = false;
        let decision = decide(&observed, &memory, at(60_000));
        assert_eq!(orders(&decision), [], "{mode:?}");
    }
}

#[test]
fn nobody_is_promoted_while_a_member_refuses_the_operator() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    refuse(&mut observed, 0);
    lose_contact(&mut observed);
    let mut reported = Vec::new();
    for millis in (3000..60_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        assert_eq!(orders(&decision), [], "{millis}");
        reported.extend(events(&decision));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    assert_eq!(reported, ["ElectionBlocked"]);
    let (_, message) = condition(&observed.recorded, "Writable");
    assert!(message.contains("credentials are refused by orders-0-0"), "{message}");

    observed.members[0].refuses_credentials = false;
    let decision = decide(&observed, &memory, at(60_000));
    let promoted = (2, "orders-0-1".to_owned(), OrderKind::Promote);
    assert_eq!(orders(&decision), [promoted], "it does not answer at all any more");
}

/// It waits to become a member, so it neither leads nor has messages.
#[test]
fn a_new_broker_that_refuses_the_operator_prevents_no_election() {
    let (mut observed, mut memory) = converged(Mode::Async, 3);
    let mut new = observed.members[2].clone();
    (new.name, new.ordinal) = ("orders-0-3".to_owned(), 3);
    observed.members.push(new);
    observed.wanted.replicas = 4;
    refuse(&mut observed, 3);
    stop(&mut observed, 0);
    let mut ordered = Vec::new();
    for millis in (3000..10_000).step_by(200) {
        let decision = decide(&observed, &memory, at(millis));
        ordered.extend(orders(&decision));
        execute(&mut observed, &decision.actions);
        memory = decision.memory;
    }
    assert_eq!(ordered.first(), Some(&(2, "orders-0-1".to_owned(), OrderKind::Promote)));
    assert_eq!(condition(&observed.recorded, "Writable").0, "NoLeader");
}

/// A replica that wins the votes of the others has every acknowledged message.
#[test]
fn a_sync_group_replaces_a_leader_that_neither_followers_nor_operator_reach() {
    let (mut observed, memory) = converged(SYNC, 3);
    refuse(&mut observed, 0);
    lose_contact(&mut observed);
    let decision = decide(&observed, &memory, at(3000));
    assert_eq!(orders(&decision), [(2, "orders-0-1".to_owned(), OrderKind::Campaign)]);
}

#[test]
fn a_refusal_counts_until_the_member_is_silent_for_seconds() {
    let mut group = Group::new(converged(SYNC, 3).0);
    group.run(1000, |_| Reaction::Answer);
    let leader = |request: &HostRequest, reaction: Reaction| match request {
        HostRequest::Broker { member, .. } if member == "orders-0-0" => reaction,
        _ => Reaction::Answer,
    };
    group.run(20_000, |request| leader(request, Reaction::Fail(HostError::Unauthenticated)));
    assert_eq!(group.world.status().members[0].role, "Unauthenticated");
    group.run(4000, |request| leader(request, Reaction::Hang));
    assert_eq!(group.world.elections(), []);
    group.run(20_000, |request| leader(request, Reaction::Hang));
    assert!(!group.world.elections().is_empty(), "it has not answered for too long");
}
