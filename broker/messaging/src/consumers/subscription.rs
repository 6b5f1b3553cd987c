//! The progress of one consumer group on one topic: a cursor for each queue, and the order in which queues are read.

use std::collections::VecDeque;

use mainstay_record::{RecordId, Timestamp};

use crate::command::{QueueSelection, Receive};
use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::{QueueReceive, ReceiveContext, Received, Skipped, is_due};
use crate::consumers::group::DeliveryOrder;
use crate::consumers::moved::OtherQueues;
use crate::features::FeatureLevel;
use crate::outcome::Refusal;
use crate::queues::index::QueueIndex;
use crate::topics::TopicKind;
use crate::types::message_group::stable_hash;
use crate::types::receipt_handle::DeliveryToken;
use crate::types::{QueueId, QueueOffset};

/// Number of receives whose attempt ids are remembered.
pub(crate) const MAX_ATTEMPTS: usize = 128;
/// Number of messages that can be skipped ahead of a consumer group in one topic.
pub(crate) const MAX_SKIPPED: usize = 1024;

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
    /// Entries stay after the group has passed them, until the next skip or trim.
    skipped: Skipped,
}

impl Subscription {
    /// Starts each queue at the offset that `start` returns.
    pub(crate) fn new(
        order: DeliveryOrder,
        queues: &[QueueIndex],
        start: impl Fn(&QueueIndex) -> u64,
    ) -> Self {
        let cursors = queues.iter().map(|index| Cursor::new(order, start(index))).collect();
        Self { cursors, next_queue: 0, attempts: VecDeque::new(), skipped: Skipped::new() }
    }

    /// Restores a subscription from a snapshot.
    pub(crate) const fn restored(
        cursors: Vec<Cursor>,
        next_queue: u32,
        attempts: VecDeque<(u64, DeliveryToken)>,
        skipped: Skipped,
    ) -> Self {
        Self { cursors, next_queue, attempts, skipped }
    }

    /// Adds cursors for the new ones among `queues`.
    pub(crate) fn add_queues(&mut self, order: DeliveryOrder, queues: &[QueueIndex]) {
        let new = queues.iter().skip(self.cursors.len());
        self.cursors.extend(new.map(|index| Cursor::new(order, index.start())));
    }

    pub(crate) fn reorder(&mut self, order: DeliveryOrder, queues: &[QueueIndex]) {
        self.attempts.clear();
        self.cursors.iter_mut().zip(queues).for_each(|(cursor, index)| cursor.reorder(order, index));
    }

    /// Settles a message that is in flight, or notes an undelivered one.
    pub(crate) fn skip(
        &mut self,
        queues: &[QueueIndex],
        queue: QueueId,
        offset: QueueOffset,
    ) -> Result<(), Refusal> {
        let found = self.cursors.get_mut(queue.0 as usize).zip(queues.get(queue.0 as usize));
        if found.is_some_and(|(cursor, index)| cursor.settle_in_flight(index, offset.0)) {
            return Ok(());
        }
        let is_undelivered = |(queue, offset): &(QueueId, u64)| {
            let found = self.cursors.get(queue.0 as usize).zip(queues.get(queue.0 as usize));
            found.is_some_and(|(cursor, index)| cursor.is_undelivered(index, *offset))
        };
        if !is_undelivered(&(queue, offset.0)) {
            return Err(Refusal::AlreadySettled(offset));
        }
        if self.skipped.iter().filter(|skipped| is_undelivered(skipped)).count() >= MAX_SKIPPED {
            return Err(Refusal::TooManySkipped);
        }
        self.skipped.retain(is_undelivered);
        self.skipped.insert((queue, offset.0));
        Ok(())
    }

    /// The topic's `moved_through`, unless all messages up to there are settled. Then no message waits for another queue.
    pub(crate) fn moved_ahead(
        &self,
        queues: &[QueueIndex],
        moved_through: Option<RecordId>,
    ) -> Option<RecordId> {
        moved_through.filter(|moved_through| {
            self.cursors.iter().zip(queues).any(|(cursor, index)| {
                let is_old =
                    |offset| index.get(offset).is_some_and(|message| message.record <= *moved_through);
                is_old(index.start()) && is_old(cursor.first_known().max(index.start()))
            })
        })
    }

    pub(crate) const fn skipped(&self) -> &Skipped {
        &self.skipped
    }

    /// Forgets the skips in a queue that is reset to an earlier offset, so that the consumer group gets all of its messages.
    pub(crate) fn forget_skipped(&mut self, queue: QueueId) {
        self.skipped.retain(|(other, _)| *other != queue);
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
        let is_kept = |(queue, offset): &(QueueId, u64)| {
            queues.get(queue.0 as usize).is_some_and(|index| index.start() <= *offset)
        };
        self.skipped.retain(is_kept);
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
        moved_through: Option<RecordId>,
        selection: &QueueSelection,
        queue_order: QueueOrder,
        now: Timestamp,
        max: usize,
    ) -> Vec<Candidate> {
        let (mut candidates, moved_through) = (Vec::new(), self.moved_ahead(queues, moved_through));
        for (queue, stage) in self.stages(selection, queue_order) {
            let (Some(cursor), Some(index)) = (self.cursor(queue), queues.get(queue as usize)) else {
                continue;
            };
            let room = max - candidates.len();
            let offsets = match stage {
                ReceiveStage::Due => cursor.due_offsets(index, now, room),
                ReceiveStage::New => {
                    let others = OtherQueues::of(queue, moved_through, queues, &self.cursors);
                    cursor.new_offsets(index, others, now, room)
                }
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
        if let (Some((before, [cursor, after @ ..])), Some(index)) =
            (self.cursors.split_at_mut_checked(queue as usize), queues.get(queue as usize))
        {
            let (others, skipped) =
                (OtherQueues::new(context.moved_through, queues, before, after), &self.skipped);
            act(
                cursor,
                &mut QueueReceive { queue: QueueId(queue), index, context, received, others, skipped },
            );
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
