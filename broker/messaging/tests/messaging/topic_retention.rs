//! The retention of single topics, and purging.

use bytes::Bytes;
use mainstay_messaging::{Command, MessageKind, Outcome, Publish, PurgeTopic, QueueId, TopicKind, Trim};
use mainstay_record::Timestamp;

use crate::log::{Log, TOPIC, message, receive, topic};
use crate::snapshot::copy_of;
use crate::updates::{update_topic, upgraded};

/// Does the duty of the leader, and returns the oldest offset.
fn trim(log: &mut Log) -> u64 {
    for trim in log.state.topic_trims(log.now, log.now) {
        log.apply(Command::TrimTopic(trim));
    }
    assert_eq!(log.state.topic_trims(log.now, log.now), [], "one trim is enough");
    assert!(copy_of(&log.state) == log.state);
    log.state.queue_range(TOPIC, QueueId(0)).unwrap().start.0
}

#[test]
fn a_retention_time_replaces_that_of_the_broker() {
    let log = &mut upgraded(Log::with_queues(1));
    update_topic(log, |update| update.max_age_ms = Some(Some(1000)));
    log.publish_to([0, 0]);
    log.wait(600);
    log.publish(0, None);
    let through = log.next_record().index;
    assert!(!log.state.trims(through));
    assert_eq!(log.apply(Command::Trim(Trim { through })), Outcome::Trimmed { messages: 0 });
    log.wait(400);
    assert_eq!(trim(log), 0);
    log.wait(200);
    assert_eq!(trim(log), 2);
    update_topic(log, |update| update.max_age_ms = Some(None));
    assert!(log.state.trims(through));
}

#[test]
fn a_retention_size_deletes_only_consumed_messages() {
    let log = &mut upgraded(Log::with_queues(1));
    for number in 0..60 {
        let body = Bytes::from(vec![0; 2000]);
        log.apply(Command::Publish(Publish { body, message_id: number.to_string(), ..message(0, None) }));
    }
    update_topic(log, |update| update.max_bytes = Some(Some(30_000)));
    assert_eq!(trim(log), 0);
    let delivered = log.receive(receive(60));
    delivered[..10].iter().for_each(|delivery| log.ack(delivery.handle).unwrap());
    assert_eq!(trim(log), 10);
    delivered[10..].iter().for_each(|delivery| log.ack(delivery.handle).unwrap());
    assert!((42..=45).contains(&trim(log)), "15 messages have the size");
    log.assert_replays(0, 1);
}

#[test]
fn a_purge_leaves_only_open_transactions() {
    let log = &mut upgraded(Log::with_queues(2));
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    log.publish_to([0, 1]);
    log.receive(receive(1));
    let kinds = [
        MessageKind::Delay { deliver_at: Timestamp(u64::MAX) },
        MessageKind::Transaction { check_after_ms: None },
    ];
    for kind in kinds {
        let message_id = format!("{kind:?}");
        log.apply(Command::Publish(Publish {
            kind,
            message_id,
            ..message(0, Some(&format!("{:?}", log.next_record())))
        }));
    }
    let purged = log.apply(Command::PurgeTopic(PurgeTopic { name: topic(TOPIC) }));
    assert_eq!(
        (purged, log.state.delayed_count(), log.state.half_count()),
        (Outcome::Trimmed { messages: 3 }, 0, 1)
    );
    assert!(copy_of(&log.state) == log.state);
    assert_eq!(log.publish(0, None), 1);
    assert_eq!(log.take(receive(9)), [(0, 1, 1)]);
}
