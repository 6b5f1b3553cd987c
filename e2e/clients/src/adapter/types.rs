//! What the harness and the adapters tell each other.

use std::collections::BTreeMap;
use std::fmt;
use std::time::UNIX_EPOCH;

use mainstay_proto::rocketmq::Code;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

/// The settings of a client. Times are seconds. In everything else, the library keeps its defaults.
#[derive(Debug, Clone, Default, Serialize)]
pub(crate) struct Settings {
    pub(crate) endpoints: String,
    pub(crate) topic: String,
    pub(crate) access_key: Option<String>,
    pub(crate) secret_key: Option<String>,
    pub(crate) request_timeout: Option<u64>,
    /// A client without a consumer group is a producer.
    pub(crate) group: Option<String>,
    pub(crate) filter: String,
    pub(crate) sql: bool,
    /// The time limit of a long poll.
    pub(crate) wait: u64,
    /// Whether the broker should reject this client. Then its start is not repeated.
    pub(crate) expects_rejection: bool,
    /// With callbacks, a producer can send half messages, and a consumer is a push consumer.
    #[serde(skip)]
    pub(crate) callbacks: Option<mpsc::UnboundedSender<Callback>>,
}

/// A message, and how to send it.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Message {
    pub(crate) body: String,
    pub(crate) tag: Option<&'static str>,
    pub(crate) key: Option<String>,
    pub(crate) properties: BTreeMap<String, String>,
    pub(crate) message_group: Option<String>,
    pub(crate) deliver_at: Option<u64>,
    pub(crate) priority: Option<u64>,
    pub(crate) transaction: bool,
    /// Whether to use the asynchronous send of a library that has two.
    pub(crate) asynchronous: bool,
}

impl Message {
    pub(crate) fn new(body: impl Into<String>) -> Self {
        Self { body: body.into(), ..Self::default() }
    }

    pub(crate) fn with_property(mut self, name: &str, value: impl ToString) -> Self {
        self.properties.insert(name.to_owned(), value.to_string());
        self
    }
}

/// The response to a send or a recall. A library may not report the optional fields.
#[derive(Debug, Deserialize)]
pub(crate) struct Receipt {
    /// The id of the request, which also names the transaction of a half message.
    pub(super) id: u64,
    pub(crate) message_id: String,
    /// The message id that the library put into its request.
    pub(crate) sent_id: Option<String>,
    pub(crate) offset: Option<i64>,
    pub(crate) tries: Option<u32>,
    pub(super) recall_handle: Option<String>,
}

/// A received message. A transaction check may have only the body.
#[derive(Debug, Clone, Deserialize)]
pub(crate) struct Delivery {
    /// The adapter's name for a delivery to a simple consumer.
    pub(super) name: Option<String>,
    pub(crate) body: String,
    pub(crate) message_id: Option<String>,
    pub(crate) queue: Option<String>,
    pub(crate) offset: Option<i64>,
    #[serde(default)]
    pub(crate) attempt: u32,
    pub(crate) tag: Option<String>,
    pub(crate) keys: Option<Vec<String>>,
    pub(crate) properties: Option<BTreeMap<String, String>>,
    #[serde(default)]
    pub(crate) corrupted: bool,
    pub(crate) message_group: Option<String>,
    pub(crate) deliver_at: Option<u64>,
    #[serde(skip, default = "wall_time")]
    pub(crate) received_at: u64,
}

/// A call of a listener or a transaction checker, in which the library waits. If the callback is dropped, the listener
/// fails and the transaction stays undecided.
#[derive(Debug)]
pub(crate) struct Callback {
    pub(crate) message: Delivery,
    verdict: oneshot::Sender<bool>,
}

impl Callback {
    pub(crate) fn new(message: Delivery) -> (Self, oneshot::Receiver<bool>) {
        let (verdict, receiver) = oneshot::channel();
        (Self { message, verdict }, receiver)
    }

    /// Answers with success or commit (`true`), or with failure or rollback.
    pub(crate) fn answer(self, verdict: bool) -> Delivery {
        let _ = self.verdict.send(verdict);
        self.message
    }
}

/// An error that the library has reported.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Failure {
    error: String,
    /// The broker's status code, as a number or a name.
    #[serde(default)]
    code: Value,
    tries: Option<u32>,
}

impl Failure {
    pub(crate) fn code(&self) -> Option<i64> {
        self.code.as_i64().or_else(|| Some(Code::from_str_name(self.code.as_str()?)? as i64))
    }

    /// Whether the call certainly had no effect: the request never left the client, or was invalid.
    pub(crate) fn is_certain(&self) -> bool {
        self.tries == Some(0)
            || matches!(self.code(), Some(40000..40200 | 40300..40500 | 41300..41400 | 43100..43200))
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.error)
    }
}

impl std::error::Error for Failure {}

/// Milliseconds since 1970.
fn wall_time() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64
}

/// A delivery time at least `seconds` ahead. It is a whole second, because some libraries support nothing finer.
pub(crate) fn in_seconds(seconds: u64) -> u64 {
    (wall_time() / 1000 + 1 + seconds) * 1000
}
