//! The estimate of the state's memory: everything that clients can make grow counts, and stops counting when it is gone.

use mainstay_messaging::{
    Command, CreateTopic, DEDUPLICATION_WINDOW_MS, DeleteTopic, FeatureLevel, MessageKind, Outcome, Publish,
    QueueCount, RaiseFeatures, StartPosition, TopicKind, Trim,
};
use mainstay_record::Timestamp;

use crate::log::{GROUP, Log, TOPIC, create_group, message, receive, topic};

const MESSAGES: u64 = 2000;

fn mixed_log() -> Log {
    let mut log = Log::empty(0, 1);
    let queues = QueueCount::new(1).unwrap();
    log.apply(Command::CreateTopic(CreateTopic::new(topic(TOPIC), TopicKind::Mixed, queues)));
    log.apply(create_group(GROUP, StartPosition::Earliest));
    log
}

/// A message without an id, of which the state remembers nothing else.
fn anonymous(kind: MessageKind, tag: Option<&str>) -> Publish {
    Publish { kind, message_id: String::new(), ..message(0, tag) }
}

/// Checks that each of these messages adds `least` bytes or more, and that deleting the topic frees them.
fn assert_counted(least: u64, numbered: impl Fn(u64) -> Publish) {
    let mut log = mixed_log();
    let empty = log.state.memory();
    for number in 0..MESSAGES {
        let outcome = log.apply(Command::Publish(numbered(number)));
        assert!(matches!(outcome, Outcome::Published { .. }), "{outcome:?}");
    }
    let each = (log.state.memory() - empty) / MESSAGES;
    assert!((least..3 * least).contains(&each), "{each} bytes for {:?}", numbered(0));
    log.apply(Command::DeleteTopic(DeleteTopic { name: topic(TOPIC) }));
    assert!(log.state.memory() <= empty);
}

#[test]
fn every_kind_of_message_counts_until_it_is_deleted() {
    assert_counted(16, |_| anonymous(MessageKind::Normal, None));
    assert_counted(100, |number| anonymous(MessageKind::Fifo { message_group: number.to_string() }, None));
    assert_counted(200, |number| anonymous(MessageKind::Normal, Some(&format!("{number:0100}"))));
    assert_counted(45, |_| anonymous(MessageKind::Delay { deliver_at: Timestamp(9_000_000) }, None));
    assert_counted(200, |_| anonymous(MessageKind::Transaction { check_after_ms: None }, None));
}

#[test]
fn messages_in_flight_count_until_they_are_acknowledged() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 32]);
    let deliveries = log.receive(receive(32));
    let in_flight = log.state.memory();
    for delivery in deliveries {
        log.ack(delivery.handle).unwrap();
    }
    assert!(in_flight - log.state.memory() >= 32 * 100);
}

#[test]
fn expired_ids_are_forgotten_without_a_new_message_once_all_replicas_can_do_that() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 100]);
    let with_ids = log.state.memory();
    log.wait(DEDUPLICATION_WINDOW_MS);
    log.apply(Command::Trim(Trim::EXPIRED_IDS));
    assert_eq!((log.state.has_expired_ids(log.now), log.state.memory()), (false, with_ids));
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::EDGES }));
    assert!(log.state.has_expired_ids(log.now));
    assert_eq!(log.apply(Command::Trim(Trim::EXPIRED_IDS)), Outcome::Trimmed { messages: 0 });
    assert!(!log.state.has_expired_ids(log.now));
    assert!(with_ids - log.state.memory() >= 100 * 85);
    log.assert_replays(0, 1);
}
