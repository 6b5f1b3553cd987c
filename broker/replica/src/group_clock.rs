//! The group's clock, which gives batches their timestamps, and its time of day.
//!
//! Each step checks whether the wall clock was set, and every message of another member reports that member's clock.
//! Log lines and a metric tell when clocks disagree, since delayed messages may be late then.

use std::time::Instant;

use mainstay_consensus::Message;
use mainstay_messaging::ClockStep;
use mainstay_record::{NodeId, Timestamp};
use tracing::{info, warn};

use super::host::PeerHealth;
use super::replica::Replica;

impl Replica {
    /// The timestamp of a batch made now, never earlier than that of the previous batch.
    pub(super) fn stamp(&self) -> Timestamp {
        self.log_clock.now(self.host.clock.wall(), self.host.clock.now().0)
    }

    /// The timestamp of a batch that no timeout depends on. A new leader writes such a batch before it has heard the
    /// other members' clocks.
    pub(super) fn minimum_stamp(&self) -> Timestamp {
        self.log_clock.minimum(self.host.clock.now().0)
    }

    /// The time of day that the members agree on. Delays that clients ask for count from it.
    pub fn time_of_day(&self) -> Timestamp {
        self.log_clock.time_of_day(self.host.clock.wall(), self.host.clock.now().0)
    }

    /// The time of day that decides which messages are due, and which are too old.
    pub(super) fn earliest_time_of_day(&self) -> Timestamp {
        self.log_clock.earliest_time_of_day(self.host.clock.wall(), self.host.clock.now().0)
    }

    /// When the group's clock shows `due`.
    pub(super) fn instant_of(&self, due: Timestamp, now: Instant) -> Instant {
        now + self.log_clock.until(due, self.host.clock.wall(), self.host.clock.moment(now).0)
    }

    /// The health of this replica, for messages to other members.
    pub(super) fn health(&self) -> PeerHealth {
        let clock = self.log_clock.reported(self.host.clock.wall(), self.host.clock.now().0);
        let state_limit = Some(self.memory.own_limit());
        let (space, needs_record) = (self.space.own(), self.retention.needs_record(self.applied()));
        PeerHealth { clock: Some(clock), space, needs_record, state_limit }
    }

    /// Takes note of the clock that another node has just reported. Only members count.
    pub(super) fn note_peer_clock(&mut self, from: NodeId, peer: PeerHealth, sent: &Message, now: Instant) {
        if let Some(shown) = peer.clock.filter(|_| self.view().membership.contains(from)) {
            let (now, epoch) = (self.host.clock.moment(now).0, self.view().epoch);
            let asked_at = match sent {
                Message::AppendResponse(response) if response.epoch == epoch => response.asked_at(),
                _ => None,
            };
            self.log_clock.observe_member(from, shown, asked_at.map(|at| now.saturating_sub(at.0)), now);
        }
    }

    pub(super) fn observe_clock(&mut self, now: Instant) {
        let (wall, moment) = (self.host.clock.wall(), self.host.clock.moment(now).0);
        let group = self.identity.group;
        match self.log_clock.observe(wall, moment) {
            None => {}
            Some(ClockStep::Suspected(ms)) => {
                warn!(%group, ms, "wall clock was set: ignoring the change until it has lasted");
            }
            Some(ClockStep::Accepted(ms)) => warn!(%group, ms, "wall clock was set: following it now"),
            Some(ClockStep::Reverted) => info!(%group, "wall clock change was reverted"),
        }
        self.host.metrics.clock_corrected(self.log_clock.correction(wall, moment));
    }
}
