//! Converts messages between the classic protocol and log records.
//!
//! Id, tag, keys and trace context become fields of the record, where gRPC consumers and filters find them. Properties
//! of the application stay as they are.

use std::net::SocketAddr;

use mainstay_messaging::classic::{ClassicFields, QueuedMessage, TopicQueue, delay_of_level, log_offset};
use mainstay_messaging::{
    Encoding, MessageKind, Publish, QueueId, Resource, Topic, TopicKind, TopicName, UserAction,
};
use mainstay_node::memory::{AnswerReservation, FIELD_OVERHEAD};
use mainstay_record::{RecordId, Timestamp};
use mainstay_remoting::message::{DeliveredMessage, SentMessage, properties, property, push_property};
use mainstay_remoting::{Frame, response};
use mainstay_replica::StoredMessage;
use mainstay_service::{COPIES_PER_MESSAGE, Codecs, MESSAGE_GROUP, MessageLimits};

use crate::exchange::{ConnectionEnds, Failure, Request, Response, reject};
use crate::{ClassicApi, access};

pub(crate) const UNIQUE_KEY: &str = "UNIQ_KEY";
pub(crate) const PRODUCER_GROUP: &str = "PGROUP";
/// Every Java client has this producer group, even a tool.
pub(crate) const INNER_PRODUCER_GROUP: &str = "CLIENT_INNER_PRODUCER";
const TAGS: &str = "TAGS";
const KEYS: &str = "KEYS";
const TRACE_CONTEXT: &str = "TRACE_CONTEXT";
/// Consumers derive the topic for replies from it.
const CLUSTER: &str = "CLUSTER";
/// Clients write no trace of a message without it.
pub(crate) const REGION: (&str, &str) = ("MSG_REGION", "DefaultRegion");
/// They decide the type of a message.
const INSTRUCTIONS: [&str; 5] =
    ["TRAN_MSG", "DELAY", "TIMER_DELAY_SEC", "TIMER_DELAY_MS", "TIMER_DELIVER_MS"];
/// Not stored, because they concern only one send or one delivery.
const TRANSIENT: [&str; 9] = [
    REGION.0,
    "TRAN_MSG",
    "MIN_OFFSET",
    "MAX_OFFSET",
    "CONSUME_START_TIME",
    "POP_CK",
    "RECONSUME_TIME",
    "MAX_RECONSUME_TIMES",
    CLUSTER,
];

/// A message trace has a key for each of up to a thousand messages. Any further keys are stored together as the last.
const MAX_KEYS: usize = 1024;
/// Bytes of a decoded message besides its body, its keys and its properties: command, outcome and allocations.
const MESSAGE_OVERHEAD: usize = 512;
const COMPRESSED: i32 = 1;
const HALF: i32 = 4;
const COMMITTED: i32 = 8;

pub(crate) fn illegal(why: impl ToString) -> Failure {
    reject(response::MESSAGE_ILLEGAL, why)
}

/// Bytes of memory that these messages will take once they are decoded.
pub(crate) fn decoded_bytes(messages: &[SentMessage<'_>]) -> Result<usize, Failure> {
    let fields_of = |(name, value): (&str, &str)| match name {
        KEYS => value.splitn(MAX_KEYS, ' ').count(),
        _ => 1,
    };
    let fields: usize = messages.iter().flat_map(|sent| properties(sent.properties)).map(fields_of).sum();
    MessageLimits::CLASSIC.check_batch(messages.len(), fields)?;
    let bytes: usize =
        messages.iter().map(|sent| MESSAGE_OVERHEAD + sent.body.len() + sent.properties.len()).sum();
    Ok(bytes + fields * FIELD_OVERHEAD)
}

/// The fields that the messages of one send have in common.
pub(crate) struct Envelope<'a> {
    pub(crate) topic: &'a Topic,
    pub(crate) queue: QueueId,
    pub(crate) sys_flag: i32,
    pub(crate) born_at: Timestamp,
    pub(crate) born_host: SocketAddr,
    pub(crate) reconsume_times: u32,
    pub(crate) now: Timestamp,
    pub(crate) limits: &'a MessageLimits,
}

