//! The outcomes of commands.

use mainstay_record::{RecordId, Timestamp};

use crate::classic::TopicQueue;
use crate::command::{Command, Decision};
use crate::consumers::group::{ConsumerGroup, MAX_UNACKED, RESEND_GROUP};
use crate::consumers::subscription::MAX_SKIPPED;
use crate::topics::{Topic, TopicKind, TopicPermission};
use crate::types::names::{GroupName, TopicName};
use crate::types::pending_id::{PendingId, RecallHandle, TransactionId};
use crate::types::receipt_handle::ReceiptHandle;
use crate::types::{QueueId, QueueOffset};
use crate::users::UserName;

/// Answer to one command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// `created` is false if an equal topic existed.
    TopicCreated {
        created: bool,
    },
    TopicDeleted,
    /// `created` is false if an equal group existed.
    GroupCreated {
        created: bool,
    },
    GroupDeleted,
    GroupReset,
    /// `changed` is false if the topic or consumer group was like that already.
    Updated {
        changed: bool,
    },
    Skipped,
    /// `created` is false if an equal user existed.
    UserCreated {
        created: bool,
    },
    UserChanged,
    UserDeleted,
    Published {
        target: PublishTarget,
        /// The message was published before. `target` is where it was stored then, and this record has no effect.
        duplicate: bool,
    },
    /// A classic client names its message by `record`.
    ClassicPublished {
        target: PublishTarget,
        record: RecordId,
    },
    /// `rebalance` says whether the members have to divide the queues again.
    ClassicGroupChanged {
        rebalance: bool,
    },
    /// The requested queues that the client holds.
    Locked(Vec<TopicQueue>),
    Received {
        deliveries: Vec<Delivery>,
        /// Messages that had used all of their attempts and moved to the dead-letter queue.
        dead_letters: u32,
    },
    /// One result per handle, in the same order.
    Acked(Vec<Result<(), AckError>>),
    /// The new receipt handle, which replaces the old one.
    Changed(Result<ReceiptHandle, AckError>),
    DeadLettered(Result<(), AckError>),
    Resent(Result<(), ResendError>),
    OffsetSet,
    TransactionEnded(Result<Ended, TransactionError>),
    ChecksNoted,
    /// The record that holds the recalled message.
    Recalled(Result<RecordId, RecallError>),
    DueReleased {
        /// Delayed messages that moved to their queues.
        released: u32,
        /// Half messages that were dropped.
        dropped: u32,
        /// The topics of the released messages, sorted.
        topics: Vec<TopicName>,
    },
    /// `applied` is false if the version was not newer.
    Synced {
        applied: bool,
    },
    /// `raised` is false if the version already belonged to this epoch.
    VersionRaised {
        raised: bool,
    },
    /// `raised` is false if the feature level was already in effect.
    FeaturesRaised {
        raised: bool,
    },
    /// `places` counts the entries that now refer to the copy.
    CopiedForward {
        places: u32,
    },
    /// The number of deleted messages.
    Trimmed {
        messages: u64,
    },
    /// The command had no effect.
    Refused(Refusal),
}

impl Outcome {
    /// The offset of a message that was published to its queue.
    pub const fn offset(&self) -> Option<QueueOffset> {
        match self {
            Self::Published { target: PublishTarget::Queue { offset, .. }, .. }
            | Self::ClassicPublished { target: PublishTarget::Queue { offset, .. }, .. } => Some(*offset),
            _ => None,
        }
    }
}

/// Where a published message was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum PublishTarget {
    Queue {
        queue: QueueId,
        offset: QueueOffset,
    },
    /// Not in its queue before its time of delivery.
    Delayed(RecallHandle),
    /// Not in its queue before it is committed.
    Half(TransactionId),
}

/// The final state of a transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Ended {
    Committed { queue: QueueId, offset: QueueOffset },
    RolledBack,
}

/// Why a decision about a half message has no effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TransactionError {
    #[error("transaction_id belongs to another topic or broker group")]
    Foreign,
    #[error("transaction not found: it does not exist or ended too long ago")]
    Unknown,
    #[error("the transaction already ended with a {before}")]
    EndedDifferently { before: Decision },
    #[error("the transaction was dropped because it did not end in time")]
    Dropped,
}

/// Why a delayed message was not recalled.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RecallError {
    #[error("recall_handle belongs to another topic or broker group")]
    Foreign,
    #[error("the message was already delivered or recalled")]
    NotPending,
}

/// Why a dead letter was not resent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ResendError {
    #[error("the dead letter was resent, deleted or copied forward in the meantime")]
    NotPending,
    #[error("the consumer group has not read this topic, or has read the message in a dead-letter queue")]
    TopicNotRead,
    #[error("{MAX_UNACKED} earlier dead letters were refused")]
    TooManyRefused,
    #[error("consumer group '{RESEND_GROUP}' has the order FIFO: delete that group")]
    OrderedResendGroup,
}

