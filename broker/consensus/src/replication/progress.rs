//! The leader's view of each other member, and the messages it sends there.
//!
//! As long as a follower accepts them, batches are streamed to it with many in flight. After a rejection or a lost
//! connection the leader sends one empty probe at a time, which skips whole epochs, until it knows where the logs
//! match.

use std::time::Duration;

use mainstay_planted::{Fault, planted};
use mainstay_record::{EntryId, Epoch, LogIndex, NodeId};

use crate::core::{Core, RoleState};
use crate::election::lease::{round_at, round_start};
use crate::fingerprint::Fingerprinter;
use crate::replication::log::LogTable;
use crate::timing::reliable_part;
use crate::{Action, Append, AppendHeader, AppendResponse, LogIntegrity, Message, Moment, StepError};

/// The leader's view of one other member.
#[derive(Debug, Clone)]
pub(crate) struct Progress {
    pub(crate) id: NodeId,
    /// Up to here the member has persisted the same log.
    pub(crate) matched: LogIndex,
    /// The next entry to send.
    next: LogIndex,
    state: ProgressState,
    /// Round of the last probe. Rejections of older messages are ignored: reacting to each would send everything again,
    /// which would be rejected as well.
    probed: u64,
    /// No further snapshot is sent before this time, even if the last one failed.
    snapshot_at: Moment,
    /// A removed member stays in the list until this time, so that it learns of its removal; [`Moment::NEVER`] for
    /// members and learners.
    pub(crate) leaves_at: Moment,
    pub(crate) heard_at: Option<Moment>,
    /// When the newest message was made for which the member gave a lease.
    pub(crate) lease_from: Option<Moment>,
    /// As the member last reported it.
    pub(crate) integrity: LogIntegrity,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ProgressState {
    /// Looking for the last entry that both logs have.
    Probe,
    /// Batches are sent without waiting. Entries through `started_after` do not count as in flight.
    Stream { started_after: LogIndex },
    /// A snapshot is being sent, because the leader's log no longer has what the member lacks. Heartbeats at the start
    /// of the leader's log show when it is installed.
    Snapshot,
}

/// The result of comparing the two logs after a rejection.
enum LogComparison {
    /// They can be equal up to here.
    Agreement(LogIndex),
    /// The member's log starts after this entry, which the leader has as well.
    LogStart(LogIndex),
    /// They have no common entry that is still in both.
    NoMatch,
}

/// The fields that all messages of one step share.
struct SharedFields<'a> {
    log: &'a LogTable,
    epoch: Epoch,
    membership: u64,
    commit: LogIndex,
    round: u64,
    lease: Option<Duration>,
    window: u64,
    now: Moment,
    /// How long to wait after starting a snapshot transfer before another one may start.
    pause: Duration,
}

impl SharedFields<'_> {
    fn header(&self, prev: EntryId, losses: u64) -> AppendHeader {
        let Self { epoch, membership, commit, round, lease, .. } = *self;
        AppendHeader { epoch, membership, prev, commit, losses, round, lease }
    }
}

impl Progress {
    /// Starts with streaming, because most followers are up to date when an epoch begins. One that is not rejects the
    /// batches.
    pub(crate) const fn new(id: NodeId, last: LogIndex) -> Self {
        let state = ProgressState::Stream { started_after: last };
        let integrity = LogIntegrity { losses: 0, caught_up: true };
        let (matched, next) = (LogIndex::ZERO, last.next());
        let snapshot_at = Moment(Duration::ZERO);
        Self {
            id,
            matched,
            next,
            state,
            probed: 0,
            snapshot_at,
            leaves_at: Moment::NEVER,
            heard_at: None,
            lease_from: None,
            integrity,
        }
    }

    pub(crate) fn add_to(&self, fingerprint: &mut Fingerprinter<'_>) {
        let Self {
            id,
            matched,
            next,
            state,
            probed,
            snapshot_at,
            leaves_at,
            heard_at,
            lease_from,
            integrity,
        } = self;
        fingerprint.word(id.get()).word(matched.0).word(next.0);
        match state {
            ProgressState::Probe => fingerprint.word(u64::MAX),
            ProgressState::Snapshot => fingerprint.word(u64::MAX - 1),
            ProgressState::Stream { started_after } => fingerprint.word(started_after.0),
        };
        fingerprint.lease_from(round_start(*probed)).until(*snapshot_at).until(*leaves_at);
        fingerprint.heard(*heard_at).lease_from(*lease_from).integrity(*integrity);
    }

