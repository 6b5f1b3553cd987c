//! How far each consumer group is behind in each topic that it reads. Nothing here changes the state.

use mainstay_record::Timestamp;

use crate::consumers::cursor::Cursor;
use crate::queues::index::QueueIndex;
use crate::state::State;
use crate::types::names::{GroupName, TopicName};

/// The backlog of one consumer group in all queues that a topic has in this broker group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Lag {
    /// Messages that were not delivered yet. A filter may still skip some of them.
    pub messages: u64,
    /// Messages that were delivered but not acknowledged. That includes those that wait for a retry.
    pub in_flight: u64,
    /// When the oldest undelivered message entered its queue, or the message that holds it back.
    pub since: Option<Timestamp>,
}

impl Lag {
    fn add(self, (cursor, index): (&Cursor, &QueueIndex)) -> Self {
        let (next, waiting) = (cursor.next().max(index.start()), cursor.waiting(index));
        let oldest = if waiting > 0 { cursor.unconsumed(index).max(index.start()) } else { next };
        Self {
            messages: self.messages + index.end() - next + waiting,
            in_flight: self.in_flight + cursor.unacked() as u64,
            since: self.since.into_iter().chain(index.get(oldest).map(|message| message.stored_at)).min(),
        }
    }
}

/// A consumer group and a topic that it has received from or was reset on.
#[derive(Debug, Clone, Copy)]
pub struct Subscriber<'a> {
    pub group: &'a GroupName,
    pub topic: &'a TopicName,
    cursors: &'a [Cursor],
    queues: &'a [QueueIndex],
}

impl Subscriber<'_> {
    /// The cost grows with the queues, and with the message groups that are in flight.
    pub fn lag(&self) -> Lag {
        self.cursors.iter().zip(self.queues).fold(Lag::default(), Lag::add)
    }
}

impl State {
    /// All subscribers, in no order.
    pub fn subscribers(&self) -> impl Iterator<Item = Subscriber<'_>> {
        let names: foldhash::HashMap<_, _> =
            self.groups.iter().map(|(name, state)| (state.group.revision, name)).collect();
        let subscriptions = self
            .topics
            .values()
            .flat_map(|topic| topic.subscriptions.iter().map(move |entry| (topic, entry)));
        subscriptions.filter_map(move |(topic, (group, subscription))| {
            let (group, cursors) = (*names.get(group)?, subscription.cursors());
            Some(Subscriber { group, topic: &topic.topic.name, cursors, queues: &topic.queues })
        })
    }
}
