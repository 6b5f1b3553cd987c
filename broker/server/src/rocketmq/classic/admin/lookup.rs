//! Finds messages by their offset id, their id or a key.
//!
//! There is no index by key, which every send would pay for. A search reads the topic's messages in the requested
//! time, and never reports "not found" before it has read all of them.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Instant;

use mainstay_messaging::classic::{QueuedMessage, TopicQueue, record_at};
use mainstay_messaging::{Action, Filter, QueueOffset};
use mainstay_record::Timestamp;
use mainstay_remoting::response;

use super::queues_of;
use crate::host::StoredMessage;
use crate::rocketmq::classic::ClassicApi;
use crate::rocketmq::classic::exchange::{Failure, Handled, Request, ok, refuse};
use crate::rocketmq::classic::names::topic_deleted;
use crate::rocketmq::compression::Codecs;
use crate::rocketmq::send::now;

const MAX_FOUND: usize = 64;
const MAX_FOUND_BYTES: usize = 4 << 20;
/// Messages that are read from one queue before it is the turn of the next.
const STEP: u64 = 64;

impl ClassicApi {
    pub(in crate::rocketmq::classic) async fn view_message(&self, request: &Request) -> Handled {
        self.message_at(request, request.fields.required("offset")?).await
    }

    /// A message that is not in its queue is shown only to administrators: it may have been rolled back.
    pub(super) async fn message_at(&self, request: &Request, log_offset: u64) -> Handled {
        let record = record_at(log_offset);
        let (StoredMessage { publish, stored_at, .. }, memory) =
            self.load_named(request, record, Action::Subscribe, Codecs::CLASSIC).await?;
        let queue = TopicQueue { topic: publish.topic.clone(), id: publish.queue };
        let wanted = queue.clone();
        let offset = self.read(move |state| state.offset_of(&wanted, record)).await?;
        if offset.is_none() {
            self.require_admin(request)?;
        }
        let mut writer = self.message_writer(request.ends);
        writer.push(
            &publish,
            offset.and(Some(&queue)),
            QueuedMessage { offset: offset.unwrap_or(QueueOffset(0)), record, stored_at },
        );
        Ok(writer.finish(ok(), memory))
    }

    /// Searches from the newest message backwards.
    pub(in crate::rocketmq::classic) async fn query_messages(&self, request: &Request) -> Handled {
        let key = request.fields.text("key")?;
        let mut wanted = request.fields.required::<usize>("maxNum")?.clamp(1, MAX_FOUND);
        let (mut unread, mut writer) =
            (self.searched_offsets(request).await?, self.message_writer(request.ends));
        while wanted > 0
            && writer.body.len() < MAX_FOUND_BYTES
            && Instant::now() < request.hold_end()
            && let Some((queue, mut offsets)) = unread.pop_front()
        {
            let (step, read) = (STEP.min(offsets.end - offsets.start), queue.clone());
            let pulled = self
                .read(move |state| {
                    state.pull(&read, QueueOffset(offsets.end - step), &Filter::All, step as usize)
                })
                .await?;
            let messages = pulled.ok_or_else(topic_deleted)?.messages;
            let records: Vec<_> = messages.iter().rev().map(|message| message.record).collect();
            // Retention has deleted the rest of this queue.
            if records.is_empty() {
                continue;
            }
            let (loaded, _memory) = self.load(request, &records, Codecs::CLASSIC).await?;
            for (StoredMessage { publish, .. }, at) in loaded.iter().zip(messages.iter().rev()) {
                offsets.end = at.offset.0;
                let mut keys = publish.keys.iter().flat_map(|keys| keys.split(' ').chain([&**keys]));
                if wanted > 0 && (publish.message_id == key || keys.any(|other| other == key)) {
                    writer.push(publish, Some(&queue), *at);
                    wanted -= 1;
                }
            }
            unread.extend((!offsets.is_empty()).then_some((queue, offsets)));
        }
        match (writer.body.is_empty(), unread.is_empty()) {
            (false, _) => Ok(ok()
                .with("indexLastUpdateTimestamp", now().0)
                .with("indexLastUpdatePhyoffset", 0)
                .with_body(writer.body)
                .into()),
            (true, true) => {
                Err(refuse(response::QUERY_NOT_FOUND, "can not find message, maybe time range not correct"))
            }
            (true, false) => {
                Err(refuse(response::SYSTEM_BUSY, "too many messages to search: narrow the time range"))
            }
        }
    }

    async fn searched_offsets(
        &self,
        request: &Request,
    ) -> Result<VecDeque<(TopicQueue, Range<u64>)>, Failure> {
        let topic = self.topic(request, request.fields.text("topic")?, Action::Subscribe).await?.name;
        let time = |name| request.fields.required::<i64>(name).map(|millis| millis.max(0).unsigned_abs());
        let (begin, end) = (time("beginTimestamp")?, time("endTimestamp")? + 1);
        self.read(move |state| {
            let within = |(queue, _): (TopicQueue, _)| {
                let since = |time| state.offset_since(topic.as_str(), queue.id, Timestamp(time));
                let offsets = since(begin)?.0..since(end)?.0;
                (!offsets.is_empty()).then_some((queue, offsets))
            };
            queues_of(state, &topic).filter_map(within).collect()
        })
        .await
    }
}
