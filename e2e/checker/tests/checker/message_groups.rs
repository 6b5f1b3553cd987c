//! The rules for message groups. Each test breaks one rule in an otherwise clean history, and expects exactly this
//! violation.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_checker::{
    Change, Durability, Filter, Kind, Moment, Options, Order, Outcome, Receipt, Report, Role, Settlement,
    Violation, check, check_with,
};

use crate::support::{
    MILLISECOND, SECOND, Scenario, ack, assert_clean, assert_only, call, consumer, delivery, queue_position,
    receive,
};

fn unknown<T>() -> Outcome<T> {
    Outcome::Unknown("timeout".to_owned())
}

/// Checks the clean scenario with one message group, FIFO order and at most three attempts, after `change`.
fn in_order(change: impl FnOnce(&mut Scenario)) -> Report {
    check(&ordered(change).histories())
}

fn ordered(change: impl FnOnce(&mut Scenario)) -> Scenario {
    let mut scenario = Scenario::clean();
    for send in &mut scenario.producer.sends {
        send.kind = Kind::Fifo { message_group: "account-1".to_owned() };
    }
    scenario.consumer.client.role = role(Order::Fifo);
    change(&mut scenario);
    scenario
}

fn role(order: Order) -> Role {
    Role::Consumer { group: "readers".to_owned(), filter: Filter::All, order, max_attempts: Some(3) }
}

/// One receive returns all three messages at 2 s, and none is acknowledged.
fn together(s: &mut Scenario) {
    s.consumer.receives = vec![receive(2 * SECOND, 2 * SECOND + 10 * MILLISECOND)];
    s.consumer.acks.clear();
    for delivery in &mut s.consumer.deliveries {
        delivery.at = Moment(2 * SECOND + 5 * MILLISECOND);
        delivery.receive = Some(0);
    }
}

/// Another receive returns these messages, each with its offset and attempt.
fn redeliver_together(s: &mut Scenario, ids: &[(&str, u64, u32)], at: u64) {
    s.consumer.receives.push(receive(at, at + 10 * MILLISECOND));
    let number = s.consumer.receives.len() - 1;
    for (id, offset, attempt) in ids {
        let arrived = at + 5 * MILLISECOND;
        s.consumer.deliveries.push(delivery(id, queue_position("q", *offset), *attempt, arrived, number));
    }
}

#[test]
fn a_message_group_in_order_passes() {
    assert_clean(&in_order(|_| ()));
    // Messages that were delivered together are redelivered together, and only the first one counts an attempt.
    assert_clean(&in_order(|s| {
        together(s);
        redeliver_together(s, &[("a", 0, 2), ("b", 1, 1), ("c", 2, 1)], 40 * SECOND);
        s.consumer.acks.push(ack("a", queue_position("q", 0), 2, 41 * SECOND));
        redeliver_together(s, &[("b", 1, 2), ("c", 2, 1)], 80 * SECOND);
        s.consumer.acks.push(ack("b", queue_position("q", 1), 2, 81 * SECOND));
        s.consumer.acks.push(ack("c", queue_position("q", 2), 1, 81 * SECOND));
    }));
}

/// All messages are delivered together. b and c are acknowledged, a fails. `after` adds the rest.
fn after_failure(after: impl FnOnce(&mut Scenario)) -> Report {
    let scenario = ordered(|s| {
        together(s);
        acknowledge(s, &[("b", 1, 1), ("c", 2, 1)], 3 * SECOND);
        after(s);
    });
    check_with(&scenario.histories(), &Options { fifo_redelivery: true, ..Options::default() })
}

fn acknowledge(s: &mut Scenario, ids: &[(&str, u64, u32)], at: u64) {
    let acks = ids.iter().map(|(id, offset, attempt)| ack(id, queue_position("q", *offset), *attempt, at));
    s.consumer.acks.extend(acks);
}

#[test]
fn acknowledged_messages_after_a_failed_one_are_redelivered_with_it() {
    let all = [("a", 0, 2), ("b", 1, 1), ("c", 2, 1)];
    assert_clean(&after_failure(|s| {
        redeliver_together(s, &all, 40 * SECOND);
        acknowledge(s, &all, 41 * SECOND);
    }));
    // Each receive returns one message.
    assert_clean(&after_failure(|s| {
        for (number, one) in (4..).zip([("a", 0, 2), ("b", 1, 2), ("c", 2, 2)]) {
            redeliver_together(s, &[one], number * 10 * SECOND);
            acknowledge(s, &[one], (number * 10 + 1) * SECOND);
        }
    }));
    // b fails next, and c was acknowledged after it.
    assert_clean(&after_failure(|s| {
        redeliver_together(s, &all, 40 * SECOND);
        acknowledge(s, &[all[0], all[2]], 41 * SECOND);
        redeliver_together(s, &[("b", 1, 2), ("c", 2, 1)], 80 * SECOND);
        acknowledge(s, &[("b", 1, 2), ("c", 2, 1)], 81 * SECOND);
    }));
}

