//! Keeps a connection to each other broker of the group open, at its current address.
//!
//! Each connection starts with `Hello`, so that no message reaches a different node that has taken over the address.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use mainstay_consensus::Membership;
use mainstay_messaging::FeatureLevel;
use mainstay_proto::dialer::Refused;
use mainstay_proto::replication::HelloRequest;
use mainstay_proto::replication::HelloResponse;
use mainstay_proto::replication::replication_client::ReplicationClient;
use mainstay_record::GroupId;
use mainstay_record::NodeId;
use mainstay_replica::JoinStatus;
use mainstay_replica::KnownPeer;
use tokio::task::JoinHandle;
use tokio::time::Instant;
use tokio::time::sleep;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::Code;
use tonic::Status;

use super::Directory;
use super::HelloIdentity;
use super::JoinStatusReceiver;
use super::MAX_MESSAGE_BYTES;
use super::Outbox;
use super::outbox::SendQueueReceiver;
use super::wire;
use crate::config::MemberConfig;
use crate::host::Input;
use crate::host::Inputs;
use crate::peers::AddressWatch;
use crate::peers::ClusterAddresses;
use crate::peers::PeerChannel;
use crate::peers::PeerCredentials;
use crate::peers::connect;

const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
const MIN_BACKOFF: Duration = Duration::from_millis(50);
const MAX_BACKOFF: Duration = Duration::from_secs(1);
/// How often `Hello` is repeated until both sides have joined the group.
const HELLO_INTERVAL: Duration = Duration::from_millis(50);
/// How often it is repeated after that.
const UPDATE_INTERVAL: Duration = Duration::from_secs(1);

/// Connects to the other brokers of the group. Each connection has a clone of its own.
#[derive(Debug, Clone)]
pub struct Connector {
    pub own: HelloIdentity,
    pub credentials: PeerCredentials,
    pub join_status: JoinStatusReceiver,
    pub directory: Arc<Directory>,
    pub outbox: Outbox,
    pub inputs: Inputs,
    pub stop: CancellationToken,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
enum ConnectionError {
    #[error("cannot connect: {0}")]
    Connect(#[source] tonic::transport::Error),
    #[error("'{0}' did not answer Hello in time")]
    HelloTimeout(String),
    #[error("it refuses this broker's credentials: {0}")]
    Unauthenticated(String),
    #[error("{}", .0.message())]
    Refused(#[source] Status),
    #[error("the address belongs to '{0}'")]
    OtherMember(String),
    #[error("invalid answer to Hello: {0}")]
    InvalidHello(&'static str),
}

impl From<Status> for ConnectionError {
    fn from(status: Status) -> Self {
        match status.code() {
            Code::Unauthenticated => Self::Unauthenticated(status.message().to_owned()),
            _ => Self::Refused(status),
        }
    }
}

impl From<tonic::transport::Error> for ConnectionError {
    fn from(error: tonic::transport::Error) -> Self {
        match Refused::among(&error) {
            Some(refused) => Self::Unauthenticated(refused.to_string()),
            None => Self::Connect(error),
        }
    }
}

type ReplicationPeer = ReplicationClient<PeerChannel>;

/// An open connection. The replica learns when it ends, even if its task is aborted.
struct Connected<'a> {
    connector: &'a Connector,
    node: NodeId,
}

impl Drop for Connected<'_> {
    fn drop(&mut self) {
        self.connector.outbox.disconnect(self.node);
        let _ = self.connector.inputs.send(Input::PeerGone(self.node));
    }
}

impl Connector {
    /// Connects to every other broker of the group until the broker stops. When the addresses change, only the
    /// connections concerned are replaced.
    pub async fn run(self, mut addresses: AddressWatch) {
        let mut connections: Vec<(MemberConfig, JoinHandle<()>)> = Vec::new();
        while !self.stop.is_cancelled() {
            let members = self.others(&addresses.borrow_and_update());
            for (_, gone) in connections.extract_if(.., |(member, _)| !members.contains(member)) {
                gone.abort();
                // It must have ended before another one to the same node begins.
                let _ = gone.await;
            }
            for member in members {
                if !connections.iter().any(|(known, _)| *known == member) {
                    let task = tokio::spawn(self.clone().stay_connected(member.clone()));
                    connections.push((member, task));
                }
            }
            tokio::select! {
                Ok(()) = addresses.changed() => {}
                () = self.stop.cancelled() => {}
            }
        }
        for (_, task) in connections {
            let _ = task.await;
        }
    }

    /// The other brokers of this group.
    fn others(&self, addresses: &ClusterAddresses) -> Vec<MemberConfig> {
        let group = addresses.group(GroupId(self.own.group));
        let members = group.into_iter().flat_map(|group| &group.members);
        members.filter(|member| member.name != self.own.member).cloned().collect()
    }

