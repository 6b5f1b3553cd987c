//! Transfers the leader's log and snapshot to a follower that lacks what the leader's log no longer has. The log up to
//! the snapshot is sent first, then the snapshot.
//!
//! Each transfer has a connection of its own, so that it does not delay heartbeats and appends.

use bytes::Bytes;
use mainstay_proto::replication as proto;
use mainstay_proto::replication::refill_request::Part;
use mainstay_proto::replication::replication_client::ReplicationClient;
use mainstay_record::NodeId;
use mainstay_replica::TransferContent;
use mainstay_replica::TransferFailure;
use mainstay_replica::TransferReadError;
use mainstay_replica::TransferReader;
use mainstay_storage::Log;
use mainstay_storage::Snapshot;
use mainstay_storage::SnapshotError;
use mainstay_storage::SnapshotReceiver;
use mainstay_storage::SnapshotStore;
use tokio::sync::mpsc;
use tokio::sync::oneshot;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tonic::Streaming;

use super::MAX_MESSAGE_BYTES;
use super::wire;
use crate::host::Input;
use crate::host::Inputs;
use crate::host::SnapshotOffer;
use crate::host::TransferError;
use crate::host::TransferId;
use crate::host::TransferStep;
use crate::peers::AddressWatch;
use crate::peers::PeerCredentials;
use crate::peers::connect;

/// Approximate size of one message in bytes.
const PART_BYTES: usize = 4 << 20;
/// Messages that are read ahead of the network.
const PARTS_AHEAD: usize = 2;

