//! Snapshot transfer: replaces log and state of a follower that needs batches which the leader's log no longer has. The
//! leader sends the rest of its log, up to its newest snapshot, and the snapshot.
//!
//! Invariant on the follower: before its log is reset, it durably counts as a replica that has lost
//! acknowledged entries, so it does not vote until it has caught up. A marker file says that a transfer is unfinished;
//! a follower that restarts meanwhile starts again with an empty log. The marker is cleared once log and snapshot are
//! durable and installed.

mod receive;
mod send;

use std::collections::BTreeMap;

use mainstay_consensus::StepError;
use mainstay_record::{Epoch, LogIndex, NodeId};
use mainstay_storage::{Log, LogBase, Snapshot};
use tokio::sync::oneshot;

pub(super) use receive::IncomingTransfer;
pub(super) use send::TransferEnded;
pub use send::{TransferContent, TransferFailure, TransferReadError, TransferReader};

/// The running transfers: at most one from the leader, and at most one to each follower.
#[derive(Default)]
pub(super) struct Transfers {
    incoming: Option<IncomingTransfer>,
    /// Number of incoming transfers since the start.
    begun: u64,
    /// Log resets that the writer has not confirmed yet. Until then its events are about the old log.
    pending_resets: u64,
    /// Dropping one cancels it.
    outgoing: BTreeMap<NodeId, Box<dyn Send>>,
}

impl Transfers {
    pub(super) const fn incoming(&self) -> Option<&IncomingTransfer> {
        self.incoming.as_ref()
    }

    fn begin(&mut self, offer: SnapshotOffer) -> TransferId {
        self.begun += 1;
        self.incoming = Some(IncomingTransfer::new(offer));
        TransferId(self.begun)
    }

    /// The incoming transfer, unless a later one has replaced the transfer `id`.
    fn current(&mut self, id: TransferId) -> Option<&mut IncomingTransfer> {
        self.incoming.as_mut().filter(|_| id.0 == self.begun)
    }

    pub(super) fn reset_log(&mut self, log: &Log, base: LogBase, quarantine_after: Option<LogIndex>) {
        log.reset(base, quarantine_after);
        self.pending_resets += 1;
    }

    /// The writer has confirmed a reset. Returns whether the log is now empty and belongs to the core again.
    pub(super) fn confirm_reset(&mut self) -> bool {
        self.pending_resets = self.pending_resets.saturating_sub(1);
        self.pending_resets == 0 && self.incoming.is_none()
    }

    pub(super) fn followers(&self) -> impl Iterator<Item = NodeId> {
        self.outgoing.keys().copied()
    }

    /// Cancels all outgoing transfers, since this node does not lead any more.
    pub(super) fn stop_sending(&mut self) {
        self.outgoing.clear();
    }
}

/// The log and the snapshot that a leader offers.
#[derive(Debug, Clone)]
pub struct SnapshotOffer {
    pub from: NodeId,
    pub epoch: Epoch,
    pub round: u64,
    /// The entry before the start of the log.
    pub log_base: LogBase,
    /// The last entry of the snapshot, and of the log that is sent with it.
    pub snapshot_base: LogBase,
}

/// Identifies a transfer within this process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TransferId(u64);

/// The steps of a transfer on the follower, in order. The answer to each says that the next one may come.
#[derive(Debug)]
pub enum TransferStep {
    Begin {
        offer: Box<SnapshotOffer>,
        reply: oneshot::Sender<Result<TransferId, TransferError>>,
    },
    Batches {
        id: TransferId,
        batches: Vec<mainstay_record::Batch>,
        reply: oneshot::Sender<Result<(), TransferError>>,
    },
    End {
        id: TransferId,
        snapshot: Box<Snapshot>,
        reply: oneshot::Sender<Result<(), TransferError>>,
    },
    /// The connection to the sender is gone.
    Abandon {
        id: TransferId,
    },
}

/// Why a follower refuses or ends a transfer.
#[derive(Debug, Clone, thiserror::Error)]
pub enum TransferError {
    #[error("{from} does not lead this node's group in epoch {epoch}")]
    NotTheLeader { from: NodeId, epoch: Epoch },
    #[error("this node's log overlaps the leader's, so it needs no snapshot")]
    NotNeeded,
    #[error("this node's log is still being reset; its tail may be waiting for disk space in quarantine")]
    ResetPending,
    #[error("this replica is fenced: {0}")]
    Fenced(String),
    #[error("another snapshot transfer has replaced this one")]
    Superseded,
    #[error("malformed snapshot transfer: {0}")]
    Malformed(&'static str),
    #[error(transparent)]
    Refused(#[from] StepError),
}
