//! Leases: a time in which no other leader can be elected, so that the leader may serve clients on its own.
//!
//! A follower that accepts a message from its leader gives it the lease that the message asks for: it votes for nobody
//! else for that long, counted from when it received the message. The leader relies on 9/10 of that, counted from
//! before it sent the message. It needs leases from so many members that no other leader can be elected or promoted
//! without one of them.
//!
//! The lease is usually short, because a failover has to wait for its end. A leader that is only slow is not replaced
//! that soon: its followers *stick* to it for the whole [`Timing::lease`], unless they cannot connect to it. Safety
//! never depends on sticking, since a proxy or a firewall can refuse connections to a leader that runs.

use std::ops::Range;
use std::time::Duration;

use mainstay_planted::{Fault, planted};
use mainstay_record::{Epoch, NodeId};

use crate::fingerprint::Fingerprinter;
use crate::membership::voters::Voters;
use crate::replication::leader::LeaderState;
use crate::replication::progress::Progress;
use crate::timing::reliable_part;
use crate::{Mode, Moment, Timing, core::Core, core::RoleState};

/// After its last slow round, a leader asks for long leases for this many times [`Timing::lease`].
const LONG_LEASES: u32 = 5;

/// The lease that this node, as a follower, gave to the leader of epoch `to`.
#[derive(Debug, Clone, Copy)]
pub(crate) struct FollowerLease {
    to: Epoch,
    until: Moment,
    /// The end of the time in which this node votes for nobody else. Never before `until`.
    sticks_until: Moment,
}

impl FollowerLease {
    /// A restarted node no longer knows its lease, only that the leader's epoch was not above its voted epoch. So it
    /// keeps the longest lease for that epoch.
    pub(crate) fn after_restart(voted_epoch: Epoch, until: Moment) -> Self {
        Self { to: voted_epoch, until, sticks_until: until }
    }

    /// Never shortens an earlier lease.
    pub(crate) fn extend(&mut self, to: Epoch, until: Moment, sticks_until: Moment) {
        let until = self.until.max(until);
        *self = Self { to, until, sticks_until: sticks_until.max(until) };
    }

    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let Self { to, until, sticks_until } = *self;
        if fingerprint.until(until).until(sticks_until).is_ahead(sticks_until) {
            fingerprint.epoch(to);
        }
    }

    /// The time from which this node may vote for another leader.
    pub(crate) const fn end(&self) -> Moment {
        self.sticks_until
    }

    /// Whether the lease forbids voting for another leader. It does not if the leader has released it.
    pub(crate) fn blocks(&self, released: Option<Epoch>, now: Moment) -> bool {
        now < self.sticks_until && released != Some(self.to)
    }
}

/// The time in which a leader's messages ask for the long lease. Responses name only the round, so the leader has to
/// remember what it asked for.
#[derive(Debug, Clone, Default)]
pub(crate) struct LongLeases(Range<Moment>);

impl LongLeases {
    /// The lease that was asked for in the round that began at `start`. For a round before the latest switch to long
    /// leases, the result may be too short, which is safe.
    pub(crate) fn lease_of(&self, start: Moment, timing: &Timing) -> Duration {
        if self.0.contains(&start) { timing.lease } else { timing.short_lease() }
    }

    fn extend(&mut self, now: Moment, timing: &Timing) {
        // A round that began at `now` may have asked for the short lease already.
        let start = if now < self.0.end || planted(Fault::LongLeaseUnasked) {
            self.0.start
        } else {
            now.plus(Duration::from_micros(1))
        };
        self.0 = start..now.plus(timing.lease.saturating_mul(LONG_LEASES));
    }

    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let is_used = !self.0.is_empty();
        fingerprint.heard(is_used.then_some(self.0.start)).heard(is_used.then_some(self.0.end));
    }
}

/// Identifies a message by the time it was made, so that the leader can count the lease from there when the answer
/// arrives. Never zero, which means that no lease is requested.
pub(crate) fn round_at(now: Moment) -> u64 {
    u64::try_from(now.0.as_micros()).unwrap_or(u64::MAX - 1).saturating_add(1)
}

/// The time at which the round was made, rounded down; `None` if it requests no lease.
pub(crate) fn round_start(round: u64) -> Option<Moment> {
    round.checked_sub(1).map(|micros| Moment(Duration::from_micros(micros)))
}

impl Core {
    /// The end of the time in which no other leader can be elected; [`Moment::NEVER`] if this node alone decides that.
    pub(crate) fn lease_end(&self, leader: &LeaderState) -> Moment {
        self.lease_end_with(leader, |start| leader.long_leases.lease_of(start, &self.config.timing))
    }

    /// The end of the leases of enough members, if `lease_of` returns the lease of the round that began at a time.
    fn member_leases_end(&self, leader: &LeaderState, lease_of: impl Fn(Moment) -> Duration) -> Moment {
        let end = |node| match leader.peer(node) {
            _ if node == self.node() => Some(Moment::NEVER),
            Some(peer) => peer.lease_from.map(|from| from.plus(reliable_part(lease_of(from)))),
            None => None,
        };
        let reached = |voters: &Voters| voters.reached(voters.lease_quorum(), end).flatten();
        self.membership().voter_sets().map(reached).min().flatten().unwrap_or_default()
    }

