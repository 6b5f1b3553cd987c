//! The leader's side: sends log and snapshot to followers, at most one transfer per follower at a time.

use std::io::ErrorKind;
use std::time::Instant;

use bytes::Bytes;
use mainstay_consensus::Event;
use mainstay_record::{Batch, Epoch, LogIndex, NodeId};
use mainstay_storage::{Log, ReadError, Snapshot, SnapshotError, SnapshotReader, SnapshotStore};
use tracing::{info, warn};

use super::SnapshotOffer;
use crate::host::SnapshotTransfer;
use crate::input::Input;
use crate::replica::Replica;

/// The result of a transfer.
#[derive(Debug)]
pub struct TransferEnded {
    to: NodeId,
    epoch: Epoch,
    result: Result<(), TransferFailure>,
}

/// Why a leader's transfer has failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferFailure {
    #[error(transparent)]
    Read(#[from] TransferReadError),
    /// The transfer could not start, the connection broke, or the follower refused it.
    #[error("{0}")]
    Aborted(String),
}

/// One message of a transfer, after the offer.
#[derive(Debug, Clone)]
pub enum TransferContent {
    Batches(Vec<Batch>),
    /// The next bytes of the snapshot's file.
    Snapshot(Bytes),
}

/// Why a leader cannot read what it has offered.
#[derive(Debug, thiserror::Error)]
pub enum TransferReadError {
    #[error("the log cannot be read: {0}")]
    Log(#[from] ReadError),
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error("the log ends before entry {0}, which its snapshot includes")]
    LogTooShort(LogIndex),
    #[error("the snapshot's file ends early, after {0} bytes")]
    SnapshotTooShort(u64),
}

/// The contents of one transfer, in order. Every method blocks on the disk.
#[derive(Debug)]
pub struct TransferReader {
    log: Log,
    /// The next and the last batch to send.
    next: LogIndex,
    last: LogIndex,
    snapshot: SnapshotReader,
    /// Bytes of the snapshot that were read, and its size.
    offset: u64,
    bytes: u64,
}

impl TransferReader {
    /// Opens the snapshot, so that a newer one cannot take it away during the transfer. Verifies it too, because the
    /// follower would notice damage only after it has reset its log and received everything.
    ///
    /// # Errors
    /// When the snapshot cannot be opened or is damaged.
    pub fn open(
        offer: &SnapshotOffer,
        log: Log,
        store: &SnapshotStore,
        snapshot: &Snapshot,
    ) -> Result<Self, TransferReadError> {
        let reader = store.reader(snapshot)?;
        reader.verify()?;
        Ok(Self {
            log,
            next: offer.log_base.last.index.next(),
            last: offer.snapshot_base.last.index,
            snapshot: reader,
            offset: 0,
            bytes: snapshot.file_bytes,
        })
    }

    /// Reads about so many bytes. `None` at the end.
    ///
    /// # Errors
    /// When the log or the snapshot is unreadable, or shorter than offered.
    pub fn read(&mut self, bytes: usize) -> Result<Option<TransferContent>, TransferReadError> {
        if self.next <= self.last {
            let batches = self.log.read(self.next, self.last, bytes)?;
            self.next = batches.last().ok_or(TransferReadError::LogTooShort(self.next))?.index().next();
            return Ok(Some(TransferContent::Batches(batches)));
        }
        if self.offset >= self.bytes {
            return Ok(None);
        }
        let read = self.snapshot.read_raw(self.offset, bytes)?;
        if read.is_empty() {
            return Err(TransferReadError::SnapshotTooShort(self.offset));
        }
        self.offset += read.len() as u64;
        Ok(Some(TransferContent::Snapshot(read)))
    }
}

impl Replica {
    /// Executes [`mainstay_consensus::Action::SendSnapshot`].
    pub(crate) fn start_transfer(&mut self, to: NodeId, epoch: Epoch, round: u64) {
        let inputs = self.inputs.clone();
        let done = move |result| drop(inputs.send(Input::TransferEnded(TransferEnded { to, epoch, result })));
        let Some(member) = self.host.peers.member(to) else {
            return done(Err(TransferFailure::Aborted(format!("node {to} has not been met yet"))));
        };
        let (offer, snapshot) = match self.prepare_offer(epoch, round) {
            Ok(prepared) => prepared,
            Err(error) => return done(Err(TransferFailure::Aborted(error))),
        };
        info!(group = %self.identity.group, member, through = %offer.snapshot_base.last,
            "sending a snapshot to a follower that is behind the start of this log");
        let (log, store) = (self.log.clone(), self.snapshots.store());
        let transfer = SnapshotTransfer { member, to, offer, log, store, snapshot, done: Box::new(done) };
        self.transfers.outgoing.insert(to, self.host.jobs.send_snapshot(transfer));
    }

    fn prepare_offer(&mut self, epoch: Epoch, round: u64) -> Result<(SnapshotOffer, Snapshot), String> {
        let Some(snapshot) = self.snapshots.newest() else {
            self.snapshots.request();
            return Err("there is no snapshot yet; writing one".to_owned());
        };
        let log_base = self.log.base_at(self.log.first().prev());
        let log_base = log_base.map_err(|error| format!("the log cannot be read: {error}"))?;
        let (from, snapshot_base) = (self.identity.node, snapshot.base.clone());
        Ok((SnapshotOffer { from, epoch, round, log_base, snapshot_base }, snapshot))
    }

    pub(crate) fn transfer_ended(&mut self, ended: TransferEnded, now: Instant) {
        let TransferEnded { to, epoch, result } = ended;
        self.transfers.outgoing.remove(&to);
        self.process_event(Event::SnapshotEnded { to, epoch }, now);
        match result {
            Ok(()) => {
                info!(group = %self.identity.group, to = self.name_of(to), "follower has installed the snapshot")
            }
            Err(error) => {
                warn!(group = %self.identity.group, to = self.name_of(to), %error, "snapshot transfer to a follower failed");
                if let TransferFailure::Read(error) = error {
                    self.handle_unreadable_transfer(&error, now);
                }
            }
        }
    }

    /// Keeps the next attempt from failing in the same way. Another leader may have intact files.
    fn handle_unreadable_transfer(&mut self, error: &TransferReadError, now: Instant) {
        match error {
            // Retention has deleted these files meanwhile.
            TransferReadError::Log(ReadError::NotFound { .. }) | TransferReadError::LogTooShort(_) => {}
            TransferReadError::Snapshot(SnapshotError::Io(io)) if io.source.kind() == ErrorKind::NotFound => {
            }
            TransferReadError::Snapshot(SnapshotError::Damaged { path, .. }) => {
                self.host.jobs.blocking(|| self.snapshots.replace_damaged(path));
            }
            TransferReadError::Snapshot(_) | TransferReadError::SnapshotTooShort(_) => {
                self.snapshots.request();
                self.step_down_if_unreadable(now);
            }
            TransferReadError::Log(ReadError::Damaged { segment, .. }) => {
                self.step_down_if_unreadable(now);
                if self.must_restart_to_step_down() {
                    self.mark_for_repair(segment);
                    self.fence(&error.to_string());
                }
            }
            TransferReadError::Log(_) => self.step_down_if_unreadable(now),
        }
    }
}
