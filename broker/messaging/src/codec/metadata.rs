//! Encodes topics, consumer groups and the metadata.

use bytes::{BufMut, BytesMut};
use mainstay_record::Timestamp;

use crate::codec::fields::{DecodeError, EXTENDED, Reader, WriteFields};
use crate::codec::settings;
use crate::command::{CreateGroup, CreateTopic};
use crate::consumers::group::{ConsumerGroup, DeliveryOrder, StartPosition};
use crate::consumers::retry::RetryPolicy;
use crate::metadata::{Metadata, MetadataChanges};
use crate::topics::{QueueCount, QueueHistory, Topic, TopicKind};
use crate::types::Revision;
use crate::types::names::{GroupName, TopicName};
use crate::users::{self, UserName};

/// Maximum length of a topic or consumer group without its name and retry policy, in bytes.
const ENTRY: usize = 48;

pub(super) fn encode_create_topic(create: &CreateTopic, out: &mut BytesMut) {
    out.put_text(create.name.as_str());
    if create.needs_changes() {
        out.put_u8(EXTENDED);
        settings::put_topic(&create.settings, create.owner.as_ref(), out);
    }
    out.put_u8(topic_kind_code(create.kind));
    out.put_number(create.queues.get().into());
}

pub(super) fn decode_create_topic(input: &mut Reader<'_>) -> Result<CreateTopic, DecodeError> {
    let name = input.name("topic")?;
    let (settings, owner) = input.extension(settings::topic)?.unwrap_or_default();
    let (kind, queues) = (topic_kind(input.byte("topic kind")?)?, queue_count(input)?);
    Ok(CreateTopic { name, kind, queues, settings, owner })
}

pub(super) fn encode_create_group(create: &CreateGroup, out: &mut BytesMut) {
    out.put_text(create.name.as_str());
    if create.needs_changes() {
        out.put_u8(EXTENDED);
        settings::put_group(create.settings, create.owner.as_ref(), out);
    }
    out.put_u8(start_code(create.start));
    out.put_u8(order_code(create.order));
    out.put_number(create.max_attempts.into());
    put_retry(&create.retry, out);
}

pub(super) fn decode_create_group(input: &mut Reader<'_>) -> Result<CreateGroup, DecodeError> {
    let name = input.name("consumer group")?;
    let (settings, owner) = input.extension(settings::group)?.unwrap_or_default();
    Ok(CreateGroup {
        name,
        start: start(input.byte("start position")?)?,
        order: order(input.byte("delivery order")?)?,
        max_attempts: max_attempts(input)?,
        retry: retry(input)?,
        settings,
        owner,
    })
}

pub(super) fn encode_metadata(metadata: &Metadata, out: &mut BytesMut) {
    out.put_number(metadata.version.0);
    out.put_number(metadata.topics.len() as u64);
    metadata.topics.iter().for_each(|topic| put_topic(topic, out));
    out.put_number(metadata.groups.len() as u64);
    metadata.groups.iter().for_each(|group| put_group(group, out));
    out.put_number(metadata.users.len() as u64);
    metadata.users.iter().for_each(|user| users::put_user(user, out));
}

pub(super) fn decode_metadata(input: &mut Reader<'_>) -> Result<Metadata, DecodeError> {
    Ok(Metadata {
        version: Revision(input.number("metadata version")?),
        topics: input.list("topics", topic)?,
        groups: input.list("consumer groups", group)?,
        users: input.list("users", users::user)?,
    })
}

/// Maximum length of the encoded metadata, in bytes.
pub(super) fn metadata_length(metadata: &Metadata) -> usize {
    let entry = |name: &str, is_extended| ENTRY + name.len() + if is_extended { settings::LENGTH } else { 0 };
    let topics = metadata.topics.iter().map(|topic| entry(topic.name.as_str(), topic.needs_changes()));
    let groups = metadata.groups.iter();
    let groups =
        groups.map(|group| entry(group.name.as_str(), group.needs_changes()) + retry_length(&group.retry));
    let users = metadata.users.iter().map(|user| users::length(&user.rights));
    ENTRY + topics.sum::<usize>() + groups.sum::<usize>() + users.sum::<usize>()
}

