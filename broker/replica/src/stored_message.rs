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
    let bytes = batch.record(record.slot).ok_or(LoadError::Missing(record))?;
    match Command::decode(&bytes) {
        Ok(Command::Publish(publish)) => {
            Ok(StoredMessage { publish, first: record, stored_at: batch.header().timestamp })
        }
        Ok(Command::CopyForward(copy)) => {
            let CopyForward { first, stored_at, message, .. } = *copy;
            Ok(StoredMessage { publish: message, first, stored_at })
        }
        Ok(_) => Err(LoadError::NotAMessage { record }),
        Err(error) => Err(LoadError::Unreadable { record, error: error.to_string().into() }),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_messaging::{Encoding, MessageKind, QueueId, TopicName};
    use mainstay_record::{BatchBuilder, BatchKind, EntryId, GroupId, LogPosition};

    use super::*;

    fn publish(body: Vec<u8>) -> Command {
        Command::Publish(Publish {
            topic: TopicName::new("t").unwrap(),
            queue: QueueId(0),
            kind: MessageKind::Normal,
            tag: None,
            message_id: "m".to_owned(),
            keys: Vec::new(),
            properties: Vec::new(),
            classic: None,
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