#[test]
fn a_redelivery_after_a_failure_has_all_later_messages_and_no_new_ones() {
    let runs = |change: &dyn Fn(&mut Scenario), fifo_redelivery: bool| {
        check_with(&ordered(change).histories(), &Options { fifo_redelivery, ..Options::default() })
    };
    let without_c = |s: &mut Scenario| {
        together(s);
        acknowledge(s, &[("b", 1, 1), ("c", 2, 1)], 3 * SECOND);
        redeliver_together(s, &[("a", 0, 2), ("b", 1, 1)], 40 * SECOND);
        acknowledge(s, &[("a", 0, 2), ("b", 1, 1)], 41 * SECOND);
    };
    assert_only!(runs(&without_c, true), Violation::RedeliveryMissing { id, failed, .. } if id == "c" && failed == "a");
    let with_new = |s: &mut Scenario| {
        together(s);
        s.consumer.deliveries.pop();
        let all = [("a", 0, 2), ("b", 1, 1), ("c", 2, 1)];
        redeliver_together(s, &all, 40 * SECOND);
        acknowledge(s, &all, 41 * SECOND);
    };
    assert_only!(
        runs(&with_new, true),
        Violation::NewMessageInRedelivery { id, failed, .. } if id == "c" && failed == "a"
    );
    // Without `fifo_redelivery`, both are allowed.
    assert_clean(&runs(&without_c, false));
    assert_clean(&runs(&with_new, false));
}

#[test]
fn an_acknowledged_message_does_not_delay_the_redelivery_of_an_earlier_one() {
    let given_back = |acknowledged: bool| {
        after_failure(|s| {
            s.consumer.changes.push(Change {
                id: Some("a".to_owned()),
                position: queue_position("q", 0),
                attempt: 1,
                invisible: Duration::ZERO,
                call: call(3 * SECOND, 3 * SECOND + MILLISECOND),
                outcome: Outcome::Ok(()),
            });
            if !acknowledged {
                s.consumer.acks.clear();
            }
            let all = [("a", 0, 2), ("b", 1, 1), ("c", 2, 1)];
            redeliver_together(s, &all, 4 * SECOND);
            acknowledge(s, &all, 5 * SECOND);
        })
    };
    assert_clean(&given_back(true));
    let early = given_back(false);
    assert!(
        early.violations.iter().any(|found| matches!(found, Violation::RedeliveredEarly { .. })),
        "{early}"
    );
}

#[test]
fn an_interrupted_receive_may_have_redelivered_the_failed_message() {
    let alone = |outcome: Outcome<()>| {
        after_failure(|s| {
            s.consumer.receives.push(receive(40 * SECOND, 41 * SECOND));
            s.consumer.receives[1].outcome = outcome;
            redeliver_together(s, &[("b", 1, 2), ("c", 2, 1)], 80 * SECOND);
            acknowledge(s, &[("b", 1, 2), ("c", 2, 1)], 81 * SECOND);
        })
    };
    let again = |report: &Report| {
        report.violations.iter().any(|found| matches!(found, Violation::RedeliveredAfterAck { .. }))
    };
    assert!(!again(&alone(unknown())));
    assert!(again(&alone(Outcome::Ok(()))));
}

#[test]
fn messages_acknowledged_without_a_gap_are_not_redelivered() {
    let all = [("a", 0, 1), ("b", 1, 1), ("c", 2, 1)];
    // c failed. a and b precede it.
    assert_only!(
        in_order(|s| {
            together(s);
            acknowledge(s, &all[..2], 3 * SECOND);
            redeliver_together(s, &[("b", 1, 2), ("c", 2, 1)], 40 * SECOND);
            acknowledge(s, &[("b", 1, 2), ("c", 2, 1)], 41 * SECOND);
        }),
        Violation::RedeliveredAfterAck { id, .. } if id == "b"
    );
    // After the redelivery, a and all later messages are acknowledged.
    let again = [("a", 0, 2), ("b", 1, 1), ("c", 2, 1)];
    assert_only!(
        after_failure(|s| {
            redeliver_together(s, &again, 40 * SECOND);
            acknowledge(s, &again, 41 * SECOND);
            redeliver_together(s, &[("c", 2, 2)], 80 * SECOND);
        }),
        Violation::RedeliveredAfterAck { id, .. } if id == "c"
    );
}