pub(super) fn encode_changes(changes: &MetadataChanges, out: &mut BytesMut) {
    out.put_number(changes.from.0);
    put_names(changes.deleted_topics.iter().map(TopicName::as_str), out);
    put_names(changes.deleted_groups.iter().map(GroupName::as_str), out);
    put_names(changes.deleted_users.iter().map(UserName::as_str), out);
    encode_metadata(&changes.new, out);
}

fn put_names<'a>(names: impl ExactSizeIterator<Item = &'a str>, out: &mut BytesMut) {
    out.put_number(names.len() as u64);
    names.for_each(|name| out.put_text(name));
}

pub(super) fn decode_changes(input: &mut Reader<'_>) -> Result<MetadataChanges, DecodeError> {
    Ok(MetadataChanges {
        from: Revision(input.number("metadata version")?),
        deleted_topics: input.list("topics", |input| input.name("topic"))?,
        deleted_groups: input.list("consumer groups", |input| input.name("consumer group"))?,
        deleted_users: input.list("users", |input| input.name("user"))?,
        new: decode_metadata(input)?,
    })
}

/// Maximum length of the encoded changes, in bytes.
pub(super) fn changes_length(changes: &MetadataChanges) -> usize {
    let topics = changes.deleted_topics.iter().map(TopicName::as_str);
    let groups = changes.deleted_groups.iter().map(GroupName::as_str);
    let users = changes.deleted_users.iter().map(UserName::as_str);
    let gone = topics.chain(groups).chain(users).map(|name| 2 + name.len());
    ENTRY + gone.sum::<usize>() + metadata_length(&changes.new)
}

pub(crate) fn put_topic(topic: &Topic, out: &mut BytesMut) {
    out.put_text(topic.name.as_str());
    if topic.needs_changes() {
        out.put_u8(EXTENDED);
        settings::put_topic(&topic.settings, topic.owner.as_ref(), out);
        settings::put_optional(topic.history, out, |history, out| {
            out.put_number(history.initial.get().into());
            out.put_number(history.readable.get().into());
        });
    }
    out.put_u8(topic_kind_code(topic.kind));
    out.put_number(topic.queues.get().into());
    out.put_number(topic.revision.0);
}

pub(crate) fn topic(input: &mut Reader<'_>) -> Result<Topic, DecodeError> {
    const HISTORY: &str = "history of queues";
    let name = input.name("topic")?;
    let extension = input.extension(|input| {
        let history = |input: &mut Reader<'_>, _| {
            Ok(QueueHistory { initial: queue_count(input)?, readable: queue_count(input)? })
        };
        Ok((settings::topic(input)?, input.optional(HISTORY, history)?))
    });
    let ((settings, owner), history) = extension?.unwrap_or_default();
    let (kind, queues) = (topic_kind(input.byte("topic kind")?)?, queue_count(input)?);
    if history.is_some_and(|history| history.readable < queues) {
        return Err(DecodeError::Invalid(HISTORY));
    }
    let revision = Revision(input.number("topic revision")?);
    Ok(Topic { name, kind, queues, revision, settings, owner, history })
}

pub(crate) fn put_group(group: &ConsumerGroup, out: &mut BytesMut) {
    out.put_text(group.name.as_str());
    if group.needs_changes() {
        out.put_u8(EXTENDED);
        settings::put_group(group.settings, group.owner.as_ref(), out);
        out.put_u8(group.was_updated.into());
    }
    out.put_u8(start_code(group.start));
    out.put_u8(order_code(group.order));
    out.put_number(group.max_attempts.into());
    put_retry(&group.retry, out);
    out.put_number(group.revision.0);
    out.put_number(group.created_at.0);
}

