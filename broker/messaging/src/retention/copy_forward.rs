//! Copies messages forward in the log, so that a few long-lived messages do not prevent the deletion of old segments.
//!
//! The leader writes such a message to the log again, and the state then refers to the new record. Clients still use
//! the original record, because it is part of their recall handles and transaction ids.

use std::collections::BTreeMap;

use mainstay_record::{LogIndex, RecordId};

use crate::command::{CopyForward, MessageLocation};
use crate::outcome::Outcome;
use crate::scheduled::delayed::DelayedMessage;
use crate::state::State;
use crate::types::{QueueId, QueueOffset};

/// A message that prevents the deletion of its log segment, and the entries that refer to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptMessage {
    pub record: RecordId,
    pub places: Vec<MessageLocation>,
}

impl State {
    /// Makes all entries refer to the new record. Entries that no longer exist are skipped.
    pub(crate) fn copy_forward(&mut self, record: RecordId, copy: &CopyForward) -> Outcome {
        let from = copy.from;
        let mut places = 0;
        for place in &copy.places {
            let moved = match *place {
                MessageLocation::Queued { topic, queue, offset } => {
                    let topic = self.topic_names.get(&topic).and_then(|name| self.topics.get_mut(name));
                    let index = topic.and_then(|topic| topic.queues.get_mut(queue.0 as usize));
                    index.is_some_and(|index| index.move_body(offset.0, from, record))
                }
                MessageLocation::Delayed { topic, deliver_at } => {
                    match self.delayed.take(deliver_at, from, topic) {
                        Some(delayed) => {
                            self.copies.moved(from, record, topic);
                            self.delayed.insert(DelayedMessage { record, ..delayed })
                        }
                        None => false,
                    }
                }
                MessageLocation::Half => match self.halves.remove(from) {
                    Some(half) => {
                        self.copies.moved(from, record, half.topic);
                        self.halves.insert(record, half);
                        true
                    }
                    None => false,
                },
            };
            places += u32::from(moved);
        }
        Outcome::CopiedForward { places }
    }

    /// Messages in batches up to `through` that are still needed, with up to `most` entries that refer to them. Skips
    /// parts of the state without such messages.
    pub fn kept_through(&self, through: LogIndex, most: usize) -> Vec<KeptMessage> {
        let mut kept: BTreeMap<RecordId, Vec<MessageLocation>> = BTreeMap::new();
        // Sorted, because the order of the map differs between replicas.
        let mut topics: Vec<_> = self.topics.values().collect();
        topics.sort_unstable_by_key(|topic| topic.topic.revision);
        let queued = topics.into_iter().flat_map(|topic| {
            let revision = topic.topic.revision;
            (0..).zip(&topic.queues).flat_map(move |(queue, index)| {
                let place = move |offset| (revision, QueueId(queue), QueueOffset(offset));
                index.bodies_through(through).map(move |(offset, body)| (body, place(offset)))
            })
        });
        let queued = queued
            .map(|(body, (topic, queue, offset))| (body, MessageLocation::Queued { topic, queue, offset }));
        let delayed = self.delayed.stored_through(through).map(|delayed| {
            (delayed.record, MessageLocation::Delayed { topic: delayed.topic, deliver_at: delayed.at })
        });
        let halves = self.halves.stored_through(through).map(|record| (record, MessageLocation::Half));
        for (record, place) in queued.chain(delayed).chain(halves).take(most) {
            kept.entry(record).or_default().push(place);
        }
        kept.into_iter().map(|(record, places)| KeptMessage { record, places }).collect()
    }
}
