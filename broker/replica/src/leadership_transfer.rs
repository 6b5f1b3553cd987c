//! When a leader hands leadership over to a follower: on request, or because its disk hangs or its log is unreadable.
//!
//! On request, the leader first stops proposing and answers everything that is already in the log, so that no client
//! gets an unknown outcome. New proposals wait meanwhile: the next leader takes them, or this one if no successor is
//! found.
//!
//! Heartbeats need no disk, so followers do not notice by themselves that the leader's disk hangs. A leader with a full
//! disk goes on leading while it can write the commands that free space, or while the followers are full as well.

use std::time::{Duration, Instant};

use mainstay_consensus::{Event, MemberKind, MemberView, Mode};
use mainstay_record::{LogIndex, NodeId};
use mainstay_storage::{Log, Space};
use tokio::sync::oneshot;
use tracing::warn;

use super::input::OrderError;
use super::proposals::Proposals;
use super::replica::Replica;

/// How long pending requests may delay a leadership transfer.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// Pause between two attempts, so that leadership does not move in circles when every disk is slow.
const HUNG_DISK_PAUSE: Duration = Duration::from_secs(30);
/// The same for a log that cannot be read. If no replica can read a message, a leader must stay long enough to pass it.
const UNREADABLE_PAUSE: Duration = Duration::from_secs(5);

type OrderReply = oneshot::Sender<Result<(), OrderError>>;

/// The requested leadership transfer, and the pauses between the transfers that a leader starts by itself.
pub(super) struct Handover {
    /// An order that waits for pending requests, and until when.
    requested: Option<(Event, OrderReply, Instant)>,
    /// A disk that is busy for this long counts as hung.
    hung_after: Duration,
    /// The earliest transfer because of a hung or full disk, and because of an unreadable log.
    next_for_disk: Instant,
    next_for_log: Instant,
    /// The last persisted batch, and since when the next one has been waiting for space.
    blocked: Option<(LogIndex, Instant)>,
}

impl Handover {
    /// `election_max` is the longest time that followers wait for a lost leader before they elect a new one.
    pub(super) fn new(election_max: Duration, now: Instant) -> Self {
        let hung_after = 2 * election_max;
        Self { requested: None, hung_after, next_for_disk: now, next_for_log: now, blocked: None }
    }

    pub(super) const fn is_requested(&self) -> bool {
        self.requested.is_some()
    }

    fn request(&mut self, event: Event, reply: OrderReply, now: Instant) {
        self.requested = Some((event, reply, now + MAX_DELAY));
    }

    /// The requested transfer, once no request waits for an outcome, or after [`MAX_DELAY`].
    fn take_due(&mut self, proposals: &Proposals, now: Instant) -> Option<(Event, OrderReply)> {
        let due = self.requested.take_if(|(.., until)| now >= *until || proposals.nothing_pending());
        due.map(|(event, reply, _)| (event, reply))
    }

    /// For how long the disk has been busy, if that is a reason for a transfer now.
    fn disk_hangs(&self, log: &Log, now: Instant) -> Option<Duration> {
        if now < self.next_for_disk { None } else { log.metrics_at(now).hung_for(self.hung_after) }
    }

    /// `stuck_at` is the last persisted batch if the next one waits for space.
    fn disk_stays_full(&mut self, stuck_at: Option<LogIndex>, now: Instant) -> bool {
        let unchanged = self.blocked.filter(|(persisted, _)| Some(*persisted) == stuck_at);
        self.blocked = unchanged.or(stuck_at.map(|persisted| (persisted, now)));
        self.blocked.is_some_and(|(_, since)| now >= self.next_for_disk.max(since + self.hung_after))
    }

    fn pause_for_disk(&mut self, now: Instant) {
        self.next_for_disk = now + HUNG_DISK_PAUSE;
    }

    /// Whether an unreadable log may cause a transfer now. If so, the next pause begins.
    fn begin_for_log(&mut self, now: Instant) -> bool {
        let is_due = now >= self.next_for_log;
        if is_due {
            self.next_for_log = now + UNREADABLE_PAUSE;
        }
        is_due
    }
}

impl Replica {
    pub(super) fn step_down(&mut self, event: Event, reply: OrderReply, now: Instant) {
        if self.consensus.leads() && !self.is_fenced() && !self.handover.is_requested() {
            self.handover.request(event, reply, now);
        } else {
            // The core answers a second order.
            let _ = reply.send(self.order(event, now));
        }
    }

    pub(super) fn step_down_when_idle(&mut self, now: Instant) {
        if let Some((event, reply)) = self.handover.take_due(&self.proposals, now) {
            let _ = reply.send(self.order(event, now));
        }
    }

    pub(super) fn step_down_if_disk_hangs(&mut self, now: Instant) {
        let leads = self.consensus().next_entry().is_some() && self.view().membership.members().len() > 1;
        if leads && let Some(busy) = self.handover.disk_hangs(&self.log, now) {
            warn!(group = %self.identity.group, busy_ms = busy.as_millis(), "disk hangs: transferring leadership");
            self.handover.pause_for_disk(now);
            self.process_event(Event::StepDown { to: None }, now);
        }
    }

    /// A leader that cannot write has no way to free space. As a follower, it applies the deletions of another leader.
    pub(super) fn step_down_if_disk_stays_full(&mut self, now: Instant) {
        let is_stuck = self.space.own() == Space::Exhausted && self.unpersisted() > 0;
        if self.handover.disk_stays_full(is_stuck.then_some(self.progress.at().persisted), now)
            && let Some(to) = self.follower_with_space()
        {
            warn!(group = %self.identity.group, to = self.name_of(to), "disk stays full: transferring leadership");
            self.handover.pause_for_disk(now);
            self.process_event(Event::StepDown { to: Some(to) }, now);
        }
    }

    /// A connected voter that has more of the log on its disk, and space for the commands that free some.
    fn follower_with_space(&self) -> Option<NodeId> {
        let is_fit = |member: &&MemberView| {
            let is_ahead = member.caught_up && member.matched > self.progress.at().persisted;
            is_ahead && self.has_space(member.id) && self.is_connected_voter(member)
        };
        self.view().members.iter().filter(is_fit).max_by_key(|member| member.matched).map(|member| member.id)
    }

    fn is_connected_voter(&self, member: &MemberView) -> bool {
        member.kind == MemberKind::Voter && self.host.peers.is_connected(member.id)
    }

    /// Called when part of this replica's log cannot be read. Another replica may still have it.
    pub(super) fn step_down_if_unreadable(&mut self, now: Instant) {
        if self.consensus().next_entry().is_some() && self.handover.begin_for_log(now) {
            warn!(group = %self.identity.group, "log cannot be read: transferring leadership");
            self.process_event(Event::StepDown { to: None }, now);
        }
    }

    /// Whether only a failover can replace this leader, and another voter is fit to lead. In mode Async, a leadership
    /// transfer needs the vote of every member, including one that waits for this leader's snapshot.
    pub(super) fn must_restart_to_step_down(&self) -> bool {
        let view = self.consensus().view(self.host.clock.now());
        let is_fit = |member: &MemberView| {
            let has_log = member.caught_up && Some(member.matched) >= self.snapshots.newest_index();
            member.id != self.identity.node && has_log && self.is_connected_voter(member)
        };
        view.membership.mode() == Mode::Async
            && view.transfer_target.is_none()
            && view.members.iter().any(is_fit)
    }
}
