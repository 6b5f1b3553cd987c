//! Delayed messages and half messages.

use mainstay_messaging::{
    Check, Command, CreateTopic, Decision, DeleteTopic, EndTransaction, Ended, FeatureLevel, MAX_CHECKS,
    MAX_HALF_AGE_MS, MessageKind, NoteChecks, Outcome, Publish, PublishTarget, QueueCount, QueueId,
    QueueOffset, RaiseFeatures, Recall, RecallError, RecallHandle, ReleaseDue, StartPosition, TopicKind,
    TransactionError, TransactionId, Trim,
};
use mainstay_record::{LogIndex, RecordId};

use crate::log::{GROUP, Log, TOPIC, create_group, message, receive, tags, topic};

fn mixed_log() -> Log {
    let mut log = Log::empty(0, 1);
    log.apply(mixed_topic(TOPIC));
    log.apply(create_group(GROUP, StartPosition::Earliest));
    log
}

fn mixed_topic(name: &str) -> Command {
    let queues = QueueCount::new(1).unwrap();
    Command::CreateTopic(CreateTopic::new(topic(name), TopicKind::Mixed, queues))
}

fn publish(log: &mut Log, kind: MessageKind, tag: Option<&str>) -> (RecordId, PublishTarget) {
    let record = log.next_record();
    let message_id = format!("{record:?}");
    match log.apply(Command::Publish(Publish { kind, message_id, ..message(0, tag) })) {
        Outcome::Published { target, duplicate: false } => (record, target),
        other => panic!("{other:?}"),
    }
}

fn many(log: &mut Log, messages: usize) {
    for _ in 0..messages {
        publish(log, MessageKind::Normal, None);
    }
}

fn delayed(log: &mut Log, millis: u64, tag: Option<&str>) -> (RecordId, RecallHandle) {
    let deliver_at = log.now.plus_millis(millis);
    let (record, target) = publish(log, MessageKind::Delay { deliver_at }, tag);
    let PublishTarget::Delayed(handle) = target else { panic!("{target:?}") };
    (record, handle)
}

fn half(log: &mut Log, check_after_ms: Option<u64>) -> (RecordId, TransactionId) {
    let (record, target) = publish(log, MessageKind::Transaction { check_after_ms }, None);
    let PublishTarget::Half(transaction) = target else { panic!("{target:?}") };
    (record, transaction)
}

fn release_due(log: &mut Log) -> (u32, u32) {
    match log.apply(Command::ReleaseDue(ReleaseDue { max: 1000, time_of_day: None })) {
        Outcome::DueReleased { released, dropped, .. } => (released, dropped),
        other => panic!("{other:?}"),
    }
}

fn end(log: &mut Log, transaction: TransactionId, decision: Decision) -> Result<Ended, TransactionError> {
    let (topic, by) = (topic(TOPIC), String::new());
    match log.apply(Command::EndTransaction(EndTransaction { topic, transaction, decision, by })) {
        Outcome::TransactionEnded(result) => result,
        other => panic!("{other:?}"),
    }
}

fn trim(log: &mut Log, through: u64) -> u64 {
    match log.apply(Command::Trim(Trim { through: LogIndex(through) })) {
        Outcome::Trimmed { messages } => messages,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_delayed_message_is_released_exactly_on_time() {
    let mut log = mixed_log();
    let (record, _) = delayed(&mut log, 500, Some("late"));
    assert_eq!(log.state.next_release(), Some(log.now.plus_millis(500)));
    log.wait(499);
    assert_eq!(release_due(&mut log), (0, 0));
    assert!(!log.is_ready(&tags(&["late"])));
    let restored = crate::snapshot::copy_of(&log.state);
    assert_eq!(restored, log.state);
    log.state = restored;
    log.wait(1);
    assert_eq!(release_due(&mut log), (1, 0));
    assert!(log.is_ready(&tags(&["late"])) && !log.is_ready(&tags(&["other"])));
    let got = log.receive(receive(10))[0];
    assert_eq!((got.record, got.stored_at, got.attempt), (record, log.now, 1));
    assert_eq!((log.state.next_release(), release_due(&mut log)), (None, (0, 0)));
}

#[test]
fn due_messages_are_released_in_order_and_in_limited_numbers() {
    let mut log = mixed_log();
    let records: Vec<RecordId> = [30, 10, 20, 10].map(|millis| delayed(&mut log, millis, None).0).into();
    log.wait(100);
    let some = log.apply(Command::ReleaseDue(ReleaseDue { max: 3, time_of_day: None }));
    assert_eq!(some, Outcome::DueReleased { released: 3, dropped: 0, topics: vec![topic(TOPIC)] });
    assert_eq!(release_due(&mut log), (1, 0));
    let got: Vec<RecordId> = log.receive(receive(10)).iter().map(|delivery| delivery.record).collect();
    assert_eq!(got, [records[1], records[3], records[2], records[0]]);
}

#[test]
fn at_older_feature_levels_a_message_that_is_already_due_goes_to_its_queue() {
    let mut log = mixed_log();
    let deliver_at = log.now;
    let (_, target) = publish(&mut log, MessageKind::Delay { deliver_at }, None);
    assert_eq!(target, PublishTarget::Queue { queue: QueueId(0), offset: QueueOffset(0) });
}

#[test]
fn timestamps_that_are_ahead_release_no_message_early() {
    let mut log = mixed_log();
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::EDGES }));
    let (_, stored_before) = delayed(&mut log, 1000, None);
    let deliver_at = stored_before.deliver_at();
    let too_early = log.now.plus_millis(999);
    log.wait(3_600_000);
    let (_, stored_after) = publish(&mut log, MessageKind::Delay { deliver_at }, None);
    assert!(matches!(stored_after, PublishTarget::Delayed(_)), "{stored_after:?}");
    for (time_of_day, left) in [(too_early, 2), (deliver_at, 0)] {
        log.apply(Command::ReleaseDue(ReleaseDue { max: 10, time_of_day: Some(time_of_day) }));
        assert_eq!(log.state.delayed_count(), left);
    }
    log.assert_replays(0, 1);
}

