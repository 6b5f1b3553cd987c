//! Histories of the classic protocol: what they may contain beyond others, and what is still a violation.

use std::time::Duration;

use mainstay_checker::{
    Decision, Delivery, Filter, History, Kind, Moment, Order, Outcome, Protocol, Report, Role, Verdict,
    Violation, check,
};

use crate::support::{
    SECOND, ack, assert_clean, assert_only, call, consumer, delivery, producer, queue_position, send,
};

const QUEUE: &str = "broker/0";
const RETRIES: &str = "%RETRY%readers/broker/0";

/// A producer has sent a and b to one queue. The group makes two attempts, one second apart.
struct Run {
    producer: History,
    consumer: History,
    reader: History,
    now: u64,
}

impl Run {
    fn new(order: Order, filter: Filter) -> Self {
        let mut histories =
            [producer("producer"), consumer("consumer", "readers"), consumer("reader", "support")];
        histories.iter_mut().for_each(|history| history.protocol = Protocol::Classic);
        let [mut producer, mut consumer, mut reader] = histories;
        producer.sends = vec![send("a", SECOND, 0), send("b", 2 * SECOND, 1)];
        consumer.client.role =
            Role::Consumer { group: "readers".to_owned(), filter, order, max_attempts: Some(2) };
        consumer.drained = Some(Moment(100 * SECOND));
        reader.client.topic = "%DLQ%readers".to_owned();
        reader.drained = Some(Moment(101 * SECOND));
        Self { producer, consumer, reader, now: 10 * SECOND }
    }

    fn next(&mut self, id: &str, queue: &str, offset: u64, attempt: u32) -> Delivery {
        self.now += SECOND;
        let plain = delivery(id, queue_position(queue, offset), attempt, self.now, 0);
        Delivery { receive: None, invisible: Some(Duration::from_secs(1)), ..plain }
    }

    fn fails(mut self, id: &str, queue: &str, offset: u64, attempt: u32) -> Self {
        let delivery = self.next(id, queue, offset, attempt);
        self.consumer.deliveries.push(delivery);
        self
    }

    fn succeeds(self, id: &str, queue: &str, offset: u64, attempt: u32) -> Self {
        self.fails(id, queue, offset, attempt).with(|run| {
            let mut ack = ack(id, queue_position(queue, offset), attempt, run.now + 1);
            ack.outcome = Outcome::Unknown(String::new());
            run.consumer.acks.push(ack);
        })
    }

    fn dead(mut self, id: &str) -> Self {
        let delivery = self.next(id, QUEUE, 0, 3);
        self.reader.deliveries.push(delivery);
        self
    }

