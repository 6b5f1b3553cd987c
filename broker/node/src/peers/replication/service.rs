//! The gRPC service for the other replicas: `Hello`, their message streams, and snapshot transfers.

use mainstay_messaging::FeatureLevel;
use mainstay_proto::replication::DeliverResponse;
use mainstay_proto::replication::Envelope;
use mainstay_proto::replication::HelloRequest;
use mainstay_proto::replication::HelloResponse;
use mainstay_proto::replication::RefillRequest;
use mainstay_proto::replication::RefillResponse;
use mainstay_proto::replication::replication_server::Replication;
use mainstay_proto::replication::replication_server::ReplicationServer;
use mainstay_record::NodeId;
use mainstay_replica::JoinStatus;
use mainstay_storage::SnapshotStore;
use tokio_util::sync::CancellationToken;
use tonic::Request;
use tonic::Response;
use tonic::Status;
use tonic::Streaming;

use super::HelloIdentity;
use super::JoinStatusReceiver;
use super::MAX_MESSAGE_BYTES;
use super::snapshot_transfer::TransferReceiver;
use super::wire;
use crate::host::Input;
use crate::host::Inputs;

#[derive(Debug)]
pub struct ReplicationService {
    own: HelloIdentity,
    join_status: JoinStatusReceiver,
    inputs: Inputs,
    snapshots: SnapshotStore,
    stop: CancellationToken,
}

impl ReplicationService {
    pub fn server(
        own: HelloIdentity,
        join_status: JoinStatusReceiver,
        inputs: Inputs,
        snapshots: SnapshotStore,
        stop: CancellationToken,
    ) -> ReplicationServer<Self> {
        ReplicationServer::new(Self { own, join_status, inputs, snapshots, stop })
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES)
    }

    /// Gives incoming messages to the replica, until the stream ends or a message is malformed.
    async fn receive(&self, mut stream: Streaming<Envelope>) -> Result<(), Status> {
        while let Some(envelope) = stream.message().await? {
            if envelope.to != self.own.node.get() {
                continue;
            }
            let health = wire::health(&envelope);
            let (from, message) = wire::decode(envelope)
                .map_err(|error| Status::invalid_argument(format!("malformed message: {error}")))?;
            if self.inputs.send(Input::Peer { from, health, message }).is_err() {
                return Ok(());
            }
        }
        Ok(())
    }
}

#[tonic::async_trait]
impl Replication for ReplicationService {
    async fn hello(&self, request: Request<HelloRequest>) -> Result<Response<HelloResponse>, Status> {
        let caller = request.into_inner();
        let own = &self.own;
        if (caller.cluster.as_str(), caller.group) != (own.cluster.as_str(), own.group) {
            return Err(Status::failed_precondition(format!(
                "the caller belongs to cluster '{}' group {}, this is '{}' of cluster '{}' group {}",
                caller.cluster, caller.group, own.member, own.cluster, own.group
            )));
        }
        let Some(node) = NodeId::new(caller.node_id) else {
            return Err(Status::invalid_argument("node_id is zero"));
        };
        if node == own.node && caller.member != own.member {
            let problem = format!(
                "'{}' and '{}' have the same node id: a volume was copied",
                caller.member, own.member
            );
            return Err(Status::failed_precondition(problem));
        }
        tracing::debug!(member = caller.member, %node, "Hello from replica");
        let JoinStatus { membership, joined: takes_part } = self.join_status.borrow().clone();
        let membership = membership.map(|membership| membership.encode().to_vec());
        let (member, node_id) = (own.member.clone(), own.node.get());
        let feature_level = FeatureLevel::LATEST.0;
        Ok(Response::new(HelloResponse { member, node_id, membership, takes_part, feature_level }))
    }

    async fn deliver(
        &self,
        request: Request<Streaming<Envelope>>,
    ) -> Result<Response<DeliverResponse>, Status> {
        tokio::select! {
            received = self.receive(request.into_inner()) => received?,
            () = self.stop.cancelled() => {}
        }
        Ok(Response::new(DeliverResponse {}))
    }

    async fn refill(
        &self,
        request: Request<Streaming<RefillRequest>>,
    ) -> Result<Response<RefillResponse>, Status> {
        let receiver = TransferReceiver { own: self.own.node, inputs: &self.inputs, store: &self.snapshots };
        tokio::select! {
            received = receiver.receive(request.into_inner()) => received?,
            () = self.stop.cancelled() => return Err(Status::unavailable("this broker is shutting down")),
        }
        Ok(Response::new(RefillResponse {}))
    }
}
