//! A replica that is open, but has not joined its group yet. It joins as soon as it has a membership.

use mainstay_consensus::Membership;
use mainstay_record::Role;
use mainstay_storage::LogEvent;
use tokio::sync::oneshot;

use super::bootstrap::{BootstrapStep, decide};
use super::disk::Disk;
use crate::error::ProposeError;
use crate::host::Host;
use crate::input::{Input, Inputs, OrderError};
use crate::publish::ViewPublisher;
use crate::replica::ReplicaIdentity;
use crate::settings::Settings;
use crate::view::Status;

pub struct JoiningReplica {
    pub(crate) settings: Settings,
    pub(crate) identity: ReplicaIdentity,
    pub(crate) host: Host,
    pub(crate) inputs: Inputs,
    pub(crate) disk: Disk,
    pub(crate) publisher: ViewPublisher,
}

impl std::fmt::Debug for JoiningReplica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("JoiningReplica").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl JoiningReplica {
    /// Returns the membership to join with, if there is one yet. Call this after every input, and at least once a
    /// second.
    pub fn find_membership(&mut self) -> Option<Membership> {
        self.host.metrics.stepped(self.host.clock.instant());
        if let Some(stored) = self.disk.membership.take() {
            return Some(stored);
        }
        if self.publisher.role() == Role::Fenced {
            return None;
        }
        let peers = self.host.peers.known_peers();
        let decision = decide(self.identity.node, self.settings.mode, &self.settings.members, &peers);
        let joined = match decision {
            BootstrapStep::Wait(reason) => {
                self.publisher.set_not_joined(Role::Bootstrapping, reason);
                return None;
            }
            BootstrapStep::Join(membership) => self.store_membership(membership),
            BootstrapStep::BecomeLearner(mode) => self.become_learner().map(|()| Membership::empty(mode)),
            BootstrapStep::Fence(reason) => Err(reason),
        };
        joined.map_err(|reason| self.publisher.set_not_joined(Role::Fenced, reason)).ok()
    }

    /// Records durably that this node's log is missing everything, before it gets any entries that it could lose.
    fn become_learner(&mut self) -> Result<(), String> {
        if self.disk.integrity.caught_up {
            self.disk.integrity = self.disk.integrity.after_loss();
        }
        let bytes = self.disk.integrity.encode();
        let stored = self.disk.integrity_file.store(&bytes);
        stored.map_err(|error| format!("cannot store that the log is empty: {error}"))?;
        tracing::info!("waiting to be added to the group");
        Ok(())
    }

    fn store_membership(&mut self, membership: Membership) -> Result<Membership, String> {
        let stored = self.disk.membership_file.store(&membership.encode());
        stored.map_err(|error| format!("cannot store the membership: {error}"))?;
        tracing::info!(members = membership.members().len(), "joined the group");
        Ok(membership)
    }

    /// Clears the marker of a snapshot transfer once the log is empty. No transfer continues here: once this node is
    /// added to a group, it starts with the empty log.
    fn finish_log_reset(&mut self) {
        if self.disk.transfers.confirm_reset()
            && let Err(error) = self.disk.marker.clear()
        {
            let reason = format!("cannot clear the marker of a snapshot transfer: {error}");
            self.publisher.set_fatal(reason.into());
        }
    }

    /// Handles an input as far as possible without a membership, and refuses requests. After [`Input::Stop`], returns
    /// the channel to notify once the replica is closed.
    pub fn refuse(&mut self, input: Input) -> Option<oneshot::Sender<()>> {
        match input {
            Input::Propose(proposal) => {
                let _ = proposal.reply.send(Err(ProposeError::NotLeader { leader: None }));
            }
            Input::Receive(poll) => {
                let _ = poll.reply.send(Err(ProposeError::NotLeader { leader: None }.into()));
            }
            Input::Query(query) => query(&self.disk.loaded.state, self.host.clock.wall()),
            Input::Order { reply, .. } => drop(reply.send(Err(OrderError::Bootstrapping))),
            Input::Status(reply) => drop(reply.send(self.status())),
            Input::Log(LogEvent::Reset) => self.finish_log_reset(),
            Input::Log(LogEvent::Failed(error)) => {
                self.publisher.set_fatal(format!("the log failed: {error}").into());
            }
            Input::Drain(drained) => drop(drained.send(())),
            Input::Stop(done) => return Some(done),
            Input::Peer { .. }
            | Input::PeerGone(_)
            | Input::PeerUnreachable(_)
            | Input::PeerIdentified
            | Input::FilterEvaluated(_)
            | Input::HoldPull(_)
            | Input::GiveBack(_)
            | Input::Copies(_)
            | Input::SnapshotWritten(_)
            | Input::SnapshotTransfer(_)
            | Input::TransferEnded(_)
            | Input::GroupUsed(_)
            | Input::GroupUnusedFor(..)
            | Input::Log(_)
            | Input::LogUnreadable => {}
        }
        None
    }

    fn status(&self) -> Status {
        Status {
            at: self.host.clock.now(),
            consensus: None,
            applied: self.disk.loaded.applied.index,
            replayed: 0,
            snapshot: self.disk.snapshots.newest_index(),
            first: self.disk.log.first(),
        }
    }

    /// Closes the log.
    pub fn close(self) {
        let _ = self.disk.log.close();
    }
}
