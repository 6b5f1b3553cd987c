//! Who uses a consumer group: its classic members, which are in the log, and whether it has gRPC consumers.
//!
//! Invariant: classic consumers that share offsets do not take over a group while gRPC consumers poll it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use mainstay_messaging::classic::{ClassicGroup, GroupChange, TopicQueue};
use mainstay_messaging::{FeatureLevel, GroupName, Outcome, State};
use parking_lot::Mutex;

use super::receivers::{Receiver, ReceiverPoll, Receivers};
use crate::error::{Error, Reason, Result};
use crate::store::Store;

/// Clones share their state.
#[derive(Debug, Clone)]
pub struct Members {
    store: Store,
    receivers: Arc<Mutex<Receivers>>,
}

impl Members {
    pub(crate) fn new(store: Store) -> Self {
        Self { store, receivers: Arc::default() }
    }

    /// Notes that a gRPC consumer polls the group.
    pub fn note_receiver(&self, group: &GroupName, poll: ReceiverPoll<'_>) {
        self.receivers.lock().note(group, poll);
    }

    /// The gRPC consumers that have polled this broker lately, the most recent one last.
    pub fn receivers(&self, group: &GroupName) -> Vec<Receiver> {
        self.receivers.lock().of(group)
    }

    pub fn forget_gone_receivers(&self, now: Instant) {
        self.receivers.lock().forget_gone(now);
    }

    /// Rejects classic consumers while gRPC consumers have the group.
    pub fn require_classic_style(&self, group: &GroupName, known: &ClassicGroup) -> Result<()> {
        let has_receivers = self.receivers.lock().own(group, Instant::now());
        if !has_receivers || known.is_clustering() {
            return Ok(());
        }
        let why = format!(
            "consumer group '{group}' is in use by gRPC consumers: stop them first, or use another group"
        );
        Err(Error::new(Reason::Forbidden, why))
    }

    /// The classic members of a group, with their subscriptions and locks.
    pub async fn of(&self, group: &GroupName) -> Result<Arc<ClassicGroup>> {
        let group = group.clone();
        self.store.read(move |state| state.classic_groups().get(&group).cloned().unwrap_or_default()).await
    }

    pub async fn all(&self) -> Result<BTreeMap<GroupName, Arc<ClassicGroup>>> {
        self.store.read(|state| state.classic_groups().clone()).await
    }

    /// Whether a member holds the lock of a queue, as orderly consumers do.
    pub async fn hold_locks(&self, group: &GroupName) -> Result<bool> {
        let known = self.of(group).await?;
        self.store.read_at(move |_, now| known.holds_locks(now)).await
    }

    /// Writes a change. Returns whether the members have to divide the queues again.
    pub async fn change(&self, group: &GroupName, change: GroupChange, deadline: Instant) -> Result<bool> {
        Ok(self.store.propose(change.of(group), deadline).await?
            == Outcome::ClassicGroupChanged { rebalance: true })
    }

    /// Locks the queues that no other member holds. Returns those that `client` holds now.
    pub async fn lock(
        &self,
        group: &GroupName,
        client: String,
        queues: Vec<TopicQueue>,
        deadline: Instant,
    ) -> Result<Vec<TopicQueue>> {
        match self.store.propose(GroupChange::Lock { client, queues }.of(group), deadline).await? {
            Outcome::Locked(held) => Ok(held),
            _ => Err(Error::unexpected_outcome()),
        }
    }

    /// The feature level that all replicas of this broker group have.
    pub async fn features(&self) -> Result<FeatureLevel> {
        self.store.read(State::features).await
    }
}
