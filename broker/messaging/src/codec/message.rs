//! Encodes messages. The fields that the state needs come first, so that applying a message does not have to decode the
//! rest.

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_record::{LogIndex, RecordId, Timestamp};

use super::metadata::{topic_kind, topic_kind_code};
use crate::codec::fields::{DecodeError, Reader, WriteFields};
use crate::command::{CopyForward, MessageLocation, QueuedDeadLetter, Resend};
use crate::message::{ClassicFields, Encoding, Fingerprint, MessageKind, Publish};
use crate::topics::TopicKind;
use crate::types::names::GroupName;
use crate::types::{QueueId, QueueOffset, Revision};

/// Set in the byte for the kind of a message if [`ClassicFields`] follow.
const CLASSIC_BIT: u8 = 0x80;
/// Set in the same byte if a [`Fingerprint`] follows.
const FINGERPRINT_BIT: u8 = 0x40;

/// The fields of a message that the state needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PublishHeader<'a> {
    pub(crate) topic: &'a str,
    pub(crate) queue: QueueId,
    pub(crate) kind: MessageKindRef<'a>,
    pub(crate) tag: Option<&'a str>,
    pub(crate) message_id: &'a str,
    pub(crate) fingerprint: Option<Fingerprint>,
    pub(crate) classic: Option<ClassicFields>,
    pub(crate) body_bytes: u64,
}

/// A [`MessageKind`] that borrows from the record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MessageKindRef<'a> {
    Normal,
    Fifo { message_group: &'a str },
    Delay { deliver_at: Timestamp },
    Transaction { check_after_ms: Option<u64> },
    Priority { priority: u32 },
}

impl MessageKindRef<'_> {
    /// The type of topic for such messages.
    pub(crate) const fn topic_kind(&self) -> TopicKind {
        match self {
            Self::Normal => TopicKind::Normal,
            Self::Fifo { .. } => TopicKind::Fifo,
            Self::Delay { .. } => TopicKind::Delay,
            Self::Transaction { .. } => TopicKind::Transaction,
            Self::Priority { .. } => TopicKind::Priority,
        }
    }
}

impl<'a> From<&'a Publish> for PublishHeader<'a> {
    fn from(publish: &'a Publish) -> Self {
        Self {
            topic: publish.topic.as_str(),
            queue: publish.queue,
            kind: match &publish.kind {
                MessageKind::Normal => MessageKindRef::Normal,
                MessageKind::Fifo { message_group } => MessageKindRef::Fifo { message_group },
                MessageKind::Delay { deliver_at } => MessageKindRef::Delay { deliver_at: *deliver_at },
                MessageKind::Transaction { check_after_ms } => {
                    MessageKindRef::Transaction { check_after_ms: *check_after_ms }
                }
                MessageKind::Priority { priority } => MessageKindRef::Priority { priority: *priority },
            },
            tag: publish.tag.as_deref(),
            message_id: &publish.message_id,
            fingerprint: publish.fingerprint,
            classic: publish.classic,
            body_bytes: publish.body.len() as u64,
        }
    }
}

impl From<MessageKindRef<'_>> for MessageKind {
    fn from(kind: MessageKindRef<'_>) -> Self {
        match kind {
            MessageKindRef::Normal => Self::Normal,
            MessageKindRef::Fifo { message_group } => Self::Fifo { message_group: message_group.to_owned() },
            MessageKindRef::Delay { deliver_at } => Self::Delay { deliver_at },
            MessageKindRef::Transaction { check_after_ms } => Self::Transaction { check_after_ms },
            MessageKindRef::Priority { priority } => Self::Priority { priority },
        }
    }
}

/// Decodes the first fields of a message. `None` if the record contains another command.
pub(crate) fn publish_header(record: &Bytes) -> Result<Option<PublishHeader<'_>>, DecodeError> {
    let mut input = Reader::new(record);
    if super::command_code(&mut input)? != super::PUBLISH {
        return Ok(None);
    }
    let header = header(&mut input)?;
    Ok(Some(PublishHeader { body_bytes: body_bytes(&mut input)?, ..header }))
}

/// Passes over the fields between the header and the body.
fn body_bytes(input: &mut Reader<'_>) -> Result<u64, DecodeError> {
    input.list("keys", |input| input.counted("key").map(drop))?;
    input.list("properties", |input| {
        input.counted("property key")?;
        input.counted("property value").map(drop)
    })?;
    input.optional("trace context", Reader::counted)?;
    input.number("born at")?;
    input.counted("born host")?;
    input.byte("body encoding")?;
    input.number("body")
}

/// Properties of a stored message that can be read without decoding the whole record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MessageRecord<'a> {
    pub id: &'a str,
    /// Whether the message was copied forward from an older record.
    pub is_copy: bool,
}

