//! The rules for classic clients: locks, members and retries.

use mainstay_messaging::classic::*;
use mainstay_messaging::{Command, DeleteGroup, MessageKind, Outcome, QueueId, QueueOffset, Refusal};
use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::log::{GROUP, Log, TOPIC, group, message, topic};

fn queue() -> TopicQueue {
    TopicQueue { topic: topic(TOPIC), id: QueueId(0) }
}

fn change(log: &mut Log, change: GroupChange) -> Outcome {
    log.apply(change.of(&group(GROUP)))
}

fn locks(log: &mut Log, client: &str) -> bool {
    change(log, GroupChange::Lock { client: client.to_owned(), queues: vec![queue()] })
        == Outcome::Locked(vec![queue()])
}

fn join(log: &mut Log, client: &str, version: u64) -> Outcome {
    let selector = Selector { expression: Expression::Sql("a".repeat(400_000)), version };
    let member = Member {
        model: MessageModel::Clustering,
        subscriptions: [(topic(TOPIC), selector)].into(),
        description: "Java".to_owned(),
    };
    change(log, GroupChange::Join { client: client.to_owned(), member })
}

#[test]
fn a_lock_passes_on_only_when_it_expires_or_its_holder_releases_it() {
    let log = &mut Log::with_queues(1);
    assert!(locks(log, "a"));
    log.wait(LOCK_MS - 1000);
    assert!(!locks(log, "b"));
    log.wait(2000);
    assert!(locks(log, "b"));
    for (client, is_free) in [("a", false), ("b", true)] {
        change(log, GroupChange::Unlock { client: client.to_owned(), queues: vec![queue()] });
        assert_eq!(locks(log, "c"), is_free);
    }
    log.assert_replays(0, 1);
}

#[test]
fn members_are_bounded_kept_in_snapshots_and_deleted_with_their_group() {
    let log = &mut Log::with_queues(2);
    for (client, version, rebalance) in [("a", 1, true), ("a", 2, false), ("b", 1, true)] {
        assert_eq!(join(log, client, version), Outcome::ClassicGroupChanged { rebalance });
    }
    assert_eq!(join(log, "c", 1), Outcome::Refused(Refusal::TooManyMembers(group(GROUP))));
    change(log, GroupChange::Leave { client: "a".to_owned() });
    change(log, GroupChange::Commit { queue: queue(), offset: QueueOffset(0) });
    change(log, GroupChange::SetMode { topic: topic(TOPIC), mode: RequestMode::Pop });
    assert!(locks(log, "b"));
    assert!(crate::snapshot::copy_of(&log.state) == log.state);
    log.assert_replays(0, 1);
    log.apply(Command::DeleteGroup(DeleteGroup { name: group(GROUP), with_dead_letters: false }));
    assert!(log.state.classic_groups().is_empty());
}

#[test]
fn sixteen_retries_wait_from_ten_seconds_to_two_hours() {
    let fail = |message, delay_level| {
        Retry { delay_level, max_reconsume_times: 16 }.copy(
            message,
            &group(GROUP),
            &Default::default(),
            Timestamp(0),
        )
    };
    let (mut copy, mut seconds) = (fail(message(0, None), 0), Vec::new());
    while let MessageKind::Delay { deliver_at } = copy.kind {
        seconds.push(deliver_at.0 / 1000);
        copy = fail(copy, 0);
    }
    assert_eq!(
        (seconds.len(), &seconds[..3], seconds[15], seconds.iter().sum()),
        (16, &[10, 30, 60][..], 7200, 17_140u64)
    );
    assert_eq!((copy.topic.dead_letter_group(), copy.original_topic()), (Some(group(GROUP)), TOPIC));
    for (level, millis) in [(1, 1_000), (2, 5_000), (5, 60_000)] {
        assert_eq!(fail(message(0, None), level).kind, MessageKind::Delay { deliver_at: Timestamp(millis) });
    }
    assert_eq!(fail(message(0, None), -1).topic, copy.topic);
}

#[test]
fn a_log_offset_names_its_record() {
    let record = RecordId { index: LogIndex(77), slot: 3 };
    assert_eq!((log_offset(record), record_at(322_961_411)), (322_961_411, record));
}

#[test]
fn any_command_that_names_the_trace_topic_needs_new_replicas() {
    let delete = |name| Command::DeleteTopic(mainstay_messaging::DeleteTopic { name: topic(name) });
    assert!(delete(mainstay_messaging::TRACE_TOPIC).is_classic() && !delete(TOPIC).is_classic());
}

#[test]
fn a_normal_topic_takes_delayed_and_half_messages_from_classic_producers_only() {
    use mainstay_messaging::{FeatureLevel, Publish, RaiseFeatures};

    let log = &mut Log::with_queues(1);
    let delay = MessageKind::Delay { deliver_at: log.now.plus_millis(1000) };
    for (level, classic, is_taken) in [
        (FeatureLevel::CLASSIC, Some(ClassicFields::default()), false),
        (FeatureLevel::EDGES, Some(ClassicFields::default()), true),
        (FeatureLevel::EDGES, None, false),
    ] {
        log.apply(Command::RaiseFeatures(RaiseFeatures { to: level }));
        for kind in [delay.clone(), MessageKind::Transaction { check_after_ms: None }] {
            let outcome = log.apply(Command::Publish(Publish { kind, classic, ..message(0, None) }));
            assert_eq!(!matches!(outcome, Outcome::Refused(_)), is_taken, "{level:?} {outcome:?}");
        }
    }
    assert_eq!((log.state.delayed_count(), log.state.half_count()), (1, 1));
    assert!(crate::snapshot::copy_of(&log.state) == log.state);
    log.assert_replays(0, 1);
}
