//! Delayed messages that are not due yet. Each takes 40 bytes and little overhead.
//!
//! A delayed message holds a reference to its tag. After removing one, the caller must release the tag.

use std::sync::Arc;

use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::queues::tags::TagId;
use crate::scheduled::sorted_runs::{RunItem, SortedRuns};
use crate::types::{QueueId, Revision};

/// A delayed message, ordered by the time of delivery, then by the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DelayedMessage {
    pub(crate) at: Timestamp,
    pub(crate) record: RecordId,
    pub(crate) topic: Revision,
    pub(crate) queue: QueueId,
    pub(crate) tag: TagId,
}

const _: () = assert!(size_of::<DelayedMessage>() == 40);

/// The batch that holds the body.
impl RunItem for DelayedMessage {
    type SecondaryKey = LogIndex;

    fn secondary_key(&self) -> LogIndex {
        self.record.index
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct DelayedMessages {
    messages: SortedRuns<DelayedMessage>,
}

impl DelayedMessages {
    pub(crate) const fn len(&self) -> usize {
        self.messages.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = DelayedMessage> + '_ {
        self.messages.iter()
    }

    pub(crate) fn runs(&self) -> impl Iterator<Item = &Arc<Vec<DelayedMessage>>> {
        self.messages.runs()
    }

    /// Returns false if the message exists.
    pub(crate) fn insert(&mut self, message: DelayedMessage) -> bool {
        self.messages.insert(message)
    }

    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.messages.first().map(|message| message.at)
    }

    /// Removes up to `max` messages that are due.
    pub(crate) fn take_due(&mut self, now: Timestamp, max: usize) -> Vec<DelayedMessage> {
        self.messages.take_first(max, |message| message.at <= now)
    }

    /// Removes the message with these values.
    pub(crate) fn take(
        &mut self,
        at: Timestamp,
        record: RecordId,
        topic: Revision,
    ) -> Option<DelayedMessage> {
        let least = DelayedMessage { at, record, topic: Revision(0), queue: QueueId(0), tag: TagId::NONE };
        let message = self.messages.at_or_after(&least)?;
        if (message.at, message.record, message.topic) != (at, record, topic) {
            return None;
        }
        self.messages.remove(&message);
        Some(message)
    }

    pub(crate) fn remove_topic(&mut self, topic: Revision) {
        if self.messages.iter().any(|message| message.topic == topic) {
            self.messages.retain(|message| message.topic != topic);
        }
    }

    /// Messages whose bodies are in batches up to `through`.
    pub(crate) fn stored_through(&self, through: LogIndex) -> impl Iterator<Item = DelayedMessage> + '_ {
        self.messages.with_secondary_key_through(through)
    }

    /// The lowest batch that holds the body of a delayed message.
    pub(crate) fn lowest(&self) -> Option<LogIndex> {
        self.messages.least_secondary_key()
    }
}
