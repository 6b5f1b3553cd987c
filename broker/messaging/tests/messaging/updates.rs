//! Topics and consumer groups that change in place.

use std::num::NonZeroU32;

use mainstay_messaging::classic::{GroupChange, MessageModel, TopicQueue};
use mainstay_messaging::{
    Command, CreateTopic, CreateUser, DeliveryOrder, FeatureLevel, Filter, MessageKind, MetadataChanges,
    Outcome, Publish, PurgeTopic, QueueCount, QueueId, QueueOffset, RaiseFeatures, Refusal, ResetGroup,
    ResetTo, RetiredQueues, Rights, Skip, StartPosition, TopicKind, TopicPermission, UpdateGroup,
    UpdateTopic, UserName, UserQuota, UserSecret,
};
use mainstay_record::Timestamp;

use crate::log::{GROUP, INVISIBLE, Log, TOPIC, create_group, create_topic, group, message, receive, topic};
use crate::offsets::joined;
use crate::snapshot::copy_of;

pub(crate) fn upgraded(mut log: Log) -> Log {
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::CHANGES }));
    log
}

pub(crate) fn update_topic(log: &mut Log, change: impl FnOnce(&mut UpdateTopic)) -> Outcome {
    let mut update = UpdateTopic::of(topic(TOPIC));
    change(&mut update);
    log.apply(Command::UpdateTopic(update))
}

pub(crate) fn update_group(log: &mut Log, change: impl FnOnce(&mut UpdateGroup)) -> Outcome {
    let mut update = UpdateGroup::of(group(GROUP));
    change(&mut update);
    log.apply(Command::UpdateGroup(update))
}

pub(crate) fn resize(log: &mut Log, queues: u32) -> Outcome {
    update_topic(log, |update| update.queues = QueueCount::new(queues).ok())
}

fn queue(id: u32) -> TopicQueue {
    TopicQueue { topic: topic(TOPIC), id: QueueId(id) }
}

fn skip(log: &mut Log, offset: u64) -> Outcome {
    log.apply(Command::Skip(Skip { group: group(GROUP), queue: queue(0), offset: QueueOffset(offset) }))
}

fn publish_in_group(log: &mut Log, queue: u32) {
    let kind = MessageKind::Fifo { message_group: "account".to_owned() };
    let message_id = format!("{:?}", log.next_record());
    let outcome = log.apply(Command::Publish(Publish { kind, message_id, ..message(queue, None) }));
    assert!(outcome.offset().is_some(), "{outcome:?}");
}

fn consume_all(log: &mut Log) -> Vec<u64> {
    let deliveries = log.receive(receive(100));
    deliveries.iter().for_each(|delivery| log.ack(delivery.handle).unwrap());
    deliveries.iter().map(|delivery| delivery.offset.0).collect()
}

/// The offsets that a pull of the consumer group finds, and whether it is held.
fn pull(log: &Log, id: u32) -> (Vec<u64>, bool) {
    let pulled = log.state.pull_for(&group(GROUP), &queue(id), QueueOffset(0), &Filter::All, 32).unwrap();
    (pulled.messages.iter().map(|queued| queued.offset.0).collect(), pulled.is_held)
}

/// Does the duty of the metadata group's leader, and returns the number of readable queues.
fn readable(log: &mut Log) -> u32 {
    for set in RetiredQueues::decide(&log.state.metadata(), &[log.state.retired_queues()]) {
        log.apply(Command::SetReadable(set));
    }
    assert!(copy_of(&log.state) == log.state);
    log.state.topic(TOPIC).unwrap().readable_queues().get()
}

#[test]
fn another_broker_group_keeps_messages_and_progress() {
    let (mut first, mut second) = (upgraded(Log::empty(0, 2)), upgraded(Log::empty(1, 2)));
    let sync = |first: &Log, second: &mut Log| {
        let changes = MetadataChanges::between(&second.state.metadata(), &first.state.metadata());
        assert_eq!(second.apply(Command::ChangeMetadata(changes)), Outcome::Synced { applied: true });
    };
    first.apply(create_topic(2));
    first.apply(create_group(GROUP, StartPosition::Earliest));
    sync(&first, &mut second);
    second.publish_to([0, 0, 0]);
    let delivered = second.receive(receive(2));
    second.ack(delivered[0].handle).unwrap();

    resize(&mut first, 4);
    update_group(&mut first, |update| {
        (update.max_attempts, update.order) = (Some(3), Some(DeliveryOrder::Fifo))
    });
    assert!(first.state.metadata().needs_changes());
    sync(&first, &mut second);

    second.publish(1, None);
    assert_eq!(second.ack(delivered[1].handle), Ok(()));
    assert_eq!(second.take(receive(9)), [(1, 0, 1), (0, 2, 1)]);
    second.assert_replays(1, 2);
}

#[test]
fn a_group_that_starts_at_the_end_reads_a_new_queue_from_its_start() {
    let mut log = upgraded(Log::empty(0, 1));
    log.apply(create_topic(1));
    log.apply(create_group(GROUP, StartPosition::Latest));
    log.apply(GroupChange::Commit { queue: queue(0), offset: QueueOffset(0) }.of(&group(GROUP)));
    resize(&mut log, 2);
    log.publish_to([1, 1]);
    assert_eq!(log.state.committed_offset(GROUP, &queue(1)), Some(QueueOffset(0)));
}