    /// Sends entries as far as the window allows.
    fn stream(&mut self, outgoing: &SharedFields<'_>, out: &mut Vec<Action>) {
        let ProgressState::Stream { started_after } = self.state else { return };
        let open_through = LogIndex(self.matched.max(started_after).0.saturating_add(outgoing.window));
        let mut through = outgoing.log.last().index.min(open_through);
        if self.leaves_at != Moment::NEVER {
            // A member that knows of its removal neither votes nor campaigns, so it must not learn of it before the
            // removal is committed.
            through = through.min(outgoing.commit);
        }
        if self.next > through {
            return;
        }
        let Some(prev) = outgoing.log.entry(self.next.prev()) else {
            // The member fell behind the start of the log. Messages in flight may still bring it up to there.
            self.state = ProgressState::Probe;
            return self.send_empty(outgoing, out);
        };
        let header = outgoing.header(prev, self.integrity.losses);
        out.push(Action::SendEntries { to: self.id, header, from: self.next, through });
        self.next = through.next();
    }

    /// Called when the log no longer has what the member lacks.
    fn send_snapshot(&mut self, outgoing: &SharedFields<'_>, out: &mut Vec<Action>) {
        self.matched = LogIndex::ZERO;
        if self.state == ProgressState::Snapshot || outgoing.now < self.snapshot_at {
            return;
        }
        self.state = ProgressState::Snapshot;
        self.snapshot_at = outgoing.now.plus(outgoing.pause);
        out.push(Action::SendSnapshot { to: self.id, epoch: outgoing.epoch, round: outgoing.round });
    }

    /// Sends an empty message at `next`: a probe, or a heartbeat that also reveals lost messages.
    fn send_empty(&mut self, outgoing: &SharedFields<'_>, out: &mut Vec<Action>) {
        self.next = self.next.max(outgoing.log.base().index.next());
        let Some(prev) = outgoing.log.entry(self.next.prev()) else { return };
        if self.state == ProgressState::Probe {
            self.probed = outgoing.round;
        }
        let header = outgoing.header(prev, self.integrity.losses);
        let append = Append { header, batches: Vec::new() };
        out.push(Action::Send { to: self.id, message: Message::Append(append) });
    }

    /// If the member reports a new data loss, forgets what it acknowledged before. Returns false for an answer from
    /// before the loss.
    fn note_integrity(&mut self, integrity: LogIntegrity) -> bool {
        if integrity.losses > self.integrity.losses {
            self.matched = if planted(Fault::CountLost) { self.matched } else { LogIndex::ZERO };
        }
        let is_current = integrity.losses >= self.integrity.losses;
        if is_current {
            self.integrity = integrity;
        }
        is_current
    }

    fn accepted(&mut self, index: LogIndex) {
        if self.state == ProgressState::Snapshot && index >= self.next.prev() {
            self.state = ProgressState::Probe;
        }
        self.matched = self.matched.max(index);
        self.next = self.next.max(index.next());
        if self.state == ProgressState::Probe {
            self.state = ProgressState::Stream { started_after: self.next.prev() };
        }
    }

    /// The member's log starts after an entry that the leader has as well, so nothing before it can be asked for.
    fn starts_after(&mut self, start: LogIndex) {
        self.matched = self.matched.min(start);
        self.next = start.next();
        self.state = ProgressState::Probe;
    }

    /// Whether a rejection is about a message sent before the last probe. A probe that has probably been lost does not
    /// count.
    fn outdated(&self, round: u64, timeout: Duration, now: Moment) -> bool {
        let probing = round_start(self.probed).is_some_and(|at| now < at.plus(timeout));
        probing && round != 0 && round < self.probed
    }

    /// Goes back to where the logs can match. Returns whether a probe is due.
    fn back_off(&mut self, agreement: LogIndex) -> bool {
        if agreement.next() >= self.next {
            return false;
        }
        // A member that lost acknowledged entries, as in a power failure with flush Async, needs them again.
        self.matched = self.matched.min(agreement);
        self.next = agreement.next();
        self.state = ProgressState::Probe;
        true
    }
}

