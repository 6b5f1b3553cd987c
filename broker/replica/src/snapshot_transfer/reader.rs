//! Reads what a leader sends in a snapshot transfer: first its log up to the snapshot, then the snapshot's file.

use bytes::Bytes;
use mainstay_record::{Batch, LogIndex};
use mainstay_storage::{Log, ReadError, Snapshot, SnapshotError, SnapshotReader, SnapshotStore};

use super::SnapshotOffer;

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
