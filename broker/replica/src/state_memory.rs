//! Compares the memory of the state with its limit. What a leader then refuses is decided together with the disks.
//!
//! Every replica holds the same state, so a leader obeys the smallest limit among them. Unlike with disks, a write
//! quorum is not enough: a follower with a full disk waits, but one without memory is killed, again at every start.
//! Replicas report their limit and not their use, so a follower that lags or is away is protected as well.

use std::collections::BTreeMap;
use std::time::Instant;

use mainstay_messaging::{Command, State, Trim, Wake};
use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, NodeId};
use tracing::{info, warn};

use super::error::ProposeError;
use super::replica::Replica;

/// The state is measured once a second, and whenever it may have grown by one part in this many of its limit.
const MEASUREMENTS: u64 = 32;
/// How much a message can add to the state, besides the bytes of its record.
const RECORD_GROWTH: u64 = 512;
/// While the state is overfull, a consumer group gets new messages of a topic only below this many unacknowledged ones.
const OVERFULL_UNACKED: usize = 256;

/// How much of its limit the state takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum MemoryLevel {
    Enough,
    /// The limit is reached: new messages are refused.
    Full,
    /// The state has gone on growing: new topics, and consumer groups that nobody has declared, are refused as well.
    /// Consumers have to acknowledge messages before they get more.
    Overfull,
}

impl MemoryLevel {
    /// A state that `was` full has to shrink by a margin, so that the level does not flap.
    const fn classify(was: Self, used: u64, limit: u64) -> Self {
        let threshold = if matches!(was, Self::Enough) { limit } else { limit - limit / 16 };
        if used >= limit.saturating_add(limit / 4) {
            Self::Overfull
        } else if used >= threshold {
            Self::Full
        } else {
            Self::Enough
        }
    }
}

#[derive(Debug)]
pub(super) struct StateMemory {
    own_limit: u64,
    /// The limits that other replicas have last reported.
    peer_limits: BTreeMap<NodeId, u64>,
    /// The limit that is in force, and the replica that has it.
    smallest: (u64, NodeId),
    /// The result of the last measurement.
    used: u64,
    /// How much the state may have grown since.
    unmeasured: u64,
    level: MemoryLevel,
}

impl StateMemory {
    pub(super) const fn new(node: NodeId, own_limit: u64) -> Self {
        Self {
            own_limit,
            peer_limits: BTreeMap::new(),
            smallest: (own_limit, node),
            used: 0,
            unmeasured: 0,
            level: MemoryLevel::Enough,
        }
    }

    pub(super) fn note_applied(&mut self, batch: &Batch) {
        let header = batch.header();
        self.unmeasured += u64::from(header.length) + u64::from(header.records) * RECORD_GROWTH;
    }

    pub(super) fn is_full(&self) -> bool {
        self.level >= MemoryLevel::Full
    }

    /// Receives are not refused for lack of memory: consumers could not settle expired deliveries, which hold memory.
    pub(super) fn refuses(&self, command: &Command, state: &State) -> bool {
        let is_overfull = self.level == MemoryLevel::Overfull;
        match command {
            Command::Publish(_) | Command::Resend(_) => self.is_full(),
            Command::CreateTopic(create) => {
                is_overfull && !create.name.is_derived() && state.topic(create.name.as_str()).is_none()
            }
            Command::AutoCreateGroup(create) => is_overfull && state.group(create.name.as_str()).is_none(),
            Command::UpdateTopic(update) => {
                is_overfull
                    && state
                        .topic(update.name.as_str())
                        .is_some_and(|topic| update.queues > Some(topic.queues))
            }
            _ => false,
        }
    }

    pub(super) const fn own_limit(&self) -> u64 {
        self.own_limit
    }

    pub(super) fn max_unacked(&self) -> Option<usize> {
        (self.level == MemoryLevel::Overfull).then_some(OVERFULL_UNACKED)
    }
}

