//! The items of a snapshot. Each is a byte for its kind, followed by its fields.
//!
//! Their order is:
//!
//! 1. the header, and the feature level if it is not the first
//! 2. users by name
//! 3. consumer groups by name, each followed by a marker if it was created automatically, and by its classic consumers
//! 4. topics by name, each with its details, its tags, its queues with their chunks, and its subscriptions with their
//!    cursors and skipped messages
//! 5. delayed and half messages
//! 6. ended transactions and recent message ids
//! 7. the original records of copied messages
//! 8. the history of offsets
//! 9. the end

use std::sync::Arc;

use bytes::{BufMut, BytesMut};
use mainstay_record::{GroupId, RecordId, Timestamp};

use super::scheduled::{self, put_record, record};
use crate::classic::{self, ClassicGroup};
use crate::codec;
use crate::codec::fields::{DecodeError, Reader, WriteFields};
use crate::consumers::delivery::{Lease, Leases, Skipped};
use crate::consumers::subscription::MAX_ATTEMPTS;
use crate::features::FeatureLevel;
use crate::offsets::codec::HistoryEntry;
use crate::queues::chunk::Chunk;
use crate::queues::deduplication::{DeduplicationKey, StoredTarget};
use crate::queues::tags::TagTexts;
use crate::retention::sizes::TopicSizes;
use crate::scheduled::delayed::DelayedMessage;
use crate::scheduled::half_messages::{ByRecord, TransactionEnd};
use crate::state::{CreatedAt, GroupState};
use crate::topics::Topic;
use crate::types::Revision;
use crate::types::message_group::MessageGroup;
use crate::types::pending_id::PendingId;
use crate::types::receipt_handle::DeliveryToken;
use crate::users::{self, User};
use crate::window::Part;

pub(super) const HEADER: u8 = 1;
pub(super) const GROUP: u8 = 2;
pub(super) const TOPIC: u8 = 3;
pub(super) const TAG: u8 = 4;
pub(super) const QUEUE: u8 = 5;
pub(super) const CHUNK: u8 = 6;
pub(super) const SUBSCRIPTION: u8 = 7;
pub(super) const CURSOR: u8 = 8;
pub(super) const END: u8 = 9;
pub(super) const FREE_TAG: u8 = 10;
pub(super) const USER: u8 = 40;
pub(super) const FEATURES: u8 = 41;
pub(super) const COPY: u8 = 42;
pub(super) const AUTO_CREATED: u8 = 43;
pub(super) const CLASSIC: u8 = 44;
pub(super) const OFFSET_HISTORY: u8 = 45;
pub(super) const TOPIC_DETAILS: u8 = 46;
pub(super) const SKIPPED: u8 = 47;

/// The highest bit of the attempt of a lease.
const NOT_COUNTED: u32 = 1 << 31;

#[derive(Debug)]
pub(super) enum Item {
    Header(Header),
    Features(FeatureLevel),
    User(Box<User>),
    Group(Box<GroupState>),
    Classic(Arc<ClassicGroup>),
    Topic(Box<Topic>),
    TopicDetails(Box<TopicDetails>),
    /// One item per tag number.
    Tags(Arc<TagTexts>),
    /// The offset after the newest message.
    Queue(u64),
    Chunk(Arc<Chunk>),
    /// The revision of the consumer group, the next queue, and the receives that can be repeated.
    Subscription(Revision, u32, Vec<(u64, DeliveryToken)>),
    /// The next offset, the leases, and the locked message groups.
    Cursor(u64, Arc<Leases>, Vec<(MessageGroup, u64)>),
    /// One item per message.
    Skipped(Skipped),
    /// One item per message.
    Delayed(Arc<Vec<DelayedMessage>>),
    /// One item per message.
    HalfMessages(Arc<ByRecord>),
    /// One item per transaction, without the given number of expired entries.
    Ended(Arc<Part<PendingId, TransactionEnd>>, usize),
    /// One item per message id, without the given number of expired entries.
    RecentIds(Arc<Part<DeduplicationKey, StoredTarget>>, usize),
    /// The original record, the current record and the topic of a copied delayed or half message.
    Copy(RecordId, RecordId, Revision),
    OffsetHistory(HistoryEntry),
    End(Totals),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) group: GroupId,
    pub(super) groups: u32,
    pub(super) version: Revision,
}

/// The parts of a topic that exist from [`FeatureLevel::CHANGES`] on.
#[derive(Debug)]
pub(super) struct TopicDetails {
    /// Including retired ones.
    pub(super) queues: u32,
    pub(super) moved_through: Option<RecordId>,
    pub(super) sizes: TopicSizes,
}

/// Numbers of items. They reveal missing items that no other check would notice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct Totals {
    pub(super) groups: u64,
    pub(super) topics: u64,
    pub(super) subscriptions: u64,
    pub(super) messages: u64,
    pub(super) pending: u64,
    pub(super) remembered: u64,
}

