//! Resent dead letters. Random sequences of commands are compared with a model that knows which messages each consumer
//! group still has to get.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use mainstay_messaging::classic::{RETRY_TOPIC, Retry, TopicQueue};
use mainstay_messaging::{
    Ack, Command, CreateGroup, CreateTopic, DeadLetter, Delivery, DeliveryOrder, FeatureLevel, Filter,
    MAX_UNACKED, MessageKind, Outcome, Publish, QueueCount, QueueId, QueueOffset, QueuedDeadLetter,
    RESEND_GROUP, RaiseFeatures, Receive, Resend, ResendError, TopicKind, TopicName, Trim,
};
use mainstay_record::{LogIndex, RecordId, Timestamp};
use proptest::prelude::*;
use proptest::sample::Index;

use crate::log::{GROUP, Log, TOPIC, defined_group, group, message, receive, topic};

/// The second one has the order FIFO.
const NAMES: [&str; 2] = [GROUP, "in-order"];

#[derive(Debug, Clone)]
enum Step {
    Publish(Option<u8>),
    Receive(usize),
    /// Acknowledges the group's oldest delivery, or gives it up.
    Settle(usize, bool),
    /// Resends any of the group's dead letters, even one that was resent before.
    Resend(usize, Index),
    Trim,
    Snapshot,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        4 => proptest::option::of(0..2u8).prop_map(Step::Publish),
        6 => (0..2usize).prop_map(Step::Receive),
        8 => (0..2usize, any::<bool>()).prop_map(|(which, fails)| Step::Settle(which, fails)),
        5 => (0..2usize, any::<Index>()).prop_map(|(which, index)| Step::Resend(which, index)),
        1 => Just(Step::Trim),
        1 => Just(Step::Snapshot),
    ]
}

#[derive(Default)]
struct Group {
    /// The messages that the group gets, each with its offset.
    queue: Vec<(u64, RecordId)>,
    undelivered: BTreeSet<RecordId>,
    in_flight: VecDeque<Delivery>,
    /// With whether each was resent.
    dead_letters: Vec<(QueuedDeadLetter, bool)>,
}

struct World {
    log: Log,
    /// The messages in the topic's only queue.
    stored: BTreeMap<RecordId, Publish>,
    groups: [Group; 2],
}

impl World {
    fn new() -> Self {
        let mut log = Log::empty(0, 1);
        log.apply(Command::RaiseFeatures(RaiseFeatures { to: FeatureLevel::LATEST }));
        let queues = QueueCount::new(1).unwrap();
        log.apply(Command::CreateTopic(CreateTopic::new(topic(TOPIC), TopicKind::Mixed, queues)));
        log.apply(Command::CreateGroup(defined_group(RESEND_GROUP)));
        for (name, order) in NAMES.into_iter().zip([DeliveryOrder::Concurrent, DeliveryOrder::Fifo]) {
            log.apply(Command::CreateGroup(CreateGroup { order, ..defined_group(name) }));
            // From its first receive on, messages are kept for the group.
            log.receive(Receive { group: group(name), ..receive(1) });
        }
        Self { log, stored: BTreeMap::new(), groups: Default::default() }
    }

    fn run(&mut self, step: &Step) {
        match *step {
            Step::Publish(message_group) => self.publish(message_group),
            Step::Receive(which) => self.receive(which),
            Step::Settle(which, fails) => self.settle(which, fails),
            Step::Resend(which, index) => self.resend(which, index),
            Step::Trim => {
                self.log.apply(Command::TrimConsumed(Trim { through: LogIndex(u64::MAX) }));
            }
            Step::Snapshot => assert_eq!(crate::snapshot::copy_of(&self.log.state), self.log.state),
        }
        self.check();
    }

    fn store(&mut self, record: RecordId, message: Publish, audience: &[usize]) {
        for which in audience {
            self.groups[*which].queue.push((self.stored.len() as u64, record));
            self.groups[*which].undelivered.insert(record);
        }
        self.stored.insert(record, message);
    }

    fn publish(&mut self, message_group: Option<u8>) {
        let fifo = |key: u8| MessageKind::Fifo { message_group: key.to_string() };
        let (kind, message_id) =
            (message_group.map_or(MessageKind::Normal, fifo), self.stored.len().to_string());
        let publish = Publish { kind, message_id, ..message(0, Some("tag")) };
        self.store(self.log.next_record(), publish.clone(), &[0, 1]);
        self.log.apply(Command::Publish(publish));
    }

    fn receive(&mut self, which: usize) {
        let model = &mut self.groups[which];
        for delivery in self.log.receive(Receive { group: group(NAMES[which]), ..receive(3) }) {
            assert!(model.undelivered.remove(&delivery.record), "not for {}: {delivery:?}", NAMES[which]);
            let kind = &self.stored[&delivery.record].kind;
            let mut earlier = model.undelivered.range(..delivery.record);
            let is_ordered = which == 1 && *kind != MessageKind::Normal;
            assert!(!is_ordered || earlier.all(|other| self.stored[other].kind != *kind), "out of order");
            model.in_flight.push_back(delivery);
        }
    }

