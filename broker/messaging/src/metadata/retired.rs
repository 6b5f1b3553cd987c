//! Retired queues: those that a topic had before it got fewer. They take nothing new, and stay in the routes until they
//! are consumed in every broker group.
//!
//! A retired queue keeps its messages until retention deletes them. If a reset or a new consumer group makes them
//! unconsumed again, the queue returns to the routes. So a late or wrong decision here delays the messages of a
//! consumer group, but loses none.

use std::collections::BTreeMap;

use crate::changes::SetReadable;
use crate::metadata::Metadata;
use crate::queues::index::QueueIndex;
use crate::state::{State, TopicState};
use crate::topics::{QueueCount, queues_for_share};
use crate::types::Revision;

/// The retired queues that one broker group still needs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RetiredQueues {
    /// The metadata version of the broker group.
    pub version: Revision,
    /// By topic, the number of queues that its routes must have.
    pub needed: BTreeMap<Revision, QueueCount>,
}

impl RetiredQueues {
    /// The changes that make the routes show the queues that `reports`, one from each broker group, ask for.
    pub fn decide(metadata: &Metadata, reports: &[Self]) -> Vec<SetReadable> {
        // A broker group that is behind may still put messages into queues that are retired here.
        let are_current = reports.iter().all(|report| report.version >= metadata.version);
        let changes = metadata.topics.iter().filter_map(|topic| {
            let needed = reports.iter().filter_map(|report| report.needed.get(&topic.revision).copied());
            let (queues, readable) = (needed.fold(topic.queues, Ord::max), topic.readable_queues());
            (queues > readable || queues < readable && are_current)
                .then_some(SetReadable { topic: topic.revision, queues })
        });
        changes.collect()
    }
}

impl State {
    /// The retired queues that have unconsumed messages, or will get a delayed or half message.
    ///
    /// The cost grows with the number of topics, and with the delayed messages while a queue is being retired.
    pub fn retired_queues(&self) -> RetiredQueues {
        // By topic, the number of queues here up to the last one that is needed.
        let mut shares = BTreeMap::new();
        // The topics whose routes would lose a queue, each with its first retired one.
        let mut shrinking = BTreeMap::new();
        for state in self.topics.values() {
            let (topic, count) = (&state.topic, state.queues.len() as u32);
            let first = topic.queues_in(self.broker_group, self.initial_groups);
            let share = (first..count).rfind(|queue| self.is_unconsumed(state, *queue)).map(|last| last + 1);
            shares.extend(share.map(|share| (topic.revision, share)));
            if share.unwrap_or(first) < topic.readable_queues_in(self.broker_group, self.initial_groups) {
                shrinking.insert(topic.revision, first);
            }
        }
        let delayed = self.delayed.iter().map(|delayed| (delayed.topic, delayed.queue.0));
        let halves = self.halves.by_record().values().map(|half| (half.topic, half.queue.0));
        for (topic, queue) in delayed.chain(halves).take_while(|_| !shrinking.is_empty()) {
            if shrinking.get(&topic).is_some_and(|first| queue >= *first) {
                let share = shares.entry(topic).or_default();
                *share = (queue + 1).max(*share);
            }
        }
        let needed =
            |(topic, share)| (topic, queues_for_share(share, self.broker_group, self.initial_groups));
        RetiredQueues { version: self.version, needed: shares.into_iter().map(needed).collect() }
    }

    fn is_unconsumed(&self, state: &TopicState, queue: u32) -> bool {
        let has_messages = |index: &&QueueIndex| index.start() < index.end();
        let Some(index) = state.queues.get(queue as usize).filter(has_messages) else { return false };
        let name = state.topic.name.as_str();
        // The state knows neither how far broadcasting consumers are, nor groups that have not committed yet.
        let has_unknown_reader = self.classic.iter().any(|(group, classic)| {
            classic.selectors(name).next().is_some()
                && (classic.is_broadcasting() || !self.has_read(group.as_str(), name))
        });
        let mut cursors = state.subscriptions.values().filter_map(|subscription| subscription.cursor(queue));
        has_unknown_reader
            || state.subscriptions.is_empty()
            || cursors.any(|cursor| cursor.unconsumed(index) < index.end())
    }
}
