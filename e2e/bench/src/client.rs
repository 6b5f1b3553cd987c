//! Connections to a broker under test, and the calls of `kinds` on them: create topics, send, receive and acknowledge.

use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{CreateTopicRequest, Topic, TopicType};
use mainstay_proto::rocketmq::messaging_service_client::MessagingServiceClient;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::{
    AckMessageEntry, AckMessageRequest, Code, EndTransactionRequest, FilterExpression, MessageQueue,
    ReceiveMessageRequest, Resource, SendMessageRequest, SystemProperties, TransactionResolution,
};
use tonic::Request;
use tonic::metadata::MetadataValue;
use tonic::transport::{Channel, Endpoint};

use crate::connection::CLIENT_METADATA;
use crate::consume::Filter;
use crate::kinds::Kind;
use crate::load::{Workload, numbered_topic};
use crate::process::BrokerProcess;
use crate::stats::{Latencies, Stats};

/// Messages in one receive call.
pub(crate) const RECEIVE_BATCH: i32 = 32;
/// Bytes of the bodies where their size does not matter.
pub(crate) const SMALL_BODY: usize = 16;
/// Messages in one send call, if many are stored before a measurement.
const SEND_BATCH: usize = 500;

pub(crate) struct BrokerClient {
    messaging: MessagingServiceClient<Channel>,
    admin: AdminClient<Channel>,
}

impl BrokerClient {
    pub(crate) async fn connect(broker: &BrokerProcess) -> anyhow::Result<Self> {
        let connect = |port| async move {
            let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"))?.tcp_nodelay(true);
            anyhow::Ok(endpoint.connect().await?)
        };
        Ok(Self {
            messaging: MessagingServiceClient::new(connect(broker.ports().client).await?)
                .max_decoding_message_size(usize::MAX),
            admin: AdminClient::new(connect(broker.ports().internal).await?),
        })
    }

    pub(crate) fn messaging(&self) -> MessagingServiceClient<Channel> {
        self.messaging.clone()
    }