#[test]
fn a_forwarded_message_is_not_redelivered_with_a_failed_one() {
    assert_only!(
        after_failure(|s| {
            s.consumer.acks[0].how = Settlement::Forward;
            let again = [("a", 0, 2), ("b", 1, 1), ("c", 2, 1)];
            redeliver_together(s, &again, 40 * SECOND);
            acknowledge(s, &again, 41 * SECOND);
        }),
        Violation::RedeliveredAfterAck { id, .. } if id == "b"
    );
}

#[test]
fn a_late_answer_is_not_an_early_redelivery() {
    // b and c were delivered at 2 s, and redelivered at `again` without counting an attempt. The second answer arrived
    // first.
    let late = |again: u64| {
        in_order(|s| {
            together(s);
            redeliver_together(s, &[("a", 0, 2), ("b", 1, 1), ("c", 2, 1)], again);
            s.consumer.receives[0].call = call(2 * SECOND, again + SECOND);
            s.consumer.deliveries[..3].iter_mut().for_each(|delivery| delivery.at = Moment(again + SECOND));
            s.consumer.acks.push(ack("a", queue_position("q", 0), 2, again + 2 * SECOND));
            s.consumer.acks.push(ack("b", queue_position("q", 1), 1, again + 3 * SECOND));
            s.consumer.acks.push(ack("c", queue_position("q", 2), 1, again + 4 * SECOND));
        })
    };
    assert_clean(&late(33 * SECOND));
    let early = late(20 * SECOND);
    let is_early =
        |violation: &Violation| matches!(violation, Violation::RedeliveredEarly { attempt: 1, .. });
    assert_eq!(early.violations.iter().filter(|violation| is_early(violation)).count(), 2, "{early}");
}

#[test]
fn a_message_waits_until_the_one_before_it_is_settled() {
    // The acknowledgement of a begins after the delivery of b.
    assert_only!(
        in_order(|s| s.consumer.acks[0].call = call(2 * SECOND + 150 * MILLISECOND, 3 * SECOND)),
        Violation::OutOfOrder { earlier, later, .. } if earlier == "a" && later == "b"
    );
    // The acknowledgement certainly failed.
    let failed = in_order(|s| s.consumer.acks[0].outcome = Outcome::Failed("expired".to_owned()));
    let found = failed.violations.iter().any(|violation| matches!(violation, Violation::OutOfOrder { .. }));
    assert!(found, "{failed}");
    // The outcome of the acknowledgement is unknown.
    assert_clean(&in_order(|s| s.consumer.acks[0].outcome = unknown()));
}

#[test]
fn a_redelivery_after_later_messages_is_out_of_order() {
    let again = |outcome: Outcome<()>| {
        in_order(|s| {
            s.consumer.acks[0].outcome = outcome;
            s.redeliver("a", queue_position("q", 0), 2, 40 * SECOND);
            s.consumer.acks.push(ack("a", queue_position("q", 0), 2, 41 * SECOND));
        })
    };
    assert_only!(again(unknown()), Violation::OutOfOrder { earlier, .. } if earlier == "a");
}

#[test]
fn the_order_is_also_checked_within_a_receive() {
    assert_only!(
        in_order(|s| {
            together(s);
            s.consumer.deliveries.swap(0, 1);
            for (id, offset) in [("a", 0), ("b", 1), ("c", 2)] {
                s.consumer.acks.push(ack(id, queue_position("q", offset), 1, 3 * SECOND));
            }
        }),
        Violation::OutOfOrder { earlier, later, .. } if earlier == "a" && later == "b"
    );
}

#[test]
fn an_unreadable_message_may_have_been_delivered_before() {
    let lost = |outcome: Outcome<()>| {
        in_order(|s| {
            together(s);
            s.consumer.receives[0].outcome = outcome;
            // The same receive took a, but could not read it. a is redelivered with the others.
            s.consumer.deliveries.remove(0);
            redeliver_together(s, &[("a", 0, 2), ("b", 1, 1), ("c", 2, 1)], 40 * SECOND);
            for (id, offset, attempt) in [("a", 0, 2), ("b", 1, 1), ("c", 2, 1)] {
                s.consumer.acks.push(ack(id, queue_position("q", offset), attempt, 41 * SECOND));
            }
        })
    };
    assert_clean(&lost(unknown()));
    assert!(!lost(Outcome::Ok(())).passed());
}