impl Core {
    pub(crate) fn append_response(
        &mut self,
        from: NodeId,
        response: AppendResponse,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        self.deposed_by(response.epoch, now);
        let last = self.log.last().index;
        let rejection = self.rejection(&response);
        let probe_timeout = reliable_part(self.config.timing.lease);
        let RoleState::Leader(leader) = &mut self.state else { return Ok(()) };
        if response.epoch != leader.epoch {
            return Ok(());
        }
        let Some(peer) = leader.peers.iter_mut().find(|peer| peer.id == from) else { return Ok(()) };
        if response.accepted && response.index > last {
            return Err(StepError::Malformed { from, what: "it acknowledges what was never sent" });
        }
        if !peer.note_integrity(response.integrity) {
            return Ok(());
        }
        peer.heard_at = Some(now);
        if let Some(start) = round_start(response.round).filter(|start| *start <= now) {
            let start = if planted(Fault::LeaseFromAnswer) { now } else { start };
            peer.lease_from = peer.lease_from.max(Some(start));
        }
        if response.accepted {
            peer.accepted(response.index);
            self.advance_commit(out);
            self.advance_transfer(now, out);
            self.advance_change(now, out);
            self.stream(now, out);
            return Ok(());
        }
        if peer.outdated(response.round, probe_timeout, now) {
            return Ok(());
        }
        match rejection {
            LogComparison::LogStart(start) => peer.starts_after(start),
            LogComparison::Agreement(agreement) if peer.back_off(agreement) => {}
            LogComparison::Agreement(_) => return Ok(()),
            LogComparison::NoMatch => {}
        }
        self.each_peer(now, out, |peer, outgoing, out| match rejection {
            _ if peer.id != from => {}
            LogComparison::NoMatch => peer.send_snapshot(outgoing, out),
            LogComparison::LogStart(_) | LogComparison::Agreement(_) => peer.send_empty(outgoing, out),
        });
        Ok(())
    }

    /// Where this log can match the log of a follower that rejected a message.
    fn rejection(&self, response: &AppendResponse) -> LogComparison {
        let hint = EntryId { epoch: response.index_epoch, index: response.index };
        if response.floor {
            let shared = self.log.entry(hint.index) == Some(hint);
            return if shared { LogComparison::LogStart(hint.index) } else { LogComparison::NoMatch };
        }
        let agreement = self.log.agreement(hint.index, hint.epoch);
        agreement.map_or(LogComparison::NoMatch, |entry| LogComparison::Agreement(entry.index))
    }

    /// Sends new entries to all members as far as their windows allow.
    pub(crate) fn stream(&mut self, now: Moment, out: &mut Vec<Action>) {
        self.each_peer(now, out, Progress::stream);
    }

    /// Sends every member something that it answers at once, however slow its disk is.
    pub(crate) fn heartbeat(&mut self, now: Moment, out: &mut Vec<Action>) {
        self.each_peer(now, out, |peer, outgoing, out| {
            peer.stream(outgoing, out);
            peer.send_empty(outgoing, out);
        });
    }

    fn each_peer(
        &mut self,
        now: Moment,
        out: &mut Vec<Action>,
        act: impl Fn(&mut Progress, &SharedFields<'_>, &mut Vec<Action>),
    ) {
        let RoleState::Leader(leader) = &self.state else { return };
        // Followers that hear a leader which does not hear them must be free to vote for another one.
        let asks_for_lease = !leader.has_released_lease() && !self.lost_quorum_contact(leader, now);
        let round = if asks_for_lease { round_at(now) } else { 0 };
        let lease = round_start(round).map(|start| leader.long_leases.lease_of(start, &self.config.timing));
        let window = self.config.max_inflight_batches.max(1);
        let RoleState::Leader(leader) = &mut self.state else { return };
        let (epoch, commit, pause) = (leader.epoch, self.commit, self.config.timing.lease);
        let membership = self.memberships.current().version();
        let outgoing =
            SharedFields { log: &self.log, epoch, membership, commit, round, lease, window, now, pause };
        for peer in &mut leader.peers {
            act(peer, &outgoing, out);
        }
    }

    /// Messages in flight may be lost. For snapshots see [`Core::snapshot_ended`].
    pub(crate) fn disconnected(&mut self, peer: NodeId) {
        if let RoleState::Leader(leader) = &mut self.state
            && let Some(peer) = leader.peers.iter_mut().find(|progress| progress.id == peer)
            && peer.state != ProgressState::Snapshot
        {
            peer.state = ProgressState::Probe;
        }
    }

    /// Goes back to the first batch that was not sent.
    pub(crate) fn unsent(&mut self, peer: NodeId, from: LogIndex) {
        if let RoleState::Leader(leader) = &mut self.state
            && let Some(peer) = leader.peers.iter_mut().find(|progress| progress.id == peer)
            && matches!(peer.state, ProgressState::Stream { .. })
            && peer.matched < from
        {
            peer.next = peer.next.min(from);
        }
    }

    /// The snapshot transfer to this member has ended. The answer to the next probe shows whether it needs another.
    pub(crate) fn snapshot_ended(&mut self, to: NodeId, epoch: Epoch) {
        if let RoleState::Leader(leader) = &mut self.state
            && leader.epoch == epoch
            && let Some(peer) = leader.peers.iter_mut().find(|progress| progress.id == to)
            && peer.state == ProgressState::Snapshot
        {
            peer.state = ProgressState::Probe;
        }
    }
}
