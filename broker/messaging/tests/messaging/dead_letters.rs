//! Dead-letter queues, retry delays, duplicates and priorities.

use mainstay_messaging::{
    Ack, ChangeInvisible, Command, CreateGroup, CreateTopic, DeadLetter, DeleteGroup, DeleteTopic,
    MessageKind, Outcome, Publish, PublishTarget, QueueCount, QueueId, QueueOffset, Receive, Refusal,
    RetryPolicy, StartPosition, TopicKind, TopicName, Trim,
};
use mainstay_record::LogIndex;

use crate::log::{
    GROUP, INVISIBLE, Log, TOPIC, create_group, create_topic, defined_group, group, message, receive, tags,
    topic,
};

fn dead_letter_queue() -> TopicName {
    TopicName::dead_letter_queue_of(&group(GROUP))
}

fn log_with(max_attempts: u32, retry: RetryPolicy) -> Log {
    let mut log = Log::empty(0, 1);
    log.apply(create_topic(1));
    log.apply(Command::CreateGroup(CreateGroup { max_attempts, retry, ..defined_group(GROUP) }));
    log
}

fn receive_from(log: &mut Log, name: &str, from: &TopicName) -> Vec<mainstay_messaging::Delivery> {
    log.receive(Receive { group: group(name), topic: from.clone(), ..receive(10) })
}

#[test]
fn after_the_last_attempt_a_message_moves_to_the_dead_letter_queue() {
    let mut log = log_with(3, RetryPolicy::default());
    log.publish(0, Some("red"));
    let body = log.state.locate(TOPIC, QueueId(0), QueueOffset(0)).unwrap();
    for attempt in 1..=3 {
        assert_eq!(log.take(receive(1)), [(0, 0, attempt)]);
        log.wait(INVISIBLE);
    }
    let outcome = log.apply(Command::Receive(receive(1)));
    assert_eq!(outcome, Outcome::Received { deliveries: vec![], dead_letters: 1 });
    log.wait(INVISIBLE);
    assert_eq!(log.take(receive(1)), []);
    log.apply(create_group("support", StartPosition::Earliest));
    let filter = tags(&["red"]);
    assert!(log.state.ready(
        "support",
        dead_letter_queue().as_str(),
        &mainstay_messaging::QueueSelection::All,
        &filter,
        log.now
    ));
    let dead = receive_from(&mut log, "support", &dead_letter_queue());
    assert_eq!((dead.len(), dead[0].record, dead[0].attempt), (1, body, 1));
    assert_eq!(crate::snapshot::copy_of(&log.state), log.state);
    log.assert_replays(0, 1);
}

#[test]
fn a_consumer_can_move_a_message_to_the_dead_letter_queue_only_once() {
    let mut log = log_with(17, RetryPolicy::default());
    log.publish(0, None);
    let handle = log.receive(receive(1))[0].handle;
    let give_up = |handle| {
        let (group, topic, by) = (group(GROUP), topic(TOPIC), String::new());
        Command::DeadLetter(DeadLetter { group, topic, handle, by })
    };
    for _ in 0..2 {
        assert_eq!(log.apply(give_up(handle)), Outcome::DeadLettered(Ok(())));
        assert_eq!(
            log.state.queue_range(dead_letter_queue().as_str(), QueueId(0)).unwrap().end,
            QueueOffset(1)
        );
    }
    log.wait(INVISIBLE);
    assert_eq!(log.take(receive(1)), []);
    log.publish(0, None);
    let acked = log.receive(receive(1))[0].handle;
    log.ack(acked).unwrap();
    assert_eq!(log.apply(give_up(acked)), Outcome::DeadLettered(Ok(())));
    assert_eq!(log.state.queue_range(dead_letter_queue().as_str(), QueueId(0)).unwrap().end, QueueOffset(1));
}

#[test]
fn dead_letters_can_become_dead_letters_of_another_group() {
    let mut log = log_with(1, RetryPolicy::default());
    log.publish(0, None);
    log.apply(Command::CreateGroup(CreateGroup { max_attempts: 1, ..defined_group("second") }));
    log.receive(receive(1));
    log.wait(INVISIBLE);
    assert_eq!(log.take(receive(1)), []);
    assert_eq!(receive_from(&mut log, "second", &dead_letter_queue()).len(), 1);
    log.wait(INVISIBLE);
    assert_eq!(receive_from(&mut log, "second", &dead_letter_queue()), []);
    let second = TopicName::dead_letter_queue_of(&group("second"));
    assert_eq!(log.state.queue_range(second.as_str(), QueueId(0)).unwrap().end, QueueOffset(1));
}

