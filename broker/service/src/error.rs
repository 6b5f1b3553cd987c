//! The one error type of the service. Each front end maps its [`Reason`] to its own codes in one `match`.
//!
//! Invariant: the text ends with "outcome unknown" if the command of the last attempt may have been stored.

use std::borrow::Cow;

use mainstay_messaging::{AckError, Refusal};
use mainstay_proto::outcome::NOT_UPGRADED;
use mainstay_replica::{LoadError, ProposeError, ReceiveError};

pub type Result<T> = std::result::Result<T, Error>;

const UNKNOWN: &str = "outcome unknown";

/// Why a request has failed, with a text for people that names the field or the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub reason: Reason,
    pub message: Cow<'static, str>,
    outcome_unknown: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    /// This broker cannot act as leader now, and has done nothing. Another broker can, or this one a little later.
    NotLeader,
    /// No leader has responded in time.
    Timeout,
    /// A leader was found, but has not responded to a call that changes nothing.
    ReadTimeout,
    DiskTimeout,
    ReplicaTimeout,
    NoQuorum,
    /// The leader has no room for the command on its disk or in its memory.
    Overloaded,
    /// Other consumers use the memory for messages.
    NoMemoryForMessages,
    /// A user or a topic sends faster than its quota allows, or the user has too many connections.
    OverQuota,
    /// A user or a topic is read faster than its quota allows.
    OverReadQuota,
    CommandTooLarge,
    Internal,
    /// A file cannot be read.
    Damaged,
    Unauthorized,
    /// The topic or the consumer group does not allow this use now.
    Forbidden,
    FailedPrecondition,
    AlreadyExists,
    TopicNotFound,
    GroupNotFound,
    QueueNotFound,
    /// The consumer group has no offset in the queue.
    OffsetNotFound,
    /// Anything else that a request names does not exist.
    NotFound,
    /// A poll has ended without messages, because queues are blocked by unacknowledged ones.
    QueuesBlocked,
    InvalidArgument,
    InvalidTopic,
    InvalidGroup,
    InvalidFilter,
    InvalidVisibility,
    InvalidOffset,
    InvalidMessage(MessageField),
    /// The topic does not accept messages of this type.
    WrongType,
    TooManyTags,
    InvalidReceiptHandle,
    InvalidRecallHandle,
    /// The delayed message was delivered or recalled already.
    NotRecallable,
    InvalidTransaction,
    /// The transaction has ended with another decision, or was dropped.
    TransactionEnded,
}

/// The limit that a message exceeds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageField {
    /// The messages of one send together.
    Batch,
    Id,
    EmptyBody,
    BodySize,
    Compression,
    Tag,
    Key,
    Property,
    PropertiesSize,
    MessageGroup,
    Delay,
    /// The born host or the trace context.
    Origin,
}

impl Error {
    /// An error after which nothing was stored.
    pub fn new(reason: Reason, message: impl Into<Cow<'static, str>>) -> Self {
        Self { reason, message: message.into(), outcome_unknown: false }
    }

    /// An error after which the command may have been stored.
    pub(crate) fn unknown(reason: Reason, why: &str) -> Self {
        let message = if why.ends_with(UNKNOWN) { why.to_owned() } else { format!("{why}; {UNKNOWN}") };
        Self { reason, message: message.into(), outcome_unknown: true }
    }

    pub fn not_leader() -> Self {
        Self::new(Reason::NotLeader, "this broker does not lead its group")
    }

    pub fn no_memory_for_messages() -> Self {
        let text = "the broker's memory for messages is in use by other consumers; the messages will be redelivered soon";
        Self::new(Reason::NoMemoryForMessages, text)
    }

    pub(crate) fn queue_not_found() -> Self {
        Self::new(Reason::QueueNotFound, "the queue does not exist")
    }

    /// The state machine has returned an outcome of another type than the command's.
    pub(crate) fn unexpected_outcome() -> Self {
        Self::unknown(Reason::Internal, "internal error: unexpected type of result")
    }