#[test]
fn older_replicas_get_a_release_without_the_time_of_day() {
    let release = |time_of_day| Command::ReleaseDue(ReleaseDue { max: 1, time_of_day });
    let newer = release(Some(mixed_log().now));
    assert_eq!(newer.clone().known_at(FeatureLevel::CLASSIC), release(None));
    assert_eq!(newer.clone().known_at(FeatureLevel::EDGES), newer);
}

#[test]
fn a_delayed_message_can_be_recalled_once() {
    let mut log = mixed_log();
    let (record, handle) = delayed(&mut log, 10, Some("t"));
    let (_, other) = delayed(&mut log, 10, None);
    let recall = |name, handle| Command::Recall(Recall { topic: topic(name), handle, by: String::new() });
    log.apply(mixed_topic("elsewhere"));
    assert_eq!(log.apply(recall("elsewhere", handle)), Outcome::Recalled(Err(RecallError::Foreign)));
    assert_eq!(log.apply(recall(TOPIC, handle)), Outcome::Recalled(Ok(record)));
    assert_eq!(log.apply(recall(TOPIC, handle)), Outcome::Recalled(Err(RecallError::NotPending)));
    log.wait(10);
    assert_eq!(release_due(&mut log), (1, 0));
    assert_eq!(log.apply(recall(TOPIC, other)), Outcome::Recalled(Err(RecallError::NotPending)));
}

#[test]
fn delayed_and_half_messages_need_the_log_until_their_topic_is_deleted() {
    let mut log = mixed_log();
    let (timer, _) = delayed(&mut log, 1000, Some("t"));
    many(&mut log, 20);
    let (half, _) = half(&mut log, None);
    many(&mut log, 20);
    assert_eq!(
        (log.state.first_needed(), log.state.unconsumed_from()),
        (Some(timer.index), Some(timer.index))
    );
    let end = log.next_record().index.0;
    assert_eq!(trim(&mut log, end), 40);
    assert!(!log.state.trims(LogIndex(end)));
    assert_eq!(log.state.first_needed(), Some(timer.index), "only queued messages were trimmed");
    log.wait(1000);
    release_due(&mut log);
    assert_eq!(trim(&mut log, end), 0);
    assert_eq!(log.state.first_needed(), Some(timer.index), "the queue entry is new, but its body is old");
    log.apply(Command::DeleteTopic(DeleteTopic { name: topic(TOPIC) }));
    assert_eq!(
        (log.state.first_needed(), log.state.next_release(), log.state.next_check()),
        (None, None, None)
    );
    assert!(half.index > timer.index);
    assert_eq!(crate::snapshot::copy_of(&log.state), log.state);
}

