//! Restores a topic: first its tags, then its queues, then its subscriptions.

use super::{RestoreError, invalid, read};
use crate::codec::fields::Reader;
use crate::consumers::concurrent::ConcurrentCursor;
use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::Skipped;
use crate::consumers::fifo::FifoCursor;
use crate::consumers::group::DeliveryOrder;
use crate::consumers::subscription::{MAX_SKIPPED, Subscription};
use crate::queues::chunk::Chunk;
use crate::queues::index::QueueIndex;
use crate::snapshot::item;
use crate::state::TopicState;
use crate::topics::{MAX_QUEUES, Topic};
use crate::types::receipt_handle::DeliveryToken;
use crate::types::{QueueId, Revision};

/// A subscription with the cursors that were read so far.
#[derive(Debug)]
struct OpenSubscription {
    group: Revision,
    order: DeliveryOrder,
    next_queue: u32,
    attempts: Vec<(u64, DeliveryToken)>,
    cursors: Vec<Cursor>,
    skipped: Skipped,
}

/// A topic with the current queue or subscription.
#[derive(Debug)]
pub(super) struct TopicBuilder {
    state: TopicState,
    share: usize,
    queue: Option<(QueueIndex, u64)>,
    subscription: Option<OpenSubscription>,
    last_subscription: Option<Revision>,
}

impl TopicBuilder {
    pub(super) fn new(topic: Topic, share: usize) -> Self {
        let state = TopicState::new(topic, Vec::new());
        Self { state, share, queue: None, subscription: None, last_subscription: None }
    }

    pub(super) fn details(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let details = read("topic", input, item::topic_details)?;
        if details.queues > MAX_QUEUES || (details.queues as usize) < self.share {
            return Err(invalid("topic", "number of queues"));
        }
        self.share = details.queues as usize;
        (self.state.moved_through, self.state.sizes) = (details.moved_through, details.sizes);
        Ok(())
    }

    pub(super) fn skipped(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "skipped message";
        let open = self.subscription.as_mut().ok_or(RestoreError::Misplaced { item: ITEM })?;
        let (queue, offset) =
            read(ITEM, input, |input| Ok((input.u32_le("queue")?, input.u64_le("offset")?)))?;
        let exists = self.state.queues.get(queue as usize).is_some_and(|index| index.get(offset).is_some());
        let is_new = open.skipped.len() < MAX_SKIPPED && open.skipped.insert((QueueId(queue), offset));
        if exists && is_new { Ok(()) } else { Err(invalid(ITEM, "offset")) }
    }

    pub(super) fn tag(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let text = read("tag", input, |input| input.text("text"))?;
        if self.state.tags.restore(text) { Ok(()) } else { Err(invalid("tag", "text")) }
    }

    pub(super) fn free_tag(&mut self) -> Result<(), RestoreError> {
        if self.state.tags.restore_free() { Ok(()) } else { Err(invalid("tag", "number")) }
    }

    pub(super) fn queue(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let end = read("queue", input, |input| input.u64_le("end"))?;
        self.finish_queue()?;
        if self.state.queues.len() == self.share {
            return Err(RestoreError::Misplaced { item: "queue" });
        }
        self.queue = Some((QueueIndex::default(), end));
        Ok(())
    }

    pub(super) fn chunk(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        let tags = &self.state.tags;
        let chunk = read("chunk", input, |input| Chunk::decode(input, tags))?;
        let (index, _) = self.queue.as_mut().ok_or(RestoreError::Misplaced { item: "chunk" })?;
        if index.restore_chunk(chunk) { Ok(()) } else { Err(invalid("chunk", "position in its queue")) }
    }

    fn finish_queue(&mut self) -> Result<(), RestoreError> {
        if let Some((mut index, end)) = self.queue.take() {
            if !index.restore_end(end, &mut self.state.tags) {
                return Err(invalid("queue", "end"));
            }
            self.state.queues.push(index);
        }
        Ok(())
    }

    pub(super) fn subscription(
        &mut self,
        group: Revision,
        order: DeliveryOrder,
        next_queue: u32,
        attempts: Vec<(u64, DeliveryToken)>,
    ) -> Result<(), RestoreError> {
        self.finish_queues()?;
        self.finish_subscription()?;
        if self.last_subscription.is_some_and(|last| last >= group) {
            return Err(invalid("subscription", "sort order"));
        }
        if next_queue as usize > self.share {
            return Err(invalid("subscription", "next queue"));
        }
        self.last_subscription = Some(group);
        if !attempts.is_empty() && !order.is_fifo() {
            return Err(invalid("subscription", "attempts"));
        }
        self.subscription = Some(OpenSubscription {
            group,
            order,
            next_queue,
            attempts,
            cursors: Vec::new(),
            skipped: Skipped::new(),
        });
        Ok(())
    }

    pub(super) fn cursor(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const MISPLACED: RestoreError = RestoreError::Misplaced { item: "cursor" };
        let open = self.subscription.as_mut().ok_or(MISPLACED)?;
        let index = self.state.queues.get(open.cursors.len()).ok_or(MISPLACED)?;
        let next = read("cursor", input, |input| input.u64_le("next offset"))?;
        if next < index.start() || next > index.end() {
            return Err(invalid("cursor", "next offset"));
        }
        let leases = read("cursor", input, |input| item::leases(input, index.start(), next))?;
        let locked_groups = read("cursor", input, item::locked_groups)?;
        open.cursors.push(match open.order {
            DeliveryOrder::Concurrent if locked_groups.is_empty() => {
                Cursor::Concurrent(ConcurrentCursor::restored(next, leases))
            }
            DeliveryOrder::Concurrent => return Err(invalid("cursor", "message group")),
            DeliveryOrder::Fifo => {
                let cursor = FifoCursor::restored(next, leases, locked_groups, index);
                Cursor::Fifo(cursor.ok_or(invalid("cursor", "message group"))?)
            }
        });
        Ok(())
    }

    fn finish_queues(&mut self) -> Result<(), RestoreError> {
        self.finish_queue()?;
        if self.state.queues.len() == self.share { Ok(()) } else { Err(invalid("topic", "number of queues")) }
    }

    fn finish_subscription(&mut self) -> Result<(), RestoreError> {
        if let Some(OpenSubscription { group, order: _, next_queue, attempts, cursors, skipped }) =
            self.subscription.take()
        {
            if cursors.len() != self.share {
                return Err(invalid("subscription", "number of cursors"));
            }
            self.state
                .subscriptions
                .insert(group, Subscription::restored(cursors, next_queue, attempts.into(), skipped));
        }
        Ok(())
    }

    pub(super) fn finish(mut self) -> Result<TopicState, RestoreError> {
        self.finish_queues()?;
        self.finish_subscription()?;
        Ok(self.state)
    }
}
