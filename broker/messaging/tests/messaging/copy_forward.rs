//! Copying messages forward is invisible to clients, and the old records are no longer needed.

use mainstay_messaging::{
    Ack, Command, CopyForward, CreateTopic, Decision, DeleteTopic, EndTransaction, GroupName, KeptMessage,
    MessageKind, Outcome, Publish, PublishTarget, QueueCount, RaiseFeatures, Recall, Receive, ReleaseDue,
    StartPosition, TopicKind, Trim,
};
use mainstay_messaging::{Delivery, FeatureLevel};
use mainstay_record::{LogIndex, RecordId};
use proptest::collection::vec;
use proptest::prelude::*;

use crate::log::{GROUP, Log, TOPIC, create_group, group, message, receive, topic};

fn mixed_topic() -> Command {
    let queues = QueueCount::new(2).unwrap();
    Command::CreateTopic(CreateTopic::new(topic(TOPIC), TopicKind::Mixed, queues))
}

fn mixed_log() -> Log {
    let mut log = Log::empty(0, 1);
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::LATEST }));
    log.apply(mixed_topic());
    log.apply(create_group(GROUP, StartPosition::Earliest));
    log
}

/// The copy that the leader would write.
fn copy_of(log: &Log, KeptMessage { record, places }: KeptMessage) -> CopyForward {
    let (_, at, bytes, _) = log.records().iter().find(|(other, ..)| *other == record).unwrap();
    match Command::decode(bytes).unwrap() {
        Command::Publish(message) => {
            CopyForward { first: record, from: record, stored_at: *at, places, message }
        }
        Command::CopyForward(copy) => CopyForward { from: record, places, ..*copy },
        other => panic!("{other:?}"),
    }
}

fn copy_all(log: &mut Log) -> usize {
    let kept = log.state.kept_through(LogIndex(u64::MAX), usize::MAX);
    let count = kept.len();
    for one in kept {
        let places = one.places.len() as u32;
        let copy = copy_of(log, one);
        assert_eq!(log.apply(Command::CopyForward(Box::new(copy))), Outcome::CopiedForward { places });
    }
    count
}

#[test]
fn copied_messages_do_not_need_the_old_log() {
    let mut log = mixed_log();
    log.publish_to([0, 1, 0]);
    let kinds = [
        MessageKind::Delay { deliver_at: log.now.plus_millis(50) },
        MessageKind::Transaction { check_after_ms: None },
    ];
    for kind in kinds {
        let message_id = format!("{kind:?}");
        log.apply(Command::Publish(Publish { kind, message_id, ..message(0, None) }));
    }
    for _ in 0..3 {
        let next = log.next_record().index;
        assert_eq!(copy_all(&mut log), 5);
        assert!(log.state.first_needed() >= Some(next), "{:?} < {next:?}", log.state.first_needed());
        assert!(log.state.unconsumed_from() >= Some(next));
    }
    assert_eq!(log.take(receive(10)), [(0, 0, 1), (0, 1, 1), (1, 0, 1)]);
    log.assert_replays(0, 1);
}

#[test]
fn copies_of_deleted_messages_have_no_effect() {
    let mut log = mixed_log();
    log.publish_to([0, 0]);
    let kept = log.state.kept_through(LogIndex(u64::MAX), usize::MAX);
    let copies: Vec<_> = kept.into_iter().map(|one| copy_of(&log, one)).collect();
    log.apply(Command::DeleteTopic(DeleteTopic { name: topic(TOPIC) }));
    log.apply(mixed_topic());
    log.publish_to([0, 0]);
    let before = log.state.clone();
    for copy in copies {
        let outcome = log.apply(Command::CopyForward(Box::new(copy)));
        assert_eq!(outcome, Outcome::CopiedForward { places: 0 });
    }
    assert_eq!(log.state, before);
}