#[test]
fn a_body_is_needed_until_its_queue_entry_is_trimmed() {
    let mut log = mixed_log();
    let mut places = Vec::new();
    for _ in 0..3 {
        let (body, _) = delayed(&mut log, 5, None);
        many(&mut log, 10);
        log.wait(5);
        let place = log.next_record();
        release_due(&mut log);
        places.push((body.index.0, place.index.0));
    }
    for (n, (body, place)) in places.iter().enumerate() {
        // The entry is newer than this trim, so its older body is still needed.
        trim(&mut log, place - 1);
        assert_eq!(log.state.first_needed().map(|index| index.0), Some(*body), "{n}");
        assert!(log.state.trims(LogIndex(*place)) && !log.state.trims(LogIndex(place - 1)));
        trim(&mut log, *place);
        let next = places.get(n + 1).map(|(body, _)| *body);
        assert_eq!(log.state.first_needed().map(|index| index.0), next, "{n}: deleted with its body");
    }
}

#[test]
fn a_half_message_is_not_delivered_until_it_is_committed() {
    let mut log = mixed_log();
    let (record, transaction) = half(&mut log, None);
    let (_, other) = half(&mut log, None);
    assert_eq!(log.take(receive(10)), []);
    assert_eq!(end(&mut log, other, Decision::Rollback), Ok(Ended::RolledBack));
    let committed = Ok(Ended::Committed { queue: QueueId(0), offset: QueueOffset(0) });
    assert_eq!(end(&mut log, transaction, Decision::Commit), committed);
    assert_eq!(
        end(&mut log, transaction, Decision::Commit),
        committed,
        "repeated decisions have the same outcome"
    );
    let before = Decision::Commit;
    assert_eq!(
        end(&mut log, transaction, Decision::Rollback),
        Err(TransactionError::EndedDifferently { before })
    );
    assert_eq!(log.receive(receive(10)).iter().map(|d| d.record).collect::<Vec<_>>(), [record]);
    log.apply(mixed_topic("elsewhere"));
    let (name, by) = (topic("elsewhere"), String::new());
    let foreign = EndTransaction { topic: name, transaction, decision: Decision::Commit, by };
    let outcome = log.apply(Command::EndTransaction(foreign));
    assert_eq!(outcome, Outcome::TransactionEnded(Err(TransactionError::Foreign)));
    // Ended transactions are remembered for an hour, until another one ends.
    log.wait(3_600_000);
    let (_, later) = half(&mut log, None);
    assert_eq!(end(&mut log, later, Decision::Rollback), Ok(Ended::RolledBack));
    assert_eq!(end(&mut log, transaction, Decision::Commit), Err(TransactionError::Unknown));
    log.assert_replays(0, 1);
}

#[test]
fn a_half_message_is_dropped_after_checks_at_increasing_intervals() {
    let mut log = mixed_log();
    let (_, transaction) = half(&mut log, None);
    let mut waits = Vec::new();
    for _ in 0..MAX_CHECKS {
        let at = log.state.next_check().unwrap();
        waits.push(at.millis_since(log.now) / 1000);
        log.now = at;
        assert_eq!(log.state.due_checks(log.now, 10).len(), 1);
        // Without a producer, the check is repeated soon and does not count.
        let nobody = NoteChecks { topic: topic(TOPIC), checks: vec![Check { transaction, asked: false }] };
        log.apply(Command::NoteChecks(nobody));
        assert_eq!(log.state.due_checks(log.now, 10), []);
        log.now = log.state.next_check().unwrap();
        let asked = NoteChecks { topic: topic(TOPIC), checks: vec![Check { transaction, asked: true }] };
        log.apply(Command::NoteChecks(asked));
    }
    assert_eq!(waits[..7], [6, 30, 60, 120, 240, 480, 600]);
    assert!(waits[7..].iter().all(|wait| *wait == 600), "{waits:?}");
    assert_eq!(log.state.next_check(), None);
    assert_eq!(release_due(&mut log), (0, 0), "the producer has time to answer the last check");
    log.now = log.state.next_drop().unwrap();
    assert_eq!(release_due(&mut log), (0, 1));
    assert_eq!(log.state.half_messages(TOPIC), []);
    assert_eq!(log.state.dropped_transactions(TOPIC), [(transaction, log.now)]);
    assert_eq!(end(&mut log, transaction, Decision::Commit), Err(TransactionError::Dropped));
    assert_eq!(end(&mut log, transaction, Decision::Rollback), Ok(Ended::RolledBack));
}

#[test]
fn a_half_message_without_a_producer_is_dropped_when_it_is_too_old() {
    let mut log = mixed_log();
    half(&mut log, Some(1));
    assert_eq!(log.state.next_check(), Some(log.now.plus_millis(1)), "as the message requests");
    log.wait(MAX_HALF_AGE_MS - 1);
    assert_eq!(release_due(&mut log), (0, 0));
    log.wait(1);
    assert_eq!(release_due(&mut log), (0, 1));
}
