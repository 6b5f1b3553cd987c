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

impl State {
    /// The lag of every consumer group in every topic that it has received from or was reset on, in no order.
    pub fn lags(&self) -> impl Iterator<Item = (GroupName, TopicName, Lag)> {
        let names: foldhash::HashMap<_, _> =
            self.groups.iter().map(|(name, state)| (state.group.revision, name)).collect();
        let subscriptions = self
            .topics
            .values()
            .flat_map(|topic| topic.subscriptions.iter().map(move |entry| (topic, entry)));
        subscriptions.filter_map(move |(topic, (group, subscription))| {
            let lag = subscription.cursors().iter().zip(&topic.queues).fold(Lag::default(), Lag::add);
            Some((GroupName::clone(names.get(group)?), topic.topic.name.clone(), lag))
        })
    }

    /// The number of items of [`Self::lags`].
    pub fn subscription_count(&self) -> usize {
        self.topics.values().map(|topic| topic.subscriptions.len()).sum()
    }
}
