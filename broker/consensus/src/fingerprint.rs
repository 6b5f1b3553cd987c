//! The state of a core as a list of numbers, for the model check. Two members with the same configuration and equal
//! fingerprints react to the same events with the same actions, relative to their current times.
//!
//! Times are written relative to now; times so far in the past that nothing depends on them any more are all equal.
//! Left out are values that are only reported (problems, announcements, whether the leader is silent) and the state of
//! the random number generator, see [`Core::reseed`]. Every struct is destructured without `..`, so that a new field
//! cannot be forgotten here.

use std::time::Duration;

use mainstay_record::{Batch, EntryId, Epoch, NodeId};

use crate::core::RoleState;
use crate::election::lease::round_start;
use crate::timing::{Jitter, reliable_part};
use crate::{Append, Core, LogIntegrity, Membership, Message, Mode, Moment, Timing};

/// Writes a fingerprint, and holds what it needs to know about the rest of the group.
pub struct Fingerprinter<'a> {
    now: Moment,
    lease: Duration,
    short_lease: Duration,
    leader_clock: &'a dyn Fn(Epoch) -> Option<Moment>,
    words: &'a mut Vec<u64>,
    deadlines: &'a mut Vec<Moment>,
}

impl std::fmt::Debug for Fingerprinter<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Fingerprinter")
            .field("now", &self.now)
            .field("words", &self.words)
            .finish_non_exhaustive()
    }
}

impl<'a> Fingerprinter<'a> {
    /// Appends to `words`, and appends to `deadlines` each later time at which the core's behaviour changes.
    /// `leader_clock` returns the current time on the clock of the leader of an epoch, or `None` if that epoch has no
    /// leader any more.
    pub fn new(
        timing: &Timing,
        now: Moment,
        leader_clock: &'a dyn Fn(Epoch) -> Option<Moment>,
        words: &'a mut Vec<u64>,
        deadlines: &'a mut Vec<Moment>,
    ) -> Self {
        Self { now, lease: timing.lease, short_lease: timing.short_lease(), leader_clock, words, deadlines }
    }

    pub fn core(&mut self, core: &Core) -> &mut Self {
        let Core {
            config: _,
            hard,
            highest,
            log,
            integrity,
            memberships,
            commit,
            state,
            follower,
            follower_lease,
            election_at,
            jitter: _,
            problem: _,
            problem_since: _,
            announced: _,
        } = core;
        self.epoch(hard.voted_epoch).epoch(*highest).word(commit.0).integrity(*integrity);
        log.add_to(self);
        memberships.add_to(self);
        follower_lease.add_to(self);
        match follower {
            None => {
                self.word(0);
            }
            Some(follower) => follower.add_to(self.word(1)),
        }
        match state {
            RoleState::Follower => {
                self.word(2).until(*election_at);
            }
            RoleState::Candidate(campaign) => campaign.add_to(self.word(3)),
            RoleState::Leader(leader) => leader.add_to(self.word(4)),
        }
        self
    }

    /// A message in flight.
    pub fn message(&mut self, message: &Message) -> &mut Self {
        match message {
            Message::VoteRequest(request) => {
                let flags = u64::from(request.pre_vote) | u64::from(request.forced) << 1;
                self.word(1).word(flags).word(request.membership).epoch(request.epoch).entry(request.last);
                self.epoch(request.released.unwrap_or_default())
            }
            Message::VoteResponse(response) => {
                let flags = u64::from(response.pre_vote) | u64::from(response.granted) << 1;
                self.word(2)
                    .word(flags | u64::from(response.if_all) << 2)
                    .epoch(response.epoch)
                    .epoch(response.highest)
                    .entry(response.last)
            }
            Message::Append(append) => self.word(3).append(append),
            Message::AppendResponse(response) => {
                self.word(4)
                    .word(u64::from(response.accepted))
                    .epoch(response.epoch)
                    .integrity(response.integrity);
                self.round(response.epoch, response.round).word(u64::from(response.floor));
                self.word(response.index.0).epoch(response.index_epoch)
            }
            Message::TimeoutNow(order) => self.word(5).epoch(order.epoch),
        }
    }

