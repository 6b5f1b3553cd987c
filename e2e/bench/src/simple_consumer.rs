//! A simple consumer that both brokers accept. RocketMQ needs its settings and the queues of its route.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, ensure};
use futures::stream::{self, StreamExt};
use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::settings::PubSub;
use mainstay_proto::rocketmq::telemetry_command::Command;
use mainstay_proto::rocketmq::*;
use tokio::task::JoinSet;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

use crate::client::{RECEIVE_BATCH, ensure_ok, resource, with_client_id};
use crate::connection::Connection;
use crate::consume::Filter;
use crate::load::{Operation, TOPIC};

pub(crate) const GROUP: &str = "bench";
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(10);
const POLL: prost_types::Duration = prost_types::Duration { seconds: 5, nanos: 0 };

/// A consumer that the broker knows until this is dropped.
pub(crate) struct Consumer {
    consuming: Consuming,
    _telemetry: Streaming<TelemetryCommand>,
    _heartbeats: JoinSet<()>,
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
        let channel = Endpoint::from_shared(format!("http://{address}"))?.connect().await?;
        let mut client = MessagingServiceClient::new(channel);
        let commands = stream::iter([command]).chain(stream::pending());
        let mut telemetry = client.telemetry(with_client_id(commands)).await?.into_inner();
        ensure_ok(telemetry.message().await?.context("no settings")?.status.as_ref())?;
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
async fn send_heartbeats(mut client: MessagingServiceClient<Channel>) {
    let request =
        HeartbeatRequest { group: Some(resource(GROUP)), client_type: ClientType::SimpleConsumer.into() };
    while client.heartbeat(with_client_id(request.clone())).await.is_ok() {
        tokio::time::sleep(HEARTBEAT_INTERVAL).await;
    }
}

/// The queues of the topic.
pub(crate) async fn route(connection: &Connection, address: &str) -> anyhow::Result<Vec<MessageQueue>> {
    let (host, port) = address.split_once(':').context("no port")?;
    let addresses = vec![Address { host: host.to_owned(), port: port.parse()? }];
    let endpoints = Some(Endpoints { scheme: AddressScheme::IPv4.into(), addresses });
    let request = QueryRouteRequest { topic: Some(resource(TOPIC)), endpoints };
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
        request_timeout: Some(POLL),
        user_agent: Some(Ua { language: Language::Java.into(), ..Ua::default() }),
        pub_sub: Some(PubSub::Subscription(Subscription {
            group: Some(resource(GROUP)),
            subscriptions: vec![entry],
            long_polling_timeout: Some(POLL),
            ..Subscription::default()
        })),
        ..Settings::default()
    }
}

impl Consuming {
    fn request(&self) -> ReceiveMessageRequest {
        ReceiveMessageRequest {
            group: Some(resource(GROUP)),
            message_queue: Some(self.0[rand::random_range(0..self.0.len())].clone()),
            filter_expression: Some(Filter::All.expression()),
            batch_size: RECEIVE_BATCH,
            invisible_duration: Some(prost_types::Duration { seconds: 60, nanos: 0 }),
            long_polling_timeout: Some(POLL),
            ..ReceiveMessageRequest::default()
        }
    }
}

impl Operation for Consuming {
    /// An empty answer counts as refused, because there should always be a backlog.
    async fn run(&self, connection: &Connection) -> anyhow::Result<Result<usize, Status>> {
        let (mut entries, mut status) = (Vec::new(), Status::default());
        for response in connection.call::<ReceiveMessageResponse>("ReceiveMessage", &self.request()).await? {
            match response.content {
                Some(Content::Message(message)) => entries.extend(message.system_properties.map(entry)),
                Some(Content::Status(received)) => status = received,
                _ => {}
            }
        }
        let messages = entries.len();
        if messages == 0 {
            return Ok(Err(status));
        }
        let request =
            AckMessageRequest { group: Some(resource(GROUP)), topic: Some(resource(TOPIC)), entries };
        let response: Option<AckMessageResponse> = connection.call("AckMessage", &request).await?.pop();
        let status =
            response.and_then(|response| response.status).context("an acknowledgement has no status")?;
        Ok(if status.code() == Code::Ok { Ok(messages) } else { Err(status) })
    }
}

fn entry(system: SystemProperties) -> AckMessageEntry {
    let receipt_handle = system.receipt_handle.unwrap_or_default();
    AckMessageEntry { message_id: system.message_id, receipt_handle, ..AckMessageEntry::default() }
}