impl Item {
    pub(super) fn encode(&self, out: &mut BytesMut) {
        match self {
            Self::Header(header) => {
                out.put_u8(HEADER);
                out.put_u32_le(header.group.0);
                out.put_u32_le(header.groups);
                out.put_u64_le(header.version.0);
            }
            Self::Features(level) => {
                out.put_u8(FEATURES);
                out.put_u32_le(level.0);
            }
            Self::User(user) => {
                out.put_u8(USER);
                users::put_user(user, out);
            }
            Self::Group(group) => {
                out.put_u8(GROUP);
                codec::put_group(&group.group, out);
                put_created(group.created, out);
                if group.auto_created {
                    out.put_u8(AUTO_CREATED);
                }
            }
            Self::Classic(group) => {
                out.put_u8(CLASSIC);
                classic::codec::put_group(group, out);
            }
            Self::Topic(topic) => {
                out.put_u8(TOPIC);
                codec::put_topic(topic, out);
            }
            Self::TopicDetails(details) => {
                out.put_u8(TOPIC_DETAILS);
                out.put_u32_le(details.queues);
                out.put_u8(details.moved_through.is_some().into());
                details.moved_through.into_iter().for_each(|record| put_record(record, out));
                details.sizes.encode(out);
            }
            Self::Skipped(skipped) => {
                for (queue, offset) in skipped {
                    out.put_u8(SKIPPED);
                    out.put_u32_le(queue.0);
                    out.put_u64_le(*offset);
                }
            }
            Self::Tags(texts) => {
                for text in texts.iter() {
                    match text {
                        Some(text) => {
                            out.put_u8(TAG);
                            out.put_text(text);
                        }
                        None => out.put_u8(FREE_TAG),
                    }
                }
            }
            Self::Queue(end) => {
                out.put_u8(QUEUE);
                out.put_u64_le(*end);
            }
            Self::Chunk(chunk) => {
                out.put_u8(CHUNK);
                chunk.encode(out);
            }
            Self::Subscription(group, next_queue, attempts) => {
                out.put_u8(SUBSCRIPTION);
                out.put_u64_le(group.0);
                out.put_u32_le(*next_queue);
                put_attempts(attempts, out);
            }
            Self::Cursor(next, leases, locked_groups) => {
                out.put_u8(CURSOR);
                out.put_u64_le(*next);
                put_leases(leases, out);
                put_locked_groups(locked_groups, out);
            }
            Self::Delayed(delayed) => delayed.iter().for_each(|delayed| scheduled::put_delayed(delayed, out)),
            Self::HalfMessages(halves) => {
                halves.iter().for_each(|(record, half)| scheduled::put_half(*record, half, out));
            }
            Self::Ended(part, expired) => {
                let ended = part.iter().skip(*expired);
                ended.for_each(|(at, id, end)| scheduled::put_ended(*at, id, *end, out));
            }
            Self::RecentIds(part, expired) => {
                let recent_ids = part.iter().skip(*expired);
                recent_ids.for_each(|(at, key, target)| scheduled::put_recent_id(*at, *key, *target, out));
            }
            Self::Copy(first, now, topic) => {
                out.put_u8(COPY);
                put_record(*first, out);
                put_record(*now, out);
                out.put_u64_le(topic.0);
            }
            Self::OffsetHistory(entry) => {
                out.put_u8(OFFSET_HISTORY);
                entry.encode(out);
            }
            Self::End(totals) => {
                out.put_u8(END);
                out.put_u64_le(totals.groups);
                out.put_u64_le(totals.topics);
                out.put_u64_le(totals.subscriptions);
                out.put_u64_le(totals.messages);
                out.put_u64_le(totals.pending);
                out.put_u64_le(totals.remembered);
            }
        }
    }
}

pub(super) fn header(input: &mut Reader<'_>) -> Result<Header, DecodeError> {
    Ok(Header {
        group: GroupId(input.u32_le("broker group")?),
        groups: input.u32_le("number of broker groups")?,
        version: Revision(input.u64_le("metadata version")?),
    })
}

pub(super) fn features(input: &mut Reader<'_>) -> Result<FeatureLevel, DecodeError> {
    match FeatureLevel(input.u32_le("feature level")?) {
        FeatureLevel::FIRST => Err(DecodeError::Invalid("feature level")),
        newer if newer > FeatureLevel::LATEST => Err(DecodeError::NewerFeatures(newer.0)),
        known => Ok(known),
    }
}

pub(super) fn copy(input: &mut Reader<'_>) -> Result<(RecordId, RecordId, Revision), DecodeError> {
    const FIELD: &str = "record";
    Ok((record(input, FIELD)?, record(input, FIELD)?, Revision(input.u64_le("topic")?)))
}

pub(super) fn group(input: &mut Reader<'_>) -> Result<GroupState, DecodeError> {
    Ok(GroupState { group: codec::group(input)?, created: created(input)?, auto_created: false })
}

pub(super) fn topic(input: &mut Reader<'_>) -> Result<Topic, DecodeError> {
    codec::topic(input)
}

