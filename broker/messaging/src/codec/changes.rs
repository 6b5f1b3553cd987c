//! Encodes the commands that change topics and consumer groups in place.

use bytes::{BufMut, BytesMut};
use mainstay_record::LogIndex;

use super::fields::{DecodeError, Reader, WriteFields};
use super::metadata::{self, queue_count};
use super::settings::{self, put_optional};
use crate::changes::{SetReadable, Skip, TrimTopic, UpdateGroup, UpdateTopic};
use crate::classic::TopicQueue;
use crate::types::{QueueId, QueueOffset, Revision};

pub(super) fn encode_update_topic(update: &UpdateTopic, out: &mut BytesMut) {
    out.put_text(update.name.as_str());
    put_optional(update.kind, out, |kind, out| out.put_u8(metadata::topic_kind_code(kind)));
    put_optional(update.queues, out, |queues, out| out.put_number(queues.get().into()));
    put_optional(update.permission, out, settings::put_permission);
    put_optional(update.max_age_ms, out, settings::put_limit);
    put_optional(update.max_bytes, out, settings::put_limit);
    put_optional(update.quota.as_ref(), out, settings::put_rates);
}

pub(super) fn decode_update_topic(input: &mut Reader<'_>) -> Result<UpdateTopic, DecodeError> {
    Ok(UpdateTopic {
        name: input.name("topic")?,
        kind: input.optional("topic kind", |input, field| metadata::topic_kind(input.byte(field)?))?,
        queues: input.optional("number of queues", |input, _| queue_count(input))?,
        permission: input.optional("permission", settings::permission)?,
        max_age_ms: input.optional("retention time", settings::limit)?,
        max_bytes: input.optional("retention size", settings::limit)?,
        quota: input.optional("quota", settings::rates)?,
    })
}

pub(super) fn encode_update_group(update: &UpdateGroup, out: &mut BytesMut) {
    out.put_text(update.name.as_str());
    put_optional(update.start, out, |start, out| out.put_u8(metadata::start_code(start)));
    put_optional(update.order, out, |order, out| out.put_u8(metadata::order_code(order)));
    put_optional(update.max_attempts, out, |attempts, out| out.put_number(attempts.into()));
    put_optional(update.retry.as_ref(), out, metadata::put_retry);
    for flag in [update.is_paused, update.rejects_broadcasting, update.enforces_start] {
        put_optional(flag, out, |flag, out| out.put_u8(flag.into()));
    }
}

pub(super) fn decode_update_group(input: &mut Reader<'_>) -> Result<UpdateGroup, DecodeError> {
    Ok(UpdateGroup {
        name: input.name("consumer group")?,
        start: input.optional("start position", |input, field| metadata::start(input.byte(field)?))?,
        order: input.optional("delivery order", |input, field| metadata::order(input.byte(field)?))?,
        max_attempts: input.optional("max attempts", Reader::number32)?,
        retry: input.optional("retry policy", |input, _| metadata::retry(input))?,
        is_paused: input.optional("paused", Reader::flag)?,
        rejects_broadcasting: input.optional("broadcasting", Reader::flag)?,
        enforces_start: input.optional("enforced start", Reader::flag)?,
    })
}

pub(super) fn encode_set_readable(set: &SetReadable, out: &mut BytesMut) {
    out.put_number(set.topic.0);
    out.put_number(set.queues.get().into());
}

pub(super) fn decode_set_readable(input: &mut Reader<'_>) -> Result<SetReadable, DecodeError> {
    Ok(SetReadable { topic: Revision(input.number("topic revision")?), queues: queue_count(input)? })
}

pub(super) fn encode_trim_topic(trim: &TrimTopic, out: &mut BytesMut) {
    [trim.topic.0, trim.expired.0, trim.consumed.0].into_iter().for_each(|number| out.put_number(number));
}

pub(super) fn decode_trim_topic(input: &mut Reader<'_>) -> Result<TrimTopic, DecodeError> {
    Ok(TrimTopic {
        topic: Revision(input.number("topic revision")?),
        expired: LogIndex(input.number("last batch")?),
        consumed: LogIndex(input.number("last batch")?),
    })
}

pub(super) fn encode_skip(skip: &Skip, out: &mut BytesMut) {
    out.put_text(skip.group.as_str());
    out.put_text(skip.queue.topic.as_str());
    out.put_number(skip.queue.id.0.into());
    out.put_number(skip.offset.0);
}

pub(super) fn decode_skip(input: &mut Reader<'_>) -> Result<Skip, DecodeError> {
    Ok(Skip {
        group: input.name("consumer group")?,
        queue: TopicQueue { topic: input.name("topic")?, id: QueueId(input.number32("queue")?) },
        offset: QueueOffset(input.number("offset")?),
    })
}