impl<'a> MessageRecord<'a> {
    /// `None` if the record is not a message.
    pub fn read(record: &'a Bytes) -> Option<Self> {
        let mut input = Reader::new(record);
        let is_copy = match super::command_code(&mut input).ok()? {
            super::PUBLISH => false,
            super::RESEND => resend_origin(&mut input).ok().map(|_| false)?,
            super::COPY => copy_origin(&mut input).is_ok(),
            _ => return None,
        };
        Some(Self { id: header(&mut input).ok()?.message_id, is_copy })
    }
}

/// Leaves [`PublishHeader::body_bytes`] at zero.
fn header<'a>(input: &mut Reader<'a>) -> Result<PublishHeader<'a>, DecodeError> {
    let (topic, queue) = (input.text("topic")?, QueueId(input.number32("queue")?));
    let code = input.byte("message kind")?;
    let classic = (code & CLASSIC_BIT != 0).then(|| {
        Ok(ClassicFields {
            flag: input.number32("flag")?.cast_signed(),
            reconsume_times: input.number32("reconsume times")?,
        })
    });
    Ok(PublishHeader {
        topic,
        queue,
        classic: classic.transpose()?,
        fingerprint: match code & FINGERPRINT_BIT {
            0 => None,
            _ => Some(Fingerprint(input.u64_le("fingerprint")?)),
        },
        kind: kind(code & !(CLASSIC_BIT | FINGERPRINT_BIT), input)?,
        tag: input.optional("tag", Reader::text)?,
        message_id: input.text("message id")?,
        body_bytes: 0,
    })
}

fn kind<'a>(code: u8, input: &mut Reader<'a>) -> Result<MessageKindRef<'a>, DecodeError> {
    match topic_kind(code)? {
        TopicKind::Normal => Ok(MessageKindRef::Normal),
        TopicKind::Fifo => Ok(MessageKindRef::Fifo { message_group: input.text("message group")? }),
        TopicKind::Delay => Ok(MessageKindRef::Delay { deliver_at: Timestamp(input.number("deliver at")?) }),
        TopicKind::Transaction => {
            Ok(MessageKindRef::Transaction { check_after_ms: input.optional("check after", Reader::number)? })
        }
        TopicKind::Priority => Ok(MessageKindRef::Priority { priority: input.number32("priority")? }),
        TopicKind::Mixed => Err(DecodeError::Invalid("message kind")),
    }
}

const PLACE: &str = "reference to a copied message";
const QUEUED: u8 = 1;
const DELAYED: u8 = 2;
const HALF: u8 = 3;

pub(super) fn encode_copy(copy: &CopyForward, out: &mut BytesMut) {
    for record in [copy.first, copy.from] {
        out.put_number(record.index.0);
        out.put_number(record.slot.into());
    }
    out.put_number(copy.stored_at.0);
    out.put_number(copy.places.len() as u64);
    for place in &copy.places {
        match place {
            MessageLocation::Queued { topic, queue, offset } => {
                out.put_u8(QUEUED);
                out.put_number(topic.0);
                out.put_number(queue.0.into());
                out.put_number(offset.0);
            }
            MessageLocation::Delayed { topic, deliver_at } => {
                out.put_u8(DELAYED);
                out.put_number(topic.0);
                out.put_number(deliver_at.0);
            }
            MessageLocation::Half => out.put_u8(HALF),
        }
    }
    encode(&copy.message, out);
}

pub(super) fn decode_copy(input: &mut Reader<'_>) -> Result<CopyForward, DecodeError> {
    let MessageOrigin { first, from, stored_at, places } = copy_origin(input)?;
    Ok(CopyForward { first, from, stored_at, places, message: decode(input)? })
}

struct MessageOrigin {
    first: RecordId,
    from: RecordId,
    stored_at: Timestamp,
    places: Vec<MessageLocation>,
}

fn copy_origin(input: &mut Reader<'_>) -> Result<MessageOrigin, DecodeError> {
    let mut record = || Ok(RecordId { index: LogIndex(input.number(PLACE)?), slot: input.number32(PLACE)? });
    let (first, from) = (record()?, record()?);
    let stored_at = Timestamp(input.number("time of publishing")?);
    let places = input.list(PLACE, |input| match input.byte(PLACE)? {
        QUEUED => Ok(MessageLocation::Queued {
            topic: Revision(input.number(PLACE)?),
            queue: QueueId(input.number32(PLACE)?),
            offset: QueueOffset(input.number(PLACE)?),
        }),
        DELAYED => Ok(MessageLocation::Delayed {
            topic: Revision(input.number(PLACE)?),
            deliver_at: Timestamp(input.number(PLACE)?),
        }),
        HALF => Ok(MessageLocation::Half),
        _ => Err(DecodeError::Invalid(PLACE)),
    })?;
    Ok(MessageOrigin { first, from, stored_at, places })
}

