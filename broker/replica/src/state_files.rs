//! The small files beside the log, as a running replica writes them. Every method blocks until its write is durable,
//! and every error is a reason to fence the replica unless the method says otherwise.
//!
//! Invariant: the vote and the loss are stored before the marker that allows a reset of the log.

use mainstay_consensus::{HardState, LogIntegrity, Membership, View};
use mainstay_storage::{Log, LogBase, StateError, StateFile};

use super::host::Host;
use super::snapshot_transfer::{TransferMarker, UnfinishedTransfer};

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

    pub(super) fn store_integrity(
        &mut self,
        host: &Host,
        new: LogIntegrity,
        log: &Log,
    ) -> Result<(), String> {
        store(host, "store that the log has caught up", || {
            self.integrity.store(&new.encode())?;
            if new.caught_up {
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
