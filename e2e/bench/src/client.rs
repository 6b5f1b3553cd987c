//! Fills a broker under test with topics and messages, and measures sends of each kind.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::{Context, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use mainstay_client::request::resource;
use mainstay_client::{Client, ensure_ok};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{CreateTopicRequest, RateLimits, Topic, TopicType, UpdateTopicRequest};
use mainstay_proto::rocketmq::{EndTransactionRequest, Message, TransactionResolution};
use tonic::transport::{Channel, Endpoint};

use crate::connection::CLIENT_METADATA;
use crate::consume::poll;
use crate::kinds::Kind;
use crate::load::{Workload, numbered_topic, repeat_in_tasks};
use crate::process::BrokerProcess;
use crate::stats::{Latencies, Stats};

/// Bytes of the bodies where their size does not matter.
pub(crate) const SMALL_BODY: usize = 16;
/// Messages in one send call, if many are stored before a measurement.
const SEND_BATCH: usize = 500;

/// Connects a client that describes itself like the official clients.
pub(crate) async fn connect(address: &str) -> anyhow::Result<Arc<Client>> {
    let client = Client::new(Endpoint::from_shared(format!("http://{address}"))?.connect().await?);
    Ok(Arc::new(CLIENT_METADATA.iter().fold(client, |client, (name, value)| client.with_header(name, value))))
}

pub(crate) struct BrokerClient {
    pub(crate) messaging: Arc<Client>,
    admin: AdminClient<Channel>,
}

impl BrokerClient {
    pub(crate) async fn connect(broker: &BrokerProcess) -> anyhow::Result<Self> {
        let internal = Endpoint::from_shared(format!("http://127.0.0.1:{}", broker.ports().internal))?;
        let admin = AdminClient::new(internal.connect().await?);
        Ok(Self { messaging: connect(&broker.address()).await?, admin })
    }

    pub(crate) async fn create_topic(&self, name: &str, kind: TopicType, queues: u32) -> anyhow::Result<()> {
        let topic = Topic { name: name.to_owned(), r#type: kind.into(), queues, ..Topic::default() };
        let request = CreateTopicRequest { topic: Some(topic) };
        self.admin.clone().create_topic(request).await.with_context(|| format!("create topic {name}"))?;
        Ok(())
    }

    pub(crate) async fn set_quota(&self, topic: &str, quota: RateLimits) -> anyhow::Result<()> {
        let request = UpdateTopicRequest { name: topic.to_owned(), quota: Some(quota), ..Default::default() };
        self.admin
            .clone()
            .update_topic(request)
            .await
            .with_context(|| format!("set the quota of {topic}"))?;
        Ok(())
    }

    pub(crate) async fn create_topics(&self, count: usize) -> anyhow::Result<()> {
        for first in (0..count).step_by(64) {
            let names: Vec<String> =
                (first..(first + 64).min(count)).map(|n| numbered_topic(n as u32)).collect();
            let created = names.iter().map(|name| self.create_topic(name, TopicType::Normal, 1));
            try_join_all(created).await?;
        }
        Ok(())
    }

    /// Measures messages of `kind`, in the same way as [`crate::load::send`].
    pub(crate) async fn measure_send(&self, kind: Kind, workload: &Workload) -> anyhow::Result<Stats> {
        let (client, body) = (self.messaging.clone(), Bytes::from(vec![0x5a; workload.size]));
        let send = move || send_one(client.clone(), kind, kind.message(&body));
        repeat_in_tasks(workload.in_flight, workload.warm_up(), workload.duration, send).await
    }

    /// Sends at least `count` messages of `size` bytes as fast as possible.
    pub(crate) async fn store(&self, kind: Kind, count: usize, size: usize) -> anyhow::Result<()> {
        let body = Bytes::from(vec![0x5a; size]);
        let calls = count.div_ceil(SEND_BATCH);
        let workers = (0..8).map(|worker| {
            let (client, body) = (self.messaging.clone(), body.clone());
            tokio::spawn(async move {
                for _ in (worker..calls).step_by(8) {
                    client.send_batch((0..SEND_BATCH).map(|_| kind.message(&body)).collect()).await?;
                }
                anyhow::Ok(())
            })
        });
        try_join_all(workers).await?.into_iter().collect()
    }

    /// Receives at least `count` messages and does not acknowledge them.
    pub(crate) async fn receive_without_ack(&self, count: usize) -> anyhow::Result<()> {
        let mut received = 0;
        while received < count {
            let got = self.messaging.receive(poll("without-ack", Kind::Normal)).await?.len();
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
        self.messaging.send_batch((0..count).map(due).collect()).await?;
        let mut latencies = Latencies::new()?;
        let mut received = 0;
        while received < count as usize {
            let got = self.messaging.receive(poll("timers", Kind::Delay)).await?;
            let now = SystemTime::now();
            for system in got.iter().flat_map(|message| &message.system_properties) {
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

/// Sends the message, and commits it if it is a transaction. Returns the number of messages.
async fn send_one(client: Arc<Client>, kind: Kind, message: Message) -> anyhow::Result<usize> {
    let sent = client.send(message).await?;
    if kind == Kind::Transaction {
        let commit = client.request(EndTransactionRequest {
            topic: Some(resource(kind.topic().0)),
            message_id: sent.message_id,
            transaction_id: sent.transaction_id,
            resolution: TransactionResolution::Commit.into(),
            ..EndTransactionRequest::default()
        })?;
        ensure_ok(client.grpc().end_transaction(commit).await?.get_ref().status.as_ref())?;
    }
    Ok(1)
}
