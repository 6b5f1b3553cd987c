//! A request with what is known about its client, and the ways in which it can end.

use std::net::{Ipv4Addr, SocketAddr};
use std::ops::Deref;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::UserName;
use mainstay_node::connection::ConnectionHandle;
use mainstay_node::memory::{Account, AnswerReservation};
use mainstay_remoting::{Frame, WireError, request, response};
use mainstay_service::{Codecs, Error, LoadOptions, Reason};

/// Clients wait 3 s. After that, Java closes the connection, and all its other requests fail.
pub(crate) const TIMEOUT: Duration = Duration::from_millis(2600);
/// Java waits 30 s for a pull.
const MAX_HOLD: Duration = Duration::from_secs(25);
/// Characters of a remark, which may repeat what the client has sent.
const MAX_REMARK: usize = 600;

/// The two ends of a client's connection. They identify it in the cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct ConnectionEnds {
    pub(crate) client: SocketAddr,
    pub(crate) broker: SocketAddr,
}

impl ConnectionEnds {
    /// For requests that no client has sent.
    pub(crate) const NONE: Self = {
        let none = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);
        Self { client: none, broker: none }
    };
}

#[derive(Debug, Clone)]
pub(crate) struct Request {
    pub(crate) frame: Frame,
    pub(crate) ends: ConnectionEnds,
    /// The address of this broker group, as the client knows it.
    pub(crate) store_host: SocketAddr,
    /// The authenticated user. `None` without access control.
    pub(crate) user: Option<UserName>,
    pub(crate) received: Instant,
    /// `None` if another broker has forwarded the request.
    pub(crate) connection: Option<ConnectionHandle>,
    /// `None` if another broker has forwarded the request.
    pub(crate) account: Option<Arc<Account>>,
}

impl Deref for Request {
    type Target = Frame;

    fn deref(&self) -> &Frame {
        &self.frame
    }
}

impl Request {
    pub(crate) fn new(frame: Frame, ends: ConnectionEnds, user: Option<UserName>) -> Self {
        Self {
            frame,
            ends,
            store_host: ends.broker,
            user,
            received: Instant::now(),
            connection: None,
            account: None,
        }
    }

    pub(crate) fn user_name(&self) -> Option<&str> {
        self.user.as_ref().map(UserName::as_str)
    }

    /// How messages are loaded for this request.
    pub(crate) fn reading(&self, codecs: Codecs) -> LoadOptions<'_> {
        LoadOptions {
            connection: self.connection.as_ref(),
            user: self.user_name(),
            codecs,
            until: self.deadline(),
        }
    }

    /// When the request stops waiting or searching for messages.
    pub(crate) fn hold_end(&self) -> Instant {
        let millis = |name| self.fields.required(name).map(Duration::from_millis).unwrap_or_default();
        self.received
            + MAX_HOLD.min(match self.code {
                request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => millis("suspendTimeoutMillis"),
                request::POP_MESSAGE | request::NOTIFICATION => millis("pollTime"),
                request::QUERY_MESSAGE => 2 * TIMEOUT,
                // `mqadmin` waits 5 s.
                request::UPDATE_AND_CREATE_TOPIC_LIST | request::UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST => {
                    Duration::from_secs(2)
                }
                _ => Duration::ZERO,
            })
    }

    /// When the response has to be sent.
    pub(crate) fn deadline(&self) -> Instant {
        // Java waits only 1 s for locks.
        let is_lock = matches!(self.code, request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ);
        self.hold_end() + if is_lock { TIMEOUT / 3 } else { TIMEOUT }
    }
}

/// A frame on its way to a client, with the memory reserved for its body.
#[derive(Debug)]
pub(crate) struct Response {
    pub(crate) frame: Frame,
    pub(crate) memory: Option<AnswerReservation>,
}

impl From<Frame> for Response {
    fn from(frame: Frame) -> Self {
        Self { frame, memory: None }
    }
}

pub(crate) type Handled = Result<Response, Failure>;

pub(crate) fn ok() -> Frame {
    Frame::new(response::SUCCESS)
}

pub(crate) fn ok_json(body: impl ToString) -> Response {
    ok().with_body(body.to_string()).into()
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Failure {
    /// Nothing was done, and the request can be forwarded.
    #[error("this broker does not lead its group")]
    NotLeader,
    #[error("{remark}")]
    Rejected { code: i32, remark: String },
}

pub(crate) fn reject(code: i32, remark: impl ToString) -> Failure {
    Failure::Rejected { code, remark: remark.to_string().chars().take(MAX_REMARK).collect() }
}

impl Failure {
    pub(crate) const fn code(&self) -> i32 {
        match self {
            Self::NotLeader => response::SERVICE_NOT_AVAILABLE,
            Self::Rejected { code, .. } => *code,
        }
    }

    pub(crate) fn response(self) -> Response {
        Frame { remark: self.to_string(), ..Frame::new(self.code()) }.into()
    }
}

impl From<WireError> for Failure {
    fn from(error: WireError) -> Self {
        reject(response::INVALID_PARAMETER, error)
    }
}

/// Timeouts of disks and replicas are errors. Clients would take RocketMQ's own codes for them as a successful send.
impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        let code = match error.reason {
            Reason::NotLeader => return Self::NotLeader,
            Reason::TopicNotFound | Reason::QueueNotFound => response::TOPIC_NOT_EXIST,
            Reason::GroupNotFound => response::SUBSCRIPTION_GROUP_NOT_EXIST,
            Reason::OffsetNotFound => response::QUERY_NOT_FOUND,
            Reason::InvalidTopic
            | Reason::InvalidGroup
            | Reason::InvalidArgument
            | Reason::InvalidVisibility => response::INVALID_PARAMETER,
            Reason::InvalidFilter => response::SUBSCRIPTION_PARSE_FAILED,
            Reason::InvalidMessage(_) | Reason::WrongType | Reason::CommandTooLarge => {
                response::MESSAGE_ILLEGAL
            }
            Reason::Unauthorized | Reason::Forbidden => response::NO_PERMISSION,
            Reason::NoQuorum | Reason::Overloaded => response::SERVICE_NOT_AVAILABLE,
            Reason::NoMemoryForMessages | Reason::OverQuota => response::SYSTEM_BUSY,
            // After any other code, Java consumers pause for 3 s.
            Reason::OverReadQuota => response::FLOW_CONTROL,
            Reason::InvalidReceiptHandle => response::NO_MESSAGE,
            Reason::InvalidOffset
            | Reason::InvalidRecallHandle
            | Reason::NotRecallable
            | Reason::InvalidTransaction
            | Reason::TransactionEnded => response::ILLEGAL_OPERATION,
            Reason::Timeout
            | Reason::ReadTimeout
            | Reason::DiskTimeout
            | Reason::ReplicaTimeout
            | Reason::Internal
            | Reason::Damaged
            | Reason::FailedPrecondition
            | Reason::AlreadyExists
            | Reason::NotFound
            | Reason::QueuesBlocked
            | Reason::TooManyTags => response::SYSTEM_ERROR,
        };
        reject(code, error)
    }
}
