//! Calls to the brokers on their internal port.
//!
//! The connections give up quickly, because brokers are paused and partitioned. So every call except that for a status
//! is repeated until it succeeds.

use std::time::Duration;

use anyhow::{Context, bail};
use mainstay_checker::timing;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{
    CampaignRequest, CreateTopicRequest, Role, StatusRequest, StatusResponse, StepDownRequest, Topic,
    TopicType, WatchMetadataRequest, WatchMetadataResponse,
};
use mainstay_proto::replication::HelloRequest;
use mainstay_proto::replication::replication_client::ReplicationClient;
use tonic::Request;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};

use crate::broker::{INTERNAL_PORT, SECRET};
use crate::network::{Host, address};
use crate::wait::{HANG_LIMIT, eventually};

const CALL_TIMEOUT: Duration = Duration::from_millis(700);

const TRANSFER_TIMEOUT: Duration = Duration::from_secs(10);

/// Connections to the internal ports of all brokers.
#[derive(Debug, Clone)]
pub(crate) struct Control {
    channels: Vec<Channel>,
    token: MetadataValue<Ascii>,
}

impl Control {
    pub(crate) fn new(brokers: usize) -> anyhow::Result<Self> {
        let channel = |broker| {
            let uri = format!("http://{}:{INTERNAL_PORT}", address(Host::Broker(broker)));
            let endpoint = Endpoint::from_shared(uri)?
                .connect_timeout(Duration::from_millis(500))
                .http2_keep_alive_interval(Duration::from_secs(1))
                .keep_alive_timeout(Duration::from_secs(1))
                .tcp_nodelay(true);
            Ok::<_, anyhow::Error>(endpoint.connect_lazy())
        };
        let channels = (0..brokers).map(channel).collect::<Result<_, _>>()?;
        Ok(Self { channels, token: format!("Bearer {SECRET}").parse()? })
    }

    pub(crate) fn brokers(&self) -> usize {
        self.channels.len()
    }

    /// The status of a broker, or `None` if it does not answer in time.
    pub(crate) async fn status(&self, broker: usize) -> Option<StatusResponse> {
        let mut client = ControlClient::new(self.channels[broker].clone());
        let answer = tokio::time::timeout(CALL_TIMEOUT, client.status(self.request(StatusRequest {}))).await;
        Some(answer.ok()?.ok()?.into_inner())
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.metadata_mut().insert("authorization", self.token.clone());
        request
    }

    async fn leader(&self) -> anyhow::Result<usize> {
        leader(&self.all().await).context("there is no writable leader")
    }

    pub(crate) async fn create_topic(&self, name: &str, kind: TopicType) -> anyhow::Result<()> {
        eventually(&format!("the creation of topic {name}"), async || {
            let topic = Topic {
                name: name.to_owned(),
                r#type: kind.into(),
                queues: 4,
                revision: 0,
                ..Default::default()
            };
            let request = self.request(CreateTopicRequest { topic: Some(topic) });
            let mut client = AdminClient::new(self.channels[self.leader().await?].clone());
            client.create_topic(request).await?;
            Ok(())
        })
        .await
    }

    /// All topics, consumer groups and users, with a version that every change increases.
    pub(crate) async fn metadata(&self) -> anyhow::Result<WatchMetadataResponse> {
        eventually("the metadata", async || {
            let request =
                self.request(WatchMetadataRequest { after_version: 0, wait_ms: 0, ..Default::default() });
            let mut client = AdminClient::new(self.channels[self.leader().await?].clone());
            Ok(client.watch_metadata(request).await?.into_inner())
        })
        .await
    }

    /// The highest feature level that a broker supports.
    pub(crate) async fn feature_level(&self, broker: usize) -> anyhow::Result<u32> {
        eventually("the feature level", async || {
            let StatusResponse { cluster, group, member, node_id, .. } =
                self.status(broker).await.context("the broker does not answer")?;
            let request = self.request(HelloRequest { cluster, group, member, node_id });
            let answer = ReplicationClient::new(self.channels[broker].clone()).hello(request).await?;
            Ok(answer.into_inner().feature_level)
        })
        .await
    }