impl Envelope<'_> {
    pub(crate) fn publish(&self, sent: SentMessage<'_>) -> Result<Publish, Failure> {
        self.limits.check_property_size(0, sent.properties.len())?;
        let mut publish = Publish {
            topic: self.topic.name.clone(),
            queue: self.queue,
            kind: MessageKind::Normal,
            tag: None,
            message_id: String::new(),
            fingerprint: None,
            keys: Vec::new(),
            properties: Vec::new(),
            trace_context: None,
            born_at: self.born_at,
            born_host: self.born_host.to_string(),
            encoding: self.encoding()?,
            classic: Some(ClassicFields { flag: sent.flag, reconsume_times: self.reconsume_times }),
            body: sent.body,
        };
        let mut instructions = "";
        for (name, value) in properties(sent.properties) {
            if INSTRUCTIONS.contains(&name) {
                instructions = sent.properties;
            }
            match name {
                UNIQUE_KEY => publish.message_id = value.to_owned(),
                TAGS => publish.tag = Some(value.to_owned()),
                KEYS => publish.keys = value.splitn(MAX_KEYS, ' ').map(str::to_owned).collect(),
                TRACE_CONTEXT => publish.trace_context = Some(value.to_owned()),
                _ if TRANSIENT.contains(&name) => {}
                _ => publish.properties.push((name.to_owned(), value.to_owned())),
            }
        }

        if publish.message_id.is_empty() {
            publish.message_id = format!("{:032X}", rand::random::<u128>());
        }
        publish.kind = self.kind(instructions, &publish)?;
        Ok(publish)
    }

    fn encoding(&self) -> Result<Encoding, Failure> {
        match self.sys_flag >> 8 & 7 {
            _ if self.sys_flag & COMPRESSED == 0 => Ok(Encoding::Identity),
            0 | 3 => Ok(Encoding::Zlib),
            1 => Ok(Encoding::Lz4),
            2 => Ok(Encoding::Zstd),
            other => Err(illegal(format!("sysFlag has the unknown compression {other}"))),
        }
    }

    /// The type of a message, by the `instructions` among its properties and by its topic.
    fn kind(&self, instructions: &str, publish: &Publish) -> Result<MessageKind, Failure> {
        if property(instructions, "TRAN_MSG") == Some("true") && !self.topic.name.is_derived() {
            const NAME: &str = "CHECK_IMMUNITY_TIME_IN_SECONDS";
            let allowed = |seconds: u64| self.limits.first_check_after(NAME, seconds.cast_signed());
            let seconds = number(instructions, NAME)?.map(allowed).transpose()?;
            return Ok(MessageKind::Transaction { check_after_ms: seconds.map(|seconds| 1000 * seconds) });
        }
        if let Some(deliver_at) = self.deliver_at(instructions)? {
            return Ok(MessageKind::Delay { deliver_at });
        }
        Ok(match (self.topic.kind, publish.property(MESSAGE_GROUP)) {
            (TopicKind::Fifo | TopicKind::Mixed, Some(key)) => {
                MessageKind::Fifo { message_group: key.to_owned() }
            }
            // The producer keeps the order by choosing a queue.
            (TopicKind::Fifo, None) => MessageKind::Fifo { message_group: format!("queue-{}", self.queue.0) },
            (TopicKind::Priority, _) => MessageKind::Priority { priority: self.queue.0 },
            _ => MessageKind::Normal,
        })
    }

    fn deliver_at(&self, instructions: &str) -> Result<Option<Timestamp>, Failure> {
        let number = |name| number(instructions, name);
        let delay = number("DELAY")?
            .map(|level| delay_of_level(u32::try_from(level).unwrap_or(u32::MAX)))
            .or(number("TIMER_DELAY_SEC")?.map(|seconds| seconds.saturating_mul(1000)))
            .or(number("TIMER_DELAY_MS")?)
            .or(number("TIMER_DELIVER_MS")?.map(|at| at.saturating_sub(self.now.0)));
        Ok(delay.map(|delay| self.now.plus_millis(delay)))
    }
}

