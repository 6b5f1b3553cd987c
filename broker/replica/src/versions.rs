//! Records that a leader writes without a client's request: the first metadata version of its epoch, and higher feature
//! levels.
//!
//! A metadata version that was lost with the tail of a log must never be used again, since other broker groups may have
//! seen it. So the first record of a leader's epoch raises the version above all earlier ones, even if there are no
//! other broker groups yet. This is not needed if no committed version can be lost.

use std::time::Instant;

use mainstay_messaging::{Command, FeatureLevel, RaiseFeatures, RaiseVersion};
use mainstay_record::GroupId;
use mainstay_storage::Flush;

use super::error::ProposeError;
use super::replica::Replica;

impl Replica {
    /// Whether this node has to raise the metadata version when it becomes leader.
    pub(super) fn needs_version_raise(&self) -> bool {
        let may_lose = self.view.membership.can_lose_commits() || self.flush != Flush::Sync;
        self.identity.group == GroupId::METADATA && may_lose
    }

    /// Adds the raise to the next batch, before all other records.
    pub(super) fn raise_version(&mut self, now: Instant) {
        if std::mem::take(&mut self.must_raise_version) {
            let epoch = u32::try_from(self.view.epoch.number).unwrap_or(u32::MAX);
            self.proposals.add_internal_first(Command::RaiseVersion(RaiseVersion { epoch }), now);
        }
    }

    /// Refuses commands that an older replica could not apply.
    pub(super) fn refusal_for_features(&self, commands: &[Command]) -> Option<ProposeError> {
        let is_too_new =
            self.state.features() < FeatureLevel::CLASSIC && commands.iter().any(Command::is_classic);
        is_too_new.then_some(ProposeError::OlderReplicas)
    }

    /// On a leader: raises the feature level once every replica supports it. An older replica could not apply the log
    /// any more.
    pub(super) fn raise_features(&mut self, now: Instant) {
        if !self.view.serving || !self.caught_up || self.state.features() >= FeatureLevel::LATEST {
            return;
        }
        let members = self.view.membership.members().iter().copied();
        let mut replicas = members.chain(self.view.members.iter().map(|member| member.id));
        if replicas.all(|node| self.peers.features(node) >= FeatureLevel::LATEST) {
            let raise = RaiseFeatures { to: FeatureLevel::LATEST };
            self.proposals.add_internal(vec![Command::RaiseFeatures(raise)], now);
        }
    }
}
