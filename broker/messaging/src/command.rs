//! The commands. Every change of the state is a command in a log record.

use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::changes::{PurgeTopic, SetReadable, Skip, TrimTopic, UpdateGroup, UpdateTopic};
use crate::classic::GroupChange;
use crate::consumers::filter_results::FilterResults;
use crate::consumers::group::{DeliveryOrder, GroupSettings, StartPosition};
use crate::consumers::retry::RetryPolicy;
use crate::features::FeatureLevel;
use crate::message::Publish;
use crate::metadata::{Metadata, MetadataChanges};
use crate::quota::UserQuota;
use crate::topics::{QueueCount, TopicKind, TopicSettings};
use crate::types::names::{GroupName, TopicName};
use crate::types::pending_id::{RecallHandle, TransactionId};
use crate::types::receipt_handle::ReceiptHandle;
use crate::types::{QueueId, QueueOffset, Revision};
use crate::users::{ChangeUser, CreateUser, DeleteUser, UserName};

/// The command of one log record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command {
    /// Metadata group only.
    CreateTopic(CreateTopic),
    /// Metadata group only.
    DeleteTopic(DeleteTopic),
    /// Metadata group only.
    CreateGroup(CreateGroup),
    /// Metadata group only.
    DeleteGroup(DeleteGroup),
    /// Metadata group only.
    CreateUser(CreateUser),
    /// Metadata group only.
    ChangeUser(ChangeUser),
    /// Metadata group only.
    DeleteUser(DeleteUser),
    ResetGroup(ResetGroup),
    Publish(Publish),
    Receive(Receive),
    Ack(Ack),
    ChangeInvisible(ChangeInvisible),
    DeadLetter(DeadLetter),
    Resend(Box<Resend>),
    SetOffset(SetOffset),
    EndTransaction(EndTransaction),
    NoteChecks(NoteChecks),
    Recall(Recall),
    ReleaseDue(ReleaseDue),
    /// All broker groups except the metadata group.
    SyncMetadata(SyncMetadata),
    /// All broker groups except the metadata group.
    ChangeMetadata(MetadataChanges),
    /// Metadata group only.
    RaiseVersion(RaiseVersion),
    RaiseFeatures(RaiseFeatures),
    Trim(Trim),
    TrimConsumed(Trim),
    CopyForward(Box<CopyForward>),
    /// Creates a consumer group because a consumer uses it before it was created explicitly. The broker deletes the
    /// group when it is no longer used.
    AutoCreateGroup(CreateGroup),
    /// Returns a message that was not sent to its consumer, so the delivery does not count as an attempt.
    GiveBack(ChangeInvisible),
    Classic(GroupName, GroupChange),
    /// Metadata group only.
    UpdateTopic(UpdateTopic),
    /// Metadata group only.
    UpdateGroup(UpdateGroup),
    /// Metadata group only.
    SetReadable(SetReadable),
    TrimTopic(TrimTopic),
    PurgeTopic(PurgeTopic),
    Skip(Skip),
}

impl Command {
    /// Whether only replicas at [`FeatureLevel::EDGES`] can apply this command.
    pub const fn needs_edges(&self) -> bool {
        matches!(
            self,
            Self::Resend(_) | Self::Classic(_, GroupChange::Resume { .. } | GroupChange::GiveUp { .. })
        )
    }

    /// Whether only replicas at [`FeatureLevel::CHANGES`] can apply this command.
    pub fn needs_changes(&self) -> bool {
        match self {
            Self::UpdateTopic(_)
            | Self::UpdateGroup(_)
            | Self::SetReadable(_)
            | Self::TrimTopic(_)
            | Self::PurgeTopic(_)
            | Self::Skip(_) => true,
            Self::CreateTopic(create) => create.needs_changes(),
            Self::CreateGroup(create) | Self::AutoCreateGroup(create) => create.needs_changes(),
            Self::CreateUser(create) => create.quota != UserQuota::default(),
            Self::ChangeUser(change) => change.quota.is_some(),
            Self::SyncMetadata(SyncMetadata { metadata })
            | Self::ChangeMetadata(MetadataChanges { new: metadata, .. }) => metadata.needs_changes(),
            _ => false,
        }
    }

