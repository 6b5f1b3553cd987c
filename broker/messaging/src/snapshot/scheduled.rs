//! The items for delayed messages, half messages, ended transactions and recent message ids.

use bytes::{BufMut, BytesMut};
use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::codec::fields::{DecodeError, Reader};
use crate::queues::deduplication::{DeduplicationKey, StoredTarget};
use crate::queues::tags::TagId;
use crate::scheduled::delayed::DelayedMessage;
use crate::scheduled::half_messages::{Half, TransactionEnd};
use crate::types::pending_id::{PENDING_ID_LEN, PendingId};
use crate::types::{QueueId, QueueOffset, Revision};

pub(super) const DELAYED: u8 = 11;
pub(super) const HALF: u8 = 12;
pub(super) const ENDED: u8 = 13;
pub(super) const RECENT_ID: u8 = 14;

pub(super) fn put_delayed(delayed: &DelayedMessage, out: &mut BytesMut) {
    out.put_u8(DELAYED);
    out.put_u64_le(delayed.at.0);
    put_record(delayed.record, out);
    out.put_u64_le(delayed.topic.0);
    out.put_u32_le(delayed.queue.0);
    out.put_u32_le(delayed.tag.get());
}

pub(super) fn delayed(input: &mut Reader<'_>) -> Result<DelayedMessage, DecodeError> {
    Ok(DelayedMessage {
        at: Timestamp(input.u64_le("time of delivery")?),
        record: record(input, "record")?,
        topic: Revision(input.u64_le("topic")?),
        queue: QueueId(input.u32_le("queue")?),
        tag: TagId::from_raw(input.u32_le("tag")?),
    })
}

pub(super) fn put_half(record: RecordId, half: &Half, out: &mut BytesMut) {
    out.put_u8(HALF);
    put_record(record, out);
    out.put_u64_le(half.topic.0);
    out.put_u32_le(half.queue.0);
    out.put_u32_le(half.tag.get());
    out.put_u64_le(half.stored_at.0);
    out.put_u64_le(half.check_at.0);
    out.put_u32_le(half.checks);
}

pub(super) fn half(input: &mut Reader<'_>) -> Result<(RecordId, Half), DecodeError> {
    let record = record(input, "record")?;
    let half = Half {
        topic: Revision(input.u64_le("topic")?),
        queue: QueueId(input.u32_le("queue")?),
        tag: TagId::from_raw(input.u32_le("tag")?),
        stored_at: Timestamp(input.u64_le("time of storing")?),
        check_at: Timestamp(input.u64_le("time of the check")?),
        checks: input.u32_le("number of checks")?,
    };
    Ok((record, half))
}

pub(super) fn put_ended(at: Timestamp, id: &PendingId, end: TransactionEnd, out: &mut BytesMut) {
    out.put_u8(ENDED);
    out.put_u64_le(at.0);
    id.put_fields(out);
    match end {
        TransactionEnd::Committed(queue, offset) => {
            out.put_u8(1);
            out.put_u32_le(queue.0);
            out.put_u64_le(offset.0);
        }
        TransactionEnd::RolledBack => out.put_u8(2),
        TransactionEnd::Dropped => out.put_u8(3),
    }
}

pub(super) fn ended(input: &mut Reader<'_>) -> Result<(Timestamp, PendingId, TransactionEnd), DecodeError> {
    const FIELD: &str = "end";
    let at = Timestamp(input.u64_le("time")?);
    let mut fields = [0; PENDING_ID_LEN];
    fields.copy_from_slice(input.bytes(PENDING_ID_LEN, "transaction")?);
    let end = match input.byte(FIELD)? {
        1 => TransactionEnd::Committed(QueueId(input.u32_le(FIELD)?), QueueOffset(input.u64_le(FIELD)?)),
        2 => TransactionEnd::RolledBack,
        3 => TransactionEnd::Dropped,
        _ => return Err(DecodeError::Invalid(FIELD)),
    };
    Ok((at, PendingId::from_fields(&fields), end))
}

pub(super) fn put_recent_id(at: Timestamp, key: DeduplicationKey, target: StoredTarget, out: &mut BytesMut) {
    out.put_u8(RECENT_ID);
    out.put_u64_le(at.0);
    out.put_u64_le(key.0);
    out.put_u64_le(key.1);
    match target {
        StoredTarget::Queue(queue, offset) => {
            out.put_u8(1);
            out.put_u32_le(queue.0);
            out.put_u64_le(offset.0);
        }
        StoredTarget::Delayed { deliver_at, record } => {
            out.put_u8(2);
            out.put_u64_le(deliver_at.0);
            put_record(record, out);
        }
        StoredTarget::Half { stored_at, record } => {
            out.put_u8(3);
            out.put_u64_le(stored_at.0);
            put_record(record, out);
        }
    }
}

pub(super) fn recent_id(
    input: &mut Reader<'_>,
) -> Result<(Timestamp, DeduplicationKey, StoredTarget), DecodeError> {
    const FIELD: &str = "place";
    let at = Timestamp(input.u64_le("time")?);
    let key = DeduplicationKey(input.u64_le("message")?, input.u64_le("message")?);
    let target = match input.byte(FIELD)? {
        1 => StoredTarget::Queue(QueueId(input.u32_le(FIELD)?), QueueOffset(input.u64_le(FIELD)?)),
        2 => StoredTarget::Delayed {
            deliver_at: Timestamp(input.u64_le(FIELD)?),
            record: record(input, FIELD)?,
        },
        3 => StoredTarget::Half { stored_at: Timestamp(input.u64_le(FIELD)?), record: record(input, FIELD)? },
        _ => return Err(DecodeError::Invalid(FIELD)),
    };
    Ok((at, key, target))
}

pub(super) fn put_record(record: RecordId, out: &mut BytesMut) {
    out.put_u64_le(record.index.0);
    out.put_u32_le(record.slot);
}

pub(super) fn record(input: &mut Reader<'_>, field: &'static str) -> Result<RecordId, DecodeError> {
    Ok(RecordId { index: LogIndex(input.u64_le(field)?), slot: input.u32_le(field)? })
}
