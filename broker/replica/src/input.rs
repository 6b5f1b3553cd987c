//! The inputs of a replica, and the channel through which everybody sends them. The replica handles them in order.

use std::fmt;
use std::time::{Duration, Instant};

use mainstay_consensus::{Event, Message, Moment, StepError};
use mainstay_messaging::{Command, Delivery, GroupName, Outcome, ReceiptHandle, Receive, State, TopicName};
use mainstay_record::{LogIndex, NodeId, Timestamp};
use mainstay_storage::{Log, LogEvent};
use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};

use super::copy_forward::Copies;
use super::error::{ProposeError, ReceiveError};
use super::host::PeerHealth;
use super::polls::{FilterEvaluated, HeldPull, PropertyFilter};
use super::snapshot_transfer::{TransferEnded, TransferStep};
use super::snapshots::SnapshotWritten;
use super::view::Status;
use super::{MAX_BATCH_RECORD_BYTES, RECORD_OVERHEAD};

/// Sends inputs to a replica.
#[derive(Debug, Clone)]
pub struct Inputs(mpsc::UnboundedSender<Input>);

/// The replica has ended.
#[derive(Debug, thiserror::Error)]
#[error("the replica has ended")]
pub struct ReplicaEnded;

impl Inputs {
    pub fn new() -> (Self, mpsc::UnboundedReceiver<Input>) {
        let (sender, receiver) = mpsc::unbounded_channel();
        (Self(sender), receiver)
    }

    /// # Errors
    /// When the replica has ended.
    pub fn send(&self, input: Input) -> Result<(), ReplicaEnded> {
        self.0.send(input).map_err(|_| ReplicaEnded)
    }

    /// Reports a batch that cannot be read, because another replica may have an intact copy. A batch before the start
    /// of the log is not lost: its messages were copied forward or deleted.
    pub fn report_unreadable(&self, log: &Log, index: LogIndex) {
        if index >= log.first() {
            let _ = self.send(Input::LogUnreadable);
        }
    }
}

/// Everything that wakes the replica, except time.
pub enum Input {
    Propose(Proposal),
    Receive(Poll),
    HoldPull(HeldPull),
    /// The property filter of a long poll was evaluated.
    FilterEvaluated(FilterEvaluated),
    /// Deliveries that did not reach a consumer.
    GiveBack(Undelivered),
    Query(StateQuery),
    Peer {
        from: NodeId,
        health: PeerHealth,
        message: Message,
    },
    PeerGone(NodeId),
    /// An attempt to connect to this member has failed.
    PeerUnreachable(NodeId),
    /// The name or node id of another member became known.
    PeerIdentified,
    Log(LogEvent),
    /// A delivered message cannot be read from this replica's log.
    LogUnreadable,
    /// An order of the operator or of a graceful shutdown.
    Order {
        event: Event,
        reply: oneshot::Sender<Result<(), OrderError>>,
    },
    Status(oneshot::Sender<Status>),
    /// A consumer of this consumer group reads messages without [`Input::Receive`].
    GroupUsed(GroupName),
    /// Asks for how long no consumer has asked for messages of this consumer group.
    GroupUnusedFor(GroupName, oneshot::Sender<Duration>),
    /// Old messages were read from the log, to be copied forward.
    Copies(Copies),
    /// Writing a snapshot has succeeded or failed.
    SnapshotWritten(SnapshotWritten),
    /// The next step of a snapshot transfer from the leader.
    SnapshotTransfer(TransferStep),
    /// A snapshot transfer to a follower has succeeded or failed.
    TransferEnded(TransferEnded),
    /// Ends all long polls and refuses new requests. The channel fires when all pending requests are answered.
    Drain(oneshot::Sender<()>),
    /// Closes the log and ends the replica.
    Stop(oneshot::Sender<()>),
}

impl fmt::Debug for Input {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Input").finish_non_exhaustive()
    }
}

/// Reads the state. Also gets the timestamp that a batch would have now.
pub type StateQuery = Box<dyn FnOnce(&State, Timestamp) + Send>;

/// Why an order was refused.
#[derive(Debug, Clone, thiserror::Error)]
pub enum OrderError {
    #[error(transparent)]
    Refused(#[from] StepError),
    #[error("this node has no membership yet")]
    Bootstrapping,
    #[error("this replica is fenced: {0}")]
    Fenced(String),
    #[error("this broker is shutting down")]
    ShuttingDown,
    #[error("the change must wait until member {0} has disk space, because commits could need it")]
    DiskFull(NodeId),
    #[error("as_of_clock_ms is in the future: it does not come from this process")]
    ForeignClock,
}

/// The end of an order or a lease. It counts from `as_of_clock_ms`, a time that this node's clock has shown to the
/// operator, so that a delayed call cannot extend it.
///
/// # Errors
/// When the clock has not reached `as_of_clock_ms` yet.
pub fn order_deadline(as_of_clock_ms: u64, valid: Duration, now: Moment) -> Result<Moment, OrderError> {
    let as_of = Moment(Duration::from_millis(as_of_clock_ms));
    if as_of > now {
        return Err(OrderError::ForeignClock);
    }
    Ok(as_of.plus(valid))
}

/// Commands that go into one batch together, and the channel for their outcomes.
#[derive(Debug)]
pub struct Proposal {
    pub commands: Vec<Command>,
    /// The [`batch_bytes`] of the commands.
    pub bytes: usize,
    pub since: Instant,
    pub deadline: Instant,
    pub reply: oneshot::Sender<Result<Vec<Outcome>, ProposeError>>,
    /// Memory budget of the commands. Held until the proposal is answered.
    pub room: Option<OwnedSemaphorePermit>,
}

/// Bytes that the commands take in a batch.
///
/// # Errors
/// When the commands do not fit into one batch.
pub fn batch_bytes(commands: &[Command]) -> Result<usize, ProposeError> {
    let bytes = commands.iter().map(|command| command.encoded_len_hint() + RECORD_OVERHEAD).sum();
    if bytes > MAX_BATCH_RECORD_BYTES { Err(ProposeError::TooLarge) } else { Ok(bytes) }
}

/// A long poll.
#[derive(Debug)]
pub struct Poll {
    pub receive: Receive,
    /// Applies in addition to the filter of `receive`, which then has to accept all messages.
    pub property_filter: Option<PropertyFilter>,
    pub deadline: Instant,
    pub reply: oneshot::Sender<Result<Vec<Delivery>, ReceiveError>>,
}

/// Deliveries of one consumer group and topic that did not reach a consumer. They are redelivered soon.
#[derive(Debug)]
pub struct Undelivered {
    pub group: GroupName,
    pub topic: TopicName,
    pub handles: Vec<ReceiptHandle>,
    pub seen: Seen,
}

/// Whether a client may have seen the messages of [`Undelivered`]. If so, the deliveries count as attempts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Seen {
    Never,
    Maybe,
}
