//! A small client of RocketMQ's gRPC API, for the command line, the benchmark and tests.
//!
//! Unlike the official clients, it talks to one broker and never repeats a call. So the caller sees every [`Error`].

mod error;
pub mod request;

use std::fmt;
use std::time::{Duration, SystemTime};

use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::{
    AckMessageRequest, Code, Message, MessageQueue, QueryRouteRequest, ReceiveMessageRequest,
    SendMessageRequest, SendResultEntry, Status,
};
use mainstay_proto::signature;
use tonic::metadata::{AsciiMetadataValue, MetadataMap};
use tonic::transport::Channel;
use tonic::{Extensions, Request};

pub use error::{Error, ensure_ok};

/// Far more than the largest message that a broker delivers.
const MAX_RESPONSE_BYTES: usize = 160 << 20;

/// The user whose key signs calls.
#[derive(Clone)]
pub struct Credentials {
    access_key: String,
    secret_key: String,
}

impl Credentials {
    pub fn new(access_key: &str, secret_key: &str) -> Self {
        Self { access_key: access_key.to_owned(), secret_key: secret_key.to_owned() }
    }

    /// Adds `date` and its signature to the headers of a call.
    pub fn sign(&self, headers: &mut MetadataMap, date: &str) -> Result<(), Error> {
        let value = |text: &str| text.parse().map_err(|_| Error::UnprintableKey);
        let authorization = signature::sign(&self.access_key, &self.secret_key, date);
        headers.insert(signature::AUTHORIZATION_HEADER, value(&authorization)?);
        headers.insert(signature::DATE_HEADER, value(date)?);
        Ok(())
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").field("access_key", &self.access_key).finish_non_exhaustive()
    }
}

/// A connection to one broker, and the headers of every call on it. Clones share the connection.
#[derive(Debug, Clone)]
pub struct Client {
    grpc: MessagingServiceClient<Channel>,
    headers: MetadataMap,
    credentials: Option<Credentials>,
    timeout: Option<Duration>,
}

impl Client {
    pub fn new(channel: Channel) -> Self {
        let grpc = MessagingServiceClient::new(channel).max_decoding_message_size(MAX_RESPONSE_BYTES);
        Self { grpc, headers: MetadataMap::new(), credentials: None, timeout: None }
            .with_header("x-mq-language", "RUST")
            .with_header("x-mq-client-version", env!("CARGO_PKG_VERSION"))
    }

    /// Brokers reject most calls without a client id.
    pub fn with_id(mut self, id: AsciiMetadataValue) -> Self {
        self.headers.insert("x-mq-client-id", id);
        self
    }

    /// Adds or replaces a header.
    pub fn with_header(mut self, name: &'static str, value: &'static str) -> Self {
        self.headers.insert(name, AsciiMetadataValue::from_static(value));
        self
    }

    pub fn with_credentials(self, credentials: Option<Credentials>) -> Self {
        Self { credentials, ..self }
    }

    /// Limits the time until a response begins, including a long poll. The broker is told the limit.
    pub fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// The generated client, for calls that have no method here. Pass it a [`Self::request`].
    pub fn grpc(&self) -> MessagingServiceClient<Channel> {
        self.grpc.clone()
    }

    /// Adds headers, signature and timeout to `content`.
    pub fn request<T>(&self, content: T) -> Result<Request<T>, Error> {
        let mut request = Request::from_parts(self.headers.clone(), Extensions::new(), content);
        if let Some(credentials) = &self.credentials {
            let now = prost_types::Timestamp::from(SystemTime::now());
            credentials.sign(request.metadata_mut(), &now.to_string())?;
        }
        if let Some(timeout) = self.timeout {
            request.set_timeout(timeout);
        }
        Ok(request)
    }

    /// The queues of a topic.
    pub async fn route(&self, request: QueryRouteRequest) -> Result<Vec<MessageQueue>, Error> {
        let response = self.grpc().query_route(self.request(request)?).await?.into_inner();
        ensure_ok(response.status.as_ref()).map(|()| response.message_queues)
    }

    pub async fn send(&self, message: Message) -> Result<SendResultEntry, Error> {
        self.send_batch(vec![message]).await?.pop().ok_or(Error::Malformed("it has no result"))
    }

    /// Fails with the status of the first message that failed. The other messages may have been stored.
    pub async fn send_batch(&self, messages: Vec<Message>) -> Result<Vec<SendResultEntry>, Error> {
        let request = self.request(SendMessageRequest { messages })?;
        let response = self.grpc().send_message(request).await?.into_inner();
        response.entries.iter().try_for_each(|entry| ensure_ok(entry.status.as_ref()))?;
        ensure_ok(response.status.as_ref()).map(|()| response.entries)
    }

    /// A poll that ends without a message is no error.
    pub async fn receive(&self, request: ReceiveMessageRequest) -> Result<Vec<Message>, Error> {
        let mut messages = Vec::new();
        self.receive_into(request, &mut messages).await?;
        Ok(messages)
    }

    /// As [`Self::receive`], but `messages` keeps what has arrived even if the call fails or is cancelled. Returns
    /// `OK` or `MESSAGE_NOT_FOUND`.
    pub async fn receive_into(
        &self,
        request: ReceiveMessageRequest,
        messages: &mut Vec<Message>,
    ) -> Result<Status, Error> {
        let mut stream = self.grpc().receive_message(self.request(request)?).await?.into_inner();
        let Some(Content::Status(status)) = stream.message().await?.and_then(|part| part.content) else {
            return Err(Error::Malformed("it does not begin with a status"));
        };
        loop {
            match stream.message().await?.and_then(|part| part.content) {
                Some(Content::Message(message)) => messages.push(message),
                Some(Content::DeliveryTimestamp(_)) if stream.message().await?.is_none() => break,
                _ => return Err(Error::Malformed("it does not end with messages and a delivery timestamp")),
            }
        }
        match status.code() {
            Code::Ok | Code::MessageNotFound => Ok(status),
            _ => Err(Error::Status(status)),
        }
    }

    /// Fails with the status of the first entry that failed.
    pub async fn acknowledge(&self, request: AckMessageRequest) -> Result<(), Error> {
        self.acknowledge_each(request).await?.into_iter().collect()
    }

    /// Returns one result for each entry of the request.
    pub async fn acknowledge_each(
        &self,
        request: AckMessageRequest,
    ) -> Result<Vec<Result<(), Error>>, Error> {
        let count = request.entries.len();
        let response = self.grpc().ack_message(self.request(request)?).await?.into_inner();
        let status =
            |index: usize| response.entries.get(index).map_or(&response.status, |entry| &entry.status);
        Ok((0..count).map(|index| ensure_ok(status(index).as_ref())).collect())
    }
}