    pub(crate) fn word(&mut self, word: u64) -> &mut Self {
        self.words.push(word);
        self
    }

    pub(crate) fn epoch(&mut self, epoch: Epoch) -> &mut Self {
        self.word(epoch.number).word(epoch.candidate)
    }

    pub(crate) fn entry(&mut self, entry: EntryId) -> &mut Self {
        self.word(entry.index.0).epoch(entry.epoch)
    }

    /// A set: the order does not matter.
    pub(crate) fn nodes(&mut self, nodes: &[NodeId]) -> &mut Self {
        let begin = self.word(nodes.len() as u64).words.len();
        self.words.extend(nodes.iter().map(|node| node.get()));
        self.words[begin..].sort_unstable();
        self
    }

    pub(crate) fn integrity(&mut self, integrity: LogIntegrity) -> &mut Self {
        self.word(integrity.losses << 1 | u64::from(integrity.caught_up))
    }

    pub(crate) fn mode(&mut self, mode: Mode) -> &mut Self {
        self.word(match mode {
            Mode::Async => 0,
            Mode::Raft => u64::MAX,
            Mode::Sync { min_in_sync } => u64::from(min_in_sync),
        })
    }

    pub(crate) fn membership(&mut self, membership: &Membership) -> &mut Self {
        self.word(membership.version())
            .mode(membership.mode())
            .word(u64::from(membership.is_joint()) | u64::from(membership.is_forced()) << 1);
        for voters in membership.voter_sets() {
            self.mode(voters.mode());
        }
        self.nodes(membership.members()).nodes(membership.voters())
    }

    pub(crate) fn append(&mut self, append: &Append) -> &mut Self {
        let Append { header, batches } = append;
        self.word(header.membership);
        self.epoch(header.epoch).entry(header.prev).word(header.commit.0).round(header.epoch, header.round);
        self.word(header.lease.map_or(0, |lease| lease.as_nanos() as u64));
        self.word(header.losses).word(batches.len() as u64);
        for id in batches.iter().map(Batch::id) {
            self.entry(id);
        }
        self
    }

    pub(crate) fn is_ahead(&self, moment: Moment) -> bool {
        moment > self.now
    }

    /// A time at which something ends or is due.
    pub(crate) fn until(&mut self, moment: Moment) -> &mut Self {
        if moment == Moment::NEVER {
            return self.word(u64::MAX);
        }
        if self.is_ahead(moment) {
            self.deadlines.push(moment);
        }
        self.word(moment.since(self.now).as_nanos() as u64)
    }

    /// The time of an event that matters for a whole lease afterwards.
    pub(crate) fn heard(&mut self, at: Option<Moment>) -> &mut Self {
        self.until(at.map_or(Moment::default(), |at| at.plus(self.lease)))
    }

    /// The time of an event that matters for as long as a leader relies on a lease.
    pub(crate) fn lease_from(&mut self, from: Option<Moment>) -> &mut Self {
        for lease in [self.short_lease, self.lease] {
            self.until(from.map_or(Moment::default(), |from| from.plus(reliable_part(lease))));
        }
        self
    }

    /// A round of the leader of `epoch`, written as what remains of the longest lease counted from it.
    pub(crate) fn round(&mut self, epoch: Epoch, round: u64) -> &mut Self {
        let Some(start) = round_start(round) else { return self.word(0) };
        let left = (self.leader_clock)(epoch)
            .map_or(Duration::ZERO, |now| start.plus(reliable_part(self.lease)).since(now));
        self.word(1 + left.as_nanos() as u64)
    }
}

impl Core {
    /// Restarts the random election timeouts, as if the core had been created with this
    /// [`Config::seed`](crate::Config).
    pub fn reseed(&mut self, seed: u64) {
        self.jitter = Jitter::new(seed ^ self.node().get());
    }
}