    pub(crate) async fn create_topic(&self, name: &str, kind: TopicType, queues: u32) -> anyhow::Result<()> {
        let topic = Topic { name: name.to_owned(), r#type: kind.into(), queues, ..Topic::default() };
        let request = CreateTopicRequest { topic: Some(topic) };
        self.admin.clone().create_topic(request).await.with_context(|| format!("create topic {name}"))?;
        Ok(())
    }

    pub(crate) async fn create_topics(&self, count: usize) -> anyhow::Result<()> {
        for first in (0..count).step_by(64) {
            let names: Vec<String> =
                (first..(first + 64).min(count)).map(|n| numbered_topic(n as u32)).collect();
            let created = names.iter().map(|name| self.create_topic(name, TopicType::Normal, 1));
            futures::future::try_join_all(created).await?;
        }
        Ok(())
    }

    /// Measures messages of `kind`, in the same way as [`crate::load::send`].
    pub(crate) async fn measure_send(&self, kind: Kind, workload: &Workload) -> anyhow::Result<Stats> {
        let measured_from = Instant::now() + workload.duration / 4;
        let until = measured_from + workload.duration;
        let body = Bytes::from(vec![0x5a; workload.size]);
        let workers = (0..workload.in_flight).map(|_| {
            let (mut client, body) = (self.messaging.clone(), body.clone());
            tokio::spawn(async move {
                let mut latencies = Latencies::new()?;
                loop {
                    let before = Instant::now();
                    if before >= until {
                        return anyhow::Ok(latencies);
                    }
                    send_one(&mut client, kind, &body).await?;
                    let answered = Instant::now();
                    if before >= measured_from && answered <= until {
                        latencies.record(answered - before)?;
                    }
                }
            })
        });
        merge_latencies(workers.collect(), 1, workload.duration).await
    }

    /// Sends at least `count` messages of `size` bytes as fast as possible.
    pub(crate) async fn store(&self, kind: Kind, count: usize, size: usize) -> anyhow::Result<()> {
        let body = Bytes::from(vec![0x5a; size]);
        let calls = count.div_ceil(SEND_BATCH);
        let workers = (0..8).map(|worker| {
            let (mut client, body) = (self.messaging.clone(), body.clone());
            tokio::spawn(async move {
                for _ in (worker..calls).step_by(8) {
                    let messages = (0..SEND_BATCH).map(|_| kind.message(&body)).collect();
                    let answer = client
                        .send_message(with_client_id(SendMessageRequest { messages }))
                        .await?
                        .into_inner();
                    ensure_ok(answer.status.as_ref())?;
                }
                anyhow::Ok(())
            })
        });
        for worker in workers.collect::<Vec<_>>() {
            worker.await??;
        }
        Ok(())
    }

    /// Receives at least `count` messages and does not acknowledge them.
    pub(crate) async fn receive_without_ack(&self, count: usize) -> anyhow::Result<()> {
        let mut client = self.messaging.clone();
        let mut received = 0;
        while received < count {
            let got = receive(
                &mut client,
                Kind::Normal.topic().0,
                "without-ack",
                (RECEIVE_BATCH, Filter::All.expression()),
            )
            .await?
            .len();
            ensure!(got > 0, "only {received} messages were delivered");
            received += got;
        }
        Ok(())
    }

    /// Measures how long after their delivery time delayed messages are received. An early message is an error.
    pub(crate) async fn measure_lateness(&self, count: u32) -> anyhow::Result<Stats> {
        let first = SystemTime::now() + Duration::from_secs(3);
        let due = |n: u32| {
            let mut message = Kind::Delay.message(&Bytes::from_static(b"late"));
            let system = message.system_properties.get_or_insert_default();
            system.delivery_timestamp = Some((first + Duration::from_millis(2) * n).into());
            message
        };
        let request = SendMessageRequest { messages: (0..count).map(due).collect() };
        ensure_ok(
            self.messaging.clone().send_message(with_client_id(request)).await?.into_inner().status.as_ref(),
        )?;
        let mut latencies = Latencies::new()?;
        let mut received = 0;
        while received < count as usize {
            let got = receive(
                &mut self.messaging(),
                Kind::Delay.topic().0,
                "timers",
                (RECEIVE_BATCH, Filter::All.expression()),
            )
            .await?;
            let now = SystemTime::now();
            for system in &got {
                let due = SystemTime::try_from(system.delivery_timestamp.context("no delivery time")?)?;
                latencies.record(now.duration_since(due).context("a delayed message came early")?)?;
            }
            ensure!(
                !got.is_empty() || now < first + Duration::from_secs(30),
                "only {received} delayed messages were received"
            );
            received += got.len();
        }
        Ok(latencies.stats(1, Duration::from_secs(1)))
    }
}

async fn merge_latencies(
    workers: Vec<tokio::task::JoinHandle<anyhow::Result<Latencies>>>,
    messages: usize,
    elapsed: Duration,
) -> anyhow::Result<Stats> {
    let mut latencies = Latencies::new()?;
    for worker in workers {
        latencies.add(&worker.await??)?;
    }
    ensure!(latencies.stats(messages, elapsed).per_second > 0.0, "the broker answered no call in time");
    Ok(latencies.stats(messages, elapsed))
}

async fn send_one(
    client: &mut MessagingServiceClient<Channel>,
    kind: Kind,
    body: &Bytes,
) -> anyhow::Result<()> {
    let message = kind.message(body);
    let message_id = message.system_properties.as_ref().map(|s: &SystemProperties| s.message_id.clone());
    let answer = client
        .send_message(with_client_id(SendMessageRequest { messages: vec![message] }))
        .await?
        .into_inner();
    ensure_ok(answer.status.as_ref())?;
    if kind == Kind::Transaction {
        let entry = answer.entries.into_iter().next().context("no entry")?;
        let end = EndTransactionRequest {
            topic: Some(resource(kind.topic().0)),
            message_id: message_id.unwrap_or_default(),
            transaction_id: entry.transaction_id,
            resolution: TransactionResolution::Commit.into(),
            ..EndTransactionRequest::default()
        };
        ensure_ok(client.end_transaction(with_client_id(end)).await?.into_inner().status.as_ref())?;
    }
    Ok(())
}

pub(crate) async fn receive(
    client: &mut MessagingServiceClient<Channel>,
    topic: &str,
    group: &str,
    (batch, filter): (i32, FilterExpression),
) -> anyhow::Result<Vec<SystemProperties>> {
    let request = ReceiveMessageRequest {
        group: Some(resource(group)),
        message_queue: Some(MessageQueue { topic: Some(resource(topic)), id: -1, ..MessageQueue::default() }),
        filter_expression: Some(filter),
        batch_size: batch,
        invisible_duration: Some(prost_types::Duration { seconds: 3600, nanos: 0 }),
        long_polling_timeout: Some(prost_types::Duration { seconds: 2, nanos: 0 }),
        ..ReceiveMessageRequest::default()
    };
    let mut stream = client.receive_message(with_client_id(request)).await?.into_inner();
    let mut received = Vec::new();
    while let Some(response) = stream.message().await? {
        match response.content {
            Some(Content::Message(message)) => received.extend(message.system_properties),
            Some(Content::Status(status)) if status.code() != Code::MessageNotFound => {
                ensure_ok(Some(&status))?
            }
            _ => {}
        }
    }
    Ok(received)
}

pub(crate) async fn acknowledge(
    client: &mut MessagingServiceClient<Channel>,
    topic: &str,
    group: &str,
    handles: Vec<String>,
) -> anyhow::Result<()> {
    if handles.is_empty() {
        return Ok(());
    }
    let entry = |receipt_handle| AckMessageEntry { receipt_handle, ..AckMessageEntry::default() };
    let request = AckMessageRequest {
        group: Some(resource(group)),
        topic: Some(resource(topic)),
        entries: handles.into_iter().map(entry).collect(),
    };
    ensure_ok(client.ack_message(with_client_id(request)).await?.into_inner().status.as_ref())
}

pub(crate) fn with_client_id<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    for (name, value) in CLIENT_METADATA {
        request.metadata_mut().insert(name, MetadataValue::from_static(value));
    }
    request
}

pub(crate) fn resource(name: &str) -> Resource {
    Resource { resource_namespace: String::new(), name: name.to_owned() }
}

pub(crate) fn ensure_ok(status: Option<&mainstay_proto::rocketmq::Status>) -> anyhow::Result<()> {
    match status {
        Some(status) if status.code() != Code::Ok => bail!("refused: {} {}", status.code, status.message),
        _ => Ok(()),
    }
}
