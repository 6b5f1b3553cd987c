//! Where consumers that pull begin, and what becomes of their offsets after a deletion, a failover or a reset.

use mainstay_messaging::classic::{GroupChange, Member, MessageModel, TopicQueue};
use mainstay_messaging::{
    Command, CreateTopic, DeleteTopic, FeatureLevel, OffsetBounds, QueueCount, QueueId, QueueOffset,
    RaiseFeatures, RaiseVersion, Readers, ResetGroup, ResetTo, StartPosition, TopicKind, TopicName, Verdict,
};

use crate::log::{GROUP, Log, TOPIC, create_group, create_topic, group, topic};
use crate::snapshot::copy_of;

pub(crate) fn queue() -> TopicQueue {
    TopicQueue { topic: topic(TOPIC), id: QueueId(0) }
}

/// A log at this level, with one queue and one member.
pub(crate) fn joined(level: FeatureLevel, model: MessageModel) -> Log {
    let mut log = Log::with_queues(1);
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: level }));
    let member = Member { model, subscriptions: [].into(), description: String::new() };
    log.apply(GroupChange::Join { client: "a".to_owned(), member }.of(&group(GROUP)));
    log
}

pub(crate) fn bounds(log: &Log) -> OffsetBounds {
    log.state.offset_bounds(Some(GROUP), &queue(), log.now).unwrap()
}

pub(crate) fn commit(log: &mut Log, offset: QueueOffset) {
    log.apply(GroupChange::Commit { queue: queue(), offset }.of(&group(GROUP)));
}

pub(crate) fn create_again(log: &mut Log) {
    log.apply(Command::DeleteTopic(DeleteTopic { name: topic(TOPIC) }));
    log.apply(create_topic(1));
}

/// What a leader that knows no reader says to a pull.
fn verdict(log: &Log, from: u64) -> Verdict {
    Readers::default().pull(&"a", &bounds(log), QueueOffset(from), None)
}

fn assert_survives(log: &Log) {
    assert!(copy_of(&log.state) == log.state);
    log.assert_replays(0, 1);
}

#[test]
fn a_new_group_begins_at_its_start_position_also_in_an_empty_queue() {
    let log = &mut joined(FeatureLevel::EDGES, MessageModel::Clustering);
    assert_eq!(log.state.assumed_offset(GROUP, &queue()), Some(QueueOffset(0)));
    log.publish_to([0; 3]);
    log.apply(create_group("late", StartPosition::Latest));
    log.publish_to([0; 2]);
    let starts = |log: &Log| [GROUP, "late"].map(|name| log.state.assumed_offset(name, &queue()).unwrap().0);
    assert_eq!(starts(log), [0, 3]);
    create_again(log);
    log.publish_to([0]);
    assert_eq!(starts(log), [5, 5]);
}

#[test]
fn a_topic_that_is_created_again_continues_its_offsets_except_in_old_logs() {
    for (level, first) in [(FeatureLevel::CLASSIC, 0), (FeatureLevel::EDGES, 3)] {
        let log = &mut joined(level, MessageModel::Clustering);
        log.publish_to([0; 3]);
        create_again(log);
        create_again(log);
        assert_survives(log);
        assert_eq!(log.publish(0, None), first);
    }
}

#[test]
fn the_offsets_of_deleted_topics_are_counted_bounded_and_not_used_again() {
    let log = &mut joined(FeatureLevel::EDGES, MessageModel::Clustering);
    log.publish_to([0]);
    log.apply(Command::DeleteTopic(DeleteTopic { name: topic(TOPIC) }));
    let use_and_delete = |numbers: std::ops::Range<u32>| {
        for name in numbers.map(|number| topic(&format!("t{number}"))) {
            let (kind, queues) = (TopicKind::Normal, QueueCount::new(1).unwrap());
            log.apply(Command::CreateTopic(CreateTopic::new(name.clone(), kind, queues)));
            let mut message = crate::log::message(0, None);
            (message.topic, message.message_id) = (name.clone(), String::new());
            log.apply(Command::Publish(message));
            log.apply(Command::DeleteTopic(DeleteTopic { name }));
        }
        log.state.memory()
    };
    let [few, full, later] = [0..10, 10..4100, 4100..4110].map(use_and_delete);
    assert!(few < full && later <= full, "{few} {full} {later}");
    log.apply(create_topic(1));
    assert!(log.publish(0, None) > 0);
    assert!(copy_of(&log.state) == log.state);
}

