//! The settings and limits of a consumer group.

use mainstay_record::Timestamp;

use crate::consumers::retry::RetryPolicy;
use crate::types::Revision;
use crate::types::names::GroupName;
use crate::users::UserName;

/// Maximum number of unacknowledged messages of a consumer group in one queue. Above this limit, the queue delivers no
/// new messages to the group.
pub const MAX_UNACKED: usize = 10_000;

/// The consumer group that has consumed the resent dead letters.
pub const RESEND_GROUP: &str = "mainstay-dlq-resend";

/// Where a consumer group begins in a queue that it has not read yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum StartPosition {
    /// At the oldest message kept.
    Earliest,
    /// At the first message stored after the group was created.
    Latest,
}

impl std::fmt::Display for StartPosition {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Earliest => "earliest",
            Self::Latest => "latest",
        })
    }
}

/// The order in which a consumer group receives messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum DeliveryOrder {
    /// Roughly the order in which they were stored. Failed messages are delivered again later.
    Concurrent,
    /// In order within each message group: a message waits until all earlier ones of its message group are settled.
    /// Messages without a message group wait for nothing.
    Fifo,
}

impl std::fmt::Display for DeliveryOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Concurrent => "concurrent",
            Self::Fifo => "fifo",
        })
    }
}

impl DeliveryOrder {
    pub(crate) const fn is_fifo(self) -> bool {
        matches!(self, Self::Fifo)
    }
}

/// The optional settings of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct GroupSettings {
    /// Its consumers get no messages, and no error. They can still acknowledge and commit.
    pub is_paused: bool,
    /// Classic consumers must share the messages, and may not each read all of them.
    pub rejects_broadcasting: bool,
    /// A classic consumer without an offset begins at the group's start, whatever it would choose itself.
    pub enforces_start: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumerGroup {
    pub name: GroupName,
    pub start: StartPosition,
    pub order: DeliveryOrder,
    /// Deliveries of a message before it moves to the dead-letter queue.
    pub max_attempts: u32,
    pub retry: RetryPolicy,
    pub revision: Revision,
    /// When it was created, by the clock of the metadata group's log.
    pub created_at: Timestamp,
    pub settings: GroupSettings,
    /// The user whose quota counts the group.
    pub owner: Option<UserName>,
    pub was_updated: bool,
}

impl ConsumerGroup {
    /// Whether only replicas at [`crate::FeatureLevel::CHANGES`] understand this group.
    pub fn needs_changes(&self) -> bool {
        self.was_updated || self.owner.is_some() || self.settings != GroupSettings::default()
    }
}
