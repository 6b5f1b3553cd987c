//! Why a request to a replica failed. Every proposal error says whether the command may still take effect.

use std::sync::Arc;

use mainstay_messaging::{MAX_UNACKED, Refusal};
use mainstay_record::{NodeId, RecordId};

/// Why a proposal has no outcome.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ProposeError {
    /// Nothing was stored. `leader` is the current leader, if this node knows one.
    #[error("this broker does not lead the group")]
    NotLeader { leader: Option<NodeId> },
    /// Nothing was stored: the leader does not hold the lease it needs.
    #[error("the leader does not hold its lease, so it may not serve now")]
    NotServing,
    /// The leader's disk missed the flush timeout or the caller's deadline.
    #[error("not on disk in time; outcome unknown")]
    FlushTimeout,
    /// Enough replicas are reachable, but they missed the acknowledgement timeout or the caller's deadline.
    #[error("not confirmed by enough replicas in time; outcome unknown")]
    ReplicaTimeout,
    /// The write quorum was lost before enough replicas had acknowledged.
    #[error("too few replicas are reachable; outcome unknown")]
    TooFewReplicas,
    /// Nothing was stored: there was no write quorum.
    #[error("too few replicas are reachable; nothing was stored")]
    NoQuorum,
    /// Nothing was stored: the leader's disk was too far behind.
    #[error("the leader's disk is too far behind; nothing was stored")]
    NotTaken,
    /// The command is committed, but the broker did not apply it in time to know its outcome.
    #[error("committed, but not applied in time; outcome unknown")]
    Deadline,
    /// The next leader may or may not commit the command.
    #[error("leadership was lost before the commit; outcome unknown")]
    LeadershipLost,
    /// The replica cannot continue; this broker stops.
    #[error("this replica is fenced: {0}; outcome unknown")]
    Fenced(Arc<str>),
    /// Nothing was stored: too many bytes wait to be stored already.
    #[error("too many bytes wait to be stored already; nothing was stored")]
    Overloaded,
    /// Nothing was stored: the remaining disk space is reserved for commands that free space.
    #[error("the leader's disk has no space for this; nothing was stored")]
    NoSpace,
    /// Nothing was stored: the state has reached the memory limit of some replica.
    #[error("the stored messages fill the memory of a broker; nothing was stored")]
    NoMemory,
    /// Nothing was stored: the command exceeds [`super::MAX_BATCH_RECORD_BYTES`].
    #[error("the command is larger than a batch may be")]
    TooLarge,
    #[error("an older replica could not apply the command; nothing was stored")]
    OlderReplicas,
    /// Nothing was stored.
    #[error("this broker is shutting down")]
    ShuttingDown,
}

impl ProposeError {
    /// Whether the command may have been stored.
    pub const fn outcome_unknown(&self) -> bool {
        matches!(
            self,
            Self::FlushTimeout
                | Self::ReplicaTimeout
                | Self::TooFewReplicas
                | Self::Deadline
                | Self::LeadershipLost
                | Self::Fenced(_)
        )
    }
}

/// Why a long poll was not answered.
#[derive(Debug, Clone, thiserror::Error)]
pub enum ReceiveError {
    /// The topic or the consumer group does not exist.
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Propose(#[from] ProposeError),
    /// Nothing was delivered.
    #[error("the filter could not be evaluated")]
    FilterFailed,
    /// Nothing was delivered: in some queues, the consumer group has too many unacknowledged messages.
    #[error(
        "no message within the polling time: {queues} queues are blocked, each by {MAX_UNACKED} unacknowledged messages"
    )]
    Unacknowledged { queues: usize },
}

/// Why a message could not be loaded from the log.
#[derive(Debug, Clone, thiserror::Error)]
pub enum LoadError {
    #[error("record {0} is not in the log")]
    Missing(RecordId),
    #[error("record {record} is not a message")]
    NotAMessage { record: RecordId },
    #[error("record {record} cannot be read: {error}")]
    Unreadable { record: RecordId, error: Arc<str> },
}