/// Why a snapshot transfer to a follower failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SendError {
    #[error("no address of {0} is known")]
    Unknown(NodeId),
    #[error(transparent)]
    Read(#[from] TransferReadError),
    #[error("cannot connect: {0}")]
    Connect(#[from] tonic::transport::Error),
    #[error("{}", .0.message())]
    Refused(#[from] Status),
    #[error("the task that reads the log failed: {0}")]
    Reader(#[from] tokio::task::JoinError),
}

impl From<SendError> for TransferFailure {
    fn from(error: SendError) -> Self {
        match error {
            SendError::Read(error) => Self::Read(error),
            error => Self::Aborted(error.to_string()),
        }
    }
}

/// Sends snapshots to the other members of the group.
#[derive(Debug, Clone)]
pub(crate) struct TransferSender {
    addresses: AddressWatch,
    credentials: PeerCredentials,
}

impl TransferSender {
    pub(crate) const fn new(addresses: AddressWatch, credentials: PeerCredentials) -> Self {
        Self { addresses, credentials }
    }

    /// Returns once the follower has stored and loaded everything.
    pub(crate) async fn send(
        &self,
        member: &str,
        to: NodeId,
        offer: SnapshotOffer,
        log: Log,
        store: SnapshotStore,
        snapshot: Snapshot,
    ) -> Result<(), SendError> {
        let addresses = self.addresses.borrow().clone();
        let address = addresses.of_member(member).ok_or(SendError::Unknown(to))?;
        let channel = connect(address, self.credentials.clone()).await?;
        let mut client = ReplicationClient::new(channel)
            .max_decoding_message_size(MAX_MESSAGE_BYTES)
            .max_encoding_message_size(MAX_MESSAGE_BYTES);
        let (parts, stream) = mpsc::channel(PARTS_AHEAD);
        let reading = tokio::task::spawn_blocking(move || {
            // If this ends the stream early, the follower notices that the transfer is incomplete.
            let reader = TransferReader::open(&offer, log, &store, &snapshot)?;
            send_parts(&parts, wire::encode_offer(to, &offer), reader)
        });
        let answer = client.refill(ReceiverStream::new(stream)).await;
        let read = reading.await?;
        // If the log could not be read, the follower's error is only a consequence.
        read?;
        answer?;
        Ok(())
    }
}

/// Blocks on the disk and on the network. Ends early, without an error, when the receiver of `parts` is gone.
fn send_parts(
    parts: &mpsc::Sender<proto::RefillRequest>,
    begin: proto::RefillBegin,
    mut reader: TransferReader,
) -> Result<(), TransferReadError> {
    let send = |part| parts.blocking_send(proto::RefillRequest { part: Some(part) }).is_ok();
    let mut open = send(Part::Begin(begin));
    while open && let Some(content) = reader.read(PART_BYTES)? {
        open = send(match content {
            TransferContent::Batches(batches) => {
                let batches = batches.iter().map(|batch| batch.bytes().clone()).collect();
                Part::Batches(proto::RefillBatches { batches })
            }
            TransferContent::Snapshot(bytes) => Part::Snapshot(bytes),
        });
    }
    Ok(())
}

/// Receives a snapshot transfer and gives its parts to the replica.
pub(super) struct TransferReceiver<'a> {
    pub(super) own: NodeId,
    pub(super) inputs: &'a Inputs,
    pub(super) store: &'a SnapshotStore,
}

/// Abandons the transfer when the stream ends early.
struct AbandonOnDrop {
    id: TransferId,
    inputs: Inputs,
}

impl Drop for AbandonOnDrop {
    fn drop(&mut self) {
        let _ = self.inputs.send(Input::SnapshotTransfer(TransferStep::Abandon { id: self.id }));
    }
}

impl TransferReceiver<'_> {
    pub(super) async fn receive(&self, mut stream: Streaming<proto::RefillRequest>) -> Result<(), Status> {
        let first = stream.message().await?.and_then(|request| request.part);
        let Some(Part::Begin(begin)) = first else {
            return Err(Status::invalid_argument("begin is missing"));
        };
        if begin.to != self.own.get() {
            return Err(Status::failed_precondition("the snapshot transfer is for another node"));
        }
        let offer = Box::new(wire::decode_offer(begin).map_err(malformed)?);
        let id = self.ask(|reply| TransferStep::Begin { offer, reply }).await?;
        // Has no effect after the replica has completed the transfer.
        let _abandon = AbandonOnDrop { id, inputs: self.inputs.clone() };
        let snapshot = self.receive_parts(id, stream).await?;
        self.ask(|reply| TransferStep::End { id, snapshot: Box::new(snapshot), reply }).await
    }

    async fn receive_parts(
        &self,
        id: TransferId,
        mut stream: Streaming<proto::RefillRequest>,
    ) -> Result<Snapshot, Status> {
        let mut receiver = self.store.receive().map_err(storage)?;
        while let Some(request) = stream.message().await? {
            match request.part {
                Some(Part::Batches(batches)) => {
                    let batches = wire::decode_batches(&batches.batches).map_err(malformed)?;
                    self.ask(|reply| TransferStep::Batches { id, batches, reply }).await?;
                }
                Some(Part::Snapshot(bytes)) => receiver = write(receiver, bytes).await?,
                Some(Part::Begin(_)) | None => {
                    return Err(Status::invalid_argument("begin must come first, and only once"));
                }
            }
        }
        blocking(move || receiver.finish()).await
    }

    async fn ask<T>(
        &self,
        step: impl FnOnce(oneshot::Sender<Result<T, TransferError>>) -> TransferStep,
    ) -> Result<T, Status> {
        let (reply, answer) = oneshot::channel();
        let _ = self.inputs.send(Input::SnapshotTransfer(step(reply)));
        match answer.await {
            Ok(answer) => answer.map_err(|error| Status::failed_precondition(error.to_string())),
            Err(_) => Err(Status::unavailable("this replica has not joined its group yet, or has stopped")),
        }
    }
}

async fn write(mut receiver: SnapshotReceiver, bytes: Bytes) -> Result<SnapshotReceiver, Status> {
    blocking(move || receiver.write(&bytes).map(|()| receiver)).await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, SnapshotError> + Send + 'static,
) -> Result<T, Status> {
    match tokio::task::spawn_blocking(work).await {
        Ok(done) => done.map_err(storage),
        Err(error) => Err(Status::internal(error.to_string())),
    }
}

fn storage(error: SnapshotError) -> Status {
    Status::internal(error.to_string())
}

fn malformed(error: wire::MalformedMessage) -> Status {
    Status::invalid_argument(format!("malformed snapshot transfer: {error}"))
}