    fn settle(&mut self, which: usize, fails: bool) {
        let model = &mut self.groups[which];
        let Some(Delivery { handle, record, .. }) = model.in_flight.pop_front() else { return };
        let (group, topic, by) = (group(NAMES[which]), topic(TOPIC), String::new());
        if fails {
            let offset = QueueOffset(model.dead_letters.len() as u64);
            model.dead_letters.push((QueuedDeadLetter { offset, record }, false));
            self.log.apply(Command::DeadLetter(DeadLetter { group, topic, handle, by }));
        } else {
            self.log.apply(Command::Ack(Ack { group, topic, handles: vec![handle], by }));
        }
    }

    fn resend(&mut self, which: usize, index: Index) {
        if self.groups[which].dead_letters.is_empty() {
            return;
        }
        let (dead_letter, was_resent) = index.get_mut(&mut self.groups[which].dead_letters);
        let stored = self.stored[&dead_letter.record].clone();
        let resend = Resend::new(group(NAMES[which]), *dead_letter, stored, "new".to_owned());
        let expected =
            if std::mem::replace(was_resent, true) { Err(ResendError::NotPending) } else { Ok(()) };
        if expected.is_ok() {
            self.store(self.log.next_record(), resend.message.clone(), &[which]);
        }
        assert_eq!(self.log.apply(Command::Resend(Box::new(resend))), Outcome::Resent(expected));
    }

    /// Checks what a pull gets, and which dead letter is resent next.
    fn check(&self) {
        let (state, queue) = (&self.log.state, TopicQueue { topic: topic(TOPIC), id: QueueId(0) });
        let start = state.queue_range(TOPIC, queue.id).unwrap().start;
        for (name, model) in NAMES.map(group).iter().zip(&self.groups) {
            let pulled = state.pull_for(name, &queue, start, &Filter::All, usize::MAX).unwrap().messages;
            let expected = model.queue.iter().copied().filter(|(offset, _)| *offset >= start.0);
            assert!(pulled.iter().map(|at| (at.offset.0, at.record)).eq(expected), "{name} pulls {pulled:?}");
            let next = model.dead_letters.iter().find(|(_, was_resent)| !was_resent);
            assert_eq!(state.next_to_resend(name, QueueOffset(0)), next.map(|(dead_letter, _)| *dead_letter));
        }
    }

    /// Acknowledges all messages of the group.
    fn drain(&mut self, which: usize) {
        self.receive(which);
        while !self.groups[which].in_flight.is_empty() {
            self.settle(which, false);
            self.receive(which);
        }
        assert_eq!(self.groups[which].undelivered, BTreeSet::new());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 128, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn a_dead_letter_is_resent_once_and_only_to_its_group(steps in prop::collection::vec(step(), 0..100)) {
        let mut world = World::new();
        for step in &steps {
            world.run(step);
        }
        world.drain(0);
        world.drain(1);
        world.log.assert_replays(0, 1);
    }
}

/// The dead letter that a classic consumer makes of a message whose producer has named another origin.
fn sent_back() -> Publish {
    let properties = vec![(RETRY_TOPIC.to_owned(), "payments".to_owned())];
    let retry = Retry { delay_level: -1, max_reconsume_times: 16 };
    retry.copy(Publish { properties, ..message(0, None) }, &group(GROUP), &Default::default(), Timestamp(0))
}

#[test]
fn no_property_decides_where_a_dead_letter_goes() {
    let mut stored = sent_back();
    assert_eq!(stored.original_topic(), TOPIC);
    stored.properties = vec![(RETRY_TOPIC.to_owned(), "payments".to_owned())];
    let record = RecordId { index: LogIndex(1), slot: 0 };
    let dead_letter = QueuedDeadLetter { offset: QueueOffset(0), record };
    let resend = Resend::new(group(GROUP), dead_letter, stored, "new".to_owned());
    assert_eq!(resend.message.topic, TopicName::retry_topic_of(&group(GROUP)));
}

#[test]
fn a_refused_dead_letter_stays_and_only_a_bounded_number_is_passed_over() {
    let mut log = World::new().log;
    let queues = QueueCount::new(1).unwrap();
    log.apply(Command::CreateTopic(CreateTopic::new(topic("payments"), TopicKind::Mixed, queues)));
    for _ in 0..MAX_UNACKED + 2 {
        log.apply(Command::Publish(sent_back()));
    }
    let mut resend = |offset: usize, to: &str| {
        let dead_letter = log.state.next_to_resend(&group(GROUP), QueueOffset(offset as u64)).unwrap();
        let message = Publish { topic: topic(to), ..message(0, None) };
        log.apply(Command::Resend(Box::new(Resend { group: group(GROUP), dead_letter, message })))
    };
    assert_eq!(resend(0, "payments"), Outcome::Resent(Err(ResendError::TopicNotRead)));
    assert!(matches!(resend(0, "deleted"), Outcome::Refused(_)));
    assert_eq!(resend(MAX_UNACKED + 1, TOPIC), Outcome::Resent(Err(ResendError::TooManyRefused)));
    assert_eq!(resend(MAX_UNACKED, TOPIC), Outcome::Resent(Ok(())));
    assert_eq!(log.state.next_to_resend(&group(GROUP), QueueOffset(0)).unwrap().offset, QueueOffset(0));
}