    /// Keeps the connection to `member` open until the broker stops.
    async fn stay_connected(self, member: MemberConfig) {
        let stop = self.stop.clone();
        tokio::select! {
            () = self.reconnect_forever(&member) => {}
            () = stop.cancelled() => {}
        }
    }

    async fn reconnect_forever(&self, member: &MemberConfig) {
        let mut down_since = Instant::now();
        let mut last = String::new();
        loop {
            let mut identified = false;
            let ended = self.session(member, &mut identified).await;
            if identified {
                down_since = Instant::now();
            }
            if matches!(ended, Err(ConnectionError::Unauthenticated(_))) {
                self.directory.credentials_refused(&member.name);
            } else if let Some(node) = self.directory.node(&member.name).filter(|_| !identified) {
                // Only a failed attempt counts. A member also closes a working connection for a new certificate.
                let _ = self.inputs.send(Input::PeerUnreachable(node));
            }
            let reason =
                ended.map_or_else(|error| error.to_string(), |()| "closed by the replica".to_owned());
            if reason != last {
                tracing::info!(member = member.name, reason, "not connected to replica");
                last = reason;
            }
            // The backoff adds at most a tenth to an outage, because an election may be waiting for this member.
            sleep((down_since.elapsed() / 10).clamp(MIN_BACKOFF, MAX_BACKOFF)).await;
        }
    }

    /// One connection, until it ends. Sets `identified` once the member has answered `Hello`.
    async fn session(&self, member: &MemberConfig, identified: &mut bool) -> Result<(), ConnectionError> {
        let channel = connect(&member.address, self.credentials.clone()).await?;
        let mut client = ReplicationClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let node = loop {
            let peer = self.hello(&mut client, member).await?;
            *identified = true;
            if self.join_status.borrow().joined && peer.join_status.joined {
                break peer.node;
            }
            sleep(HELLO_INTERVAL).await;
        };
        let queue = self.outbox.connect(node);
        let _connected = Connected { connector: self, node };
        tracing::info!(member = member.name, %node, "connected to replica");
        let updates = self.update_directory(client.clone(), member);
        tokio::select! {
            ended = self.deliver(&mut client, node, queue) => ended,
            () = updates => Ok(()),
        }
    }

    /// Repeats `Hello` for ever. The answers tell a broker that it was removed if the leader could not.
    async fn update_directory(&self, mut client: ReplicationPeer, member: &MemberConfig) {
        loop {
            sleep(UPDATE_INTERVAL).await;
            let _ = self.hello(&mut client, member).await;
        }
    }

    async fn hello(
        &self,
        client: &mut ReplicationPeer,
        member: &MemberConfig,
    ) -> Result<KnownPeer, ConnectionError> {
        let request = HelloRequest {
            cluster: self.own.cluster.clone(),
            group: self.own.group,
            member: self.own.member.clone(),
            node_id: self.own.node.get(),
        };
        let answer = timeout(HELLO_TIMEOUT, client.hello(request)).await;
        let response = answer.map_err(|_| ConnectionError::HelloTimeout(member.name.clone()))??.into_inner();
        if response.member != member.name {
            return Err(ConnectionError::OtherMember(response.member));
        }
        let peer = known_peer(&response)?;
        if self.directory.update(&member.name, peer.clone()) {
            let _ = self.inputs.send(Input::PeerIdentified);
        }
        Ok(peer)
    }

    /// Sends the messages in `queue` until either side closes the connection.
    async fn deliver(
        &self,
        client: &mut ReplicationPeer,
        to: NodeId,
        queue: SendQueueReceiver,
    ) -> Result<(), ConnectionError> {
        let from = self.own.node;
        let messages = futures::stream::unfold(queue, |mut queue| async {
            let message = queue.recv().await?;
            Some((message, queue))
        });
        let envelopes = messages.map(move |(health, message)| wire::encode(from, to, health, message));
        client.deliver(envelopes).await?;
        Ok(())
    }
}

fn known_peer(response: &HelloResponse) -> Result<KnownPeer, ConnectionError> {
    let node = NodeId::new(response.node_id).ok_or(ConnectionError::InvalidHello("its node id is zero"))?;
    let membership = response.membership.as_deref().map(Membership::decode).transpose();
    let membership =
        membership.map_err(|_| ConnectionError::InvalidHello("its membership cannot be read"))?;
    let joined = response.takes_part;
    let features = FeatureLevel(response.feature_level);
    Ok(KnownPeer { node, join_status: JoinStatus { membership, joined }, features })
}