impl Replica {
    /// Handles the limit that another replica has reported.
    pub(super) fn update_peer_memory(&mut self, from: NodeId, limit: Option<u64>) {
        if let Some(limit) = limit
            && self.memory.peer_limits.insert(from, limit) != Some(limit)
        {
            self.update_memory_level();
        }
    }

    /// Cheap enough for every batch: a measurement visits all queues, so it waits until it can make a difference.
    pub(super) fn measure_state_after_apply(&mut self) {
        let (limit, _) = self.memory.smallest;
        if self.memory.unmeasured >= limit / MEASUREMENTS {
            self.measure_state();
        }
    }

    pub(super) fn measure_state(&mut self) {
        // The snapshot that is being written still holds what the state has let go.
        let held = if self.snapshots.is_writing() { self.memory.used } else { 0 };
        self.memory.used = self.state.memory().max(held);
        self.memory.unmeasured = 0;
        self.update_memory_level();
    }

    pub(super) fn update_memory_level(&mut self) {
        let membership = &self.consensus.view().membership;
        let is_peer = |node: NodeId| membership.contains(node) || self.host.peers.is_connected(node);
        self.memory.peer_limits.retain(|node, _| is_peer(*node));
        // Only a leader hears from all the others, so a follower's knowledge of them may be outdated.
        let leads = self.consensus.leads();
        let peers = self.memory.peer_limits.iter().filter(|_| leads && !planted(Fault::IgnoreSmallerLimit));
        let own = (self.memory.own_limit, self.identity.node);
        let smaller = peers.map(|(node, limit)| (*limit, *node)).filter(|(limit, _)| *limit < own.0);
        let (limit, node) = smaller.min().unwrap_or(own);
        let (used, was) = (self.memory.used, self.memory.level);
        let level = MemoryLevel::classify(was, used, limit);
        (self.memory.smallest, self.memory.level) = ((limit, node), level);
        self.host.metrics.state_measured(used, limit, self.memory.is_full());
        let group = self.identity.group;
        if was == MemoryLevel::Enough && self.memory.is_full() {
            warn!(%group, used, limit, limit_of = self.name_of(node), "state fills its memory: new messages are refused");
            self.proposals.refuse_messages(0, &ProposeError::NoMemory);
        } else if was != level && level == MemoryLevel::Enough {
            info!(%group, used, limit, "the state has memory again: new messages are accepted");
        }
        if was == MemoryLevel::Overfull && level != was {
            self.polls.wake(Wake::All);
        }
        if was.max(level) != MemoryLevel::Enough {
            self.publish();
        }
    }

    /// The name of the replica whose limit the state has reached.
    pub(super) fn member_short_of_memory(&self) -> Option<String> {
        let (_, node) = self.memory.smallest;
        self.memory.is_full().then(|| self.host.peers.member(node).unwrap_or_else(|| node.to_string()))
    }

    /// On a leader that refuses messages: proposes to forget the ids that have expired.
    pub(super) fn forget_ids_when_full(&mut self, now: Instant) {
        let is_current = self.serves() && !self.progress.is_behind();
        if self.memory.is_full() && is_current && self.state.has_expired_ids(self.stamp()) {
            self.proposals.add_internal(vec![Command::Trim(Trim::EXPIRED_IDS)], now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::MemoryLevel::{self, Enough, Full, Overfull};

    #[test]
    fn memory_is_full_at_the_limit_and_does_not_flap() {
        for (was, used, level) in [
            (Enough, 159, Enough),
            (Enough, 160, Full),
            (Full, 150, Full),
            (Full, 149, Enough),
            (Full, 200, Overfull),
            (Overfull, 199, Full),
        ] {
            assert_eq!(MemoryLevel::classify(was, used, 160), level, "{was:?} {used}");
        }
        assert_eq!(MemoryLevel::classify(Enough, 1 << 40, u64::MAX), Enough);
    }
}
