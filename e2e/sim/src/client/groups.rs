//! The consumer groups and their subscriptions.

use mainstay_checker::Order;
use mainstay_messaging::{CreateGroup, DeliveryOrder, RetryPolicy, StartPosition, TopicKind, TopicName};

use super::{group, topic_name};

/// Short delays, so that a message can reach its last attempt within a run.
const RETRY_DELAYS_MS: [u64; 3] = [100, 400, 1000];
/// The consumer group that reads all messages of the topics without message groups.
pub(super) const READERS: &str = "readers";
/// The consumer group that reads every topic, with a tag filter.
pub(super) const PAINTERS: &str = "painters";
/// The consumers of all dead-letter queues. Their own messages never become dead letters.
pub(super) const DEAD_LETTER_READERS: Group =
    Group { name: "triage-team", tag: None, order: Order::Concurrent, consumers: 1, max_attempts: u32::MAX };

/// A consumer group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Group {
    pub(crate) name: &'static str,
    /// The tag filter.
    pub(crate) tag: Option<&'static str>,
    pub(crate) order: Order,
    /// Consumers on each topic.
    pub(crate) consumers: usize,
    pub(crate) max_attempts: u32,
}

/// A subscription of a consumer group to a topic.
#[derive(Debug, Clone)]
pub(crate) struct Subscribed {
    pub(crate) topic: String,
    pub(crate) group: Group,
    /// The topic is a dead-letter queue.
    pub(crate) reads_dead_letters: bool,
}

impl Group {
    pub(super) fn command(&self) -> CreateGroup {
        CreateGroup {
            name: group(self.name),
            start: StartPosition::Earliest,
            order: match self.order {
                Order::Concurrent => DeliveryOrder::Concurrent,
                Order::Fifo => DeliveryOrder::Fifo,
            },
            max_attempts: self.max_attempts,
            retry: RetryPolicy::Customized(RETRY_DELAYS_MS.to_vec()),
            owner: None,
            settings: Default::default(),
        }
    }
}

/// The subscriptions to topics of these types, and to the dead-letter queues of their consumer groups.
pub(crate) fn subscriptions(topics: &[TopicKind], max_attempts: u32) -> Vec<Subscribed> {
    let readers = Group { name: READERS, tag: None, order: Order::Concurrent, consumers: 2, max_attempts };
    let orderly = Group { name: "orderly", order: Order::Fifo, ..readers };
    let painters = Group { name: PAINTERS, tag: Some("red"), consumers: 1, ..readers };
    let mut all = Vec::new();
    for (number, kind) in topics.iter().enumerate() {
        let everything = if *kind == TopicKind::Fifo { orderly } else { readers };
        for group in [everything, painters] {
            all.push(Subscribed { topic: topic_name(number), group, reads_dead_letters: false });
        }
    }
    for group_with_dead_letters in groups(&all) {
        let topic = TopicName::dead_letter_queue_of(&group(group_with_dead_letters.name)).to_string();
        all.push(Subscribed { topic, group: DEAD_LETTER_READERS, reads_dead_letters: true });
    }
    all
}

/// The consumer groups of these subscriptions, without duplicates.
pub(crate) fn groups(subscriptions: &[Subscribed]) -> Vec<Group> {
    let mut groups: Vec<Group> = Vec::new();
    for Subscribed { group, .. } in subscriptions {
        if groups.iter().all(|known| known.name != group.name) {
            groups.push(*group);
        }
    }
    groups
}
