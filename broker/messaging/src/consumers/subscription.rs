//! The progress of one consumer group on one topic: a cursor for each queue, and the order in which queues are read.

use std::collections::VecDeque;

use mainstay_record::{RecordId, Timestamp};

use crate::command::{QueueSelection, Receive};
use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::{QueueReceive, ReceiveContext, Received, is_due};
use crate::consumers::group::DeliveryOrder;
use crate::features::FeatureLevel;
use crate::queues::index::QueueIndex;
use crate::topics::TopicKind;
use crate::types::message_group::stable_hash;
use crate::types::receipt_handle::DeliveryToken;
use crate::types::{QueueId, QueueOffset};

/// Number of receives whose attempt ids are remembered.
pub(crate) const MAX_ATTEMPTS: usize = 128;

impl Receive {
    /// The hash by which a repetition of this receive is recognised. `None` without an attempt id.
    pub(crate) fn attempt_hash(&self, features: FeatureLevel) -> Option<u64> {
        let attempt = stable_hash(self.attempt_id.as_deref()?);
        let client = if features.scopes_attempt_ids() { stable_hash(&self.by).rotate_left(1) } else { 0 };
        Some(attempt ^ client)
    }
}

/// The order in which a receive reads the queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum QueueOrder {
    /// Each receive starts with another queue, so that all queues make progress.
    RoundRobin,
    /// Queues with higher ids first. These contain the messages of higher priority.
    HighestFirst,
}

impl QueueOrder {
    pub(crate) const fn of(topic: TopicKind) -> Self {
        match topic {
            TopicKind::Priority => Self::HighestFirst,
            _ => Self::RoundRobin,
        }
    }
}

/// A message that a receive would examine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Candidate {
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// The record that holds the message. `None` if it was deleted, so that the receive can only settle it.
    pub record: Option<RecordId>,
}

/// The part of a receive that reads one queue.
#[derive(Debug, Clone, Copy)]
enum ReceiveStage {
    /// Delivers messages again.
    Due,
    /// Delivers new messages.
    New,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Subscription {
    /// One for each queue that the topic has in this broker group.
    cursors: Vec<Cursor>,
    /// The queue that the next receive starts with.
    next_queue: u32,
    /// The latest receives with an attempt id: its hash, and the token of the receive. Used for FIFO consumer groups
    /// only.
    attempts: VecDeque<(u64, DeliveryToken)>,
}

impl Subscription {
    /// Starts each queue at the offset that `start` returns.
    pub(crate) fn new(
        order: DeliveryOrder,
        queues: &[QueueIndex],
        start: impl Fn(&QueueIndex) -> u64,
    ) -> Self {
        let cursors = queues.iter().map(|index| Cursor::new(order, start(index))).collect();
        Self { cursors, next_queue: 0, attempts: VecDeque::new() }
    }

    /// Restores a subscription from a snapshot.
    pub(crate) const fn restored(
        cursors: Vec<Cursor>,
        next_queue: u32,
        attempts: VecDeque<(u64, DeliveryToken)>,
    ) -> Self {
        Self { cursors, next_queue, attempts }
    }

    pub(crate) fn cursors(&self) -> &[Cursor] {
        &self.cursors
    }

    pub(crate) const fn next_queue(&self) -> u32 {
        self.next_queue
    }

    pub(crate) const fn attempts(&self) -> &VecDeque<(u64, DeliveryToken)> {
        &self.attempts
    }

    pub(crate) fn cursor(&self, queue: u32) -> Option<&Cursor> {
        self.cursors.get(queue as usize)
    }

    pub(crate) fn cursor_mut(&mut self, queue: u32) -> Option<&mut Cursor> {
        self.cursors.get_mut(queue as usize)
    }

    /// Settles messages that the queues have deleted.
    pub(crate) fn trim(&mut self, queues: &[QueueIndex]) {
        for (cursor, index) in self.cursors.iter_mut().zip(queues) {
            cursor.trim(index);
        }
    }

    pub(crate) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        self.cursors.iter().filter_map(|cursor| cursor.next_due(now)).min()
    }

    pub(crate) fn receive(
        &mut self,
        queues: &[QueueIndex],
        selection: &QueueSelection,
        queue_order: QueueOrder,
        context: &ReceiveContext<'_>,
    ) -> Received {
        let mut received = Received::default();
        for (queue, stage) in self.stages(selection, queue_order) {
            self.at(queues, queue, context, &mut received, |cursor, receive| match stage {
                ReceiveStage::Due => cursor.deliver_due(receive),
                ReceiveStage::New => cursor.deliver_new(receive),
            });
        }
        if queue_order == QueueOrder::RoundRobin
            && let Some(last) = received.deliveries.last()
        {
            self.next_queue = last.queue.0 + 1;
        }
        received
    }

