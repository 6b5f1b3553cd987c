//! The rules for clients of the classic remoting protocol.
//!
//! Their consumers divide the queues among themselves, read by offset, and send failed messages back. Members, queue
//! locks and offsets are in the log, so a new leader answers exactly as the old one did.
//!
//! - `group`: what is known about the classic consumers of a consumer group. `commands` changes it.
//! - `pull`: reading a queue by offset.
//! - `retry`: where a failed message goes.

pub(crate) mod codec;
mod commands;
mod group;
mod pull;
mod retry;

use std::collections::BTreeMap;
use std::ops::Range;

use mainstay_record::{LogIndex, RecordId, Timestamp};

pub(crate) use self::group::MAX_GROUP_BYTES;
pub use self::group::{ClassicGroup, LOCK_MS, MAX_CLIENT_BYTES};
pub use self::retry::{RETRY_TOPIC, Retry, delay_of_level};
pub use crate::message::ClassicFields;
use crate::{QueueId, QueueOffset, TopicName};

/// A batch has fewer records than this many bits can count.
const SLOT_BITS: u32 = 22;

/// The number by which classic clients name a stored message.
pub const fn log_offset(record: RecordId) -> u64 {
    record.index.0 << SLOT_BITS | record.slot as u64
}

/// The inverse of [`log_offset`].
pub const fn record_at(log_offset: u64) -> RecordId {
    RecordId { index: LogIndex(log_offset >> SLOT_BITS), slot: (log_offset % (1 << SLOT_BITS)) as u32 }
}

/// A change by the classic consumers of one consumer group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum GroupChange {
    /// Adds or replaces a member.
    Join {
        client: String,
        member: Member,
    },
    Leave {
        client: String,
    },
    /// Takes or renews the locks that no other client holds.
    Lock {
        client: String,
        queues: Vec<TopicQueue>,
    },
    Unlock {
        client: String,
        queues: Vec<TopicQueue>,
    },
    /// Everything before `offset` is consumed.
    Commit {
        queue: TopicQueue,
        offset: QueueOffset,
    },
    /// A consumer has pulled from the `offset` that the group was reset to. Commits count again.
    Resume {
        queue: TopicQueue,
        offset: QueueOffset,
    },
    /// The message at `offset` cannot be read. It becomes a dead letter, so that consumers may pass it.
    GiveUp {
        queue: TopicQueue,
        offset: QueueOffset,
    },
    SetMode {
        topic: TopicName,
        mode: RequestMode,
    },
}

/// A queue in this broker group.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicQueue {
    pub topic: TopicName,
    pub id: QueueId,
}

/// How consumers read a topic if the broker assigns their queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestMode {
    Pull,
    /// With visibility timeouts and acknowledgements, as gRPC consumers do.
    Pop,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageModel {
    /// The members share the messages and the group's offsets.
    Clustering,
    /// Each member reads everything, and stores its own offsets.
    Broadcasting,
}

/// A consumer, as its last heartbeat described it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    pub model: MessageModel,
    pub subscriptions: BTreeMap<TopicName, Selector>,
    /// Address, library and settings, for administrators. The state does not interpret it.
    pub description: String,
}

/// The messages that a member wants from a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Selector {
    pub expression: Expression,
    /// A pull names its selector by this number. The member raises it with each subscribe and rebalance.
    pub version: u64,
}

/// A filter as the client has written it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Expression {
    Tags(String),
    Sql(String),
}

impl Expression {
    pub fn text(&self) -> &str {
        let (Self::Tags(text) | Self::Sql(text)) = self;
        text
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedMessage {
    pub offset: QueueOffset,
    /// The record that holds the body.
    pub record: RecordId,
    /// When the message was added to the queue.
    pub stored_at: Timestamp,
}

/// The result of [`crate::State::pull`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pulled {
    /// The offsets that the queue has.
    pub range: Range<QueueOffset>,
    /// Includes all messages with an unlisted tag.
    pub messages: Vec<QueuedMessage>,
    /// The offset after the last message that was looked at. For a pull outside of the queue, its nearer end.
    pub next: QueueOffset,
    /// The queue has more messages, but the consumer group may not get the next one yet.
    pub is_held: bool,
}

/// Maximum bytes of the numbers and lengths of one encoded list entry.
const OVERHEAD: usize = 32;

fn member_length(client: &str, member: &Member) -> usize {
    let subscriptions = member
        .subscriptions
        .iter()
        .map(|(topic, selector)| OVERHEAD + topic.as_str().len() + selector.expression.text().len());
    OVERHEAD + client.len() + member.description.len() + subscriptions.sum::<usize>()
}
