//! Trims old messages, and determines which part of the log is still needed.
//!
//! A message is trimmed with the batch that added it to its queue. Its body may be in a much older batch. The log is
//! needed from the oldest body on, including those of delayed and half messages.

use mainstay_planted::{Fault, planted};
use mainstay_record::LogIndex;

use crate::consumers::subscription::Subscription;
use crate::outcome::Outcome;
use crate::queues::index::QueueIndex;
use crate::state::{State, TopicState};
use crate::types::names::TopicName;

impl State {
    pub(crate) fn trim(&mut self, through: LogIndex) -> Outcome {
        let through = if planted(Fault::TrimOneTooMany) { through.next() } else { through };
        let trim = |topic: &mut TopicState| {
            let starts: Vec<u64> =
                topic.queues.iter().map(|index| index.first_after_batch(through)).collect();
            trim_to(topic, &starts)
        };
        let topics = self.topics.values_mut().filter(|topic| has_brokers_age(topic));
        Outcome::Trimmed { messages: topics.map(trim).sum() }
    }

    /// Deletes only messages that all consumer groups of the topic have consumed.
    pub(crate) fn trim_consumed(&mut self, through: LogIndex) -> Outcome {
        let trim = |topic: &mut TopicState| trim_to(topic, &consumed_through(topic, through));
        Outcome::Trimmed { messages: self.topics.values_mut().map(trim).sum() }
    }

    /// Whether [`crate::Command::TrimConsumed`] would delete any messages.
    pub fn trims_consumed(&self, through: LogIndex) -> bool {
        self.topics.values().any(|topic| trims_to(topic, &consumed_through(topic, through)))
    }

    /// Whether [`crate::Command::Trim`] would delete any messages. The cost grows with the number of queues.
    pub fn trims(&self, through: LogIndex) -> bool {
        let queues =
            self.topics.values().filter(|topic| has_brokers_age(topic)).flat_map(|topic| &topic.queues);
        queues
            .into_iter()
            .any(|index| index.get(index.start()).is_some_and(|oldest| oldest.record.index <= through))
    }

    /// The lowest batch that holds the body of a message still kept. `None` if there are no messages. Earlier batches
    /// are needed only until a snapshot covers them.
    ///
    /// The cost grows with the number of queues, of chunks of 1024 queued messages, and of runs of 512 delayed
    /// messages.
    pub fn first_needed(&self) -> Option<LogIndex> {
        let kept = self.topics.values().filter_map(oldest).min();
        [kept, self.delayed.lowest(), self.halves.lowest()].into_iter().flatten().min()
    }

    /// The lowest batch that holds the body of an unconsumed message. `None` if everything is consumed.
    ///
    /// A message is unconsumed until every consumer group that reads its topic has consumed it, regardless of filters.
    /// If no group reads the topic yet, all of its messages are unconsumed. Delayed and half messages are always
    /// unconsumed.
    pub fn unconsumed_from(&self) -> Option<LogIndex> {
        let queued = self.topics.values().filter_map(unconsumed).min();
        [queued, self.delayed.lowest(), self.halves.lowest()].into_iter().flatten().min()
    }

    /// The first topic by name with a message that is unconsumed, as in [`Self::unconsumed_from`].
    pub fn unconsumed_topic(&self) -> Option<&TopicName> {
        self.topics.iter().filter(|(_, topic)| unconsumed(topic).is_some()).map(|(name, _)| name).min()
    }

    /// The lowest batch that holds a message of the topic that this consumer group has not consumed.
    pub fn unconsumed_by(&self, group: &str, topic: &str) -> Option<LogIndex> {
        let (group, topic) = (self.groups.get(group)?, self.topics.get(topic)?);
        match topic.subscriptions.get(&group.group.revision) {
            Some(subscription) => unconsumed_in(subscription, topic),
            None => topic.queues.iter().filter_map(|index| index.lowest_body(group.start(index))).min(),
        }
    }
}

const fn has_brokers_age(topic: &TopicState) -> bool {
    topic.topic.settings.retention.max_age_ms.is_none()
}

/// Deletes the messages before the offsets `starts`, one for each queue, and returns their number.
pub(super) fn trim_to(topic: &mut TopicState, starts: &[u64]) -> u64 {
    let TopicState { queues, tags, subscriptions, sizes, .. } = topic;
    let trimmed = queues.iter_mut().zip(starts).map(|(index, start)| index.trim_to(*start, tags)).sum();
    if trimmed > 0 {
        subscriptions.values_mut().for_each(|subscription| subscription.trim(queues));
        sizes.trim(queues.iter().filter_map(|index| Some(index.get(index.start())?.record.index)).min());
    }
    trimmed
}

/// Whether [`trim_to`] would delete any messages.
pub(super) fn trims_to(topic: &TopicState, starts: &[u64]) -> bool {
    topic.queues.iter().zip(starts).any(|(index, start)| *start > index.start())
}

/// The first offset of each queue after trimming the consumed messages in batches up to `through`.
pub(super) fn consumed_through(topic: &TopicState, through: LogIndex) -> Vec<u64> {
    let start = |(queue, index): (usize, &QueueIndex)| {
        let cursors =
            topic.subscriptions.values().filter_map(|subscription| subscription.cursors().get(queue));
        let consumed = cursors.map(|cursor| cursor.unconsumed(index)).min();
        let without_readers = if topic.topic.name.is_trace() { index.end() } else { index.start() };
        consumed.unwrap_or(without_readers).min(index.first_after_batch(through))
    };
    topic.queues.iter().enumerate().map(start).collect()
}

fn oldest(topic: &TopicState) -> Option<LogIndex> {
    topic.queues.iter().filter_map(|index| index.lowest_body(index.start())).min()
}

fn unconsumed(topic: &TopicState) -> Option<LogIndex> {
    if topic.subscriptions.is_empty() && !topic.topic.name.is_trace() {
        return oldest(topic);
    }
    topic.subscriptions.values().filter_map(|subscription| unconsumed_in(subscription, topic)).min()
}

fn unconsumed_in(subscription: &Subscription, topic: &TopicState) -> Option<LogIndex> {
    let cursors = subscription.cursors().iter().zip(&topic.queues);
    cursors.filter_map(|(cursor, index)| index.lowest_body(cursor.unconsumed(index))).min()
}
