//! Retired queues: those that a topic had before it got fewer. They take nothing new, and stay in the routes until they
//! are consumed in every broker group.
//!
//! A retired queue keeps its messages until retention deletes them. If a reset or a new consumer group makes them
//! unconsumed again, the queue returns to the routes. So a late or wrong decision here delays messages, but loses none.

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
    /// The cost grows with the number of topics, and with the delayed messages while a queue is being retired.
    pub fn retired_queues(&self) -> RetiredQueues {
        let needed = self.topics.values().filter_map(|state| {
            let share = self.last_needed(state)? + 1;
            Some((state.topic.revision, queues_for_share(share, self.broker_group, self.initial_groups)))
        });
        RetiredQueues { version: self.version, needed: needed.collect() }
    }

    /// The last retired queue that has unconsumed messages, or will get a delayed or half message.
    fn last_needed(&self, state: &TopicState) -> Option<u32> {
        let (topic, count) = (&state.topic, state.queues.len() as u32);
        let first = topic.queues_in(self.broker_group, self.initial_groups);
        let queued = (first..count).rfind(|queue| self.is_unconsumed(state, *queue));
        if topic.readable_queues_in(self.broker_group, self.initial_groups)
            <= queued.map_or(first, |last| last + 1)
        {
            return queued;
        }
        let delayed = self.delayed.iter().map(|delayed| (delayed.topic, delayed.queue));
        let halves = self.halves.by_record().values().map(|half| (half.topic, half.queue));
        let pending = delayed.chain(halves).filter(|(of, queue)| *of == topic.revision && queue.0 >= first);
        pending.map(|(_, queue)| queue.0).max().max(queued)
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
