//! The follower: appends the leader's batches, truncates a divergent tail, and acknowledges what is persisted.
//!
//! `matched` counts only entries that the current leader is known to have as well. Nothing above it is ever
//! acknowledged or treated as committed.

use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, EntryId, Epoch, LogIndex, NodeId};

use crate::core::{Core, RoleState};
use crate::fingerprint::Fingerprinter;
use crate::membership::history::MembershipHistory;
use crate::replication::snapshot::PendingSnapshot;
use crate::{Action, Append, AppendHeader, AppendResponse, Membership, Message, Moment, StepError, TailFate};

/// A follower's knowledge of the leader of `epoch`.
#[derive(Debug, Clone)]
pub(crate) struct FollowerState {
    pub(crate) epoch: Epoch,
    /// The election timeout has ended without a message from the leader, so it is not named to clients any more.
    silent: bool,
    /// Up to here this log is equal to the leader's.
    matched: LogIndex,
    acknowledged: LogIndex,
    /// If this log may lack entries, it is complete once it has persisted this index, provided that the entry there is
    /// of the leader's own epoch.
    pub(crate) caught_up_at: Option<LogIndex>,
    /// The newest round the leader sent.
    round: u64,
    /// A message that conflicts with this log, waiting until the conflicting tail is persisted and can be truncated.
    deferred: Option<Append>,
    /// A snapshot that also waits until the tail is persisted.
    pub(crate) pending_snapshot: Option<PendingSnapshot>,
}

impl FollowerState {
    const fn new(epoch: Epoch) -> Self {
        let (matched, acknowledged) = (LogIndex::ZERO, LogIndex::ZERO);
        Self {
            epoch,
            silent: false,
            matched,
            acknowledged,
            caught_up_at: None,
            round: 0,
            deferred: None,
            pending_snapshot: None,
        }
    }

    /// The same leader, and a log that has nothing in common with its log yet.
    pub(crate) fn without_log(&self) -> Self {
        Self { silent: self.silent, ..Self::new(self.epoch) }
    }

    /// A snapshot through `base` has replaced the log.
    pub(crate) fn installed(&mut self, base: LogIndex) {
        self.matched = base;
        self.acknowledged = base;
        self.deferred = None;
    }

    pub(crate) fn matches(&mut self, through: LogIndex) {
        self.matched = self.matched.max(through);
    }

    pub(crate) const fn matched(&self) -> LogIndex {
        self.matched
    }

    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let Self { epoch, silent: _, matched, acknowledged, caught_up_at, round, deferred, pending_snapshot } =
            self;
        fingerprint.epoch(*epoch).word(matched.0).word(acknowledged.0).round(*epoch, *round);
        fingerprint.word(caught_up_at.map_or(u64::MAX, |at| at.0));
        match deferred {
            None => fingerprint.word(0),
            Some(append) => fingerprint.word(1).append(append),
        };
        match pending_snapshot {
            None => fingerprint.word(0),
            Some(snapshot) => {
                fingerprint.word(1).entry(snapshot.base.last).round(snapshot.epoch, snapshot.round)
            }
        };
    }

    pub(crate) fn leader(&self) -> Option<NodeId> {
        if self.silent { None } else { self.epoch.leader() }
    }
}

/// How the batches of a message fit this node's log.
enum LogMatch {
    /// This many batches are in the log already, and the rest continues it.
    Continues(usize),
    /// The batch at this position conflicts with the log.
    Conflicts(usize),
}