#[test]
fn only_messages_that_all_groups_have_consumed_are_trimmed() {
    let mut log = mixed_log();
    log.apply(create_group("slow", StartPosition::Earliest));
    log.publish_to([0; 6]);
    let trim = |log: &mut Log| {
        let trims = log.state.trims_consumed(LogIndex(u64::MAX));
        let outcome = log.apply(Command::TrimConsumed(Trim { through: LogIndex(u64::MAX) }));
        let Outcome::Trimmed { messages } = outcome else { panic!("{outcome:?}") };
        assert_eq!(trims, messages > 0);
        messages
    };
    assert_eq!(trim(&mut log), 0, "no group has read them");
    let ack = |log: &mut Log, name: &str, deliveries: &[Delivery]| {
        let handles = deliveries.iter().map(|delivery| delivery.handle).collect();
        log.apply(Command::Ack(Ack { group: group(name), topic: topic(TOPIC), handles, by: String::new() }));
    };
    let fast = log.receive(receive(5));
    let slow = log.receive(Receive { group: group("slow"), ..receive(3) });
    ack(&mut log, GROUP, &fast);
    assert_eq!(trim(&mut log), 0);
    ack(&mut log, "slow", &slow[1..]);
    assert_eq!(trim(&mut log), 0, "the first is not acknowledged");
    ack(&mut log, "slow", &slow[..1]);
    assert_eq!(trim(&mut log), 3);
    assert_eq!(log.take(Receive { group: group("slow"), ..receive(9) }), [(0, 3, 1), (0, 4, 1), (0, 5, 1)]);
}

#[test]
fn a_copied_half_message_keeps_its_transaction_id() {
    let mut log = mixed_log();
    let kind = MessageKind::Transaction { check_after_ms: Some(1000) };
    let outcome = log.apply(Command::Publish(Publish { kind, ..message(0, None) }));
    let Outcome::Published { target: PublishTarget::Half(transaction), .. } = outcome else {
        panic!("{outcome:?}")
    };
    copy_all(&mut log);
    log.wait(10_000);
    let due = log.state.due_checks(log.now, 9);
    assert_eq!(due.iter().map(|half| half.transaction).collect::<Vec<_>>(), [transaction]);
    assert!(due[0].record > transaction.record(), "the record is that of the copy");
    let end = || {
        let (topic, decision) = (topic(TOPIC), Decision::Commit);
        Command::EndTransaction(EndTransaction { topic, transaction, decision, by: String::new() })
    };
    let first = log.apply(end());
    assert!(matches!(first, Outcome::TransactionEnded(Ok(_))), "{first:?}");
    assert_eq!(log.apply(end()), first, "repeated decisions have the same outcome");
}

#[derive(Debug, Clone)]
enum Step {
    Publish {
        queue: u32,
        kind: usize,
        tag: bool,
    },
    Receive(u32),
    /// Acknowledges one of the received messages.
    Ack(prop::sample::Index),
    End(prop::sample::Index, Decision),
    Recall(prop::sample::Index),
    ReleaseDue,
    Wait(u64),
    Copy(prop::sample::Index),
    Restart,
}

fn step() -> impl Strategy<Value = Step> {
    let decision = prop::sample::select(vec![Decision::Commit, Decision::Rollback]);
    prop_oneof![
        4 => (0..2u32, 0..3usize, any::<bool>()).prop_map(|(queue, kind, tag)| Step::Publish { queue, kind, tag }),
        2 => (1..4u32).prop_map(Step::Receive),
        2 => any::<prop::sample::Index>().prop_map(Step::Ack),
        1 => (any::<prop::sample::Index>(), decision).prop_map(|(at, decision)| Step::End(at, decision)),
        1 => any::<prop::sample::Index>().prop_map(Step::Recall),
        2 => Just(Step::ReleaseDue),
        1 => (1..500u64).prop_map(Step::Wait),
        4 => any::<prop::sample::Index>().prop_map(Step::Copy),
        1 => Just(Step::Restart),
    ]
}

/// Two logs with the same commands. Only the first one contains copies.
struct Pair {
    copied: Log,
    plain: Log,
    targets: Vec<PublishTarget>,
    deliveries: Vec<Delivery>,
}

impl Pair {
    fn apply(&mut self, command: Command) -> Outcome {
        let (copied, plain) = (self.copied.apply(command.clone()), self.plain.apply(command));
        match (&copied, &plain) {
            (Outcome::Received { deliveries: ours, .. }, Outcome::Received { deliveries: theirs, .. }) => {
                assert_eq!(ours.len(), theirs.len());
                for (ours, theirs) in ours.iter().zip(theirs) {
                    let (id, first) = self.read(ours.record);
                    assert_eq!((id, first), (self.plain_id(theirs.record), theirs.record));
                    assert_eq!(Delivery { record: theirs.record, ..*ours }, *theirs);
                }
            }
            (Outcome::Recalled(Ok(ours)), Outcome::Recalled(Ok(theirs))) => {
                assert_eq!(self.read(*ours), (self.plain_id(*theirs), *theirs));
            }
            (copied, plain) => assert_eq!(copied, plain),
        }
        copied
    }

