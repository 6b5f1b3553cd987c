//! The transport between the replicas of one group: one gRPC stream per direction, opened by the sender. It starts with
//! `Hello`, by which both sides identify themselves.
//!
//! Batches are sent as the bytes that are in the log. Messages may be lost: the consensus core repeats what matters.

mod connector;
mod directory;
mod outbox;
mod service;
mod snapshot_transfer;
mod wire;

use mainstay_record::NodeId;
use mainstay_replica::JoinStatus;
use tokio::sync::watch;

pub use connector::Connector;
pub use directory::Directory;
pub use outbox::Outbox;
pub use service::ReplicationService;
pub(crate) use snapshot_transfer::TransferSender;
#[cfg(feature = "fuzzing")]
pub(crate) use wire::{decode, encode};
pub(crate) use wire::{decode_batches, decode_offer, encode_offer};

/// Largest gRPC message between replicas in bytes: the largest batch, and some more.
const MAX_MESSAGE_BYTES: usize = 160 << 20;

/// Watches whether this replica has joined its group.
pub(crate) type JoinStatusReceiver = watch::Receiver<JoinStatus>;

/// The identity that a replica sends in `Hello`.
#[derive(Debug, Clone)]
pub struct HelloIdentity {
    pub cluster: String,
    pub group: u32,
    pub member: String,
    pub node: NodeId,
}