/// A message delivered to a consumer. The log holds its content at `record`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delivery {
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// The record that published the message, possibly to another topic or queue.
    pub record: RecordId,
    /// When the message was added to this queue.
    pub stored_at: Timestamp,
    /// 1 for the first delivery.
    pub attempt: u32,
    pub handle: ReceiptHandle,
    /// When the visibility timeout ends. The message is then delivered again unless it was acknowledged.
    pub expires_at: Timestamp,
}

impl Delivery {
    /// The transaction that published the message, given the original record and its timestamp. The result is wrong for
    /// dead letters, because their handles refer to the dead-letter queue.
    pub const fn transaction(&self, record: RecordId, at: Timestamp) -> TransactionId {
        let ReceiptHandle { broker_group, topic, .. } = self.handle;
        TransactionId(PendingId { broker_group, topic, record, at })
    }
}

/// Why a receipt handle is not accepted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AckError {
    #[error("receipt handle belongs to another topic, consumer group or broker group")]
    Foreign,
    #[error("receipt handle has expired")]
    Expired,
    #[error("receipt handle was replaced by a later delivery or change")]
    Replaced,
    #[error("the message is not in flight")]
    NotInFlight,
}

/// Why a command had no effect.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("topic '{0}' does not exist")]
    UnknownTopic(String),
    #[error("consumer group '{0}' does not exist")]
    UnknownGroup(String),
    #[error("user '{0}' does not exist")]
    UnknownUser(UserName),
    #[error("user '{0}' exists with another secret, other rights or another quota")]
    UserExistsDifferently(UserName),
    #[error("topic '{topic}' has no queue {}, only {queues} queues in this broker group", .queue.0)]
    UnknownQueue { topic: TopicName, queue: QueueId, queues: u32 },
    #[error(
        "topic '{}' exists with type {} and {} queues{}",
        .existing.name, .existing.kind.as_str(), .existing.queues.get(), own_settings(&.existing.settings)
    )]
    TopicExistsDifferently { existing: Box<Topic> },
    #[error(
        "consumer group '{}' exists with start {}, order {}, max attempts {} and {}{}",
        .existing.name, .existing.start, .existing.order, .existing.max_attempts, .existing.retry,
        own_settings(&.existing.settings)
    )]
    GroupExistsDifferently { existing: Box<ConsumerGroup> },
    #[error("consumer group '{group}' has {messages} unconsumed messages in its dead-letter queue")]
    DeadLetters { group: GroupName, messages: u64 },
    #[error("topic '{topic}' has type {} and does not accept {} messages", .expected.as_str(), .found.as_str())]
    WrongKind { topic: TopicName, expected: TopicKind, found: TopicKind },
    #[error("topic '{0}' belongs to a consumer group: only the broker creates it and publishes to it")]
    DerivedTopic(TopicName),
    #[error("topic '{topic}' has too many different tags")]
    TooManyTags { topic: TopicName },
    #[error("consumer group '{0}' has too many members or subscriptions")]
    TooManyMembers(GroupName),
    #[error("consumer group '{0}' is in use by classic consumers: stop them first, or use another group")]
    ClassicConsumers(GroupName),
    #[error("topic '{0}' is read-only")]
    ReadOnly(TopicName),
    #[error("topic '{0}' is write-only")]
    WriteOnly(TopicName),
    #[error(
        "topic '{topic}' has type {}, and type {} would reject the messages of its producers: a type can only become \
         wider, and MIXED takes all messages but those with a priority", .from.as_str(), .to.as_str()
    )]
    NarrowerKind { topic: TopicName, from: TopicKind, to: TopicKind },
    #[error("topic '{topic}' needs at least {min} queues, one in each broker group that has some")]
    TooFewQueues { topic: TopicName, min: u32 },
    #[error("topic '{0}' belongs to a consumer group: only its retention time can change")]
    DerivedSettings(TopicName),
    #[error("consumer group '{RESEND_GROUP}' belongs to the broker and cannot change")]
    BrokersOwnGroup,
    #[error("user '{user}' is at its quota of {max} {kind}")]
    OverQuota { user: UserName, kind: &'static str, max: u32 },
    #[error("the queue has no message at offset {}", .0.0)]
    NoSuchMessage(QueueOffset),
    #[error("the consumer group has already consumed the message at offset {}", .0.0)]
    AlreadySettled(QueueOffset),
    #[error("{MAX_SKIPPED} messages of this topic are skipped ahead of the consumer group: reset it instead")]
    TooManySkipped,
    #[error("metadata can only be changed in the metadata group")]
    NotMetadataGroup,
    #[error("the metadata group does not take metadata from other groups")]
    IsMetadataGroup,
}