    /// Makes the first broker of a new group campaign, without waiting for its election timeout.
    pub(crate) async fn elect_first_leader(&self) -> anyhow::Result<()> {
        eventually("the first election", async || {
            let status = self.status(0).await.context("the broker does not answer")?;
            if status.leader_node_id.is_some() {
                return Ok(());
            }
            if status.role() == Role::Follower {
                let request = self.request(CampaignRequest {
                    epoch: status.highest.map_or(0, |epoch| epoch.number) + 1,
                    valid_ms: HANG_LIMIT.as_millis() as u64,
                    as_of_clock_ms: status.clock_ms,
                });
                ControlClient::new(self.channels[0].clone()).campaign(request).await?;
            }
            bail!("{}", describe(&status))
        })
        .await
    }

    /// Transfers leadership to this broker, and waits until it leads. Only a slow machine excuses a second order.
    pub(crate) async fn transfer_leadership(&self, to: usize) -> anyhow::Result<()> {
        let mut orders = 0;
        eventually("the leadership transfer", async || {
            let from = self.leader().await?;
            if from == to {
                return Ok(());
            }
            let to_node_id = Some(self.status(to).await.context("the new leader does not answer")?.node_id);
            let timeout_ms = TRANSFER_TIMEOUT.as_millis() as u64;
            let request = self.request(StepDownRequest { to_node_id, timeout_ms });
            orders += 1;
            let answer = ControlClient::new(self.channels[from].clone()).step_down(request).await?;
            bail!("broker {from} was the leader, and answered {:?}", answer.into_inner())
        })
        .await?;
        timing::record_count("leadership transfer", "orders", orders, 1);
        Ok(())
    }

    /// The status of all brokers, by their number.
    pub(crate) async fn all(&self) -> Vec<Option<StatusResponse>> {
        futures::future::join_all((0..self.channels.len()).map(|broker| self.status(broker))).await
    }
}

/// The writable leader with the newest epoch.
pub(crate) fn leader(statuses: &[Option<StatusResponse>]) -> Option<usize> {
    let leads = |status: &StatusResponse| status.role() == Role::Leader && status.serving && status.writable;
    statuses
        .iter()
        .enumerate()
        .filter_map(|(number, status)| Some((number, status.as_ref().filter(|status| leads(status))?)))
        .max_by_key(|(_, status)| status.epoch.as_ref().map(|epoch| (epoch.number, epoch.candidate)))
        .map(|(number, _)| number)
}

/// Why the brokers do not have the same log and state yet. `None` if they do.
pub(crate) fn difference(statuses: &[Option<StatusResponse>]) -> Option<String> {
    let mut answers: Vec<&StatusResponse> = Vec::new();
    for (number, status) in statuses.iter().enumerate() {
        match status {
            Some(status) => answers.push(status),
            None => return Some(format!("broker {number} does not answer")),
        }
    }
    let progress = |status: &StatusResponse| {
        let epoch = status.last_epoch.as_ref().map(|epoch| (epoch.number, epoch.candidate));
        (epoch, status.last_index, status.persisted_index, status.commit_index, status.applied_index)
    };
    let same = answers.windows(2).all(|pair| progress(pair[0]) == progress(pair[1]));
    let whole = answers.iter().all(|status| {
        status.persisted_index == status.last_index
            && status.commit_index == status.last_index
            && status.applied_index == status.last_index
    });
    if same && whole && leader(statuses).is_some() {
        return None;
    }
    Some(answers.iter().map(|status| describe(status)).collect::<Vec<_>>().join("; "))
}

/// The status of a broker in one line.
pub(crate) fn describe(status: &StatusResponse) -> String {
    let epoch = status.epoch.as_ref().map_or(0, |epoch| epoch.number);
    let mut text = format!(
        "{} {:?} epoch {epoch} last {} persisted {} commit {} applied {}",
        status.member,
        status.role(),
        status.last_index,
        status.persisted_index,
        status.commit_index,
        status.applied_index
    );
    if !status.problem.is_empty() {
        text.push_str(&format!(" ({})", status.problem));
    }
    text
}
