//! The official library: how clients start, what errors mean, and what the library does not support.

use std::future::Future;
use std::time::{Duration, Instant};

use rocketmq::conf::{ClientOption, ProducerOption, SimpleConsumerOption};
use rocketmq::error::{ClientError, ErrorKind};
use rocketmq::model::common::{FilterExpression, FilterType};
use rocketmq::model::transaction::TransactionChecker;
use rocketmq::{Producer, SimpleConsumer};
use serde_json::json;

use crate::arguments::Arguments;
use crate::history::Fields;

pub(crate) const NO_TLS: &str =
    "the library does not support TLS: it connects to https without a TLS configuration";
pub(crate) const NO_PUSH: &str = "the library has no push consumer";
pub(crate) const NO_RECALL: &str = "the library cannot recall a message: its receipts have no recall handle";
pub(crate) const NO_PRIORITY: &str = "the library cannot give a message a priority";
pub(crate) const NO_ONE_WAY: &str = "the library has no one-way send";

const START_PAUSE: Duration = Duration::from_millis(500);
/// Time limit for closing a client, because the broker may be unreachable.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Codes for invalid requests. Such a request had no effect. The library reports only the names of codes.
const CERTAIN_REFUSALS: [&str; 29] = [
    "BAD_REQUEST",
    "ILLEGAL_ACCESS_POINT",
    "ILLEGAL_TOPIC",
    "ILLEGAL_CONSUMER_GROUP",
    "ILLEGAL_MESSAGE_TAG",
    "ILLEGAL_MESSAGE_KEY",
    "ILLEGAL_MESSAGE_GROUP",
    "ILLEGAL_MESSAGE_PROPERTY_KEY",
    "INVALID_TRANSACTION_ID",
    "ILLEGAL_MESSAGE_ID",
    "ILLEGAL_FILTER_EXPRESSION",
    "ILLEGAL_INVISIBLE_TIME",
    "ILLEGAL_DELIVERY_TIME",
    "INVALID_RECEIPT_HANDLE",
    "MESSAGE_PROPERTY_CONFLICT_WITH_TYPE",
    "UNRECOGNIZED_CLIENT_TYPE",
    "MESSAGE_CORRUPTED",
    "CLIENT_ID_REQUIRED",
    "ILLEGAL_POLLING_TIME",
    "UNAUTHORIZED",
    "FORBIDDEN",
    "NOT_FOUND",
    "MESSAGE_NOT_FOUND",
    "TOPIC_NOT_FOUND",
    "CONSUMER_GROUP_NOT_FOUND",
    "PAYLOAD_TOO_LARGE",
    "MESSAGE_BODY_TOO_LARGE",
    "REQUEST_HEADER_FIELDS_TOO_LARGE",
    "MESSAGE_PROPERTIES_TOO_LARGE",
];

/// The broker and the credentials of a client.
#[derive(Debug, Clone)]
pub(crate) struct Account {
    pub(crate) endpoints: String,
    pub(crate) access_key: String,
    pub(crate) secret_key: String,
    /// Time limit of a long poll.
    pub(crate) wait: Duration,
    /// With zero, the library keeps its default.
    pub(crate) request_timeout: Duration,
}

impl Account {
    fn options(&self) -> ClientOption {
        let mut options = ClientOption::default();
        options.set_access_url(&self.endpoints);
        options.set_long_polling_timeout(self.wait);
        if !self.request_timeout.is_zero() {
            options.set_timeout(self.request_timeout);
        }
        if !self.access_key.is_empty() {
            options.set_access_key(&self.access_key);
            options.set_secret_key(&self.secret_key);
        }
        options
    }

    /// Starts a producer. It retries, because the broker may still be starting.
    pub(crate) async fn producer(&self, topic: &str, limit: Duration) -> Result<Producer, ClientError> {
        started_in(limit, move || async move {
            let mut options = ProducerOption::default();
            options.set_topics(vec![topic]);
            let mut producer = Producer::new(options, self.options())?;
            producer.start().await?;
            Ok(producer)
        })
        .await
    }

    /// Starts a producer for half messages. `check` creates the function that answers transaction checks.
    pub(crate) async fn transaction_producer(
        &self,
        topic: &str,
        limit: Duration,
        check: impl Fn() -> Box<TransactionChecker> + Sync,
    ) -> Result<Producer, ClientError> {
        let check = &check;
        started_in(limit, move || async move {
            let mut options = ProducerOption::default();
            options.set_topics(vec![topic]);
            let mut producer = Producer::new_transaction_producer(options, self.options(), check())?;
            producer.start().await?;
            Ok(producer)
        })
        .await
    }

    pub(crate) async fn consumer(
        &self,
        group: &str,
        topic: &str,
        limit: Duration,
    ) -> Result<SimpleConsumer, ClientError> {
        started_in(limit, move || async move {
            let mut options = SimpleConsumerOption::default();
            options.set_consumer_group(group);
            options.set_topics(vec![topic]);
            let mut consumer = SimpleConsumer::new(options, self.options())?;
            consumer.start().await?;
            Ok(consumer)
        })
        .await
    }
}

async fn started_in<C, F: Future<Output = Result<C, ClientError>>>(
    limit: Duration,
    start: impl Fn() -> F,
) -> Result<C, ClientError> {
    let deadline = Instant::now() + limit;
    loop {
        match start().await {
            Err(_) if Instant::now() < deadline => tokio::time::sleep(START_PAUSE).await,
            ended => return ended,
        }
    }
}

/// Closes a client, but does not wait long.
pub(crate) async fn close(goodbye: impl Future<Output = Result<(), ClientError>>) {
    let _ = tokio::time::timeout(CLOSE_TIMEOUT, goodbye).await;
}

impl Arguments {
    pub(crate) fn account(&self) -> Account {
        Account {
            endpoints: self.endpoints.clone(),
            access_key: self.access_key.clone(),
            secret_key: self.secret_key.clone(),
            wait: self.wait,
            request_timeout: self.request_timeout,
        }
    }

    pub(crate) fn expression(&self) -> FilterExpression {
        let kind = if self.sql { FilterType::Sql } else { FilterType::Tag };
        FilterExpression::new(kind, &self.filter)
    }
}

/// The name of the status code, if the broker has answered with one.
pub(crate) fn code(error: &ClientError) -> Option<&str> {
    error.context().iter().find(|(key, _)| *key == "code").map(|(_, code)| code.as_str())
}

/// Whether the operation certainly had no effect, and the fields for the history.
pub(crate) fn problem(error: &ClientError) -> (bool, Fields) {
    let mut details = Fields::new();
    details.insert("error".to_owned(), json!(error.to_string()));
    let code = code(error);
    if let Some(code) = code {
        details.insert("code".to_owned(), json!(code));
    }
    let never_left =
        matches!(error.kind(), ErrorKind::Config | ErrorKind::InvalidMessage | ErrorKind::Connect);
    (never_left || code.is_some_and(|code| CERTAIN_REFUSALS.contains(&code)), details)
}