#[test]
fn only_one_consumer_holds_a_message_group() {
    let second_holder = |at: u64| {
        in_order(|s| {
            together(s);
            // a becomes visible at once, while b and c are held for 30 s.
            s.consumer.changes.push(Change {
                id: Some("a".to_owned()),
                position: queue_position("q", 0),
                attempt: 1,
                invisible: Duration::ZERO,
                call: call(3 * SECOND, 3 * SECOND + MILLISECOND),
                outcome: Outcome::Ok(()),
            });
            redeliver_together(s, &[("a", 0, 2)], at);
            s.consumer.acks.push(ack("a", queue_position("q", 0), 2, at + SECOND));
            redeliver_together(s, &[("b", 1, 2), ("c", 2, 1)], 80 * SECOND);
            s.consumer.acks.push(ack("b", queue_position("q", 1), 2, 81 * SECOND));
            s.consumer.acks.push(ack("c", queue_position("q", 2), 1, 81 * SECOND));
        })
    };
    assert_only!(second_holder(10 * SECOND), Violation::TwoHolders { second, .. } if second == "a");
    assert_clean(&second_holder(33 * SECOND));
}

#[test]
fn a_message_group_is_in_one_queue() {
    assert_only!(
        in_order(|s| {
            s.consumer.deliveries[1].position.queue = Some("r".to_owned());
            s.consumer.acks[1].position.queue = Some("r".to_owned());
            s.consumer.drained = None;
        }),
        Violation::MessageGroupSplit { queues, .. } if queues == &["q", "r"]
    );
}

#[test]
fn an_attempt_of_the_first_message_of_a_group_is_counted() {
    assert_only!(
        in_order(|s| {
            s.consumer.acks.remove(2);
            s.redeliver("c", queue_position("q", 2), 1, 40 * SECOND);
            s.consumer.acks.push(ack("c", queue_position("q", 2), 1, 41 * SECOND));
        }),
        Violation::AttemptRepeated { id, attempt: 1, .. } if id == "c"
    );
}

#[test]
fn messages_deleted_by_retention_need_not_be_delivered() {
    let taken = |id: &str, outcome: Outcome<Receipt>| {
        let scenario = ordered(|s| {
            s.producer.sends[0].outcome = outcome;
            s.consumer.deliveries.remove(0);
            s.consumer.acks.remove(0);
            s.consumer.drained = None;
        });
        let mut painter = consumer("painter", "painters");
        painter.receives.push(receive(3 * SECOND, 4 * SECOND));
        for (offset, id) in (0..).zip(["a", "b", "c"]) {
            painter.deliveries.push(delivery(
                id,
                queue_position("q", offset),
                1,
                3 * SECOND + MILLISECOND,
                0,
            ));
        }
        let mut histories = scenario.histories();
        histories.push(painter);
        let expired = BTreeSet::from([id.to_owned()]);
        check_with(&histories, &Options { expired, ..Options::default() })
    };
    let receipt = || Scenario::clean().producer.sends[0].outcome.clone();
    assert_clean(&taken("M-a", receipt()));
    // The producer does not know the message id.
    assert_clean(&taken("M-a", unknown()));
    let overtaken =
        |found: &Violation| matches!(found, Violation::OutOfOrder { earlier, .. } if earlier == "a");
    assert!(taken("M-x", receipt()).violations.iter().any(overtaken));
}

#[test]
fn a_truncated_tail_may_contain_progress() {
    let scenario = ordered(|s| s.consumer.acks[0].call = call(3 * SECOND, 3 * SECOND + MILLISECOND));
    let durability = Durability::TailMayBeTruncated { quarantined: BTreeSet::new() };
    assert_clean(&check_with(&scenario.histories(), &Options { durability, ..Options::default() }));
}

#[test]
fn the_order_of_the_sends_counts_between_the_queues_of_a_changed_topic() {
    // c is in a new queue, and is delivered together with the others or after their acknowledgements.
    let judge = |is_early: bool| {
        let scenario = ordered(|s| {
            together(s);
            s.consumer.deliveries.pop();
            acknowledge(s, &[("a", 0, 1), ("b", 1, 1)], 5 * SECOND);
            let at = if is_early { 3 * SECOND } else { 6 * SECOND };
            s.consumer.receives.push(receive(at, at + 10 * MILLISECOND));
            s.consumer.deliveries.push(delivery("c", queue_position("new", 2), 1, at + MILLISECOND, 1));
            s.consumer.acks.push(ack("c", queue_position("new", 2), 1, 7 * SECOND));
        });
        check_with(&scenario.histories(), &Options { queues_may_change: true, ..Options::default() })
    };
    assert_clean(&judge(false));
    assert!(matches!(&judge(true).violations[..], [Violation::OutOfOrder { later, .. }] if later == "c"));
}