/// The value of a property, if it is positive.
fn number(properties: &str, name: &str) -> Result<Option<u64>, Failure> {
    let parsed = property(properties, name)
        .map(str::parse::<i64>)
        .transpose()
        .map_err(|_| illegal(format!("property {name} is not a number")))?;
    Ok(parsed.filter(|number| *number > 0).map(i64::unsigned_abs))
}

/// The body of a frame with messages.
pub(crate) struct MessageWriter<'a> {
    cluster: &'a str,
    store_host: SocketAddr,
    properties: String,
    pub(crate) body: Vec<u8>,
}

impl MessageWriter<'_> {
    /// Appends a message that was loaded for [`Codecs::CLASSIC`]. Without a `queue` it is a half message.
    pub(crate) fn push(&mut self, message: &Publish, queue: Option<&TopicQueue>, at: QueuedMessage) {
        let topic = queue.map_or(&message.topic, |queue| &queue.topic);
        self.set_properties(message, topic);
        let ClassicFields { flag, reconsume_times } = message.classic.unwrap_or_default();
        let transaction = match message.kind {
            MessageKind::Transaction { .. } => queue.map_or(HALF, |_| COMMITTED),
            _ => 0,
        };
        let delivered = DeliveredMessage {
            queue: queue.map_or(message.queue, |queue| queue.id).0,
            flag,
            queue_offset: at.offset.0,
            log_offset: log_offset(at.record),
            sys_flag: transaction | if message.encoding == Encoding::Zlib { COMPRESSED } else { 0 },
            born_at: message.born_at.0,
            born_host: message.born_host.parse().unwrap_or(ConnectionEnds::NONE.client),
            stored_at: at.stored_at.0,
            store_host: self.store_host,
            reconsume_times,
            body: &message.body,
            topic: topic.as_str(),
            properties: &self.properties,
        };
        delivered.encode(&mut self.body);
    }

    fn set_properties(&mut self, message: &Publish, topic: &TopicName) {
        self.properties.clear();
        let mut push = |name: &str, value: &str| push_property(&mut self.properties, name, value);
        push(UNIQUE_KEY, &message.message_id);
        push(TAGS, message.tag.as_deref().unwrap_or_default());
        push(KEYS, &message.keys.join(" "));
        push(TRACE_CONTEXT, message.trace_context.as_deref().unwrap_or_default());
        message.properties.iter().for_each(|(name, value)| push(name, value));
        if let (MessageKind::Fifo { message_group }, None) = (&message.kind, message.classic) {
            push(MESSAGE_GROUP, message_group);
        }
        if *topic != message.topic {
            push("RETRY_TOPIC", message.original_topic());
        }
        push(CLUSTER, self.cluster);
        push(REGION.0, REGION.1);
    }

    /// The response with these messages, which keeps only the memory that it needs.
    pub(crate) fn finish(self, frame: Frame, mut memory: AnswerReservation) -> Response {
        memory.shrink(COPIES_PER_MESSAGE * self.body.len());
        Response { frame: frame.with_body(self.body), memory: Some(memory) }
    }
}

pub(crate) fn message_writer(api: &ClassicApi, store_host: SocketAddr) -> MessageWriter<'_> {
    MessageWriter {
        cluster: &api.service.config.cluster,
        store_host,
        properties: String::new(),
        body: Vec::new(),
    }
}

/// Loads the message in a record that a client has named, and checks the right to its topic.
pub(crate) async fn load_named(
    api: &ClassicApi,
    request: &Request,
    record: RecordId,
    action: UserAction,
    codecs: Codecs,
) -> Result<(StoredMessage, AnswerReservation), Failure> {
    let loaded = Box::pin(api.service.loader.load_named(record, request.reading(codecs))).await?;
    let (stored, memory) = loaded.ok_or_else(|| {
        reject(response::SYSTEM_ERROR, format!("no message has the offset {}", log_offset(record)))
    })?;
    access::require(api, request, action, Resource::Topic(stored.publish.topic.as_str()))?;
    Ok((stored, memory))
}