    /// Makes b a half message.
    fn decided(mut self, verdict: Option<Verdict>) -> Self {
        self.producer.sends[1].kind = Kind::Transaction;
        let (call, outcome) = (call(3 * SECOND, 4 * SECOND), Outcome::Unknown(String::new()));
        self.producer.decisions.extend(verdict.map(|verdict| Decision {
            id: "b".to_owned(),
            verdict,
            call,
            outcome,
        }));
        self
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn report(self) -> Report {
        check(&[self.producer, self.consumer, self.reader])
    }
}

fn only_a() -> Run {
    Run::new(Order::Concurrent, Filter::All).succeeds("a", QUEUE, 0, 1)
}

fn both() -> Run {
    only_a().succeeds("b", QUEUE, 1, 1)
}

fn b_failed() -> Run {
    only_a().fails("b", QUEUE, 1, 1)
}

#[test]
fn a_history_is_classic_only_if_it_says_so() {
    let protocol = |field: &str| {
        let line = format!(r#"{{"event":"start","client":"c","boot":"b","topic":"t"{field}}}"#);
        History::parse("test", &line).expect("history").protocol
    };
    assert_eq!(protocol(r#","protocol":"classic""#), Protocol::Classic);
    assert_eq!(protocol(""), Protocol::Grpc);
}

#[test]
fn only_a_classic_group_may_get_the_same_attempt_again() {
    let again = || both().succeeds("a", QUEUE, 0, 1);
    assert_clean(&again().report());
    assert_only!(
        again().with(|run| run.consumer.protocol = Protocol::Grpc).report(),
        Violation::AttemptRepeated { .. }
    );
}

#[test]
fn each_request_of_a_classic_send_may_store_one_copy() {
    let twice =
        |tries| both().succeeds("b", QUEUE, 2, 1).with(|run| run.producer.sends[1].tries = Some(tries));
    assert_clean(&twice(2).report());
    assert_only!(twice(1).report(), Violation::Duplicate { .. });
    assert_only!(
        twice(2).with(|run| run.producer.protocol = Protocol::Grpc).report(),
        Violation::Duplicate { .. }
    );
}

#[test]
fn loss_corruption_early_delivery_and_wrong_filters_are_found() {
    assert_only!(only_a().report(), Violation::Lost { .. });
    assert_only!(
        both().with(|run| run.consumer.deliveries[0].checksum.clear()).report(),
        Violation::BodyChanged { .. }
    );
    let later = Kind::Delay { deliver_at: Moment(50 * SECOND) };
    assert_only!(
        both().with(|run| run.producer.sends[1].kind = later).report(),
        Violation::DeliveredEarly { .. }
    );
    let filtered = Run::new(Order::Concurrent, Filter::parse("red")).succeeds("a", QUEUE, 0, 1);
    assert_only!(filtered.report(), Violation::FilterMismatch { .. });
}

#[test]
fn a_half_message_arrives_unless_it_was_rolled_back() {
    assert_clean(&both().decided(Some(Verdict::Commit)).report());
    assert_clean(&only_a().decided(Some(Verdict::Rollback)).report());
    assert_only!(both().decided(Some(Verdict::Rollback)).report(), Violation::HalfMessageDelivered { .. });
    assert_only!(only_a().decided(Some(Verdict::Commit)).report(), Violation::Lost { .. });
    assert_only!(only_a().decided(None).report(), Violation::Lost { .. });
}

#[test]
fn a_retry_follows_each_failure_after_its_delay_and_nothing_else() {
    assert_clean(&b_failed().succeeds("b", RETRIES, 0, 2).report());
    assert_clean(&b_failed().succeeds("b", QUEUE, 1, 2).report());
    assert_only!(b_failed().report(), Violation::RetryMissing { .. });
    assert_only!(both().succeeds("b", RETRIES, 0, 2).report(), Violation::RetryWithoutFailure { .. });
    assert_only!(b_failed().succeeds("b", RETRIES, 0, 1).report(), Violation::RetryWithoutFailure { .. });
    let at_once = b_failed().with(|run| run.now -= SECOND).succeeds("b", RETRIES, 0, 2);
    assert_only!(at_once.report(), Violation::RedeliveredEarly { .. });
}

#[test]
fn retries_need_not_have_the_order_of_the_sends() {
    let run = Run::new(Order::Concurrent, Filter::All)
        .with(|run| run.producer.sends = vec![send("a", SECOND, 1), send("b", 2 * SECOND, 2)]);
    let failed = run.fails("b", QUEUE, 2, 1).fails("a", QUEUE, 1, 1);
    assert_clean(&failed.succeeds("b", RETRIES, 0, 2).succeeds("a", RETRIES, 1, 2).report());
}

#[test]
fn exactly_the_last_attempt_makes_a_dead_letter() {
    let exhausted = || b_failed().fails("b", RETRIES, 0, 2);
    assert_clean(&exhausted().dead("b").report());
    assert_only!(exhausted().report(), Violation::DeadLetterMissing { .. });
    assert_only!(exhausted().succeeds("b", RETRIES, 1, 3).report(), Violation::TooManyAttempts { .. });
    for run in [only_a(), b_failed(), b_failed().succeeds("b", RETRIES, 0, 2)] {
        assert_only!(run.dead("b").report(), Violation::DeadLetterTooEarly { .. });
    }
    let renamed = exhausted().dead("b").with(|run| run.reader.deliveries[0].message_id.clear());
    assert_only!(renamed.report(), Violation::DeadLetterIdChanged { .. });
}

#[test]
fn an_orderly_group_may_go_back_but_never_ahead() {
    let orderly = || Run::new(Order::Fifo, Filter::All);
    let pass = |run: Run| run.succeeds("a", QUEUE, 0, 1).succeeds("b", QUEUE, 1, 1);
    assert_clean(&pass(pass(orderly())).report());
    let failed = || orderly().fails("a", QUEUE, 0, 1);
    assert_clean(&failed().fails("a", QUEUE, 0, 2).succeeds("b", QUEUE, 1, 1).dead("a").report());
    assert_only!(pass(orderly().succeeds("b", QUEUE, 1, 1)).report(), Violation::OutOfOrder { .. });
    let overtaken = failed().succeeds("b", QUEUE, 1, 1).succeeds("a", QUEUE, 0, 2);
    assert_only!(overtaken.report(), Violation::OutOfOrder { .. });
}