    /// The message id and the original record of a delivered or recalled message.
    fn read(&self, record: RecordId) -> (String, RecordId) {
        let copy = copy_of(&self.copied, KeptMessage { record, places: Vec::new() });
        (copy.message.message_id, copy.first)
    }

    fn plain_id(&self, record: RecordId) -> String {
        copy_of(&self.plain, KeptMessage { record, places: Vec::new() }).message.message_id
    }

    fn go(&mut self, step: &Step) {
        let by = String::new;
        match step {
            Step::Publish { queue, kind, tag } => {
                let message_id = format!("{:?}", self.copied.next_record());
                let kind = match kind {
                    0 => MessageKind::Normal,
                    // Messages that are due together may change their order after a copy, so each has its own time.
                    1 => {
                        let millis = 200 + 500 * self.targets.len() as u64;
                        MessageKind::Delay { deliver_at: self.copied.now.plus_millis(millis) }
                    }
                    _ => MessageKind::Transaction { check_after_ms: None },
                };
                let publish = Publish { kind, message_id, ..message(*queue, tag.then_some("t")) };
                match self.apply(Command::Publish(publish)) {
                    Outcome::Published { target, .. } => self.targets.push(target),
                    other => panic!("{other:?}"),
                }
            }
            Step::Receive(max) => match self.apply(Command::Receive(receive(*max))) {
                Outcome::Received { deliveries, .. } => self.deliveries.extend(deliveries),
                other => panic!("{other:?}"),
            },
            Step::Ack(at) if !self.deliveries.is_empty() => {
                let handles = vec![at.get(&self.deliveries).handle];
                let group = GroupName::new(GROUP).unwrap();
                self.apply(Command::Ack(Ack { group, topic: topic(TOPIC), handles, by: by() }));
            }
            Step::End(at, decision) if !self.targets.is_empty() => {
                let PublishTarget::Half(transaction) = *at.get(&self.targets) else { return };
                let (topic, decision) = (topic(TOPIC), *decision);
                self.apply(Command::EndTransaction(EndTransaction {
                    topic,
                    transaction,
                    decision,
                    by: by(),
                }));
            }
            Step::Recall(at) if !self.targets.is_empty() => {
                let PublishTarget::Delayed(handle) = *at.get(&self.targets) else { return };
                self.apply(Command::Recall(Recall { topic: topic(TOPIC), handle, by: by() }));
            }
            Step::ReleaseDue => {
                drop(self.apply(Command::ReleaseDue(ReleaseDue { max: 2, time_of_day: None })))
            }
            Step::Wait(millis) => {
                self.copied.wait(*millis);
                self.plain.wait(*millis);
            }
            Step::Copy(at) => {
                let kept = self.copied.state.kept_through(LogIndex(u64::MAX), usize::MAX);
                if kept.is_empty() {
                    return;
                }
                let copy = copy_of(&self.copied, at.get(&kept).clone());
                self.copied.apply(Command::CopyForward(Box::new(copy)));
                // Replaces the copy, so that later records have the same ids in both logs.
                self.plain.apply(Command::Trim(Trim { through: LogIndex(0) }));
            }
            Step::Restart => {
                let restored = crate::snapshot::copy_of(&self.copied.state);
                assert_eq!(restored, self.copied.state);
                self.copied.state = restored;
            }
            Step::Ack(_) | Step::End(..) | Step::Recall(_) => {}
        }
    }
}

proptest! {
    #[test]
    fn clients_do_not_notice_copies(steps in vec(step(), 1..80)) {
        let (copied, plain) = (mixed_log(), mixed_log());
        let mut pair = Pair { copied, plain, targets: Vec::new(), deliveries: Vec::new() };
        steps.iter().for_each(|step| pair.go(step));
        pair.copied.assert_replays(0, 1);
    }
}