    /// Up to `max` messages that a receive would examine, regardless of its filter.
    pub(crate) fn candidates(
        &self,
        queues: &[QueueIndex],
        selection: &QueueSelection,
        queue_order: QueueOrder,
        now: Timestamp,
        max: usize,
    ) -> Vec<Candidate> {
        let mut candidates = Vec::new();
        for (queue, stage) in self.stages(selection, queue_order) {
            let (Some(cursor), Some(index)) = (self.cursor(queue), queues.get(queue as usize)) else {
                continue;
            };
            let room = max - candidates.len();
            let offsets = match stage {
                ReceiveStage::Due => cursor.due_offsets(index, now, room),
                ReceiveStage::New => cursor.new_offsets(index, now, room),
            };
            candidates.extend(offsets.into_iter().map(|offset| Candidate {
                queue: QueueId(queue),
                offset: QueueOffset(offset),
                record: index.get(offset).map(|message| message.body),
            }));
        }
        candidates
    }

    /// Repeats the deliveries of an earlier receive with the same [`Receive::attempt_hash`], as far as they are still
    /// in flight. Remembers this receive.
    pub(crate) fn repeat(
        &mut self,
        queues: &[QueueIndex],
        hash: u64,
        context: &ReceiveContext<'_>,
    ) -> Received {
        let mut received = Received::default();
        if let Some(at) = self.attempts.iter().position(|(other, _)| *other == hash)
            && let Some((_, before)) = self.attempts.remove(at)
        {
            for queue in 0..self.cursors.len() as u32 {
                self.at(queues, queue, context, &mut received, |cursor, receive| {
                    cursor.repeat_deliveries(before, receive);
                });
            }
        }
        if self.attempts.len() >= MAX_ATTEMPTS {
            self.attempts.pop_front();
        }
        self.attempts.push_back((hash, context.token));
        received
    }

    /// Whether messages are in flight from an earlier receive with this [`Receive::attempt_hash`].
    pub(crate) fn holds(&self, hash: u64, now: Timestamp) -> bool {
        let Some((_, before)) = self.attempts.iter().find(|(other, _)| *other == hash) else { return false };
        let mut leases = self.cursors.iter().flat_map(|cursor| cursor.leases().values());
        leases.any(|lease| lease.token == *before && !is_due(lease.expires_at, now))
    }

    fn at(
        &mut self,
        queues: &[QueueIndex],
        queue: u32,
        context: &ReceiveContext<'_>,
        received: &mut Received,
        act: impl FnOnce(&mut Cursor, &mut QueueReceive<'_>),
    ) {
        if let (Some(cursor), Some(index)) =
            (self.cursors.get_mut(queue as usize), queues.get(queue as usize))
        {
            act(cursor, &mut QueueReceive { queue: QueueId(queue), index, context, received });
        }
    }

    /// The stages of a receive with their queues. With [`QueueOrder::RoundRobin`], messages that are due in any queue
    /// come before new ones.
    fn stages(&self, selection: &QueueSelection, queue_order: QueueOrder) -> Vec<(u32, ReceiveStage)> {
        let mut order = self.order(selection);
        match queue_order {
            QueueOrder::RoundRobin => {
                let each = |stage| order.iter().map(move |queue| (*queue, stage));
                each(ReceiveStage::Due).chain(each(ReceiveStage::New)).collect()
            }
            QueueOrder::HighestFirst => {
                order.sort_unstable_by_key(|queue| std::cmp::Reverse(*queue));
                order
                    .into_iter()
                    .flat_map(|queue| [(queue, ReceiveStage::Due), (queue, ReceiveStage::New)])
                    .collect()
            }
        }
    }

    /// The selected queues in ascending order, rotated to start with the next queue.
    fn order(&self, selection: &QueueSelection) -> Vec<u32> {
        let mut order: Vec<u32> = match selection {
            QueueSelection::All => (0..self.cursors.len() as u32).collect(),
            QueueSelection::Only(queues) => queues.iter().map(|queue| queue.0).collect(),
        };
        order.sort_unstable();
        order.dedup();
        let first = order.partition_point(|queue| *queue < self.next_queue);
        order.rotate_left(first);
        order
    }
}