#[test]
fn a_retired_queue_is_readable_while_it_has_unconsumed_messages() {
    let log = &mut upgraded(Log::with_queues(4));
    log.publish_to([0, 2]);
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    let kind = MessageKind::Delay { deliver_at: Timestamp(u64::MAX) };
    log.apply(Command::Publish(Publish { kind, ..message(1, None) }));
    resize(log, 1);
    assert_eq!(readable(log), 3);
    assert_eq!(consume_all(log).len(), 2);
    assert_eq!(readable(log), 2, "the delayed message will come");
    log.apply(Command::ResetGroup(ResetGroup {
        group: group(GROUP),
        topic: topic(TOPIC),
        to: ResetTo::Earliest,
    }));
    assert_eq!(readable(log), 3);
    resize(log, 4);
    assert_eq!(log.publish(2, None), 1, "the offsets go on");
    log.assert_replays(0, 1);
}

#[test]
fn no_queue_leaves_the_routes_while_a_broker_group_is_behind() {
    let log = &mut upgraded(Log::with_queues(4));
    let behind = log.state.retired_queues();
    resize(log, 2);
    assert_eq!(RetiredQueues::decide(&log.state.metadata(), &[log.state.retired_queues(), behind]), []);
}

#[test]
fn impossible_updates_are_refused() {
    let log = &mut upgraded(Log::empty(0, 2));
    log.apply(create_topic(4));
    log.apply(create_group(GROUP, StartPosition::Earliest));
    let before = log.state.metadata();
    assert!(matches!(resize(log, 1), Outcome::Refused(Refusal::TooFewQueues { min: 2, .. })));
    let narrower = update_topic(log, |update| update.kind = Some(TopicKind::Fifo));
    assert!(matches!(narrower, Outcome::Refused(Refusal::NarrowerKind { .. })));
    let derived = update_topic(log, |update| {
        (update.name, update.queues) = (topic("%DLQ%billing"), QueueCount::new(4).ok())
    });
    assert!(matches!(derived, Outcome::Refused(Refusal::DerivedSettings(_))));
    assert_eq!(resize(log, 4), Outcome::Updated { changed: false });
    assert_eq!(log.state.metadata(), before);
}

#[test]
fn a_read_only_topic_still_answers_the_retry_of_a_stored_message() {
    let log = &mut upgraded(Log::with_queues(1));
    log.apply(Command::Publish(message(0, None)));
    update_topic(log, |update| update.permission = Some(TopicPermission::ReadOnly));
    assert!(matches!(
        log.apply(Command::Publish(message(0, None))),
        Outcome::Published { duplicate: true, .. }
    ));
    let other = Publish { message_id: "other".to_owned(), ..message(0, None) };
    assert_eq!(log.apply(Command::Publish(other)), Outcome::Refused(Refusal::ReadOnly(topic(TOPIC))));
}

#[test]
fn a_paused_group_gets_nothing_and_uses_no_attempt() {
    let log = &mut upgraded(Log::with_queues(1));
    log.publish_to([0, 0]);
    let delivered = log.receive(receive(2));
    update_group(log, |update| update.is_paused = Some(true));
    assert_eq!(log.ack(delivered[0].handle), Ok(()));
    log.wait(INVISIBLE);
    assert!(!log.is_ready(&Filter::All) && log.take(receive(2)).is_empty());
    assert_eq!(pull(log, 0), (vec![], true));
    update_group(log, |update| update.is_paused = Some(false));
    assert_eq!(log.take(receive(2)), [(0, 1, 2)]);
}

#[test]
fn a_group_that_is_paused_before_its_first_message_counts_as_a_reader() {
    let log = &mut upgraded(Log::with_queues(1));
    update_group(log, |update| update.is_paused = Some(true));
    log.publish(0, None);
    assert!(log.is_ready(&Filter::All) && log.take(receive(1)).is_empty());
    assert!(log.state.has_read(GROUP, TOPIC) && !log.is_ready(&Filter::All));
}

#[test]
fn a_broadcasting_consumer_waits_for_no_commit() {
    let log = &mut joined(FeatureLevel::CHANGES, MessageModel::Broadcasting);
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    publish_in_group(log, 0);
    resize(log, 2);
    publish_in_group(log, 1);
    log.apply(GroupChange::Lock { client: "a".to_owned(), queues: vec![queue(1)] }.of(&group(GROUP)));
    assert_eq!(pull(log, 1).0, [0]);
}

#[test]
fn an_enforced_start_leaves_a_classic_consumer_no_choice() {
    let log = &mut upgraded(Log::with_queues(1));
    log.publish(0, None);
    log.apply(Command::PurgeTopic(PurgeTopic { name: topic(TOPIC) }));
    log.publish(0, None);
    assert_eq!(log.state.assumed_offset(GROUP, &queue(0)), None);
    update_group(log, |update| update.enforces_start = Some(true));
    assert_eq!(log.state.assumed_offset(GROUP, &queue(0)), Some(QueueOffset(1)));
}

