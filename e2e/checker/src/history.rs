//! The history of one client: its operations, and the messages that it received.
//!
//! If the end of an operation is missing, its outcome is `Unknown`, as after a timeout.

use std::time::Duration;

/// Nanoseconds since the start of a machine, by its monotonic clock. All processes of the machine share this clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Moment(pub u64);

impl Moment {
    /// The current moment, by the clock that the client programs on this machine use, too.
    #[must_use]
    pub fn now() -> Self {
        let now = rustix::time::clock_gettime(rustix::time::ClockId::Monotonic);
        let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
        let nanoseconds = u64::try_from(now.tv_nsec).unwrap_or(0);
        Self(seconds * 1_000_000_000 + nanoseconds)
    }

    /// The time since `earlier`. Zero if `earlier` is later.
    #[must_use]
    pub fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }

    #[must_use]
    pub(crate) fn minus(self, time: Duration) -> Self {
        Self(self.0.saturating_sub(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }

    #[must_use]
    pub(crate) fn plus(self, time: Duration) -> Self {
        Self(self.0.saturating_add(u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// Start and end of a call. The end is `None` if it was not recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Interval {
    pub invoked: Moment,
    pub completed: Option<Moment>,
}

/// The outcome of a call, as far as its client knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome<T> {
    Ok(T),
    /// The call certainly had no effect.
    Failed(String),
    /// The call may have taken effect, or may still do so.
    Unknown(String),
}

impl<T> Outcome<T> {
    pub fn ok(&self) -> Option<&T> {
        match self {
            Self::Ok(value) => Some(value),
            Self::Failed(_) | Self::Unknown(_) => None,
        }
    }

    /// Whether the call may have taken effect.
    pub(crate) const fn is_possible(&self) -> bool {
        !matches!(self, Self::Failed(_))
    }
}

/// The filter of a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Filter {
    All,
    Tags(Vec<String>),
}

impl Filter {
    /// Parses a tag expression: `*`, or tags separated by `||`.
    #[must_use]
    pub fn parse(expression: &str) -> Self {
        match expression.trim() {
            "" | "*" => Self::All,
            tags => Self::Tags(tags.split("||").map(|tag| tag.trim().to_owned()).collect()),
        }
    }

    pub(crate) fn accepts(&self, tag: Option<&str>) -> bool {
        match self {
            Self::All => true,
            Self::Tags(tags) => tag.is_some_and(|tag| tags.iter().any(|wanted| wanted == tag)),
        }
    }
}

/// The delivery order of a consumer group for the messages of one message group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Order {
    Concurrent,
    Fifo,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Role {
    Producer,
    Consumer {
        group: String,
        filter: Filter,
        order: Order,
        /// Maximum attempts before a message becomes a dead letter. `None` if not known.
        max_attempts: Option<u32>,
    },
}

/// The protocol of a client. It decides what the broker guarantees.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Protocol {
    #[default]
    Grpc,
    /// Sends are not deduplicated, and consumers commit offsets instead of acknowledging messages.
    Classic,
}

/// The client that wrote a history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Client {
    pub name: String,
    /// Identifies the clock of all its moments. Moments of different clocks are never compared.
    pub clock: String,
    pub topic: String,
    pub role: Role,
}

/// The broker's answer to a successful send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receipt {
    pub message_id: String,
    /// The offset of the message in its queue, if the client library reports it. The protocol does not report the
    /// queue.
    pub offset: Option<u64>,
}

/// The type of a message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Kind {
    Normal,
    /// Delivered in order within its message group, to consumer groups with FIFO order.
    Fifo {
        message_group: String,
    },
    /// Not delivered before this moment of the client's clock.
    Delay {
        deliver_at: Moment,
    },
    /// Not delivered unless the transaction is committed.
    Transaction,
    /// Delivered before waiting messages with a lower priority.
    Priority {
        priority: u32,
    },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Send {
    /// A unique id, which is also in the body.
    pub id: String,
    pub checksum: String,
    pub tag: Option<String>,
    pub kind: Kind,
    pub call: Interval,
    pub outcome: Outcome<Receipt>,
    /// How often the client library sent the request, if it reports that.
    pub tries: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Receive {
    pub call: Interval,
    pub outcome: Outcome<()>,
}

/// A position in a queue of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Position {
    /// Broker and queue number as text. `None` if the client library does not report them.
    pub queue: Option<String>,
    pub offset: u64,
}

impl Position {
    /// Whether it is in the retry topic of a classic consumer group.
    pub(crate) fn is_retry(&self) -> bool {
        self.queue.as_deref().is_some_and(|queue| queue.starts_with("%RETRY%"))
    }

    /// The name of the broker, as routes have it. All replicas of a broker group have the same name.
    pub(crate) fn broker(&self) -> Option<&str> {
        self.queue.as_deref()?.rsplit_once('/').map(|(broker, _)| broker)
    }
}

/// The delivery of one message to a consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    /// The id of the send, from the body. `None` if no client program wrote the body.
    pub id: Option<String>,
    pub checksum: String,
    pub message_id: String,
    pub position: Position,
    pub attempt: u32,
    /// The visibility timeout, if the consumer set one.
    pub invisible: Option<Duration>,
    pub at: Moment,
    /// The receive that returned it, as an index into `receives` of the same history. `None` for push consumers.
    pub receive: Option<usize>,
    /// The client library reported that the body does not match its digest.
    pub corrupted: bool,
}

/// How a consumer settles a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Settlement {
    Acknowledge,
    /// Forwards the message to the dead-letter queue.
    Forward,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ack {
    pub how: Settlement,
    pub id: Option<String>,
    pub position: Position,
    pub attempt: u32,
    pub call: Interval,
    pub outcome: Outcome<()>,
}

/// A change of the visibility timeout.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    pub id: Option<String>,
    pub position: Position,
    pub attempt: u32,
    /// The new visibility timeout, from the moment of the call. The broker may extend it.
    pub invisible: Duration,
    pub call: Interval,
    pub outcome: Outcome<()>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    Commit,
    Rollback,
}

/// A producer commits or rolls back a half message, on its own or after a transaction check.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Decision {
    /// The id of the send.
    pub id: String,
    pub verdict: Verdict,
    pub call: Interval,
    pub outcome: Outcome<()>,
}

/// A producer recalls a delayed message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recall {
    /// The id of the send.
    pub id: String,
    pub call: Interval,
    pub outcome: Outcome<()>,
}

/// Everything that one client did and received, in the order in which it began.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct History {
    pub client: Client,
    pub protocol: Protocol,
    pub sends: Vec<Send>,
    pub receives: Vec<Receive>,
    pub deliveries: Vec<Delivery>,
    pub acks: Vec<Ack>,
    pub changes: Vec<Change>,
    pub decisions: Vec<Decision>,
    pub recalls: Vec<Recall>,
    /// When the client stopped because no message had arrived for longer than the visibility timeout.
    pub drained: Option<Moment>,
}

impl History {
    /// The empty history of a client.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self {
            client,
            protocol: Protocol::Grpc,
            sends: Vec::new(),
            receives: Vec::new(),
            deliveries: Vec::new(),
            acks: Vec::new(),
            changes: Vec::new(),
            decisions: Vec::new(),
            recalls: Vec::new(),
            drained: None,
        }
    }
}
