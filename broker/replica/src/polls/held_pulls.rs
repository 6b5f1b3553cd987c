//! Pulls that wait at the end of a queue. They cost nothing until their topic gets a message.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{QueueId, QueueOffset, State, TopicName, Wake};
use tokio::sync::oneshot;

/// Waits until a queue no longer ends at `end`, or this replica no longer leads.
#[derive(Debug)]
pub struct HeldPull {
    pub queue: TopicQueue,
    pub end: QueueOffset,
    /// Dropped when the wait is over.
    pub wake: oneshot::Sender<()>,
}

#[derive(Debug, Default)]
pub(super) struct HeldPulls {
    /// Invariant: all pulls of a queue wait at the same offset.
    by_topic: BTreeMap<TopicName, BTreeMap<QueueId, Vec<HeldPull>>>,
    /// Topics that may have got messages in this step.
    changed: BTreeSet<TopicName>,
}

impl HeldPull {
    fn waits(&self, state: &State) -> bool {
        state.queue_range(self.queue.topic.as_str(), self.queue.id).is_some_and(|range| range.end == self.end)
    }
}

impl HeldPulls {
    pub(super) fn add(&mut self, pull: HeldPull, state: &State) {
        if !pull.waits(state) {
            return;
        }
        let pulls =
            self.by_topic.entry(pull.queue.topic.clone()).or_default().entry(pull.queue.id).or_default();
        // The list only grows if it is full of pulls that have not timed out.
        if pulls.len() == pulls.capacity() {
            pulls.retain(|pull| !pull.wake.is_closed());
        }
        pulls.push(pull);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_topic.is_empty()
    }

    pub(super) fn note(&mut self, wake: &Wake<'_>) {
        match wake {
            Wake::Topic(topic) => self.note_topic(topic),
            Wake::Topics(topics) => topics.iter().for_each(|topic| self.note_topic(topic)),
            Wake::DeadLetters(group) => self.note_topic(&TopicName::dead_letter_queue_of(group)),
            Wake::Group(_) | Wake::All => self.changed.extend(self.by_topic.keys().cloned()),
            Wake::Subscription(..) => {}
        }
    }

    fn note_topic(&mut self, topic: &TopicName) {
        if self.by_topic.contains_key(topic) {
            self.changed.insert(topic.clone());
        }
    }

    /// Ends the wait of all pulls whose queues have changed.
    pub(super) fn wake(&mut self, state: &State) {
        while let Some(topic) = self.changed.pop_first() {
            let Some(queues) = self.by_topic.get_mut(&topic) else { continue };
            queues.retain(|_, pulls| pulls.first().is_some_and(|pull| pull.waits(state)));
            if queues.is_empty() {
                self.by_topic.remove(&topic);
            }
        }
    }
}
