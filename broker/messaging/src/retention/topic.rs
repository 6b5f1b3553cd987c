//! The retention of single topics, and purging. Both delete messages from the queues; their disk space returns when no
//! topic needs the log segment any more.

use mainstay_record::{LogIndex, Timestamp};

use super::trim::{consumed_through, trim_to, trims_to};
use crate::changes::TrimTopic;
use crate::outcome::{Outcome, Refusal};
use crate::queues::index::QueueIndex;
use crate::state::{State, TopicState, find_topic_mut};
use crate::types::names::TopicName;

/// Messages may outlive their retention time by this share of it, and by at most [`MAX_LATE_MS`]. A busy topic would
/// otherwise need a record every second.
const LATE_DIVISOR: u64 = 10;
const MAX_LATE_MS: u64 = 60_000;

impl State {
    /// The trims that the retention of single topics asks for, by revision. `now` is the timestamp of a new batch.
    pub fn topic_trims(&self, time_of_day: Timestamp, now: Timestamp) -> Vec<TrimTopic> {
        let trim = |state: &TopicState| {
            let retention = state.topic.settings.retention;
            let expired = retention.max_age_ms.and_then(|age| expired_through(state, age, time_of_day, now));
            let excess = retention.max_bytes.and_then(|limit| state.sizes.excess_through(limit));
            let consumed = excess.filter(|through| trims_to(state, &consumed_through(state, *through)));
            expired.or(consumed).map(|_| TrimTopic {
                topic: state.topic.revision,
                expired: expired.unwrap_or(LogIndex::ZERO),
                consumed: consumed.unwrap_or(LogIndex::ZERO),
            })
        };
        let mut trims: Vec<TrimTopic> = self.topics.values().filter_map(trim).collect();
        trims.sort_unstable_by_key(|trim| trim.topic);
        trims
    }

    pub(crate) fn trim_topic(&mut self, trim: TrimTopic) -> Outcome {
        let Some(state) = self.topic_names.get(&trim.topic).and_then(|name| self.topics.get_mut(name)) else {
            return Outcome::Trimmed { messages: 0 };
        };
        let queues = state.queues.iter().zip(consumed_through(state, trim.consumed));
        let starts: Vec<u64> =
            queues.map(|(index, start)| start.max(index.first_after_batch(trim.expired))).collect();
        Outcome::Trimmed { messages: trim_to(state, &starts) }
    }

    pub(crate) fn purge_topic(&mut self, name: &TopicName) -> Result<Outcome, Refusal> {
        let state = find_topic_mut(&mut self.topics, name.as_str())?;
        let ends: Vec<u64> = state.queues.iter().map(QueueIndex::end).collect();
        let (mut messages, revision) = (trim_to(state, &ends), state.topic.revision);
        for delayed in self.delayed.iter().filter(|delayed| delayed.topic == revision) {
            self.copies.remove(delayed.record);
            state.tags.release(delayed.tag);
            messages += 1;
        }
        self.delayed.remove_topic(revision);
        Ok(Outcome::Trimmed { messages })
    }
}

/// The last batch with a message of the topic that is older than `max_age_ms`, if a trim is due.
fn expired_through(
    state: &TopicState,
    max_age_ms: u64,
    time_of_day: Timestamp,
    now: Timestamp,
) -> Option<LogIndex> {
    let oldest = state.queues.iter().filter_map(|index| Some(index.get(index.start())?.stored_at)).min()?;
    // As for segments: only a message from the future takes its age from timestamps that are ahead.
    let clock = if oldest <= time_of_day { time_of_day } else { now };
    let late = (max_age_ms / LATE_DIVISOR).min(MAX_LATE_MS);
    if clock.millis_since(oldest) <= max_age_ms.saturating_add(late) {
        return None;
    }
    let first_kept = Timestamp(clock.0.saturating_sub(max_age_ms));
    let last_expired = |index: &QueueIndex| index.get(index.first_stored_since(first_kept).checked_sub(1)?);
    state.queues.iter().filter_map(last_expired).map(|message| message.record.index).max()
}
