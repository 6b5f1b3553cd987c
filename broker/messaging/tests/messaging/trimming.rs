//! Trimming deletes exactly the messages of the given batches.

use mainstay_messaging::{
    Ack, AckError, Command, CreateTopic, Filter, MAX_TAG_BYTES, Outcome, Publish, QueueCount, QueueId,
    QueueOffset, Receive, Refusal, StartPosition, TopicKind, Trim, Wake,
};
use mainstay_record::{LogIndex, RecordId};

use crate::log::{GROUP, INVISIBLE, Log, TOPIC, create_group, group, message, receive, tags, topic};

fn trim(log: &mut Log, through: u64) -> u64 {
    match log.apply(Command::Trim(Trim { through: LogIndex(through) })) {
        Outcome::Trimmed { messages } => messages,
        other => panic!("{other:?}"),
    }
}

fn place(log: &Log, offset: u64) -> Option<RecordId> {
    log.state.locate(TOPIC, QueueId(0), QueueOffset(offset))
}

/// The batch that contains the message.
fn index(log: &Log, offset: u64) -> u64 {
    place(log, offset).unwrap().index.0
}

fn range(log: &Log, queue: u32) -> (u64, u64) {
    let range = log.state.queue_range(TOPIC, QueueId(queue)).unwrap();
    (range.start.0, range.end.0)
}

#[test]
fn only_messages_of_the_given_batches_are_trimmed() {
    // Three messages per batch, and several chunks per queue.
    let mut log = Log::with_queues(2);
    log.publish_to((0..6000).map(|n| n % 2));
    for through in [index(&log, 0), index(&log, 1023), index(&log, 1024), index(&log, 2500), 2000] {
        let before = range(&log, 0);
        let kept = (before.0..before.1).find(|offset| index(&log, *offset) > through).unwrap();
        assert!(trim(&mut log, through) > 0);
        assert_eq!(range(&log, 0), (kept, 3000));
        assert_eq!(place(&log, kept - 1), None);
        assert_eq!(log.state.first_needed(), Some(LogIndex(through + 1)));
        assert_eq!(log.take(receive(1)), [(0, kept, 1)]);
        log.take(receive(1));
    }
    log.assert_replays(0, 1);
}

#[test]
fn a_repeated_trim_has_no_effect() {
    let mut log = Log::with_queues(1);
    log.publish_to((0..9).map(|_| 0));
    assert_eq!(trim(&mut log, 2), 4);
    let state = log.state.clone();
    assert_eq!((trim(&mut log, 2), trim(&mut log, 1), trim(&mut log, 0)), (0, 0, 0));
    assert_eq!(log.state, state);
}

#[test]
fn offsets_continue_after_all_messages_were_trimmed() {
    let mut log = Log::with_queues(1);
    log.publish_to((0..5).map(|_| 0));
    assert_eq!(trim(&mut log, u64::MAX), 5);
    assert_eq!((range(&log, 0), log.state.first_needed()), ((5, 5), None));
    assert_eq!(log.take(receive(9)), []);
    assert_eq!(log.publish(0, None), 5, "a trim does not affect later messages");
    assert_eq!(log.take(receive(9)), [(0, 5, 1)]);
    assert_eq!(trim(&mut log, u64::MAX), 1);
    let restored = crate::snapshot::copy_of(&log.state);
    assert_eq!(restored, log.state);
    assert_eq!(restored.queue_range(TOPIC, QueueId(0)), Some(QueueOffset(6)..QueueOffset(6)));
}

#[test]
fn deliveries_of_trimmed_messages_are_settled() {
    let mut log = Log::with_queues(1);
    log.publish_to((0..6).map(|_| 0));
    let handles: Vec<_> = log.receive(receive(6)).iter().map(|d| d.handle).collect();
    let through = index(&log, 2);
    let gone = trim(&mut log, through) as usize;
    assert!((3..6).contains(&gone));
    let progress = log.state.progress(GROUP, TOPIC).unwrap()[0];
    assert_eq!((progress.next.0, progress.in_flight, progress.lag), (6, 6 - gone as u64, 0));
    assert_eq!(log.ack(handles[0]), Ok(()), "like an acknowledged message");
    assert_eq!(log.change(handles[0], 5), Err(AckError::NotInFlight));
    log.wait(INVISIBLE);
    assert_eq!(log.ack(handles[0]), Ok(()));
    assert_eq!(log.ack(handles[5]), Err(AckError::Expired));
    let left: Vec<_> = (gone as u64..6).map(|offset| (0, offset, 2)).collect();
    assert_eq!(log.take(receive(9)), left);
    trim(&mut log, u64::MAX);
    assert_eq!((log.next_due(), log.is_ready(&Filter::All)), (None, false));
}

#[test]
fn trimming_unblocks_groups_at_their_limit() {
    let mut log = Log::with_queues(1);
    log.publish_to((0..=mainstay_messaging::MAX_UNACKED).map(|_| 0));
    let all = Receive { max: u32::MAX, ..receive(1) };
    assert_eq!(log.receive(all.clone()).len(), mainstay_messaging::MAX_UNACKED);
    assert!(!log.is_ready(&Filter::All));
    let command = Command::Trim(Trim { through: LogIndex(1) });
    let outcome = log.apply(command.clone());
    assert!(outcome.wakes(&command).eq([Wake::All]));
    assert_eq!(log.take(all), [(0, mainstay_messaging::MAX_UNACKED as u64, 1)]);
    let outcome = log.apply(command.clone());
    assert_eq!(outcome.wakes(&command).next(), None);
}