#[test]
fn a_seam_concerns_a_group_until_it_has_committed_past_it_and_ten_minutes_have_passed() {
    let log = &mut joined(FeatureLevel::EDGES, MessageModel::Clustering);
    log.publish_to([0; 3]);
    commit(log, QueueOffset(2));
    log.apply(Command::RaiseVersion(RaiseVersion { epoch: 2 }));
    log.publish_to([0; 5]);
    assert_survives(log);
    log.wait(600_000);
    assert_eq!([3, 4].map(|from| verdict(log, from)), [Verdict::Valid, Verdict::Restart(QueueOffset(2))]);
    commit(log, QueueOffset(5));
    assert_eq!(verdict(log, 7), Verdict::Valid);

    log.apply(Command::RaiseVersion(RaiseVersion { epoch: 3 }));
    log.publish_to([0; 5]);
    commit(log, QueueOffset(9));
    assert_eq!([9, 10].map(|from| verdict(log, from)), [Verdict::Valid, Verdict::Restart(QueueOffset(9))]);
}

#[test]
fn a_reset_holds_until_a_consumer_has_followed_it() {
    let committed = |log: &Log| log.state.committed_offset(GROUP, &queue()).unwrap();
    for (to, target) in [(ResetTo::Earliest, QueueOffset(0)), (ResetTo::Latest, QueueOffset(5))] {
        let log = &mut joined(FeatureLevel::EDGES, MessageModel::Clustering);
        let (own, resume) = (QueueOffset(3), |offset| GroupChange::Resume { queue: queue(), offset });
        log.publish_to([0; 5]);
        commit(log, own);
        log.apply(Command::ResetGroup(ResetGroup { group: group(GROUP), topic: topic(TOPIC), to }));
        log.apply(resume(own).of(&group(GROUP)));
        commit(log, own);
        assert_eq!((committed(log), verdict(log, own.0)), (target, Verdict::Reset(target)));
        let with_old_commit = Readers::default().pull(&"a", &bounds(log), target, Some(own));
        assert_eq!((with_old_commit, verdict(log, target.0)), (Verdict::Reset(target), Verdict::Resumes));
        assert_survives(log);

        log.apply(resume(target).of(&group(GROUP)));
        log.publish_to([0]);
        commit(log, QueueOffset(6));
        assert_eq!((committed(log), verdict(log, 6)), (QueueOffset(6), Verdict::Valid));
    }
}

#[test]
fn a_consumer_that_has_followed_a_reset_cannot_undo_it_with_its_old_offset() {
    for (to, target) in [(ResetTo::Earliest, QueueOffset(0)), (ResetTo::Latest, QueueOffset(5))] {
        let (log, mut readers) =
            (&mut joined(FeatureLevel::EDGES, MessageModel::Clustering), Readers::default());
        log.publish_to([0; 5]);
        log.apply(Command::ResetGroup(ResetGroup { group: group(GROUP), topic: topic(TOPIC), to }));
        assert_eq!(readers.pull(&"a", &bounds(log), target, None), Verdict::Resumes);
        log.apply(GroupChange::Resume { queue: queue(), offset: target }.of(&group(GROUP)));
        log.publish_to([0]);
        let next = QueueOffset(target.0 + 1);
        readers.advance(&"a", &bounds(log), next);
        let commits = [QueueOffset(3), next].map(|offset| readers.may_commit(&"a", &bounds(log), offset));
        assert_eq!(commits, [false, true], "{to:?}");
    }
}

#[test]
fn a_message_that_is_given_up_becomes_a_dead_letter_and_a_dead_letter_stays_one() {
    let log = &mut joined(FeatureLevel::EDGES, MessageModel::Clustering);
    log.publish_to([0]);
    let dead_letters = TopicQueue { topic: TopicName::dead_letter_queue_of(&group(GROUP)), id: QueueId(0) };
    for (queue, offset) in [(queue(), 0), (queue(), 1), (dead_letters, 0)] {
        log.apply(GroupChange::GiveUp { queue, offset: QueueOffset(offset) }.of(&group(GROUP)));
        assert_eq!(log.state.unconsumed_dead_letters(&group(GROUP)), 1);
    }
    assert_survives(log);
}
