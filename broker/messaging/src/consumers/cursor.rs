//! The position of one consumer group in one queue, and its messages in flight.
//!
//! A message is settled when the group never receives it again: it was acknowledged, skipped by a filter, deleted, or
//! moved to the dead-letter queue.
//!
//! All offsets from `next` on are new. Earlier messages are settled, in flight with a lease, or, with FIFO delivery,
//! waiting for earlier messages of their message group.

use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::Timestamp;

use crate::consumers::concurrent::ConcurrentCursor;
use crate::consumers::delivery::{Lease, Leases, QueueReceive, valid_lease};
use crate::consumers::fifo::FifoCursor;
use crate::consumers::group::DeliveryOrder;
use crate::consumers::moved::OtherQueues;
use crate::outcome::AckError;
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagMatch;
use crate::types::message_group::MessageGroup;
use crate::types::receipt_handle::DeliveryToken;

/// How to settle a FIFO message while an earlier one of its message group is unsettled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SettleMode {
    /// Never deliver the message again.
    Immediately,
    /// Deliver the message again if the earlier one fails.
    AfterEarlier,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Cursor {
    Concurrent(ConcurrentCursor),
    Fifo(FifoCursor),
}

/// Calls the same method on either cursor.
macro_rules! either {
    ($cursor:expr, $each:ident => $call:expr) => {
        match $cursor {
            Cursor::Concurrent($each) => $call,
            Cursor::Fifo($each) => $call,
        }
    };
}

impl Cursor {
    pub(crate) fn new(order: DeliveryOrder, next: u64) -> Self {
        match order {
            DeliveryOrder::Concurrent => Self::Concurrent(ConcurrentCursor::restored(next, Leases::new())),
            DeliveryOrder::Fifo => Self::Fifo(FifoCursor::new(next)),
        }
    }

    pub(crate) const fn leases(&self) -> &Arc<Leases> {
        either!(self, cursor => cursor.leases())
    }

    /// The message groups that have messages in flight or waiting, each with its first offset that was not delivered
    /// yet.
    pub(crate) fn locked_groups(&self) -> Vec<(MessageGroup, u64)> {
        match self {
            Self::Concurrent(_) => Vec::new(),
            Self::Fifo(cursor) => cursor.locked_groups(),
        }
    }

    pub(crate) fn locked_group_count(&self) -> usize {
        match self {
            Self::Concurrent(_) => 0,
            Self::Fifo(cursor) => cursor.locked_group_count(),
        }
    }

    /// The first new offset.
    pub(crate) const fn next(&self) -> u64 {
        either!(self, cursor => cursor.next())
    }

    /// The number of messages before [`Self::next`] that wait for their message group.
    pub(crate) fn waiting(&self, index: &QueueIndex) -> u64 {
        match self {
            Self::Concurrent(_) => 0,
            Self::Fifo(cursor) => cursor.waiting(index),
        }
    }

    /// Whether the message is new or waits for its message group.
    pub(crate) fn is_undelivered(&self, index: &QueueIndex, offset: u64) -> bool {
        match self {
            _ if offset >= self.next() => true,
            Self::Concurrent(_) => false,
            Self::Fifo(cursor) => cursor.is_waiting(index, offset),
        }
    }

    /// The lowest offset that is not settled.
    pub(crate) fn unconsumed(&self, index: &QueueIndex) -> u64 {
        let first = self.first_unsettled();
        match self {
            Self::Concurrent(_) => first,
            Self::Fifo(cursor) => cursor.first_waiting(index).map_or(first, |waiting| waiting.min(first)),
        }
    }

    /// The first message of the message group that is not settled. Without FIFO delivery, it may be a settled one that
    /// follows another message in flight.
    pub(crate) fn first_unsettled_of(&self, message_group: MessageGroup, index: &QueueIndex) -> Option<u64> {
        let from = match self {
            Self::Concurrent(_) => self.first_unsettled(),
            Self::Fifo(cursor) => cursor.settled_before(message_group),
        };
        index.next_in_message_group(message_group, from)
    }

    /// The lowest offset that is in flight or new.
    fn first_unsettled(&self) -> u64 {
        let first_lease = self.leases().first_key_value().map(|(offset, _)| *offset);
        first_lease.map_or(self.next(), |lease| lease.min(self.next()))
    }

    /// The lowest offset that this cursor refers to. The message may have been deleted.
    pub(crate) fn first_known(&self) -> u64 {
        let first = self.first_unsettled();
        match self {
            Self::Concurrent(_) => first,
            Self::Fifo(cursor) => cursor.first_locked().map_or(first, |offset| offset.min(first)),
        }
    }

