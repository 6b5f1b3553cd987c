//! Releases delayed messages to their queues, and recalls them.
//!
//! Time passes only with log records. The leader therefore writes a [`ReleaseDue`] record when something is due.

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use crate::command::{Recall, ReleaseDue};
use crate::outcome::{Outcome, RecallError, Refusal};
use crate::queues::chunk::Indexed;
use crate::state::{State, find_topic_mut};

impl State {
    pub(crate) fn release_due(&mut self, record: RecordId, now: Timestamp, release: &ReleaseDue) -> Outcome {
        let max = release.max as usize;
        let until = if planted(Fault::ReleaseByTimestamp) { now } else { release.until(now) };
        let until = if planted(Fault::DeliverEarly) { until.plus_millis(1000) } else { until };
        let due = self.delayed.take_due(until, max);
        let mut topics = Vec::new();
        let mut released = 0;
        for delayed in due {
            self.copies.remove(delayed.record);
            let Some(topic) = self.topic_names.get(&delayed.topic).and_then(|name| self.topics.get_mut(name))
            else {
                continue;
            };
            let Some(index) = topic.queues.get_mut(delayed.queue.0 as usize) else { continue };
            let message = Indexed { body: delayed.record, ..Indexed::new(record, now, delayed.tag) };
            index.push(message, &mut topic.tags);
            topic.tags.release(delayed.tag);
            topics.push(topic.topic.name.clone());
            released += 1;
        }
        topics.sort_unstable();
        topics.dedup();
        let dropped = self.drop_halves(now, max);
        Outcome::DueReleased { released, dropped, topics }
    }

    pub(crate) fn recall(&mut self, recall: &Recall) -> Result<Outcome, Refusal> {
        let topic = find_topic_mut(&mut self.topics, recall.topic.as_str())?;
        let id = recall.handle.0;
        if (id.broker_group, id.topic) != (self.broker_group, topic.topic.revision) {
            return Ok(Outcome::Recalled(Err(RecallError::Foreign)));
        }
        if planted(Fault::IgnoreRecall) {
            return Ok(Outcome::Recalled(Ok(id.record)));
        }
        let recalled = self.delayed.take(id.at, self.copies.current(id.record), id.topic);
        if let Some(delayed) = recalled {
            self.copies.remove(delayed.record);
            topic.tags.release(delayed.tag);
        }
        Ok(Outcome::Recalled(recalled.map(|delayed| delayed.record).ok_or(RecallError::NotPending)))
    }

    /// The time of day at which a [`ReleaseDue`] releases the next delayed message.
    pub fn next_release(&self) -> Option<Timestamp> {
        self.delayed.next()
    }

    /// The timestamp at which a [`ReleaseDue`] drops the next half message.
    pub fn next_drop(&self) -> Option<Timestamp> {
        self.halves.next_drop()
    }

    /// The number of delayed messages that are not released yet.
    pub const fn delayed_count(&self) -> usize {
        self.delayed.len()
    }
}
