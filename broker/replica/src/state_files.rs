//! The small files beside the log, as a running replica writes them. Every write blocks until it is durable.
//! An error of type `String` is a reason to fence the replica.
//!
//! Invariant: the vote and the loss are stored before the marker that allows a reset of the log.

use bytes::{Buf, Bytes};
use mainstay_consensus::{HardState, LogIntegrity, Membership, View};
use mainstay_storage::{Log, LogBase, StateError, StateFile};

use super::host::Host;

const MARKER_FORMAT: u8 = 1;

pub(super) struct StateFiles {
    vote: StateFile,
    integrity: StateFile,
    /// The latest known membership, so that a replica that loses its log knows whether others have one.
    membership: StateFile,
    /// The version that [`Self::update_membership`] has last stored since the start.
    stored_version: u64,
    /// The latest forced membership.
    forced: StateFile,
    marker: TransferMarker,
}

impl StateFiles {
    pub(super) fn new([vote, integrity, membership, forced]: [StateFile; 4], marker: TransferMarker) -> Self {
        Self { vote, integrity, membership, stored_version: 0, forced, marker }
    }

    pub(super) fn store_vote(&mut self, host: &Host, state: &HardState) -> Result<(), String> {
        store(host, "store the voted epoch", || self.vote.store(&state.encode()))
    }

    pub(super) fn store_integrity(&mut self, host: &Host, to: LogIntegrity, log: &Log) -> Result<(), String> {
        store(host, "store that the log has caught up", || {
            self.integrity.store(&to.encode())?;
            if to.caught_up {
                log.set_complete();
            }
            Ok(())
        })
    }

    pub(super) fn store_forced(&mut self, host: &Host, membership: &Membership) -> Result<(), String> {
        store(host, "store the forced membership", || self.forced.store(&membership.encode()))
    }

    /// Stores `membership` unless it is empty.
    pub(super) fn store_membership(&mut self, host: &Host, membership: &Membership) -> Result<(), String> {
        let Some(known) = membership.clone().non_empty() else { return Ok(()) };
        store(host, "store the membership", || self.membership.store(&known.encode()))
    }

    /// Stores a new version of the membership. After an error, the next call tries again: the file matters only if the
    /// log is lost meanwhile.
    pub(super) fn update_membership(&mut self, host: &Host, latest: &Membership) -> Result<(), StateError> {
        if latest.version() != self.stored_version
            && let Some(known) = latest.clone().non_empty()
        {
            host.jobs.blocking(|| self.membership.store(&known.encode()))?;
            self.stored_version = known.version();
        }
        Ok(())
    }

    /// Must succeed before the log is reset. The log was the only proof of the highest epoch that `view` voted for.
    pub(super) fn record_reset(&mut self, host: &Host, view: &View, base: &LogBase) -> Result<(), String> {
        let membership = view.membership.clone().non_empty();
        let unfinished = UnfinishedTransfer { log_base: base.clone(), membership };
        store(host, "record the log reset", || {
            self.vote.store(&HardState { voted_epoch: view.voted_epoch }.encode())?;
            self.integrity.store(&view.integrity.encode())?;
            // The marker comes last: a restart that finds it may reset the log, and the loss must be recorded by then.
            self.marker.set(&unfinished)
        })
    }

    pub(super) fn clear_marker(&mut self, host: &Host) -> Result<(), String> {
        store(host, "clear the marker of a snapshot transfer", || self.marker.clear())
    }
}

fn store(host: &Host, what: &str, write: impl FnMut() -> Result<(), StateError>) -> Result<(), String> {
    host.jobs.blocking(write).map_err(|error| format!("cannot {what}: {error}"))
}

/// An unfinished transfer: where its log starts, and the membership that was in force.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct UnfinishedTransfer {
    pub(crate) log_base: LogBase,
    /// `None` on a node that did not belong to a group yet.
    pub(crate) membership: Option<Membership>,
}

/// The file `refill` in the data directory. While the marker is set, the log is incomplete and must not be used.
#[derive(Debug)]
pub(crate) struct TransferMarker {
    file: StateFile,
    set: bool,
}

/// Why the file cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MarkerError {
    #[error(transparent)]
    File(#[from] StateError),
    #[error("the content is malformed")]
    Malformed,
}

impl TransferMarker {
    /// Opens the file. Also returns the transfer that it records.
    pub(crate) fn open(file: StateFile) -> Result<(Self, Option<UnfinishedTransfer>), MarkerError> {
        let bytes = file.load()?.unwrap_or_default();
        let transfer = match bytes.is_empty() {
            true => None,
            false => Some(decode_marker(bytes.into()).ok_or(MarkerError::Malformed)?),
        };
        Ok((Self { file, set: transfer.is_some() }, transfer))
    }

    pub(crate) fn set(&mut self, transfer: &UnfinishedTransfer) -> Result<(), StateError> {
        self.set = true;
        self.file.store(&encode_marker(transfer))
    }

    /// Call this once the log is complete again.
    pub(crate) fn clear(&mut self) -> Result<(), StateError> {
        if self.set {
            self.file.store(&[])?;
            self.set = false;
        }
        Ok(())
    }
}

pub(crate) fn encode_marker(transfer: &UnfinishedTransfer) -> Vec<u8> {
    let membership = transfer.membership.as_ref().map(Membership::encode).unwrap_or_default();
    let mut bytes = vec![MARKER_FORMAT];
    bytes.extend((membership.len() as u32).to_le_bytes());
    bytes.extend(&membership);
    bytes.extend(&transfer.log_base.to_bytes());
    bytes
}

pub(crate) fn decode_marker(mut bytes: Bytes) -> Option<UnfinishedTransfer> {
    if bytes.try_get_u8().ok()? != MARKER_FORMAT {
        return None;
    }
    let length = bytes.try_get_u32_le().ok()? as usize;
    if bytes.len() < length {
        return None;
    }
    let membership = bytes.split_to(length);
    let membership = match membership.is_empty() {
        true => None,
        false => Some(Membership::decode(&membership).ok()?),
    };
    Some(UnfinishedTransfer { log_base: LogBase::from_bytes(bytes)?, membership })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use mainstay_consensus::Mode;
    use mainstay_record::NodeId;
    use mainstay_storage::{FileSystem, MemFileSystem};

    use super::*;

    fn open(fs: &Arc<dyn FileSystem>) -> Result<(TransferMarker, Option<UnfinishedTransfer>), MarkerError> {
        TransferMarker::open(StateFile::open(Arc::clone(fs), "/refill").unwrap())
    }

    #[test]
    fn the_marker_holds_the_transfer_until_it_is_cleared() {
        let fs: Arc<dyn FileSystem> = Arc::new(MemFileSystem::new(1));
        let (mut marker, transfer) = open(&fs).unwrap();
        assert_eq!(transfer, None);
        let nodes = [1, 2].map(|raw| NodeId::new(raw).unwrap()).to_vec();
        for membership in [None, Some(Membership::new(3, Mode::Raft, nodes).unwrap())] {
            let transfer = UnfinishedTransfer { log_base: LogBase::default(), membership };
            marker.set(&transfer).unwrap();
            assert_eq!(open(&fs).unwrap().1, Some(transfer));
        }
        let (mut marker, _) = open(&fs).unwrap();
        marker.clear().unwrap();
        assert_eq!(open(&fs).unwrap().1, None);
        StateFile::open(Arc::clone(&fs), "/refill").unwrap().store(b"\x07nonsense").unwrap();
        assert!(matches!(open(&fs), Err(MarkerError::Malformed)));
    }
}