    fn lease_end_with(&self, leader: &LeaderState, lease_of: impl Fn(Moment) -> Duration) -> Moment {
        if leader.has_released_lease() && !planted(Fault::ServeAfterRelease) {
            return Moment::default();
        }
        let by_members = self.member_leases_end(leader, lease_of);
        // The operator's lease only rules out forced promotions. A leader that has removed itself, or that has changed
        // the mode, can also be replaced by an ordinary election, so that lease does not protect it.
        let remains_member = self.membership().voter_set().contains(self.node());
        let is_protected = remains_member && self.accepts_operator_lease();
        if is_protected { by_members.max(leader.operator_lease) } else { by_members }
    }

    /// Whether this node may serve clients now: it leads, knows everything that was ever committed, and holds its
    /// lease. Cheap enough to call before every delivery.
    pub fn serving(&self, now: Moment) -> bool {
        match &self.state {
            RoleState::Leader(leader) => {
                let leased = now < self.lease_end(leader) || planted(Fault::ServeAfterLease);
                self.commit >= leader.first && leased
            }
            RoleState::Follower | RoleState::Candidate(_) => false,
        }
    }

    /// Whether this leader would serve if its lease were the long one. Requests then wait for the renewal.
    pub(crate) fn renewing_lease(&self, now: Moment) -> bool {
        let RoleState::Leader(leader) = &self.state else { return false };
        let is_recent = now < self.lease_end_with(leader, |_| self.config.timing.lease);
        self.commit >= leader.first && is_recent && !self.serving(now)
    }

    /// Switches to long leases if responses are too slow to keep a short one. With a write quorum of one, the leader
    /// always does: the end of its lease would leave the outcome of writes unknown.
    pub(crate) fn choose_lease(&mut self, now: Moment) {
        let RoleState::Leader(leader) = &self.state else { return };
        let timing = &self.config.timing;
        let first_end = leader.since.plus(reliable_part(timing.short_lease()));
        let is_slow = now >= self.member_leases_end(leader, |_| timing.short_lease()).max(first_end);
        let needs_long =
            timing.short_lease() < timing.lease && (is_slow || self.membership().write_quorum() == 1);
        if let (true, RoleState::Leader(leader)) = (needs_long, &mut self.state) {
            leader.long_leases.extend(now, timing);
        }
    }

    /// A follower that cannot connect to its leader is free to replace it as soon as the lease has ended.
    pub(crate) fn stop_sticking_to(&mut self, peer: NodeId, now: Moment) {
        if self.follower.as_ref().is_none_or(|follower| follower.epoch.leader() != Some(peer)) {
            return;
        }
        let lease = &mut self.follower_lease;
        lease.sticks_until = if planted(Fault::UnreachableEndsLease) { now } else { lease.until };
        // The other followers heard the leader at almost the same time. Their leases should have ended as well.
        self.election_at = self.election_at.min(lease.sticks_until.plus(self.config.timing.heartbeat / 10));
    }

    /// Whether enough members were heard within the last lease to commit new batches.
    pub(crate) fn write_quorum_heard(&self, leader: &LeaderState, now: Moment) -> bool {
        self.has_heard(leader, |voters| self.membership().copies_to_commit(voters), now)
    }

    fn has_heard(&self, leader: &LeaderState, needed: impl Fn(&Voters) -> usize, now: Moment) -> bool {
        let recent =
            |peer: &Progress| peer.heard_at.is_some_and(|heard| now < heard.plus(self.config.timing.lease));
        let heard = |node| node == self.node() || leader.peer(node).is_some_and(recent);
        self.membership().voter_sets().all(|voters| voters.count(heard) >= needed(voters))
    }

    /// Whether the leader has not heard the members that its lease depends on for a whole lease.
    pub(crate) fn lost_quorum_contact(&self, leader: &LeaderState, now: Moment) -> bool {
        now >= leader.since.plus(self.config.timing.lease)
            && !self.has_heard(leader, Voters::lease_quorum, now)
    }

    /// Only in Async does the operator's lease replace the leases of the members.
    pub(crate) fn accepts_operator_lease(&self) -> bool {
        self.membership().mode() == Mode::Async
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_round_never_starts_later_than_it_was_made() {
        for nanos in [0, 1, 999, 1000, 1_234_567] {
            let now = Moment(Duration::from_nanos(nanos));
            let start = round_start(round_at(now)).unwrap();
            assert!(start <= now && now.since(start) < Duration::from_micros(1));
        }
        assert_eq!(round_start(0), None);
    }

    #[test]
    fn a_lease_blocks_all_but_the_leader_that_released_it() {
        let epoch = |number| Epoch::new(number, NodeId::new(1).unwrap());
        let at = |millis| Moment(Duration::from_millis(millis));
        let mut lease = FollowerLease::after_restart(epoch(3), at(100));
        assert!(lease.blocks(None, at(99)) && lease.blocks(Some(epoch(2)), at(99)));
        assert!(!lease.blocks(Some(epoch(3)), at(99)) && !lease.blocks(None, at(100)));
        lease.extend(epoch(4), at(50), at(60));
        assert!(lease.blocks(Some(epoch(3)), at(99)), "extending must not shorten");
    }
}