#[test]
fn only_the_broker_uses_dead_letter_queues() {
    let mut log = log_with(17, RetryPolicy::default());
    let refused = Outcome::Refused(Refusal::DerivedTopic(dead_letter_queue()));
    let kind = TopicKind::Normal;
    let create = CreateTopic::new(dead_letter_queue(), kind, QueueCount::new(1).unwrap());
    assert_eq!(log.apply(Command::CreateTopic(create)), refused);
    assert_eq!(
        log.apply(Command::Publish(Publish { topic: dead_letter_queue(), ..message(0, None) })),
        refused
    );
    assert_eq!(log.apply(Command::DeleteTopic(DeleteTopic { name: dead_letter_queue() })), refused);
    assert!(log.state.topic(dead_letter_queue().as_str()).is_some());
    log.apply(Command::DeleteGroup(DeleteGroup { name: group(GROUP), with_dead_letters: false }));
    assert!(log.state.topic(dead_letter_queue().as_str()).is_none());
    assert_eq!(dead_letter_queue().dead_letter_group(), Some(group(GROUP)));
    assert_eq!(topic(TOPIC).dead_letter_group(), None);
}

#[test]
fn trimmed_dead_letters_do_not_need_the_old_log() {
    let mut log = log_with(1, RetryPolicy::default());
    let mut moved = Vec::new();
    for n in 0..4 {
        log.publish(0, None);
        let handle = log.receive(receive(1))[0];
        log.wait(INVISIBLE);
        let at = log.next_record();
        assert_eq!(log.take(receive(1)), []);
        moved.push((handle.record.index.0, at.index.0));
        (0..9).for_each(|_| drop(log.apply(create_topic(1))));
        assert_eq!(log.state.queue_range(dead_letter_queue().as_str(), QueueId(0)).unwrap().end.0, n + 1);
    }
    log.apply(Command::Trim(Trim { through: LogIndex(moved[1].1) }));
    assert_eq!(
        log.state.queue_range(dead_letter_queue().as_str(), QueueId(0)).unwrap().start,
        QueueOffset(2)
    );
    assert_eq!(log.state.first_needed(), Some(LogIndex(moved[2].0)));
}

#[test]
fn the_retry_delay_of_the_group_is_the_minimum() {
    let mut log = log_with(17, RetryPolicy::Customized(vec![100, 2000]));
    log.publish(0, None);
    let change_visibility = |log: &mut Log, invisible_ms| {
        let handle = log.receive(receive(1))[0].handle;
        let (group, topic, by) = (group(GROUP), topic(TOPIC), String::new());
        let change = ChangeInvisible { group, topic, handle, invisible_ms, at_least_retry_delay: true, by };
        assert!(matches!(log.apply(Command::ChangeInvisible(change)), Outcome::Changed(Ok(_))));
        let due = log.next_due().unwrap();
        log.wait(due);
        due
    };
    let waits = [0, 0, 5000].map(|invisible_ms| change_visibility(&mut log, invisible_ms));
    assert_eq!(waits, [100, 2000, 5000]);
}

