//! Records that a leader writes without a client's request: the first metadata version of its epoch, higher feature
//! levels, and the release of due messages.
//!
//! A metadata version that was lost with the tail of a log must never be used again, since other broker groups may have
//! seen it. So the first record of a leader's epoch raises the version above all earlier ones, even if there are no
//! other broker groups yet. This is not needed if no committed version can be lost.
//!
//! The same record tells the state that queue offsets may be used a second time, so every broker group writes it.
//!
//! A release puts delayed messages into their queues and rolls back half messages without a decision, at the same
//! record on every replica. The leader proposes one release at a time, for a limited number of messages.

use std::time::{Duration, Instant};

use mainstay_messaging::{Command, FeatureLevel, RaiseFeatures, ReleaseDue};
use mainstay_planted::{Fault, planted};

use super::error::ProposeError;
use super::replica::Replica;

/// Most messages that one record releases.
const MAX_MESSAGES: u32 = 1000;

impl Replica {
    /// Whether this node has to raise the metadata version when it becomes leader.
    pub(super) fn needs_version_raise(&self) -> bool {
        self.view().membership.can_lose_commits() || self.progress.flushes_async()
    }

    /// Refuses commands that an older replica could not apply.
    pub(super) fn refusal_for_features(&self, commands: &[Command]) -> Option<ProposeError> {
        let level = self.state.features();
        let is_too_new = level < FeatureLevel::CLASSIC && commands.iter().any(Command::is_classic)
            || level < FeatureLevel::EDGES && commands.iter().any(Command::needs_edges)
            || level < FeatureLevel::CHANGES && commands.iter().any(Command::needs_changes);
        is_too_new.then_some(ProposeError::OlderReplicas)
    }

    /// Removes the fingerprints of waiting messages if an older replica could not read them. Returns false if the
    /// messages have to wait, because the part of the log that is not applied yet may have raised the level.
    pub(super) fn fit_messages_to_features(&mut self, now: Instant) -> bool {
        if self.state.features().knows_fingerprints() || self.proposals.fingerprints().next().is_none() {
            return true;
        }
        if !self.tenure.is_caught_up() {
            return false;
        }
        if !self.propose_supported_features(now).knows_fingerprints() {
            self.proposals.fingerprints().for_each(|fingerprint| *fingerprint = None);
        }
        true
    }

    /// On a leader: raises the feature level as far as every replica supports it. An older replica could not apply the
    /// log any more.
    pub(super) fn raise_features(&mut self, now: Instant) {
        if self.serves() && self.state.features() < FeatureLevel::LATEST {
            self.propose_supported_features(now);
        }
    }

    /// Returns the level at which the waiting proposals will be applied. The raise goes before all of them.
    fn propose_supported_features(&mut self, now: Instant) -> FeatureLevel {
        let members = self.view().membership.members().iter().copied();
        let replicas = members.chain(self.view().members.iter().map(|member| member.id));
        let to = replicas.map(|node| self.host.peers.features(node)).fold(FeatureLevel::LATEST, Ord::min);
        let level = self.state.features().max(self.proposals.raised_features().unwrap_or_default());
        if to > level {
            self.proposals.add_internal_first(Command::RaiseFeatures(RaiseFeatures { to }), now);
        }
        level.max(to)
    }

    /// Proposes the release of due messages.
    pub(super) fn release_due_messages(&mut self, now: Instant) {
        let in_flight = self.tenure.release_retry().is_some_and(|retry| now < retry);
        let is_held = in_flight || planted(Fault::NeverReleaseDue);
        if is_held || !self.may_release() || self.next_due(now).is_none_or(|due| due > now) {
            return;
        }
        self.tenure.release_proposed(now);
        let release = ReleaseDue { max: MAX_MESSAGES, time_of_day: Some(self.earliest_time_of_day()) };
        self.proposals.add_internal(vec![Command::ReleaseDue(release).known_at(self.state.features())], now);
    }

    /// When to propose the next release.
    pub(super) fn next_release(&self, now: Instant) -> Option<Instant> {
        self.may_release().then(|| self.tenure.release_retry().or_else(|| self.next_due(now)))?
    }

    /// When the next delayed or half message is due. This is `now` if one is overdue.
    fn next_due(&self, now: Instant) -> Option<Instant> {
        let delay = self.state.next_release().map(|due| due.millis_since(self.earliest_time_of_day()));
        let delayed = delay.and_then(|millis| now.checked_add(Duration::from_millis(millis)));
        let dropped = self.state.next_drop().map(|due| self.instant_of(due, now));
        delayed.into_iter().chain(dropped).min()
    }

    /// Only a serving leader releases messages, once it has applied everything that was committed before its epoch.
    fn may_release(&self) -> bool {
        self.tenure.is_caught_up()
            && !self.handover.is_requested()
            && !self.accepts_only_deletes()
            && self.refusal_to_deliver().is_none()
    }
}