impl Core {
    pub(crate) fn append(
        &mut self,
        from: NodeId,
        append: Append,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let header = append.header;
        check(from, &append)?;
        if header.epoch < self.hard.voted_epoch && !planted(Fault::AcceptStaleEpoch) {
            self.reject(from, 0, Some(EntryId::ZERO), out);
            return Ok(());
        }
        if from == self.node() {
            return Err(StepError::Malformed { from, what: "it claims to come from this node" });
        }
        let own = self.min_membership_version();
        if header.membership < own {
            return Err(StepError::OldMembership { from, theirs: header.membership, own });
        }
        let memberships = read_memberships(from, &append.batches)?;
        self.follow(header, now, out);
        self.note_commit(&header);
        if self.log.entry(header.prev.index) != Some(header.prev) {
            let deferred = self.follower.as_ref().is_some_and(|follower| follower.deferred.is_some());
            if deferred && !append.batches.is_empty() {
                // These batches continue the deferred message. The leader sends them again later.
                return Ok(());
            }
            let hint = self.log.agreement(header.prev.index, header.prev.epoch);
            self.reject(from, header.round, hint, out);
            return Ok(());
        }
        let known = match self.match_batches(&append.batches) {
            LogMatch::Continues(known) => {
                let end = LogIndex(header.prev.index.0 + append.batches.len() as u64);
                if planted(Fault::TruncateCommitted) && end < self.log.persisted() {
                    self.truncate_log(end, out);
                }
                known
            }
            LogMatch::Conflicts(at) => {
                let conflict = append.batches[at].index();
                if conflict <= self.commit && !self.membership().can_lose_commits() {
                    return Err(StepError::CommittedConflict { from, index: conflict });
                }
                if self.log.persisted() < self.log.last().index {
                    // Truncate a tail only when all of it is reported persisted. Otherwise a later report could be
                    // about an entry that was truncated and then written again.
                    self.defer(append);
                    return Ok(());
                }
                self.truncate_log(conflict.prev(), out);
                at
            }
        };
        self.append_new(append, known, memberships, out);
        Ok(())
    }

    /// Accepts the sender as the leader of its epoch.
    pub(crate) fn follow(&mut self, header: AppendHeader, now: Moment, out: &mut Vec<Action>) {
        self.raise_voted_epoch(header.epoch, out);
        self.note_epoch(header.epoch);
        let steps_down = match &self.state {
            RoleState::Follower => false,
            RoleState::Candidate(campaign) => campaign.yields_to(header.epoch),
            RoleState::Leader(_) => true,
        };
        if steps_down {
            self.become_follower(now);
        }
        let follower = match &mut self.follower {
            Some(follower) if follower.epoch == header.epoch => follower,
            other => other.insert(FollowerState::new(header.epoch)),
        };
        follower.silent = false;
        follower.round = follower.round.max(header.round);
        self.clear_problem(header.epoch, now);
        if header.round != 0 {
            let lease = self.config.timing.lease;
            let until = now.plus(header.lease.unwrap_or(lease));
            self.follower_lease.extend(header.epoch, until, now.plus(lease));
        }
        self.reset_election_timer(now);
    }

    /// Drops the problem of a failed campaign once a newer epoch has a leader, or once the leader that the campaign was
    /// meant to replace has stayed for long enough.
    fn clear_problem(&mut self, led: Epoch, now: Moment) {
        let kept = self.config.timing.election.end.saturating_mul(3);
        let fresh = now < self.problem_since.plus(kept);
        self.problem = self.problem.filter(|problem| fresh && problem.epoch() >= Some(led));
    }

    fn match_batches(&self, batches: &[Batch]) -> LogMatch {
        for (at, batch) in batches.iter().enumerate() {
            match self.log.entry(batch.index()) {
                Some(own) if own == batch.id() => {}
                Some(_) => return LogMatch::Conflicts(at),
                None => return LogMatch::Continues(at),
            }
        }
        LogMatch::Continues(batches.len())
    }

    fn defer(&mut self, append: Append) {
        if let Some(follower) = &mut self.follower {
            follower.deferred = Some(append);
        }
    }

    pub(crate) fn truncate_log(&mut self, keep: LogIndex, out: &mut Vec<Action>) {
        // Clients may have got acknowledgements for any of these batches.
        let is_precious = self.membership().can_lose_commits() && !planted(Fault::DiscardTail);
        let fate = if is_precious { TailFate::Quarantine } else { TailFate::Discard };
        self.log.truncate(keep);
        self.memberships.truncated(keep);
        out.push(Action::Truncate { keep, fate });
        if self.commit > keep {
            self.commit = keep;
            out.push(Action::Rewind { through: keep });
        }
    }

    /// Appends the batches that are new, and answers the message.
    fn append_new(
        &mut self,
        append: Append,
        known: usize,
        memberships: Vec<(LogIndex, Membership)>,
        out: &mut Vec<Action>,
    ) {
        let Append { header, mut batches } = append;
        let end = LogIndex(header.prev.index.0 + batches.len() as u64);
        let fresh = batches.split_off(known);
        for batch in &fresh {
            self.log.append(batch.id());
        }
        let first = header.prev.index.0 + known as u64 + 1;
        for (at, membership) in memberships.into_iter().filter(|(at, _)| at.0 >= first) {
            self.store_replicated_forced(&membership, out);
            self.memberships.appended(at, membership);
        }
        let acknowledges_later = !fresh.is_empty();
        if acknowledges_later {
            out.push(Action::Append(fresh));
        }
        let Some(follower) = &mut self.follower else { return };
        follower.matched = follower.matched.max(end);
        let shared =
            if planted(Fault::DeliverUncommitted) { self.log.last().index } else { follower.matched };
        let commit = header.commit.min(shared);
        if commit > self.commit {
            self.commit = commit;
            out.push(Action::Commit { through: commit });
        }
        self.update_follower_integrity(out);
        if !acknowledges_later {
            self.acknowledge(header.round, out);
        }
    }

