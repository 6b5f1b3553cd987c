//! Messages as they are stored in the log.

use bytes::Bytes;
use mainstay_messaging::{Command, CopyForward, Publish};
use mainstay_record::{Batch, RecordId, Timestamp};

use super::error::LoadError;

/// A message read from the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredMessage {
    pub publish: Publish,
    /// The record in which the message was first stored. Clients identify the message by it, even after it was copied
    /// forward.
    pub first: RecordId,
    /// The timestamp of the batch that first stored the message.
    pub stored_at: Timestamp,
}

/// Copies a small body out of its batch, so that it does not keep a large batch in memory.
pub fn detach_body(mut stored: StoredMessage, batch: &Batch) -> StoredMessage {
    let body = &mut stored.publish.body;
    if 2 * body.len() < batch.bytes().len() {
        *body = Bytes::copy_from_slice(body);
    }
    stored
}

/// Decodes the message in `record` of the batch.
pub fn read_message(batch: &Batch, record: RecordId) -> Result<StoredMessage, LoadError> {
    decode(batch, record, batch.record(record.slot))
}

/// Decodes the messages in several records of one batch. Ascending slots need only one pass through the batch.
pub fn read_messages(
    batch: &Batch,
    wanted: &[RecordId],
) -> impl Iterator<Item = Result<StoredMessage, LoadError>> {
    let (mut records, mut next_slot) = (batch.records(), 0);
    wanted.iter().map(move |record| {
        let slot = record.slot as usize;
        if slot < next_slot {
            (records, next_slot) = (batch.records(), 0);
        }
        let bytes = records.nth(slot - next_slot);
        next_slot = slot + 1;
        decode(batch, *record, bytes)
    })
}

fn decode(batch: &Batch, record: RecordId, bytes: Option<Bytes>) -> Result<StoredMessage, LoadError> {
    let original = |publish| StoredMessage { publish, first: record, stored_at: batch.header().timestamp };
    match Command::decode(&bytes.ok_or(LoadError::Missing(record))?) {
        Ok(Command::Publish(publish)) => Ok(original(publish)),
        Ok(Command::Resend(resend)) => Ok(original(resend.message)),
        Ok(Command::CopyForward(copy)) => {
            let CopyForward { first, stored_at, message, .. } = *copy;
            Ok(StoredMessage { publish: message, first, stored_at })
        }
        Ok(_) => Err(LoadError::NotAMessage { record }),
        Err(error) => Err(LoadError::Unreadable { record, error: error.to_string().into() }),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use mainstay_messaging::{Encoding, MessageKind, QueueId, TopicName};
    use mainstay_record::{BatchBuilder, BatchKind, EntryId, GroupId, LogPosition};

    use super::*;

    pub(crate) fn publish(body: Vec<u8>) -> Command {
        Command::Publish(Publish {
            topic: TopicName::new("t").unwrap(),
            queue: QueueId(0),
            kind: MessageKind::Normal,
            tag: None,
            message_id: "m".to_owned(),
            keys: Vec::new(),
            properties: Vec::new(),
            classic: None,
            fingerprint: None,
            trace_context: None,
            born_at: Timestamp(0),
            born_host: String::new(),
            encoding: Encoding::Identity,
            body: body.into(),
        })
    }

    /// Whether the body keeps its batch in memory.
    fn keeps(batch: &Batch, slot: u32) -> bool {
        let record = RecordId { index: batch.index(), slot };
        let body = detach_body(read_message(batch, record).unwrap(), batch).publish.body;
        batch.bytes().as_ptr_range().contains(&body.as_ptr())
    }

    #[test]
    fn several_messages_are_read_in_any_order() {
        let mut builder = BatchBuilder::default();
        for number in 0..5 {
            builder.push_with(|out| publish(vec![number]).encode(out));
        }
        let batch = builder.seal(BatchKind::Data, GroupId(0), EntryId::ZERO, LogPosition(0), Timestamp(0));
        let wanted = [1, 3, 3, 0, 9, 10, 4].map(|slot| RecordId { index: batch.index(), slot });
        let bodies: Vec<_> =
            read_messages(&batch, &wanted).map(|read| Some(read.ok()?.publish.body[0])).collect();
        assert_eq!(bodies, [Some(1), Some(3), Some(3), Some(0), None, None, Some(4)]);
    }

    #[test]
    fn a_small_message_does_not_keep_its_batch_in_memory_and_a_large_one_is_not_copied() {
        let mut builder = BatchBuilder::default();
        for length in [100, 1 << 20] {
            builder.push_with(|out| publish(vec![7; length]).encode(out));
        }
        let (id, position) = (EntryId::ZERO, LogPosition(0));
        let batch = builder.seal(BatchKind::Data, GroupId(0), id, position, Timestamp(0));
        assert!(!keeps(&batch, 0));
        assert!(keeps(&batch, 1));
    }
}