    /// Replaces a command that replicas at this level do not support by the most similar one that they do.
    #[must_use]
    pub fn known_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::AutoCreateGroup(create) if level < FeatureLevel::COPIES => Self::CreateGroup(create),
            Self::GiveBack(change) if level < FeatureLevel::COPIES => Self::ChangeInvisible(change),
            Self::ReleaseDue(mut release) if !level.releases_by_time_of_day() => {
                release.time_of_day = None;
                Self::ReleaseDue(release)
            }
            command => command,
        }
    }
}

/// Creates a topic. Succeeds without effect if an equal one exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateTopic {
    pub name: TopicName,
    pub kind: TopicKind,
    pub queues: QueueCount,
    pub settings: TopicSettings,
    /// The user whose quota counts the topic.
    pub owner: Option<UserName>,
}

impl CreateTopic {
    /// With default settings.
    pub fn new(name: TopicName, kind: TopicKind, queues: QueueCount) -> Self {
        Self { name, kind, queues, settings: TopicSettings::default(), owner: None }
    }

    pub(crate) fn needs_changes(&self) -> bool {
        self.owner.is_some() || self.settings != TopicSettings::default()
    }
}

/// Deletes a topic with its messages and the progress of all consumer groups.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteTopic {
    pub name: TopicName,
}

/// Creates a consumer group. Succeeds without effect if an equal one exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CreateGroup {
    pub name: GroupName,
    pub start: StartPosition,
    pub order: DeliveryOrder,
    /// Deliveries of a message before it moves to the dead-letter queue.
    pub max_attempts: u32,
    pub retry: RetryPolicy,
    pub settings: GroupSettings,
    /// The user whose quota counts the group.
    pub owner: Option<UserName>,
}

impl CreateGroup {
    pub(crate) fn needs_changes(&self) -> bool {
        self.owner.is_some() || self.settings != GroupSettings::default()
    }
}

/// Deletes a consumer group with its progress and its dead-letter queue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeleteGroup {
    pub name: GroupName,
    /// Whether to delete unconsumed dead letters as well. Otherwise they prevent the deletion.
    pub with_dead_letters: bool,
}

/// Moves a consumer group to another position in all queues that the topic has in this broker group. Receipt handles of
/// messages in flight become invalid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResetGroup {
    pub group: GroupName,
    pub topic: TopicName,
    pub to: ResetTo,
}

/// The new position of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ResetTo {
    /// The oldest message kept.
    Earliest,
    /// After the newest message.
    Latest,
    /// The first message that was stored at or after this time.
    Time(Timestamp),
}

/// The queues from which messages are received.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum QueueSelection {
    All,
    Only(Vec<QueueId>),
}

/// Which messages match. Other messages are skipped and count as consumed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    All,
    /// Messages with one of these tags.
    Tags(Vec<String>),
    /// Messages that the leader has read and found to match. Messages that it has not read stay in their queues.
    Evaluated(FilterResults),
}

/// Delivers messages to one consumer of a group and hides them from the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receive {
    pub group: GroupName,
    pub topic: TopicName,
    pub queues: QueueSelection,
    /// Maximum number of messages.
    pub max: u32,
    pub filter: Filter,
    /// Visibility timeout: how long the messages stay hidden, in milliseconds.
    pub invisible_ms: u64,
    /// A client that repeats a call uses the same id again. A FIFO consumer group then gets the same messages again.
    pub attempt_id: Option<String>,
    /// The client id, for the message trace.
    pub by: String,
}

/// Acknowledges deliveries. Each handle has its own result.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub group: GroupName,
    pub topic: TopicName,
    pub handles: Vec<ReceiptHandle>,
    /// The client id.
    pub by: String,
}

/// Changes the visibility timeout of a delivered message, counted from now. Zero makes the message visible immediately.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChangeInvisible {
    pub group: GroupName,
    pub topic: TopicName,
    pub handle: ReceiptHandle,
    pub invisible_ms: u64,
    /// Whether the timeout is at least the consumer group's retry delay for this attempt.
    pub at_least_retry_delay: bool,
    /// The client id.
    pub by: String,
}

/// Moves a delivered message to the dead-letter queue immediately. The message is then settled.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeadLetter {
    pub group: GroupName,
    pub topic: TopicName,
    pub handle: ReceiptHandle,
    /// The client id.
    pub by: String,
}