    pub(crate) fn acknowledge(&mut self, round: u64, out: &mut Vec<Action>) {
        let Some(follower) = &mut self.follower else { return };
        let Some(to) = follower.epoch.leader() else { return };
        let persisted =
            if planted(Fault::AcknowledgeUnpersisted) { self.log.last().index } else { self.log.persisted() };
        let index = follower.matched.min(persisted);
        follower.acknowledged = follower.acknowledged.max(index);
        let response = AppendResponse {
            epoch: self.hard.voted_epoch,
            accepted: true,
            round,
            index,
            index_epoch: Epoch::ZERO,
            floor: false,
            integrity: self.integrity,
        };
        out.push(Action::Send { to, message: Message::AppendResponse(response) });
    }

    /// `hint` is the last entry that can be equal to the leader's; `None` if that is before the start of this log.
    pub(crate) fn reject(&self, to: NodeId, round: u64, hint: Option<EntryId>, out: &mut Vec<Action>) {
        let floor = hint.is_none();
        let hint = hint.unwrap_or(self.log.base());
        let response = AppendResponse {
            epoch: self.hard.voted_epoch,
            accepted: false,
            round,
            index: hint.index,
            index_epoch: hint.epoch,
            floor,
            integrity: self.integrity,
        };
        out.push(Action::Send { to, message: Message::AppendResponse(response) });
    }

    /// Acknowledges newly persisted entries to the leader without being asked.
    pub(crate) fn follower_persisted(&mut self, now: Moment, out: &mut Vec<Action>) -> Result<(), StepError> {
        let Some(follower) = &mut self.follower else { return Ok(()) };
        if follower.epoch < self.hard.voted_epoch {
            return Ok(());
        }
        if self.log.persisted() == self.log.last().index
            && let Some(snapshot) = follower.pending_snapshot.take()
        {
            return self.snapshot_arrived(snapshot, now, out);
        }
        let Some(follower) = &mut self.follower else { return Ok(()) };
        if self.log.persisted() == self.log.last().index
            && let (Some(append), Some(leader)) = (follower.deferred.take(), follower.epoch.leader())
        {
            return self.append(leader, append, now, out);
        }
        self.update_follower_integrity(out);
        let Some(follower) = &mut self.follower else { return Ok(()) };
        if follower.matched.min(self.log.persisted()) > follower.acknowledged {
            let round = follower.round;
            self.acknowledge(round, out);
        }
        Ok(())
    }

    pub(crate) fn follower_tick(&mut self, now: Moment, out: &mut Vec<Action>) {
        if now < self.election_at {
            return;
        }
        if let Some(follower) = &mut self.follower {
            follower.silent = true;
        }
        if self.may_start_election() {
            self.start_election(None, now, out);
        } else {
            self.election_at = Moment::NEVER;
        }
    }
}

/// Checks that the sender owns the epoch, and that the batches have no gaps and no decreasing epochs.
fn check(from: NodeId, append: &Append) -> Result<(), StepError> {
    let header = &append.header;
    let malformed = |what| Err(StepError::Malformed { from, what });
    if header.epoch.leader() != Some(from) {
        return malformed("its epoch belongs to another node");
    }
    let mut prev = header.prev;
    for batch in &append.batches {
        let id = batch.id();
        if id.index != prev.index.next() {
            return malformed("its batches have gaps");
        }
        if id.epoch < prev.epoch || id.epoch > header.epoch {
            return malformed("the epochs of its batches are not in order");
        }
        prev = id;
    }
    Ok(())
}

fn read_memberships(from: NodeId, batches: &[Batch]) -> Result<Vec<(LogIndex, Membership)>, StepError> {
    let mut found = Vec::new();
    for batch in batches {
        let index = batch.index();
        match MembershipHistory::read(batch) {
            Ok(None) => {}
            Ok(Some(membership)) => found.push((index, membership)),
            Err(source) => return Err(StepError::BadMembership { from, index, source }),
        }
    }
    Ok(found)
}