fn own_settings<S: Default + PartialEq>(settings: &S) -> &'static str {
    if *settings == S::default() { "" } else { ", and with further settings" }
}

impl Refusal {
    /// Refuses a consumer if the topic is write-only.
    pub fn of_reading(topic: &Topic) -> Option<Self> {
        (topic.settings.permission == TopicPermission::WriteOnly).then(|| Self::WriteOnly(topic.name.clone()))
    }

    /// Refuses a message of type `found` if the topic does not accept it.
    pub fn of_kind(topic: &TopicName, expected: TopicKind, found: TopicKind) -> Option<Self> {
        if !expected.accepts(found) {
            return Some(Self::WrongKind { topic: topic.clone(), expected, found });
        }
        None
    }
}

/// The long polls that should look for messages again.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Wake<'a> {
    /// All consumer groups on this topic.
    Topic(&'a TopicName),
    /// All consumer groups on these topics.
    Topics(&'a [TopicName]),
    /// All consumer groups on the dead-letter queue of this consumer group.
    DeadLetters(&'a GroupName),
    /// This consumer group on this topic.
    Subscription(&'a GroupName, &'a TopicName),
    /// This consumer group on all topics.
    Group(&'a GroupName),
    All,
}

impl Outcome {
    /// The long polls that may find messages after `command` had this outcome. They may also find messages without a
    /// command, when a visibility timeout ends: see [`crate::State::next_due`].
    pub fn wakes<'a>(&'a self, command: &'a Command) -> impl Iterator<Item = Wake<'a>> {
        let wakes = match (self, command) {
            (
                Self::Published { target: PublishTarget::Queue { .. }, duplicate: false }
                | Self::ClassicPublished { target: PublishTarget::Queue { .. }, .. },
                Command::Publish(publish),
            ) => [Some(Wake::Topic(&publish.topic)), None],
            (Self::TransactionEnded(Ok(Ended::Committed { .. })), Command::EndTransaction(end)) => {
                [Some(Wake::Topic(&end.topic)), None]
            }
            (Self::DueReleased { topics, .. }, _) if !topics.is_empty() => [Some(Wake::Topics(topics)), None],
            (Self::TopicDeleted, Command::DeleteTopic(delete)) => [Some(Wake::Topic(&delete.name)), None],
            (Self::GroupDeleted, Command::DeleteGroup(delete)) => [Some(Wake::Group(&delete.name)), None],
            (Self::GroupReset, Command::ResetGroup(reset)) => {
                [Some(Wake::Subscription(&reset.group, &reset.topic)), None]
            }
            (Self::OffsetSet, Command::SetOffset(set)) => {
                [Some(Wake::Subscription(&set.group, &set.topic)), None]
            }
            (Self::Received { dead_letters: 1.., .. }, Command::Receive(receive)) => [
                Some(Wake::DeadLetters(&receive.group)),
                Some(Wake::Subscription(&receive.group, &receive.topic)),
            ],
            (Self::DeadLettered(Ok(())), Command::DeadLetter(dead)) => {
                [Some(Wake::DeadLetters(&dead.group)), Some(Wake::Subscription(&dead.group, &dead.topic))]
            }
            (Self::DeadLettered(Ok(())), Command::Classic(group, _)) => {
                [Some(Wake::DeadLetters(group)), None]
            }
            (Self::Resent(Ok(())), Command::Resend(resend)) => {
                [Some(Wake::Topic(&resend.message.topic)), None]
            }
            (Self::Acked(results), Command::Ack(ack)) if results.iter().any(Result::is_ok) => {
                [Some(Wake::Subscription(&ack.group, &ack.topic)), None]
            }
            (Self::Changed(Ok(_)), Command::ChangeInvisible(change) | Command::GiveBack(change)) => {
                [Some(Wake::Subscription(&change.group, &change.topic)), None]
            }
            (Self::Skipped, Command::Skip(skip)) => {
                [Some(Wake::Subscription(&skip.group, &skip.queue.topic)), None]
            }
            (Self::Updated { .. }, Command::UpdateTopic(update)) => [Some(Wake::Topic(&update.name)), None],
            (Self::Updated { .. }, Command::UpdateGroup(update)) => [Some(Wake::Group(&update.name)), None],
            // Trimmed messages are no longer in flight, so a queue that was at its limit may deliver new ones.
            (Self::Synced { applied: true } | Self::Trimmed { messages: 1.. }, _) => [Some(Wake::All), None],
            _ => [None, None],
        };
        wakes.into_iter().flatten()
    }
}
