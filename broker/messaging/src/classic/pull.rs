//! Reads queues by offset. Nothing here changes the state.

use mainstay_record::{RecordId, Timestamp};

use super::{Pulled, QueuedMessage, TopicQueue};
use crate::consumers::cursor::Cursor;
use crate::consumers::moved::OtherQueues;
use crate::queues::index::QueueIndex;
use crate::{Filter, GroupName, QueueOffset, ReceiptHandle, State};

/// One pull looks at no more messages, because the replica waits for it.
const MAX_SCANNED: u64 = 4096;

impl State {
    /// Up to `max` messages from offset `from` that may match the filter. `None` if the queue does not exist.
    pub fn pull(&self, queue: &TopicQueue, from: QueueOffset, filter: &Filter, max: usize) -> Option<Pulled> {
        let topic = self.topics.get(&queue.topic)?;
        let index = topic.queues.get(queue.id.0 as usize)?;
        let range = QueueOffset(index.start())..QueueOffset(index.end());
        let (mut next, mut messages) = (from.clamp(range.start, range.end), Vec::new());
        let tags = topic.tags.resolve(filter);
        while range.contains(&from)
            && messages.len() < max
            && next.0 - from.0 < MAX_SCANNED
            && let Some(message) = index.get(next.0)
        {
            if tags.may_match(message.tag) {
                let (record, stored_at) = (message.body, message.stored_at);
                messages.push(QueuedMessage { offset: next, record, stored_at });
            }
            next.0 += 1;
        }
        Some(Pulled { range, messages, next, is_held: false })
    }

    /// Like [`Self::pull`], without the messages that were skipped or were resent to other consumer groups. It ends
    /// before a message that the group may not get yet.
    pub fn pull_for(
        &self,
        name: &GroupName,
        queue: &TopicQueue,
        from: QueueOffset,
        filter: &Filter,
        max: usize,
    ) -> Option<Pulled> {
        let mut pulled = self.pull(queue, from, filter, max)?;
        let (topic, index) = (self.topics.get(&queue.topic)?, self.index_of(queue)?);
        // A gRPC consumer can pull with a group that does not exist.
        let group = self.group(name.as_str());
        let revision = group.map(|group| group.revision);
        let subscription = revision.and_then(|revision| topic.subscriptions.get(&revision));
        pulled.messages.retain(|queued| {
            let audience = index.get(queued.offset.0).and_then(|message| message.audience);
            let place = (queue.id, queued.offset.0);
            (audience.is_none() || audience == revision)
                && subscription.is_none_or(|subscription| !subscription.skipped().contains(&place))
        });
        let held_at = match group {
            Some(group) if !topic.delivers_to(group) => pulled.range.contains(&from).then_some(from),
            _ => self.first_out_of_order(name, queue, &pulled.messages),
        };
        if let Some(offset) = held_at {
            pulled.messages.retain(|queued| queued.offset < offset);
            (pulled.next, pulled.is_held) = (offset, offset == from);
        }
        Some(pulled)
    }

    /// The first of `messages` that an orderly consumer must not get before its group has committed in other queues.
    fn first_out_of_order(
        &self,
        name: &GroupName,
        queue: &TopicQueue,
        messages: &[QueuedMessage],
    ) -> Option<QueueOffset> {
        let topic = self.topics.get(&queue.topic).filter(|topic| topic.moved_through.is_some())?;
        // Broadcasting consumers may lock queues as well, but they never commit.
        self.classic
            .get(name)
            .filter(|classic| classic.is_clustering() && classic.locks.contains_key(queue))?;
        let (group, index) = (self.groups.get(name)?, self.index_of(queue)?);
        let subscription = topic.subscription_of(group);
        let others = OtherQueues::of(queue.id.0, topic.moved_through, &topic.queues, subscription.cursors());
        let mut offsets = messages.iter().map(|queued| queued.offset);
        offsets.find(|offset| index.get(offset.0).is_some_and(|message| others.hold_back(&message)))
    }

    /// When the message at this offset was added to its queue.
    pub fn queued_at(&self, queue: &TopicQueue, offset: QueueOffset) -> Option<Timestamp> {
        Some(self.index_of(queue)?.get(offset.0)?.stored_at)
    }

    /// The offset of the message whose body is in `record`.
    pub fn offset_of(&self, queue: &TopicQueue, record: RecordId) -> Option<QueueOffset> {
        self.index_of(queue)?.offsets_of(record).first().copied().map(QueueOffset)
    }

    /// The receipt handle of the latest delivery of a message in flight.
    pub fn receipt_handle(
        &self,
        group: &str,
        queue: &TopicQueue,
        offset: QueueOffset,
    ) -> Option<ReceiptHandle> {
        let (_, cursor) = self.cursor_in(group, queue)?;
        Some(ReceiptHandle {
            broker_group: self.broker_group,
            queue: queue.id,
            topic: self.topic(queue.topic.as_str())?.revision,
            group: self.group(group)?.revision,
            offset,
            token: cursor.leases().get(&offset.0)?.token,
        })
    }

    pub(super) fn index_of(&self, queue: &TopicQueue) -> Option<&QueueIndex> {
        self.topics.get(&queue.topic)?.queues.get(queue.id.0 as usize)
    }

    pub(super) fn cursor_in(&self, group: &str, queue: &TopicQueue) -> Option<(&QueueIndex, &Cursor)> {
        let subscription = self.topics.get(&queue.topic)?.subscriptions.get(&self.group(group)?.revision)?;
        Some((self.index_of(queue)?, subscription.cursor(queue.id.0)?))
    }
}
