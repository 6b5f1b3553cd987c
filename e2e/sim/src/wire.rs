//! Requests of clients to brokers, and the replies.

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{Command, Delivery, GroupName, Outcome, Publish, QueueOffset};
use mainstay_record::NodeId;

/// A unique id of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct RequestId(pub(crate) u64);

/// A client's request.
#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) id: RequestId,
    pub(crate) client: usize,
    pub(crate) call: Call,
    /// How long a receive waits for messages, in microseconds.
    pub(crate) wait: u64,
}

#[derive(Debug, Clone)]
#[expect(clippy::large_enum_variant, reason = "nearly every call is a command")]
pub(crate) enum Call {
    Command(Command),
    /// Reads the members of a classic consumer group, and the messages after its offset.
    Pull(GroupName, TopicQueue),
}

#[derive(Debug, Clone)]
pub(crate) struct PullResult {
    pub(crate) members: Vec<String>,
    pub(crate) messages: Vec<Publish>,
    pub(crate) next: QueueOffset,
}

/// A delivery with the content of the message.
#[derive(Debug, Clone)]
pub(crate) struct ReceivedMessage {
    pub(crate) delivery: Delivery,
    pub(crate) message: Publish,
}

/// The reply to a client.
#[derive(Debug, Clone)]
pub(crate) enum Reply {
    /// The command was committed and applied, with this outcome.
    Done(Outcome),
    /// `None` if the consumer group or the queue does not exist.
    Pulled(Option<PullResult>),
    /// The received messages. `unreadable` more could not be read from the log.
    Messages { messages: Vec<ReceivedMessage>, unreadable: usize },
    /// The broker does not serve the group now. Nothing was stored.
    NotServing { leader: Option<NodeId> },
    /// The command may or may not be stored.
    Unknown(&'static str),
}