    /// For a request that was attempted before, without a response.
    pub(crate) fn after_unknown_attempt(self) -> Self {
        let message = format!("{}, but an earlier attempt may have taken effect", self.message).into();
        Self { reason: self.reason, message, outcome_unknown: true }
    }

    /// Whether the request may have taken effect nevertheless.
    pub const fn outcome_unknown(&self) -> bool {
        self.outcome_unknown
    }
}

impl From<ProposeError> for Error {
    fn from(error: ProposeError) -> Self {
        let reason = match error {
            ProposeError::NotLeader { .. } | ProposeError::NotServing | ProposeError::ShuttingDown => {
                Reason::NotLeader
            }
            ProposeError::FlushTimeout | ProposeError::NotTaken => Reason::DiskTimeout,
            ProposeError::ReplicaTimeout => Reason::ReplicaTimeout,
            ProposeError::OlderReplicas => {
                return Self::new(Reason::NoQuorum, format!("{NOT_UPGRADED}: {error}"));
            }
            ProposeError::TooFewReplicas | ProposeError::NoQuorum => Reason::NoQuorum,
            ProposeError::Deadline | ProposeError::LeadershipLost => Reason::Timeout,
            ProposeError::Fenced(_) => Reason::Internal,
            ProposeError::Overloaded | ProposeError::NoSpace | ProposeError::NoMemory => Reason::Overloaded,
            ProposeError::TooLarge => Reason::CommandTooLarge,
        };
        Self { reason, message: error.to_string().into(), outcome_unknown: error.outcome_unknown() }
    }
}

impl From<ReceiveError> for Error {
    fn from(error: ReceiveError) -> Self {
        match error {
            ReceiveError::Refused(refusal) => refusal.into(),
            ReceiveError::Propose(error) => error.into(),
            ReceiveError::Unacknowledged { .. } => Self::new(Reason::QueuesBlocked, error.to_string()),
            ReceiveError::FilterFailed => Self::new(Reason::Internal, error.to_string()),
        }
    }
}

impl From<LoadError> for Error {
    fn from(error: LoadError) -> Self {
        Self::new(Reason::Internal, error.to_string())
    }
}

impl From<AckError> for Error {
    fn from(error: AckError) -> Self {
        Self::new(Reason::InvalidReceiptHandle, error.to_string())
    }
}

impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let reason = match refusal {
            Refusal::UnknownTopic(_) => Reason::TopicNotFound,
            Refusal::UnknownGroup(_) => Reason::GroupNotFound,
            Refusal::UnknownUser(_) | Refusal::UnknownQueue { .. } | Refusal::NoSuchMessage(_) => {
                Reason::NotFound
            }
            Refusal::TopicExistsDifferently { .. }
            | Refusal::GroupExistsDifferently { .. }
            | Refusal::UserExistsDifferently(_) => Reason::AlreadyExists,
            Refusal::ClassicConsumers(_)
            | Refusal::TooManyMembers(_)
            | Refusal::ReadOnly(_)
            | Refusal::WriteOnly(_)
            | Refusal::OverQuota { .. } => Reason::Forbidden,
            Refusal::WrongKind { .. } => Reason::WrongType,
            Refusal::DerivedTopic(_) => Reason::InvalidTopic,
            Refusal::TooManyTags { .. } => Reason::TooManyTags,
            Refusal::NotMetadataGroup
            | Refusal::DeadLetters { .. }
            | Refusal::IsMetadataGroup
            | Refusal::NarrowerKind { .. }
            | Refusal::TooFewQueues { .. }
            | Refusal::DerivedSettings(_)
            | Refusal::BrokersOwnGroup
            | Refusal::AlreadySettled(_)
            | Refusal::TooManySkipped => Reason::FailedPrecondition,
        };
        Self::new(reason, refusal.to_string())
    }
}