pub(crate) fn group(input: &mut Reader<'_>) -> Result<ConsumerGroup, DecodeError> {
    let name = input.name("consumer group")?;
    let extension = input.extension(|input| Ok((settings::group(input)?, input.flag("updated")?)));
    let ((settings, owner), was_updated) = extension?.unwrap_or_default();
    Ok(ConsumerGroup {
        name,
        start: start(input.byte("start position")?)?,
        order: order(input.byte("delivery order")?)?,
        max_attempts: max_attempts(input)?,
        retry: retry(input)?,
        revision: Revision(input.number("consumer group revision")?),
        created_at: Timestamp(input.number("created at")?),
        settings,
        owner,
        was_updated,
    })
}

fn max_attempts(input: &mut Reader<'_>) -> Result<u32, DecodeError> {
    input.number32("max attempts")
}

pub(super) fn put_retry(retry: &RetryPolicy, out: &mut BytesMut) {
    match retry {
        RetryPolicy::Customized(delays) => {
            out.put_u8(1);
            out.put_number(delays.len() as u64);
            delays.iter().for_each(|delay| out.put_number(*delay));
        }
        RetryPolicy::Exponential { initial, max, multiplier } => {
            out.put_u8(2);
            out.put_number(*initial);
            out.put_number(*max);
            out.put_number((*multiplier).into());
        }
    }
}

/// Maximum length of an encoded retry policy, in bytes.
pub(super) const fn retry_length(retry: &RetryPolicy) -> usize {
    match retry {
        RetryPolicy::Customized(delays) => 4 + 5 * delays.len(),
        RetryPolicy::Exponential { .. } => 16,
    }
}

pub(super) fn retry(input: &mut Reader<'_>) -> Result<RetryPolicy, DecodeError> {
    let retry = match input.byte("retry policy")? {
        1 => RetryPolicy::Customized(input.list("retry delays", |input| input.number("retry delay"))?),
        2 => RetryPolicy::Exponential {
            initial: input.number("first retry delay")?,
            max: input.number("longest retry delay")?,
            multiplier: input.number32("retry multiplier")?,
        },
        _ => return Err(DecodeError::Invalid("retry policy")),
    };
    retry.check().map_err(|_| DecodeError::Invalid("retry policy"))?;
    Ok(retry)
}

pub(super) fn queue_count(input: &mut Reader<'_>) -> Result<QueueCount, DecodeError> {
    QueueCount::new(input.number32("number of queues")?).map_err(|_| DecodeError::Invalid("number of queues"))
}

pub(super) const fn topic_kind_code(kind: TopicKind) -> u8 {
    match kind {
        TopicKind::Normal => 1,
        TopicKind::Fifo => 2,
        TopicKind::Delay => 3,
        TopicKind::Transaction => 4,
        TopicKind::Mixed => 5,
        TopicKind::Priority => 6,
    }
}

pub(super) const fn topic_kind(code: u8) -> Result<TopicKind, DecodeError> {
    match code {
        1 => Ok(TopicKind::Normal),
        2 => Ok(TopicKind::Fifo),
        3 => Ok(TopicKind::Delay),
        4 => Ok(TopicKind::Transaction),
        5 => Ok(TopicKind::Mixed),
        6 => Ok(TopicKind::Priority),
        _ => Err(DecodeError::Invalid("kind")),
    }
}

pub(super) const fn start_code(start: StartPosition) -> u8 {
    match start {
        StartPosition::Earliest => 1,
        StartPosition::Latest => 2,
    }
}

pub(super) const fn start(code: u8) -> Result<StartPosition, DecodeError> {
    match code {
        1 => Ok(StartPosition::Earliest),
        2 => Ok(StartPosition::Latest),
        _ => Err(DecodeError::Invalid("start position")),
    }
}

pub(super) const fn order_code(order: DeliveryOrder) -> u8 {
    match order {
        DeliveryOrder::Concurrent => 1,
        DeliveryOrder::Fifo => 2,
    }
}

pub(super) const fn order(code: u8) -> Result<DeliveryOrder, DecodeError> {
    match code {
        1 => Ok(DeliveryOrder::Concurrent),
        2 => Ok(DeliveryOrder::Fifo),
        _ => Err(DecodeError::Invalid("delivery order")),
    }
}
