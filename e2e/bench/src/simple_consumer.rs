//! A simple consumer that both brokers accept. RocketMQ needs its settings and the queues of its route.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::stream::{self, StreamExt};
use mainstay_client::request::{self, resource};
use mainstay_client::{Client, ensure_ok};
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::telemetry_command::Command;
use mainstay_proto::rocketmq::*;
use tokio::task::JoinSet;
use tonic::Streaming;

use crate::client::connect;
use crate::connection::Connection;
use crate::consume::Filter;
use crate::load::{Operation, TOPIC};

pub(crate) const GROUP: &str = "bench";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_secs(5);

/// A consumer that the broker knows until this is dropped.
pub(crate) struct Consumer {
    consuming: Consuming,
    _telemetry: Streaming<TelemetryCommand>,
    _heartbeats: JoinSet<anyhow::Result<()>>,
}

/// Receives messages of a random queue, and acknowledges them.
#[derive(Debug, Clone)]
pub(crate) struct Consuming(Arc<[MessageQueue]>);

impl Consumer {
    /// The consumer gets all messages that are sent from now on.
    pub(crate) async fn join(address: &str) -> anyhow::Result<Self> {
        let connection = Connection::open(address).await?;
        let consuming = Consuming(route(&connection, address).await?.into());
        let command = TelemetryCommand { status: None, command: Some(Command::Settings(settings())) };
        let client = connect(address).await?;
        let commands = stream::iter([command]).chain(stream::pending());
        let mut telemetry = client.grpc().telemetry(client.request(commands)?).await?.into_inner();
        if let Some(status) = telemetry.message().await?.context("no settings")?.status {
            ensure_ok(Some(&status))?;
        }
        // RocketMQ starts a group at the end of the queues when it first receives.
        connection.call::<ReceiveMessageResponse>("ReceiveMessage", &consuming.request()).await?;
        let mut heartbeats = JoinSet::new();
        heartbeats.spawn(send_heartbeats(client));
        Ok(Self { consuming, _telemetry: telemetry, _heartbeats: heartbeats })
    }

    pub(crate) fn operation(&self) -> Consuming {
        self.consuming.clone()
    }
}

/// RocketMQ forgets the settings of a client after two minutes without a heartbeat.
async fn send_heartbeats(client: Arc<Client>) -> anyhow::Result<()> {
    let request =
        HeartbeatRequest { group: Some(resource(GROUP)), client_type: ClientType::SimpleConsumer.into() };
    loop {
        client.grpc().heartbeat(client.request(request.clone())?).await?;
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// The queues of the topic.
pub(crate) async fn route(connection: &Connection, address: &str) -> anyhow::Result<Vec<MessageQueue>> {
    let (host, port) = address.split_once(':').context("no port")?;
    let request = request::route(TOPIC, host, port.parse()?);
    let route: QueryRouteResponse =
        connection.call("QueryRoute", &request).await?.pop().context("no route")?;
    ensure_ok(route.status.as_ref())?;
    ensure!(!route.message_queues.is_empty(), "the route has no queues");
    Ok(route.message_queues)
}

fn settings() -> Settings {
    let entry =
        SubscriptionEntry { topic: Some(resource(TOPIC)), expression: Some(Filter::All.expression()) };
    Settings {
        client_type: Some(ClientType::SimpleConsumer.into()),
        request_timeout: POLL.try_into().ok(),
        user_agent: Some(Ua { language: Language::Java.into(), ..Ua::default() }),
        pub_sub: Some(PubSub::Subscription(Subscription {
            group: Some(resource(GROUP)),
            subscriptions: vec![entry],
            long_polling_timeout: POLL.try_into().ok(),
            ..Subscription::default()
        })),
        ..Settings::default()
    }
}

impl Consuming {
    fn request(&self) -> ReceiveMessageRequest {
        let queue = self.0[rand::random_range(0..self.0.len())].clone();
        request::receive(GROUP, queue, Duration::from_secs(60), POLL)
    }
}

impl Operation for Consuming {
    /// An empty response counts as refused, because there should always be a backlog.
    async fn run(&self, connection: &Connection) -> anyhow::Result<Result<usize, Status>> {
        let parts = connection.call::<ReceiveMessageResponse>("ReceiveMessage", &self.request()).await?;
        let mut status = Status::default();
        let received = parts.into_iter().filter_map(|part| match part.content? {
            Content::Message(message) => Some(message),
            Content::Status(reported) => {
                status = reported;
                None
            }
            Content::DeliveryTimestamp(_) => None,
        });
        let request = request::acknowledge(GROUP, TOPIC, received);
        let messages = request.entries.len();
        if messages == 0 {
            return Ok(Err(status));
        }
        let response: Option<AckMessageResponse> = connection.call("AckMessage", &request).await?.pop();
        let status =
            response.and_then(|response| response.status).context("an acknowledgement has no status")?;
        Ok(if status.code() == Code::Ok { Ok(messages) } else { Err(status) })
    }
}
