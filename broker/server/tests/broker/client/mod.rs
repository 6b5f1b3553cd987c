//! [`mainstay_client`] for tests of the client API: calls return whole responses, and panic if there is none.

mod repeat;

use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstay_checker::timing;
use mainstay_client::{Credentials, Error, request};
use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_proto::rocketmq::*;
use tonic::Request;
use tonic::transport::{Channel, Endpoint};

use crate::support::{TIMEOUT, soon};

pub(crate) use mainstay_client::request::resource;
pub(crate) use repeat::{final_code, is_transient, repeatable};

pub(crate) const CLIENT_ID: &str = "test@1";

/// For a poll that expects no message, or only messages that are ready.
pub(crate) const SHORT: Duration = Duration::from_millis(100);
/// For a poll that waits for a message. The broker allows no longer one.
pub(crate) const LONG: Duration = Duration::from_secs(20);
/// Three freezes of the machine. A call that is answered sooner has waited neither for a [`LONG`] poll nor for its own
/// deadline, which the broker limits to 30 s.
pub(crate) const EARLY: Duration = Duration::from_secs(15);
/// A little below the second that the broker allows a short poll for creating its consumer group.
const SHORTEST_DEADLINE: Duration = Duration::from_millis(900);

#[derive(Debug, Clone)]
pub(crate) struct Client {
    pub(crate) grpc: MessagingServiceClient<Channel>,
    inner: mainstay_client::Client,
}

/// The response of a receive call.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) status: Status,
    pub(crate) messages: Vec<Message>,
}

impl Client {
    pub(crate) fn plain(port: u16) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).unwrap();
        Self::over(endpoint.connect_lazy())
    }

    pub(crate) fn over(channel: Channel) -> Self {
        let inner = mainstay_client::Client::new(channel).with_timeout(TIMEOUT);
        Self { grpc: inner.grpc(), inner }.named(CLIENT_ID)
    }

    /// The same connection under another client id.
    pub(crate) fn named(&self, id: &str) -> Self {
        Self { inner: self.inner.clone().with_id(id.parse().unwrap()), ..self.clone() }
    }

    /// The same connection with signed calls.
    pub(crate) fn signed(&self, access_key: &str, secret_key: &str) -> Self {
        let credentials = Credentials::new(access_key, secret_key);
        Self { inner: self.inner.clone().with_credentials(Some(credentials)), ..self.clone() }
    }

    pub(crate) fn request<T>(&self, message: T) -> Request<T> {
        self.inner.request(message).unwrap()
    }

    pub(crate) async fn send(&self, messages: Vec<Message>) -> SendMessageResponse {
        let request = self.request(SendMessageRequest { messages });
        self.grpc.clone().send_message(request).await.unwrap().into_inner()
    }

    /// Sends messages, and repeats a slow failure: a freeze of the machine may break the connection between two brokers.
    pub(crate) async fn send_again_if_late(&self, messages: Vec<Message>) -> SendMessageResponse {
        let began = Instant::now();
        let answer = self.send(messages.clone()).await;
        if answer.entries.iter().any(|entry| is_late(code(&entry.status), began)) {
            return self.send(messages).await;
        }
        answer
    }

    /// Like [`Self::send_again_if_late`], and expects success.
    pub(crate) async fn send_ok(&self, messages: Vec<Message>) -> SendMessageResponse {
        let answer = self.send_again_if_late(messages).await;
        assert_eq!(code(&answer.status), Code::Ok, "{answer:?}");
        answer
    }

    /// Repeats a poll that has run out of time. A short poll has short deadlines, which a frozen machine exceeds.
    pub(crate) async fn receive(&self, request: ReceiveMessageRequest) -> Received {
        let deadline = soon();
        loop {
            let began = Instant::now();
            let received = self.receive_once(request.clone()).await;
            if !is_late(received.status.code(), began) {
                return received;
            }
            assert!(Instant::now() < deadline, "{received:?}");
        }
    }

    async fn receive_once(&self, request: ReceiveMessageRequest) -> Received {
        let mut messages = Vec::new();
        match self.inner.receive_into(request, &mut messages).await {
            Ok(status) | Err(Error::Status(status)) => Received { status, messages },
            Err(error) => panic!("{error}"),
        }
    }

    pub(crate) async fn acknowledge(&self, group: &str, topic: &str, handles: &[&str]) -> AckMessageResponse {
        let entry = |handle: &&str| AckMessageEntry {
            message_id: "id".to_owned(),
            receipt_handle: (*handle).to_owned(),
            lite_topic: None,
        };
        let request = self.request(AckMessageRequest {
            group: Some(resource(group)),
            topic: Some(resource(topic)),
            entries: handles.iter().map(entry).collect(),
        });
        self.grpc.clone().ack_message(request).await.unwrap().into_inner()
    }

    pub(crate) async fn change(
        &self,
        group: &str,
        topic: &str,
        handle: &str,
        invisible: Duration,
    ) -> ChangeInvisibleDurationResponse {
        let request = self.request(ChangeInvisibleDurationRequest {
            group: Some(resource(group)),
            topic: Some(resource(topic)),
            receipt_handle: handle.to_owned(),
            invisible_duration: Some(invisible.try_into().unwrap()),
            message_id: "id".to_owned(),
            ..ChangeInvisibleDurationRequest::default()
        });
        self.grpc.clone().change_invisible_duration(request).await.unwrap().into_inner()
    }

    pub(crate) async fn route(&self, topic: &str) -> QueryRouteResponse {
        let request = self.request(request::route(topic, "127.0.0.1", 4711));
        self.grpc.clone().query_route(request).await.unwrap().into_inner()
    }
}

/// Whether a slow machine explains this code for a call that began at `began`. In the benchmark, it explains nothing.
fn is_late(code: Code, began: Instant) -> bool {
    is_transient(code) && began.elapsed() >= SHORTEST_DEADLINE && !timing::is_measured()
}

/// Signs a call with this date.
pub(crate) fn sign<T>(request: &mut Request<T>, access_key: &str, secret_key: &str, date: &str) {
    Credentials::new(access_key, secret_key).sign(request.metadata_mut(), date).unwrap();
}

/// A message without a time of birth, so that the broker has to supply one.
pub(crate) fn message(topic: &str, id: &str, body: impl Into<Bytes>) -> Message {
    let system = SystemProperties { born_host: "tester".to_owned(), ..SystemProperties::default() };
    let mut message = request::message(topic, id.to_owned(), body.into(), system);
    message.system_properties.as_mut().unwrap().born_timestamp = None;
    message
}

pub(crate) fn tagged(topic: &str, id: &str, tag: &str) -> Message {
    let mut message = message(topic, id, "body");
    message.system_properties.as_mut().unwrap().tag = Some(tag.to_owned());
    message
}

/// Receives up to 32 messages of any tag, which stay invisible for longer than a test runs. Polls for up to `wait`.
pub(crate) fn polling(group: &str, topic: &str, wait: Duration) -> ReceiveMessageRequest {
    request::receive(group, request::any_queue(topic), Duration::from_secs(600), wait)
}

pub(crate) fn code(status: &Option<Status>) -> Code {
    status.as_ref().unwrap().code()
}

pub(crate) fn ids(messages: &[Message]) -> Vec<String> {
    let mut ids: Vec<_> = messages
        .iter()
        .map(|message| message.system_properties.as_ref().unwrap().message_id.clone())
        .collect();
    ids.sort();
    ids
}

pub(crate) fn handle(message: &Message) -> &str {
    message.system_properties.as_ref().unwrap().receipt_handle()
}