/// Stores the copy of a dead letter for the consumer group that has failed to process it, and for no other. Has no
/// effect if the dead letter was resent before.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Resend {
    pub group: GroupName,
    pub dead_letter: QueuedDeadLetter,
    /// Goes to its queue at once, whatever its type.
    pub message: Publish,
}

/// A message in a dead-letter queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedDeadLetter {
    pub offset: QueueOffset,
    /// The record that holds the message.
    pub record: RecordId,
}

/// Moves a consumer group to another position in one queue, for clients that manage offsets themselves. Receipt handles
/// of messages in flight become invalid. An offset outside of the queue is moved to the nearer end.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SetOffset {
    pub group: GroupName,
    pub topic: TopicName,
    pub queue: QueueId,
    pub offset: QueueOffset,
}

/// The producer's decision about a half message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Decision {
    /// Deliver it.
    Commit,
    /// Delete it.
    Rollback,
}

impl std::fmt::Display for Decision {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Commit => "commit",
            Self::Rollback => "rollback",
        })
    }
}

/// Commits or rolls back a half message. Repeating the same decision has the same outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EndTransaction {
    pub topic: TopicName,
    pub transaction: TransactionId,
    pub decision: Decision,
    /// The client id.
    pub by: String,
}

/// Notes that the broker checked half messages whose producer had not decided in time.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteChecks {
    pub topic: TopicName,
    pub checks: Vec<Check>,
}

/// One transaction check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Check {
    pub transaction: TransactionId,
    /// Whether a producer was asked. Checks without a connected producer do not count towards the limit.
    pub asked: bool,
}

/// Recalls a delayed message before it is delivered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recall {
    pub topic: TopicName,
    pub handle: RecallHandle,
    /// The client id.
    pub by: String,
}

/// Releases what is due. Delayed messages move to their queues. Half messages are dropped after too many checks, or
/// when they are too old.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReleaseDue {
    /// Maximum number of delayed messages, and of half messages.
    pub max: u32,
    /// The leader's time of day. The timestamp of the record is later if clocks were ahead.
    pub time_of_day: Option<Timestamp>,
}

impl ReleaseDue {
    /// The latest delivery time that a record with timestamp `now` releases.
    pub(crate) fn until(&self, now: Timestamp) -> Timestamp {
        self.time_of_day.map_or(now, |time_of_day| time_of_day.min(now))
    }
}

/// Replaces the metadata of a broker group. Has no effect if the version is not newer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SyncMetadata {
    pub metadata: Metadata,
}

/// Starts the metadata versions of a new epoch above all earlier versions. A forced promotion may have lost some of
/// these versions after other broker groups applied them, so their numbers must not be used again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaiseVersion {
    pub epoch: u32,
}

/// Raises the feature level from this record on. Has no effect if the level is not higher.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RaiseFeatures {
    pub to: FeatureLevel,
}

/// Stores a message again at the end of the log, so that its old record can be deleted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CopyForward {
    /// The original record. Clients identify the message by it.
    pub first: RecordId,
    /// The record that currently holds the message.
    pub from: RecordId,
    /// The timestamp of the original record's batch.
    pub stored_at: Timestamp,
    /// The entries in the state that refer to the current record.
    pub places: Vec<MessageLocation>,
    pub message: Publish,
}

/// An entry in the state that refers to a stored message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MessageLocation {
    /// An entry of a queue. This may be a dead-letter queue.
    Queued {
        topic: Revision,
        queue: QueueId,
        offset: QueueOffset,
    },
    Delayed {
        topic: Revision,
        deliver_at: Timestamp,
    },
    Half,
}

/// Deletes the oldest messages of every queue. They count as consumed by all consumer groups. Has no effect if they
/// were deleted before. [`Command::Trim`] leaves out the topics with a retention time of their own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Trim {
    /// The last log batch whose messages are deleted. A message belongs to the batch that added it to its queue.
    pub through: LogIndex,
}

impl Trim {
    /// Deletes no message, but forgets the message ids and ended transactions that have expired.
    pub const EXPIRED_IDS: Self = Self { through: LogIndex::ZERO };
}

impl GroupChange {
    pub fn of(self, group: &GroupName) -> Command {
        Command::Classic(group.clone(), self)
    }
}
