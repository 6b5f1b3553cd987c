//! Random changes of the number of queues and of the delivery order, while FIFO messages are sent and consumed.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_messaging::{
    Command, Delivery, DeliveryOrder, MessageKind, Publish, QueueSelection, Receive, Topic, TopicKind,
};
use mainstay_record::RecordId;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::log::{GROUP, INVISIBLE, Log, TOPIC, message, receive, tags};
use crate::snapshot::copy_of;
use crate::updates::{resize, update_group, update_topic, upgraded};

#[derive(Debug, Clone)]
enum Step {
    /// A late message has its queue from before the last change.
    Publish {
        message_group: u8,
        is_wanted: bool,
        is_late: bool,
    },
    Receive {
        max: u32,
    },
    Acknowledge(Index),
    Expire,
    Resize(u32),
    Reorder(DeliveryOrder),
}

fn step() -> impl Strategy<Value = Step> {
    let publish = (0..4u8, prop::bool::weighted(0.8), prop::bool::weighted(0.1));
    prop_oneof![
        12 => publish.prop_map(|(message_group, is_wanted, is_late)| Step::Publish { message_group, is_wanted, is_late }),
        6 => (1..4u32).prop_map(|max| Step::Receive { max }),
        6 => any::<Index>().prop_map(Step::Acknowledge),
        1 => Just(Step::Expire),
        3 => (1..6u32).prop_map(Step::Resize),
        1 => prop::sample::select(&[DeliveryOrder::Fifo, DeliveryOrder::Fifo, DeliveryOrder::Concurrent][..]).prop_map(Step::Reorder),
    ]
}

struct World {
    log: Log,
    before: Topic,
    /// The message group of each message that matches the filter and was never acknowledged.
    unconsumed: BTreeMap<RecordId, u8>,
    delivered: Vec<Delivery>,
    /// Delivered without order. These messages may have overtaken others for good.
    unordered: BTreeSet<RecordId>,
}

impl World {
    fn new() -> Self {
        let mut log = upgraded(Log::with_queues(2));
        update_topic(&mut log, |update| update.kind = Some(TopicKind::Mixed));
        update_group(&mut log, |update| update.order = Some(DeliveryOrder::Fifo));
        let before = log.state.topic(TOPIC).unwrap().clone();
        Self { log, before, unconsumed: BTreeMap::new(), delivered: Vec::new(), unordered: BTreeSet::new() }
    }

    fn run(&mut self, step: &Step) {
        let topic = self.log.state.topic(TOPIC).unwrap().clone();
        match *step {
            Step::Publish { message_group, is_wanted, is_late } => {
                let (record, name) = (self.log.next_record(), message_group.to_string());
                let (_, queue) = if is_late { &self.before } else { &topic }.queue_for(&name, 1);
                let (kind, message_id) = (MessageKind::Fifo { message_group: name }, format!("{record:?}"));
                self.log.apply(Command::Publish(Publish {
                    kind,
                    message_id,
                    ..message(queue.0, is_wanted.then_some("red"))
                }));
                self.unconsumed.extend(is_wanted.then_some((record, message_group)));
            }
            Step::Receive { max } => self.receive(max),
            Step::Acknowledge(index) if !self.delivered.is_empty() => {
                let delivery = self.delivered.remove(index.index(self.delivered.len()));
                self.acknowledge(&delivery);
            }
            Step::Acknowledge(_) => {}
            Step::Expire => self.log.wait(INVISIBLE),
            Step::Resize(queues) => {
                resize(&mut self.log, queues);
                self.before = topic;
            }
            Step::Reorder(order) => drop(update_group(&mut self.log, |update| update.order = Some(order))),
        }
    }

    /// Like the leader, it proposes a receive only if the state expects something of it.
    fn receive(&mut self, max: u32) {
        let (filter, state) = (tags(&["red"]), &self.log.state);
        if !self.log.is_ready(&filter) && state.filtered_out(GROUP, TOPIC, &QueueSelection::All, &filter) == 0
        {
            return;
        }
        let is_ordered = state.group(GROUP).unwrap().order == DeliveryOrder::Fifo;
        let mut together = BTreeSet::new();
        for delivery in self.log.receive(Receive { filter, ..receive(max) }) {
            if !is_ordered {
                self.unordered.insert(delivery.record);
            }
            let message_group = self.unconsumed.get(&delivery.record);
            let mut earlier =
                self.unconsumed.range(..delivery.record).filter(|(_, of)| Some(*of) == message_group);
            let overtaken = earlier.find(|(record, _)| !together.contains(*record));
            assert!(
                overtaken.is_none() || self.unordered.contains(&delivery.record),
                "{delivery:?} before {overtaken:?}"
            );
            together.insert(delivery.record);
            self.delivered.push(delivery);
        }
    }

    fn acknowledge(&mut self, delivery: &Delivery) {
        if self.log.ack(delivery.handle).is_ok() {
            self.unconsumed.remove(&delivery.record);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(512))]

    #[test]
    fn message_groups_stay_in_order_and_nothing_is_lost(steps in prop::collection::vec(step(), 0..120)) {
        let mut world = World::new();
        for step in &steps {
            world.run(step);
            prop_assert!(copy_of(&world.log.state) == world.log.state, "after {step:?}");
        }
        world.log.wait(INVISIBLE);
        world.delivered.clear();
        for _ in 0..2 * steps.len() {
            world.receive(3);
            std::mem::take(&mut world.delivered).iter().for_each(|delivery| world.acknowledge(delivery));
        }
        prop_assert_eq!(&world.unconsumed, &BTreeMap::new());
        prop_assert!(!world.log.is_ready(&tags(&["red"])), "the leader would propose receives for ever");
        world.log.assert_replays(0, 1);
    }
}
