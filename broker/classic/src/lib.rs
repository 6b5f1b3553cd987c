//! The front end for the classic remoting protocol of RocketMQ.
//!
//! Every broker is name server and broker at once.
//!
//! A request concerns the broker group of the broker that the client is connected to. It passes `connection`, `frames`,
//! `access` and `dispatch`, and `relay` takes it to the leader. `exchange` has the types that they share.
//!
//! - Producers: `send`, `transactions`, `reply`.
//! - Consumers: `members`, `liveness`, `id_owners`, `assignment`, `pull`, `unreadable`, `offsets`, `send_back`, `pop`,
//!   `peek`.
//! - Both: `route`, `store_host`, `names`, `namespace`, `message`, `refused`.
//! - Requests from brokers to clients: `session`, `callbacks`.
//! - `admin`: what `mqadmin` and the dashboard ask for.

mod access;
mod admin;
mod assignment;
mod callbacks;
mod connection;
mod dispatch;
mod exchange;
mod frames;
mod id_owners;
mod liveness;
mod members;
mod message;
mod names;
mod namespace;
mod offsets;
mod peek;
mod pop;
mod pull;
mod refused;
mod relay;
mod reply;
mod route;
mod send;
mod send_back;
mod session;
mod store_host;
mod transactions;
mod unreadable;

use std::sync::Arc;

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, Publish, QueueOffset, TopicName};
use mainstay_node::connection::Connection;
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_proto::control::classic_server::ClassicServer;
use mainstay_service::Service;

use self::id_owners::IdOwners;
use self::liveness::Heartbeats;
use self::session::Sessions;
use self::store_host::StoreHosts;
use self::unreadable::FailedReads;

/// The service, and what this broker knows about its classic clients. Clones share their state.
#[derive(Debug, Clone)]
pub struct ClassicApi {
    service: Arc<Service>,
    sessions: Arc<Sessions>,
    heartbeats: Arc<Heartbeats>,
    id_owners: Arc<IdOwners>,
    failed_reads: Arc<FailedReads>,
    store_hosts: Arc<StoreHosts>,
}

impl ClassicApi {
    /// Starts the background tasks, which end with the service. Needs a tokio runtime.
    pub fn start(service: Arc<Service>) -> Self {
        let (sessions, heartbeats, id_owners, failed_reads, store_hosts) = Default::default();
        let api = Self { service, sessions, heartbeats, id_owners, failed_reads, store_hosts };
        tokio::spawn(
            api.service.stop.clone().run_until_cancelled_owned(liveness::run_periodic_work(api.clone())),
        );
        tokio::spawn(
            api.service.stop.clone().run_until_cancelled_owned(store_host::keep_resolved(api.clone())),
        );
        api
    }

    /// Serves a client until it disconnects or this broker stops.
    pub async fn serve(self, connection: Connection) {
        connection::serve(&self, connection).await;
    }

    /// The gRPC service for the internal port, where other brokers forward requests of their clients.
    pub fn for_brokers(&self) -> ClassicServer<Self> {
        ClassicServer::new(self.clone()).max_decoding_message_size(MAX_CALL_BYTES)
    }

    /// Stores a classic message of this broker group again, exactly as it was. The error is the leader's remark.
    pub async fn republish(&self, message: Publish) -> Result<(), String> {
        send::republish_on_leader(self, message).await
    }

    /// Tells the consumers of a group that this broker group has reset it to these offsets.
    pub async fn announce_reset(
        &self,
        group: &GroupName,
        topic: &TopicName,
        offsets: Vec<(TopicQueue, QueueOffset)>,
    ) {
        admin::announce_offsets(self, group, topic, offsets).await;
    }
}