pub(super) fn topic_details(input: &mut Reader<'_>) -> Result<TopicDetails, DecodeError> {
    Ok(TopicDetails {
        queues: input.u32_le("number of queues")?,
        moved_through: input.optional("record", record)?,
        sizes: TopicSizes::decode(input)?,
    })
}

pub(super) fn totals(input: &mut Reader<'_>) -> Result<Totals, DecodeError> {
    Ok(Totals {
        groups: input.u64_le("number of consumer groups")?,
        topics: input.u64_le("number of topics")?,
        subscriptions: input.u64_le("number of subscriptions")?,
        messages: input.u64_le("number of messages")?,
        pending: input.u64_le("number of pending messages")?,
        remembered: input.u64_le("number of message ids")?,
    })
}

fn put_created(created: CreatedAt, out: &mut BytesMut) {
    match created {
        CreatedAt::Record(record) => {
            out.put_u8(1);
            put_record(record, out);
        }
        CreatedAt::Time(time) => {
            out.put_u8(2);
            out.put_u64_le(time.0);
        }
    }
}

fn created(input: &mut Reader<'_>) -> Result<CreatedAt, DecodeError> {
    const FIELD: &str = "creation";
    match input.byte(FIELD)? {
        1 => Ok(CreatedAt::Record(record(input, FIELD)?)),
        2 => Ok(CreatedAt::Time(Timestamp(input.u64_le(FIELD)?))),
        _ => Err(DecodeError::Invalid(FIELD)),
    }
}

fn put_leases(leases: &Leases, out: &mut BytesMut) {
    out.put_u32_le(leases.len() as u32);
    for (offset, lease) in leases {
        out.put_u64_le(*offset);
        put_record(lease.token.record, out);
        out.put_u64_le(lease.token.made_at.0);
        out.put_u64_le(lease.expires_at.0);
        out.put_u32_le(lease.attempt | if lease.counted { 0 } else { NOT_COUNTED });
    }
}

/// The offsets must ascend from `start` and be lower than `next`.
pub(super) fn leases(input: &mut Reader<'_>, start: u64, next: u64) -> Result<Leases, DecodeError> {
    let count = input.u32_le("number of leases")?;
    let mut leases = Leases::new();
    let mut from = start;
    for _ in 0..count {
        let offset = input.u64_le("leased offset")?;
        if offset < from || offset >= next {
            return Err(DecodeError::Invalid("leased offset"));
        }
        from = offset + 1;
        let token = DeliveryToken {
            record: record(input, "delivery")?,
            made_at: Timestamp(input.u64_le("time of delivery")?),
        };
        let expires_at = Timestamp(input.u64_le("expiry")?);
        let attempt = input.u32_le("attempt")?;
        leases.insert(
            offset,
            Lease { token, expires_at, attempt: attempt & !NOT_COUNTED, counted: attempt & NOT_COUNTED == 0 },
        );
    }
    Ok(leases)
}

fn put_attempts(attempts: &[(u64, DeliveryToken)], out: &mut BytesMut) {
    out.put_u32_le(attempts.len() as u32);
    for (hash, token) in attempts {
        out.put_u64_le(*hash);
        put_record(token.record, out);
        out.put_u64_le(token.made_at.0);
    }
}

pub(super) fn attempts(input: &mut Reader<'_>) -> Result<Vec<(u64, DeliveryToken)>, DecodeError> {
    const FIELD: &str = "attempts";
    let count = input.u32_le(FIELD)? as usize;
    if count > MAX_ATTEMPTS {
        return Err(DecodeError::Invalid(FIELD));
    }
    let attempt = |_| {
        let hash = input.u64_le(FIELD)?;
        let token = DeliveryToken { record: record(input, FIELD)?, made_at: Timestamp(input.u64_le(FIELD)?) };
        Ok((hash, token))
    };
    (0..count).map(attempt).collect()
}

fn put_locked_groups(locked_groups: &[(MessageGroup, u64)], out: &mut BytesMut) {
    out.put_u32_le(locked_groups.len() as u32);
    for (message_group, from) in locked_groups {
        out.put_u64_le(message_group.get());
        out.put_u64_le(*from);
    }
}

/// Must be sorted and without duplicates.
pub(super) fn locked_groups(input: &mut Reader<'_>) -> Result<Vec<(MessageGroup, u64)>, DecodeError> {
    const FIELD: &str = "message group";
    let count = input.u32_le(FIELD)?;
    let mut locked_groups: Vec<(MessageGroup, u64)> = Vec::new();
    for _ in 0..count {
        let message_group =
            MessageGroup::from_raw(input.u64_le(FIELD)?).ok_or(DecodeError::Invalid(FIELD))?;
        if locked_groups.last().is_some_and(|(last, _)| *last >= message_group) {
            return Err(DecodeError::Invalid(FIELD));
        }
        locked_groups.push((message_group, input.u64_le(FIELD)?));
    }
    Ok(locked_groups)
}