#[test]
fn duplicates_are_detected_for_one_minute() {
    let mut log = Log::with_queues(2);
    let send = |log: &mut Log, queue, id: &str| {
        let publish = Publish { message_id: id.to_owned(), ..message(queue, None) };
        match log.apply(Command::Publish(publish)) {
            Outcome::Published { target: PublishTarget::Queue { queue, offset }, duplicate } => {
                (queue.0, offset.0, duplicate)
            }
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(send(&mut log, 0, "A"), (0, 0, false));
    log.wait(59_999);
    assert_eq!(send(&mut log, 1, "A"), (0, 0, true), "even with another queue");
    assert_eq!(send(&mut log, 1, "a"), (1, 0, false), "ids are case-sensitive");
    log.state = crate::snapshot::copy_of(&log.state);
    assert_eq!(send(&mut log, 1, "A"), (0, 0, true));
    log.wait(1);
    assert_eq!(send(&mut log, 1, "B"), (1, 1, false));
    assert_eq!(send(&mut log, 0, "A"), (0, 1, false), "too long ago");
    assert_eq!(send(&mut log, 0, ""), (0, 2, false));
    assert_eq!(send(&mut log, 0, ""), (0, 3, false), "messages without an id are never duplicates");
    let create = |name| {
        let queues = QueueCount::new(2).unwrap();
        Command::CreateTopic(CreateTopic::new(topic(name), TopicKind::Normal, queues))
    };
    log.apply(create("other"));
    let elsewhere = Publish { topic: topic("other"), message_id: "A".to_owned(), ..message(0, None) };
    assert!(matches!(log.apply(Command::Publish(elsewhere)), Outcome::Published { duplicate: false, .. }));
}

#[test]
fn higher_priorities_are_delivered_first() {
    let mut log = Log::empty(0, 1);
    let queues = QueueCount::new(3).unwrap();
    log.apply(Command::CreateTopic(CreateTopic::new(topic(TOPIC), TopicKind::Priority, queues)));
    log.apply(create_group(GROUP, StartPosition::Earliest));
    for (n, priority) in [0u32, 2, 1, 2, 0].into_iter().enumerate() {
        let kind = MessageKind::Priority { priority };
        let publish = Publish { kind, message_id: n.to_string(), ..message(priority, None) };
        assert!(matches!(log.apply(Command::Publish(publish)), Outcome::Published { .. }));
    }
    assert_eq!(log.take(receive(2)), [(2, 0, 1), (2, 1, 1)]);
    log.wait(INVISIBLE);
    assert_eq!(
        log.take(receive(3)),
        [(2, 0, 2), (2, 1, 2), (1, 0, 1)],
        "expired messages keep their priority"
    );
    assert_eq!(log.take(receive(3)), [(0, 0, 1), (0, 1, 1)]);
}

#[test]
fn unconsumed_dead_letters_prevent_the_deletion_of_a_group() {
    let delete =
        |with_dead_letters| Command::DeleteGroup(DeleteGroup { name: group(GROUP), with_dead_letters });
    let moved = || {
        let mut log = log_with(1, RetryPolicy::default());
        log.publish_to([0, 0]);
        log.receive(receive(2));
        log.wait(INVISIBLE);
        assert_eq!(log.take(receive(2)), []);
        log
    };
    let kept = |messages| Outcome::Refused(Refusal::DeadLetters { group: group(GROUP), messages });
    let mut log = moved();
    assert_eq!(log.apply(delete(false)), kept(2));
    log.apply(create_group("support", StartPosition::Latest));
    assert_eq!(log.apply(delete(false)), kept(2));
    log.apply(create_group("archive", StartPosition::Earliest));
    let mut taken =
        receive_from(&mut log, "archive", &dead_letter_queue()).into_iter().map(|delivery| delivery.handle);
    assert_eq!(log.apply(delete(false)), kept(2));
    let mut ack = |log: &mut Log| {
        let handles = taken.by_ref().take(1).collect();
        log.apply(Command::Ack(Ack {
            group: group("archive"),
            topic: dead_letter_queue(),
            handles,
            by: String::new(),
        }))
    };
    ack(&mut log);
    assert_eq!(log.apply(delete(false)), kept(1));
    ack(&mut log);
    assert_eq!(log.apply(delete(false)), Outcome::GroupDeleted);
    log.assert_replays(0, 1);
    assert_eq!(moved().apply(delete(true)), Outcome::GroupDeleted);
}

#[test]
fn old_records_still_delete_dead_letters() {
    let said = |with_dead_letters| {
        let mut bytes = bytes::BytesMut::new();
        Command::DeleteGroup(DeleteGroup { name: group(GROUP), with_dead_letters }).encode(&mut bytes);
        bytes.freeze()
    };
    let before = [&[2, 4, GROUP.len() as u8][..], GROUP.as_bytes()].concat();
    assert_eq!(said(true), before);
    assert_eq!(said(false), [&[2, 22], &before[2..]].concat());
}