pub(super) fn encode_resend(resend: &Resend, out: &mut BytesMut) {
    let QueuedDeadLetter { offset, record } = resend.dead_letter;
    out.put_text(resend.group.as_str());
    out.put_number(offset.0);
    out.put_number(record.index.0);
    out.put_number(record.slot.into());
    encode(&resend.message, out);
}

pub(super) fn decode_resend(input: &mut Reader<'_>) -> Result<Resend, DecodeError> {
    let (group, dead_letter) = resend_origin(input)?;
    Ok(Resend { group, dead_letter, message: decode(input)? })
}

fn resend_origin(input: &mut Reader<'_>) -> Result<(GroupName, QueuedDeadLetter), DecodeError> {
    const FIELD: &str = "dead letter";
    let (group, offset) = (input.name("consumer group")?, QueueOffset(input.number(FIELD)?));
    let record = RecordId { index: LogIndex(input.number(FIELD)?), slot: input.number32(FIELD)? };
    Ok((group, QueuedDeadLetter { offset, record }))
}

pub(super) fn encode(publish: &Publish, out: &mut BytesMut) {
    out.put_text(publish.topic.as_str());
    out.put_number(publish.queue.0.into());
    let bits =
        publish.classic.map_or(0, |_| CLASSIC_BIT) | publish.fingerprint.map_or(0, |_| FINGERPRINT_BIT);
    out.put_u8(topic_kind_code(publish.kind.topic_kind()) | bits);
    if let Some(classic) = publish.classic {
        out.put_number(classic.flag.cast_unsigned().into());
        out.put_number(classic.reconsume_times.into());
    }
    if let Some(fingerprint) = publish.fingerprint {
        out.put_u64_le(fingerprint.0);
    }
    match &publish.kind {
        MessageKind::Normal => {}
        MessageKind::Fifo { message_group } => out.put_text(message_group),
        MessageKind::Delay { deliver_at } => out.put_number(deliver_at.0),
        MessageKind::Transaction { check_after_ms } => {
            out.put_u8(check_after_ms.is_some().into());
            if let Some(millis) = check_after_ms {
                out.put_number(*millis);
            }
        }
        MessageKind::Priority { priority } => out.put_number((*priority).into()),
    }
    out.put_optional_text(publish.tag.as_deref());
    out.put_text(&publish.message_id);
    out.put_number(publish.keys.len() as u64);
    publish.keys.iter().for_each(|key| out.put_text(key));
    out.put_number(publish.properties.len() as u64);
    for (key, value) in &publish.properties {
        out.put_text(key);
        out.put_text(value);
    }
    out.put_optional_text(publish.trace_context.as_deref());
    out.put_number(publish.born_at.0);
    out.put_text(&publish.born_host);
    out.put_u8(match publish.encoding {
        Encoding::Identity => 1,
        Encoding::Gzip => 2,
        Encoding::Zlib => 3,
        Encoding::Lz4 => 4,
        Encoding::Zstd => 5,
    });
    out.put_number(publish.body.len() as u64);
    out.put_slice(&publish.body);
}

pub(super) fn decode(input: &mut Reader<'_>) -> Result<Publish, DecodeError> {
    let header = header(input)?;
    Ok(Publish {
        topic: header.topic.parse().map_err(|_| DecodeError::Invalid("topic"))?,
        queue: header.queue,
        kind: header.kind.into(),
        classic: header.classic,
        tag: header.tag.map(str::to_owned),
        message_id: header.message_id.to_owned(),
        fingerprint: header.fingerprint,
        keys: input.list("keys", |input| input.string("key"))?,
        properties: input.list("properties", |input| {
            Ok((input.string("property key")?, input.string("property value")?))
        })?,
        trace_context: input.optional("trace context", Reader::string)?,
        born_at: Timestamp(input.number("born at")?),
        born_host: input.string("born host")?,
        encoding: match input.byte("body encoding")? {
            1 => Encoding::Identity,
            2 => Encoding::Gzip,
            3 => Encoding::Zlib,
            4 => Encoding::Lz4,
            5 => Encoding::Zstd,
            _ => return Err(DecodeError::Invalid("body encoding")),
        },
        body: input.shared("body")?,
    })
}

/// The length of the fingerprint and of all fields without a fixed length, in bytes.
pub(super) fn length(publish: &Publish) -> usize {
    let texts = publish.keys.iter().map(String::len).sum::<usize>()
        + publish.properties.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    let lengths = 3 * publish.keys.len() + 6 * publish.properties.len();
    let own = publish.topic.as_str().len() + publish.message_id.len() + publish.born_host.len();
    let optional = [&publish.tag, &publish.trace_context].into_iter().flatten();
    let optional = optional.map(|text| text.len() + 3).sum::<usize>();
    let kind = match &publish.kind {
        MessageKind::Fifo { message_group } => message_group.len(),
        _ => 0,
    };
    let fingerprint = publish.fingerprint.map_or(0, |_| size_of::<Fingerprint>());
    own + texts + lengths + optional + kind + fingerprint + publish.body.len()
}
