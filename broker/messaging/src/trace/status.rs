//! The current status of one message, for the message trace.

use mainstay_record::{RecordId, Timestamp};

use crate::state::{State, TopicState};
use crate::types::names::{GroupName, TopicName};
use crate::types::receipt_handle::ReceiptHandle;
use crate::types::{QueueId, QueueOffset, Revision};

/// Why a message is not in its queue yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PendingReason {
    /// It waits for its time of delivery.
    Delayed { deliver_at: Timestamp },
    /// It waits for its producer's decision.
    Half { checks: u32, check_at: Timestamp },
}

/// The status of a queued message for one consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeliveryStatus {
    Undelivered,
    /// Delivered by the receive `record` and not acknowledged. Can be delivered again from `until` on.
    InFlight {
        record: RecordId,
        at: Timestamp,
        attempt: u32,
        until: Timestamp,
    },
    /// Acknowledged, moved to the dead-letter queue, or skipped by a filter or an administrator.
    Settled,
}

/// The position of a message in its queue or in a dead-letter queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QueueEntry {
    pub topic: TopicName,
    revision: Revision,
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// The record that added the message, and its timestamp.
    pub record: RecordId,
    pub since: Timestamp,
    /// The status for each consumer group that has received from the topic, sorted by name.
    pub groups: Vec<(GroupName, DeliveryStatus)>,
}

impl QueueEntry {
    /// Whether the handle belongs to a delivery of this entry.
    pub fn delivered(&self, handle: &ReceiptHandle) -> bool {
        (self.revision, self.queue, self.offset) == (handle.topic, handle.queue, handle.offset)
    }
}

/// The state's knowledge of one message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageStatus {
    pub pending: Option<PendingReason>,
    /// In the order in which they were added.
    pub entries: Vec<QueueEntry>,
}

impl State {
    /// The status of the message whose latest copy is at `record`. Searches all queues, which is expensive.
    pub fn message_status(&self, record: RecordId) -> MessageStatus {
        let half = self.halves.get(record);
        let half = half.map(|half| PendingReason::Half { checks: half.checks, check_at: half.check_at });
        let delayed = || self.delayed.iter().find(|delayed| delayed.record == record);
        let pending =
            half.or_else(|| delayed().map(|delayed| PendingReason::Delayed { deliver_at: delayed.at }));
        let mut entries: Vec<QueueEntry> =
            self.topics.values().flat_map(|topic| self.entries_in(topic, record)).collect();
        entries.sort_unstable_by(|a, b| (a.record, &a.topic).cmp(&(b.record, &b.topic)));
        MessageStatus { pending, entries }
    }

    fn entries_in<'a>(
        &'a self,
        topic: &'a TopicState,
        record: RecordId,
    ) -> impl Iterator<Item = QueueEntry> + 'a {
        (0..).zip(&topic.queues).flat_map(move |(queue, index)| {
            index.offsets_of(record).into_iter().filter_map(move |offset| {
                let message = index.get(offset)?;
                Some(QueueEntry {
                    topic: topic.topic.name.clone(),
                    revision: topic.topic.revision,
                    queue: QueueId(queue),
                    offset: QueueOffset(offset),
                    record: message.record,
                    since: message.stored_at,
                    groups: self.groups_at(topic, queue, offset),
                })
            })
        })
    }

    fn groups_at(&self, topic: &TopicState, queue: u32, offset: u64) -> Vec<(GroupName, DeliveryStatus)> {
        let mut groups: Vec<(GroupName, DeliveryStatus)> = self
            .groups
            .iter()
            .filter_map(|(name, group)| {
                let subscription = topic.subscriptions.get(&group.group.revision)?;
                let (cursor, index) = (subscription.cursor(queue)?, topic.queues.get(queue as usize)?);
                let status = match cursor.leases().get(&offset) {
                    Some(lease) if lease.is_acknowledged() => DeliveryStatus::Settled,
                    Some(lease) => DeliveryStatus::InFlight {
                        record: lease.token.record,
                        at: lease.token.made_at,
                        attempt: lease.attempt,
                        until: lease.expires_at,
                    },
                    None if subscription.skipped().contains(&(QueueId(queue), offset)) => {
                        DeliveryStatus::Settled
                    }
                    None if cursor.is_undelivered(index, offset) => DeliveryStatus::Undelivered,
                    None => DeliveryStatus::Settled,
                };
                Some((name.clone(), status))
            })
            .collect();
        groups.sort_unstable_by(|a, b| a.0.cmp(&b.0));
        groups
    }
}
