//! The commands that change topics and consumer groups in place. All of them need [`crate::FeatureLevel::CHANGES`].

use mainstay_record::LogIndex;

use crate::classic::TopicQueue;
use crate::consumers::group::{DeliveryOrder, StartPosition};
use crate::consumers::retry::RetryPolicy;
use crate::quota::RateLimits;
use crate::topics::{QueueCount, TopicKind, TopicPermission};
use crate::types::names::{GroupName, TopicName};
use crate::types::{QueueOffset, Revision};

/// Changes a topic and keeps its messages. A field that is `None` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateTopic {
    pub name: TopicName,
    /// Must accept all messages that the topic accepts now.
    pub kind: Option<TopicKind>,
    /// With a lower number, the last queues are retired: they take nothing new, and are read until they are consumed.
    pub queues: Option<QueueCount>,
    pub permission: Option<TopicPermission>,
    /// `Some(None)` returns to the broker's retention time.
    pub max_age_ms: Option<Option<u64>>,
    /// `Some(None)` removes the limit.
    pub max_bytes: Option<Option<u64>>,
    pub quota: Option<RateLimits>,
}

impl UpdateTopic {
    /// An update that changes nothing.
    pub const fn of(name: TopicName) -> Self {
        Self {
            name,
            kind: None,
            queues: None,
            permission: None,
            max_age_ms: None,
            max_bytes: None,
            quota: None,
        }
    }
}

/// Changes a consumer group and keeps its progress. A field that is `None` stays as it is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UpdateGroup {
    pub name: GroupName,
    /// Concerns only topics that the group has not read yet.
    pub start: Option<StartPosition>,
    pub order: Option<DeliveryOrder>,
    /// Also applies to messages that have failed before.
    pub max_attempts: Option<u32>,
    /// A message that already waits for its retry keeps its time.
    pub retry: Option<RetryPolicy>,
    pub is_paused: Option<bool>,
    pub rejects_broadcasting: Option<bool>,
    pub enforces_start: Option<bool>,
}

impl UpdateGroup {
    /// An update that changes nothing.
    pub const fn of(name: GroupName) -> Self {
        Self {
            name,
            start: None,
            order: None,
            max_attempts: None,
            retry: None,
            is_paused: None,
            rejects_broadcasting: None,
            enforces_start: None,
        }
    }
}

/// Sets [`crate::QueueHistory::readable`]. It only changes routes, and deletes no message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SetReadable {
    pub topic: Revision,
    pub queues: QueueCount,
}

/// Deletes the oldest messages of one topic, for its own retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TrimTopic {
    pub topic: Revision,
    /// The last batch whose messages are deleted, consumed or not.
    pub expired: LogIndex,
    /// The last batch whose consumed messages are deleted.
    pub consumed: LogIndex,
}

/// Deletes the queued and delayed messages that a topic has in this broker group. Open transactions stay, because their
/// producers may still commit them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PurgeTopic {
    pub name: TopicName,
}

/// Settles one message for one consumer group, whether or not it was delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Skip {
    pub group: GroupName,
    pub queue: TopicQueue,
    pub offset: QueueOffset,
}