#[test]
fn tags_of_trimmed_messages_match_nothing() {
    let mut log = Log::with_queues(1);
    log.publish(0, Some("old"));
    log.publish(0, Some("both"));
    log.wait(1);
    log.publish_to([0; 4]);
    log.publish(0, Some("both"));
    let through = index(&log, 1);
    trim(&mut log, through);
    assert!(!log.is_ready(&tags(&["old"])) && log.is_ready(&tags(&["both"])));
    assert_eq!(log.take(Receive { filter: tags(&["old", "both"]), ..receive(9) }), [(0, 6, 1)]);
    log.publish(0, Some("old"));
    assert!(log.is_ready(&tags(&["old"])));
    assert_eq!(log.take(Receive { filter: tags(&["old"]), ..receive(9) }), [(0, 7, 1)]);
}

#[test]
fn trimming_makes_room_for_new_tags() {
    let mut log = Log::with_queues(2);
    let tag = |n: usize| format!("{n:08}").repeat(1 << 17);
    let full = MAX_TAG_BYTES >> 20;
    for n in 0..full {
        log.publish(n as u32 % 2, Some(&tag(n)));
    }
    let one_more = Command::Publish(message(0, Some("x")));
    assert!(matches!(log.apply(one_more.clone()), Outcome::Refused(Refusal::TooManyTags { .. })));
    let through = index(&log, 4);
    trim(&mut log, through);
    assert!(matches!(log.apply(one_more), Outcome::Published { .. }));
    log.publish(1, Some(&tag(full - 1)));
    let restored = crate::snapshot::copy_of(&log.state);
    assert_eq!(restored, log.state);
    let newest = Receive { filter: tags(&["x", &tag(full - 1)]), ..receive(9) };
    let offset = full as u64 / 2;
    assert_eq!(log.take(newest), [(0, offset, 1), (1, offset - 1, 1), (1, offset, 1)]);
    log.assert_replays(0, 1);
}

#[test]
fn a_latest_start_does_not_change_after_a_trim() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 5]);
    log.apply(create_group("late", StartPosition::Latest));
    log.publish_to([0; 3]);
    let late = Receive { group: group("late"), ..receive(9) };
    let through = index(&log, 1);
    trim(&mut log, through);
    assert_eq!(log.state.progress("late", TOPIC).unwrap()[0].next, QueueOffset(5));
    trim(&mut log, u64::MAX);
    assert_eq!(log.take(late.clone()), []);
    log.publish(0, None);
    assert_eq!(log.take(late), [(0, 8, 1)]);
}

#[test]
fn messages_are_unconsumed_until_all_groups_have_acknowledged_them() {
    let mut log = Log::with_queues(2);
    assert_eq!(log.state.unconsumed_from(), None, "there are no messages");
    log.publish_to([0, 1, 0, 1, 0, 1]);
    let first = index(&log, 0);
    assert_eq!(log.state.unconsumed_from(), Some(LogIndex(first)), "no group has read them");
    let deliveries = log.receive(receive(3));
    let from = |log: &Log| log.state.unconsumed_from().map(|index| index.0);
    assert_eq!(from(&log), Some(first), "in flight");
    deliveries.iter().for_each(|d| log.ack(d.handle).unwrap());
    assert_eq!(from(&log), log.state.locate(TOPIC, QueueId(1), QueueOffset(0)).map(|r| r.index.0));
    let rest: Vec<_> = log.receive(receive(9)).iter().map(|d| d.handle).collect();
    let ack = Ack { group: group(GROUP), topic: topic(TOPIC), handles: rest, by: String::new() };
    log.apply(Command::Ack(ack));
    assert_eq!(from(&log), None);
    log.apply(create_group("audit", StartPosition::Earliest));
    assert_eq!(from(&log), None, "a group that has never read it does not count");
    log.receive(Receive { group: group("audit"), max: 0, ..receive(1) });
    assert_eq!(from(&log), Some(first));
    trim(&mut log, u64::MAX);
    assert_eq!(from(&log), None);
}

#[test]
fn the_topic_with_the_oldest_message_counts() {
    let mut log = Log::with_queues(1);
    let other = Command::CreateTopic(CreateTopic::new(
        topic("other"),
        TopicKind::Normal,
        QueueCount::new(1).unwrap(),
    ));
    log.apply(other);
    let mut indexes = Vec::new();
    for name in [TOPIC, "other", TOPIC, "other"] {
        indexes.push(log.next_record().index);
        let message_id = indexes.len().to_string();
        let publish = Publish { topic: topic(name), message_id, ..message(0, None) };
        log.apply(Command::Publish(publish));
        // Fills the batch, so that each message has its own.
        (0..3).for_each(|_| drop(log.apply(create_group(GROUP, StartPosition::Earliest))));
    }
    for index in indexes {
        let from = Some(index);
        assert_eq!((log.state.first_needed(), log.state.unconsumed_from()), (from, from));
        assert_eq!(trim(&mut log, index.0), 1);
    }
    assert_eq!((log.state.first_needed(), log.state.unconsumed_from()), (None, None));
}

#[test]
fn deleted_topics_do_not_need_the_log() {
    let mut log = Log::with_queues(1);
    log.publish_to([0; 5]);
    log.apply(Command::DeleteTopic(mainstay_messaging::DeleteTopic { name: topic(TOPIC) }));
    assert_eq!((log.state.first_needed(), log.state.unconsumed_from()), (None, None));
    assert_eq!(log.apply(Command::Trim(Trim { through: LogIndex(9) })), Outcome::Trimmed { messages: 0 });
    let publish = Command::Publish(Publish { ..message(0, None) });
    assert!(matches!(log.apply(publish), Outcome::Refused(_)));
}