    /// Settles messages that the queue has deleted.
    pub(crate) fn trim(&mut self, index: &QueueIndex) {
        if self.first_known() < index.start() {
            either!(self, cursor => cursor.trim(index));
        }
    }

    pub(crate) fn unacked(&self) -> usize {
        self.leases().len()
    }

    /// Whether expired or waiting messages can be delivered at `now`.
    pub(crate) fn has_due(&self, now: Timestamp) -> bool {
        either!(self, cursor => cursor.has_due(now))
    }

    /// Counts up to `most` receives of one message each that would get a message. Messages of one message group count
    /// as one with FIFO delivery.
    pub(crate) fn ready_count(
        &self,
        index: &QueueIndex,
        tags: &TagMatch,
        others: OtherQueues<'_>,
        now: Timestamp,
        most: usize,
    ) -> usize {
        let due = either!(self, cursor => cursor.count_due(now, most));
        due + match self {
            Self::Concurrent(cursor) => cursor.count_new(index, tags, most - due),
            Self::Fifo(cursor) => cursor.count_new(index, tags, others, most - due),
        }
    }

    /// The earliest expiry after `now`.
    pub(crate) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        either!(self, cursor => cursor.next_due(now))
    }

    /// Up to `max` offsets of expired and waiting messages, in the order in which a receive examines them.
    pub(crate) fn due_offsets(&self, index: &QueueIndex, now: Timestamp, max: usize) -> Vec<u64> {
        match self {
            Self::Concurrent(cursor) => cursor.due_offsets(now, max),
            Self::Fifo(cursor) => cursor.due_offsets(index, now, max),
        }
    }

    /// Up to `max` offsets of new messages, in the order in which a receive examines them.
    pub(crate) fn new_offsets(
        &self,
        index: &QueueIndex,
        others: OtherQueues<'_>,
        now: Timestamp,
        max: usize,
    ) -> Vec<u64> {
        match self {
            Self::Concurrent(cursor) => cursor.new_offsets(index, max),
            Self::Fifo(cursor) => cursor.new_offsets(index, others, now, max),
        }
    }

    /// Delivers expired messages again, starting with the earliest expiry. Those that do not match the filter are
    /// settled.
    pub(crate) fn deliver_due(&mut self, receive: &mut QueueReceive<'_>) {
        if self.has_due(receive.context.now()) {
            either!(self, cursor => cursor.deliver_due(receive));
        }
    }

    /// Delivers new messages in order. Those that do not match the filter are settled.
    pub(crate) fn deliver_new(&mut self, receive: &mut QueueReceive<'_>) {
        either!(self, cursor => cursor.deliver_new(receive));
    }

    /// Repeats the deliveries of an earlier receive that are still in flight. `before` is the token of that receive.
    pub(crate) fn repeat_deliveries(&mut self, before: DeliveryToken, receive: &mut QueueReceive<'_>) {
        if let Self::Fifo(cursor) = self {
            cursor.repeat_deliveries(before, receive);
        }
    }

    /// Settles a delivery and returns whether it was in flight. Repeating the call succeeds, because a client may have
    /// missed the response.
    pub(crate) fn settle(
        &mut self,
        index: &QueueIndex,
        offset: u64,
        token: DeliveryToken,
        now: Timestamp,
        how: SettleMode,
    ) -> Result<bool, AckError> {
        match valid_lease(self.leases(), offset, token, now) {
            Ok(lease) => {
                match self {
                    _ if planted(Fault::DeliverAcknowledged) => {}
                    Self::Fifo(cursor) if how == SettleMode::AfterEarlier => {
                        cursor.acknowledge(index, offset, lease);
                    }
                    Self::Fifo(cursor) => cursor.settle(index, offset, lease),
                    Self::Concurrent(cursor) => cursor.settle(index, offset, lease),
                }
                Ok(true)
            }
            Err(AckError::NotInFlight) if offset < self.next() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Settles a message without its receipt handle. Returns false if it is not in flight.
    pub(crate) fn settle_in_flight(&mut self, index: &QueueIndex, offset: u64) -> bool {
        let Some(lease) = self.leases().get(&offset).copied() else { return false };
        either!(self, cursor => cursor.settle(index, offset, lease));
        true
    }

    /// Replaces the lease of a delivery in flight.
    pub(crate) fn change(&mut self, index: &QueueIndex, offset: u64, lease: Lease, changed: Lease) {
        either!(self, cursor => cursor.change(index, offset, lease, changed));
    }
}