#[test]
fn fewer_attempts_apply_to_messages_that_have_failed() {
    let log = &mut upgraded(Log::with_queues(1));
    log.publish(0, None);
    log.receive(receive(1));
    update_group(log, |update| update.max_attempts = Some(1));
    log.wait(INVISIBLE);
    assert_eq!(log.take(receive(1)), []);
    assert_eq!(log.state.unconsumed_dead_letters(&group(GROUP)), 1);
}

#[test]
fn the_lower_of_two_chosen_retry_limits_counts_for_classic_consumers() {
    let log = &mut upgraded(Log::with_queues(1));
    for (attempts, requested, retries) in [
        (4, Some(16), 3),
        (31, Some(16), 30),
        (17, Some(40), 40),
        (4, Some(9), 3),
        (9, Some(2), 2),
        (4, None, 3),
    ] {
        update_group(log, |update| update.max_attempts = Some(attempts));
        assert_eq!(log.state.group(GROUP).unwrap().classic_retries(requested), retries);
    }
}

#[test]
fn a_skipped_message_is_passed_over_whether_or_not_it_was_delivered() {
    let log = &mut upgraded(Log::with_queues(1));
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    update_group(log, |update| update.order = Some(DeliveryOrder::Fifo));
    (0..4).for_each(|_| publish_in_group(log, 0));
    log.receive(receive(1));
    assert_eq!([skip(log, 2), skip(log, 0)], [Outcome::Skipped, Outcome::Skipped]);
    assert!(copy_of(&log.state) == log.state);
    assert_eq!(pull(log, 0).0, [0, 1, 3]);
    assert_eq!([(); 3].map(|()| consume_all(log)), [vec![1], vec![3], vec![]]);
    assert_eq!(skip(log, 0), Outcome::Refused(Refusal::AlreadySettled(QueueOffset(0))));
    assert_eq!(skip(log, 4), Outcome::Refused(Refusal::NoSuchMessage(QueueOffset(4))));
}

#[test]
fn the_leader_evaluates_no_filter_for_messages_that_wait_for_another_queue() {
    let log = &mut upgraded(Log::with_queues(2));
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    update_group(log, |update| update.order = Some(DeliveryOrder::Fifo));
    publish_in_group(log, 1);
    resize(log, 1);
    (0..3).for_each(|_| publish_in_group(log, 0));
    // Otherwise the waiting messages would take the place of the one that they wait for.
    let candidates = log.state.candidates(&receive(1), log.now, 2).messages;
    assert_eq!(candidates.iter().map(|candidate| candidate.queue).collect::<Vec<_>>(), [QueueId(1)]);
}

#[test]
fn a_failure_in_one_queue_loses_no_message_of_the_message_group_in_another() {
    // A classic producer chooses its queues, whatever the message group is.
    let log = &mut upgraded(Log::with_queues(2));
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    update_group(log, |update| update.order = Some(DeliveryOrder::Fifo));
    publish_in_group(log, 0);
    log.receive(receive(1));
    publish_in_group(log, 1);
    log.wait(INVISIBLE);
    assert_eq!(log.take(receive(9)), [(0, 0, 2), (1, 0, 1)]);
}

#[test]
fn an_orderly_classic_consumer_waits_for_the_commit_in_the_old_queue() {
    let log = &mut joined(FeatureLevel::CHANGES, MessageModel::Clustering);
    update_topic(log, |update| update.kind = Some(TopicKind::Mixed));
    publish_in_group(log, 0);
    resize(log, 2);
    log.publish(1, None);
    publish_in_group(log, 1);
    assert_eq!(pull(log, 1).0, [0, 1], "a concurrent consumer waits for nothing");
    log.apply(GroupChange::Lock { client: "a".to_owned(), queues: vec![queue(1)] }.of(&group(GROUP)));
    assert_eq!(pull(log, 1).0, [0]);
    log.apply(GroupChange::Commit { queue: queue(0), offset: QueueOffset(1) }.of(&group(GROUP)));
    assert_eq!(pull(log, 1).0, [0, 1]);
}

#[test]
fn a_user_has_no_more_topics_than_its_quota() {
    let log = &mut upgraded(Log::with_queues(1));
    let (name, secret) = (UserName::new("ann").unwrap(), UserSecret::new("first-secret").unwrap());
    let quota = UserQuota { topics: NonZeroU32::new(1), ..UserQuota::default() };
    log.apply(Command::CreateUser(CreateUser { name: name.clone(), secret, rights: Rights::Admin, quota }));
    let mut create = |text| {
        let create = CreateTopic::new(topic(text), TopicKind::Normal, QueueCount::new(1).unwrap());
        log.apply(Command::CreateTopic(CreateTopic { owner: Some(name.clone()), ..create }))
    };
    assert_eq!([create("a"), create("a")], [true, false].map(|created| Outcome::TopicCreated { created }));
    assert!(matches!(create("b"), Outcome::Refused(Refusal::OverQuota { max: 1, .. })));
    assert!(copy_of(&log.state) == log.state);
    log.assert_replays(0, 1);
}
