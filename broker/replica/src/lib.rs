//! One replica of a broker group: consensus core, log, state machine, snapshots and the requests that wait for an
//! answer.
//!
//! A [`Replica`] has no threads, clocks or sockets of its own. Its [`Host`] provides them, feeds it inputs, calls
//! [`Replica::step`] and runs blocking work, so a simulation can run the very code that brokers run.
//!
//! For the same reason, the decisions of a broker's duties around its replica are here: [`MetadataSync`],
//! [`TransactionChecker`] and [`DeliveryTarget`].

mod actions;
mod apply;
mod consensus;
mod copy_forward;
mod disk_space;
mod dispatch;
mod error;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod group_clock;
mod host;
mod input;
mod leader_records;
mod leadership_transfer;
mod log_retention;
mod metadata_sync;
mod polls;
mod progress;
mod proposals;
mod publish;
mod readable;
mod replica;
mod requested_membership;
mod settings;
mod snapshot_transfer;
mod snapshots;
mod startup;
mod state_files;
mod state_memory;
mod stored_message;
mod tenure;
mod transaction_checks;
mod view;

pub use error::{LoadError, ProposeError, ReceiveError};
pub use host::{
    Clock, Host, Job, Jobs, JoinStatus, KnownPeer, Metrics, PeerHealth, Peers, SnapshotTransfer,
    stays_in_flight,
};
pub use input::{
    Input, Inputs, OrderError, Poll, Proposal, ReplicaEnded, Seen, StateQuery, Undelivered, batch_bytes,
    order_deadline,
};
pub use metadata_sync::{MetadataSync, SyncEvent, SyncStep, WatchVerdict};
pub use polls::{HeldPull, PropertyFilter, matches_filter};
pub use proposals::AckTimeouts;
pub use publish::ReadHandle;
pub use readable::{DeliveryTarget, Withheld, matches_delivery, readable_prefix};
pub use replica::Replica;
pub use requested_membership::{ModeKind, RequestedMembership, RequestedMembershipError};
pub use settings::{DRAIN_TIMEOUT, OpenLog, STEP_DOWN_TIMEOUT, Settings};
pub use snapshot_transfer::{
    SnapshotOffer, TransferContent, TransferError, TransferFailure, TransferId, TransferReadError,
    TransferReader, TransferStep,
};
pub use startup::{JoiningReplica, StartError, open};
pub use stored_message::{StoredMessage, detach_body, read_message, read_messages};
pub use transaction_checks::{CheckEvent, CheckStep, Question, TransactionChecker};
pub use view::{GroupView, KnownLeader, Status};

/// Most bytes of records in one batch. The commands of one proposal always share a batch.
pub const MAX_BATCH_RECORD_BYTES: usize = 32 << 20;
/// Bytes that a record takes in a batch in addition to its content.
pub const RECORD_OVERHEAD: usize = 16;
