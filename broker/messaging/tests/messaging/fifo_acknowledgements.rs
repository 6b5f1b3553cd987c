//! Acknowledgements out of order within a message group. They take effect only after all earlier messages are settled.

use mainstay_messaging::{
    Command, CreateGroup, CreateTopic, Delivery, DeliveryOrder, FeatureLevel, MessageKind, Outcome, Publish,
    QueueCount, RaiseFeatures, ReceiptHandle, TopicKind,
};
use mainstay_record::Timestamp;
use proptest::prelude::*;

use crate::log::{GROUP, INVISIBLE, Log, TOPIC, defined_group, message, receive, topic};

fn log_with(messages: usize, max_attempts: u32) -> Log {
    let mut log = Log::empty(0, 1);
    let queues = QueueCount::new(1).unwrap();
    log.apply(Command::CreateTopic(CreateTopic::new(topic(TOPIC), TopicKind::Fifo, queues)));
    let create = CreateGroup { order: DeliveryOrder::Fifo, max_attempts, ..defined_group(GROUP) };
    log.apply(Command::CreateGroup(create));
    let raise = Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::LATEST });
    assert_eq!(log.apply(raise.clone()), Outcome::FeaturesRaised { raised: true });
    assert_eq!(log.apply(raise), Outcome::FeaturesRaised { raised: false });
    for number in 0..messages {
        let kind = MessageKind::Fifo { message_group: "a".to_owned() };
        log.apply(Command::Publish(Publish { kind, message_id: number.to_string(), ..message(0, None) }));
    }
    log
}

fn offsets(deliveries: &[Delivery]) -> Vec<u64> {
    deliveries.iter().map(|delivery| delivery.offset.0).collect()
}

#[test]
fn acknowledged_messages_after_a_failed_one_are_redelivered_with_it() {
    let mut log = log_with(9, 16);
    for _ in 0..2 {
        let batch = log.receive(receive(3));
        assert_eq!(offsets(&batch), [0, 1, 2]);
        for behind in &batch[1..] {
            log.ack(behind.handle).unwrap();
            log.ack(behind.handle).expect("a repeated acknowledgement succeeds");
        }
        log.wait(INVISIBLE);
    }
    let batch = log.receive(receive(9));
    assert_eq!(offsets(&batch), [0, 1, 2], "later messages wait");
    for delivery in batch.iter().rev() {
        log.ack(delivery.handle).unwrap();
    }
    assert_eq!(offsets(&log.receive(receive(9))), [3, 4, 5, 6, 7, 8]);
    let restored = crate::snapshot::copy_of(&log.state);
    assert_eq!(restored, log.state);
    log.assert_replays(0, 1);
}

#[test]
fn a_message_group_continues_after_its_failed_message_is_a_dead_letter() {
    let mut log = log_with(4, 1);
    let batch = log.receive(receive(3));
    batch[1..].iter().for_each(|behind| log.ack(behind.handle).unwrap());
    log.wait(INVISIBLE);
    assert_eq!(offsets(&log.receive(receive(9))), [3], "the others were acknowledged");
}

/// The messages that the consumer group should receive next.
#[derive(Debug, Default)]
struct Expected {
    /// The first unsettled message.
    head: usize,
    /// Delivered, unsettled messages: their expiry, whether they are acknowledged, and their handles.
    held: Vec<(Timestamp, bool, ReceiptHandle)>,
}

impl Expected {
    fn receive(&mut self, now: Timestamp, max: usize, messages: usize) -> Vec<u64> {
        if self.held.iter().any(|(until, acknowledged, _)| !acknowledged && *until > now) {
            return Vec::new();
        }
        let end = if self.held.is_empty() { messages } else { self.head + self.held.len() };
        (self.head..end).take(max).map(|offset| offset as u64).collect()
    }

    fn received(&mut self, now: Timestamp, deliveries: &[Delivery]) {
        if deliveries.is_empty() {
            return;
        }
        let until = now.plus_millis(INVISIBLE);
        let behind = self.held.split_off(deliveries.len().min(self.held.len()));
        self.held = deliveries.iter().map(|delivery| (until, false, delivery.handle)).collect();
        self.held.extend(behind.into_iter().map(|(_, _, handle)| (now, false, handle)));
    }

    fn acknowledge(&mut self, at: usize, now: Timestamp) -> bool {
        let Some((until, acknowledged, _)) = self.held.get_mut(at) else { return false };
        let takes = *acknowledged || *until > now;
        *acknowledged = takes;
        while self.held.first().is_some_and(|(_, acknowledged, _)| *acknowledged) {
            self.held.remove(0);
            self.head += 1;
        }
        takes
    }
}

proptest! {
    #[test]
    fn a_message_group_continues_only_after_all_earlier_acknowledgements(
        steps in prop::collection::vec((0..3u8, 0..5usize), 1..80)
    ) {
        const MESSAGES: usize = 12;
        let mut log = log_with(MESSAGES, u32::MAX);
        let mut expected = Expected::default();
        for (step, number) in steps {
            match step {
                0 => {
                    let owed = expected.receive(log.now, number + 1, MESSAGES);
                    let got = log.receive(receive(number as u32 + 1));
                    prop_assert_eq!(offsets(&got), owed);
                    expected.received(log.now, &got);
                }
                1 => {
                    if let Some((_, _, handle)) = expected.held.get(number).copied() {
                        let taken = log.ack(handle).is_ok();
                        prop_assert_eq!(taken, expected.acknowledge(number, log.now));
                    }
                }
                _ => log.wait(INVISIBLE / 2),
            }
        }
        log.assert_replays(0, 1);
    }
}
