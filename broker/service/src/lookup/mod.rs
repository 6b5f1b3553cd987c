//! Finds stored messages without consuming them: by offset, by time, and by id with all that has happened to them.

mod trace;

use std::collections::VecDeque;
use std::ops::Range;

use mainstay_messaging::classic::{QueuedMessage, TopicQueue};
use mainstay_messaging::{Filter, MessageKind, Publish, QueueId, QueueOffset, TopicName};
use mainstay_proto::control::{
    PeekMessagesRequest, PeekMessagesResponse, PeekedMessage, TraceMessageResponse,
};
use mainstay_record::{RecordId, Timestamp};

use crate::compression::Codecs;
use crate::error::{Error, Reason, Result};
use crate::store::{Store, queues_of};

/// Maximum number of messages in one peek.
const MAX_PEEK: u32 = 256;

#[derive(Debug)]
pub struct Lookup {
    store: Store,
}

impl Lookup {
    pub(crate) const fn new(store: Store) -> Self {
        Self { store }
    }

    /// The offset of the message in `record`. `None` if it is not in the queue: it may wait, or be rolled back.
    pub async fn offset_of(&self, queue: TopicQueue, record: RecordId) -> Result<Option<QueueOffset>> {
        self.store.read(move |state| state.offset_of(&queue, record)).await
    }

    /// The offsets of the messages that were stored within `times`, for each queue that has some.
    pub async fn offsets_within(
        &self,
        topic: TopicName,
        times: Range<Timestamp>,
    ) -> Result<VecDeque<(TopicQueue, Range<u64>)>> {
        self.store
            .read(move |state| {
                let within = |(queue, _): (TopicQueue, _)| {
                    let since = |time| state.offset_since(topic.as_str(), queue.id, time);
                    let offsets = since(times.start)?.0..since(times.end)?.0;
                    (!offsets.is_empty()).then_some((queue, offsets))
                };
                queues_of(state, &topic).filter_map(within).collect()
            })
            .await
    }

    /// Up to `max` messages from offset `from`. Empty if retention has deleted that offset.
    pub async fn messages_from(
        &self,
        queue: TopicQueue,
        from: QueueOffset,
        max: usize,
    ) -> Result<Vec<QueuedMessage>> {
        let pulled = self.store.read(move |state| state.pull(&queue, from, &Filter::All, max)).await?;
        Ok(pulled.ok_or_else(Error::queue_not_found)?.messages)
    }

    /// What has happened to the messages with this id in this broker group.
    pub async fn trace(&self, id: &str) -> Result<TraceMessageResponse> {
        trace::trace(&self.store.replica, id).await
    }

    pub async fn peek(&self, request: &PeekMessagesRequest) -> Result<PeekMessagesResponse> {
        let (topic, queue) = (request.topic.clone(), QueueId(request.queue));
        let (offset, limit) = (request.offset, u64::from(request.limit.min(MAX_PEEK)));
        let located = self.store.inspect(move |state| {
            let range = state.queue_range(&topic, queue)?;
            let from = offset.max(range.start.0);
            let until = from.saturating_add(limit).min(range.end.0);
            let locate =
                |offset| state.locate(&topic, queue, QueueOffset(offset)).map(|record| (offset, record));
            Some((from..until).filter_map(locate).collect::<Vec<_>>())
        });
        let located = located.await?.ok_or_else(|| {
            let text =
                format!("topic '{}' has no queue {} in this broker group", request.topic, request.queue);
            Error::new(Reason::QueueNotFound, text)
        })?;
        let mut messages = Vec::with_capacity(located.len());
        for (offset, record) in located {
            messages.push(peeked(offset, self.store.replica.load(record).await?));
        }
        Ok(PeekMessagesResponse { messages })
    }
}

fn peeked(offset: u64, mut publish: Publish) -> PeekedMessage {
    Codecs::NONE.adapt(&mut publish);
    PeekedMessage {
        offset,
        topic: publish.original_topic().to_owned(),
        born_at_ms: publish.born_at.0,
        message_group: match publish.kind {
            MessageKind::Fifo { message_group } => message_group,
            _ => String::new(),
        },
        message_id: publish.message_id,
        tag: publish.tag.unwrap_or_default(),
        keys: publish.keys,
        properties: publish.properties.into_iter().collect(),
        body: publish.body,
    }
}
