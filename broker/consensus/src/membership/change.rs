//! Changing the voters of a group or its write quorum, on the leader.
//!
//! New members first catch up as learners, which count in no quorum. Then the leader replicates a joint membership,
//! under which every quorum needs the old voters and the new ones; once that is committed, it replicates the new voters
//! alone. Each membership takes effect as soon as it is appended. So two leaders can never rely on quorums that do not
//! overlap, whichever steps each of them knows.
//!
//! A new leader that finds a joint membership in its log finishes the change. A request whose joint membership is not
//! in the log yet is lost with its leader.
//!
//! The mode changes in the same way. A group with several voters keeps them meanwhile. Between Sync and Raft, the joint
//! quorums are enough. Async needs more, because a member that does not know of the change may be promoted by force:
//! - No promotion is possible under the joint membership, and the leader serves only with the leases of all members.
//! - A change to Async ends when the joint membership is committed. So a member that can be promoted has everything that
//!   was committed before.
//! - A change from Async ends when all old voters have the joint membership, so that none can be promoted. If one of
//!   them is silent, the leader reverts the change.

use bytes::Bytes;
use mainstay_planted::{Fault, planted};
use mainstay_record::{BatchKind, LogIndex, NodeId};

use super::voters::Voters;
use crate::core::{Core, RoleState};
use crate::replication::leader::LeaderState;
use crate::replication::progress::Progress;
use crate::{Action, Membership, Mode, Moment, StepError};

/// For how many maximum election timeouts the leader keeps telling a removed member that it was removed.
const REMOVAL_NOTICE: u32 = 10;

impl Core {
    pub(crate) fn change_membership(
        &mut self,
        mode: Mode,
        members: Vec<NodeId>,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let leader = self.leader_open_for_changes()?;
        let requested = Voters::new(mode, members).map_err(StepError::BadChange)?;
        let current = self.membership();
        let changes_mode = current.voters().len() > 1 && !current.voter_set().same_kind(&requested);
        if changes_mode && current.voters() != requested.members() {
            return Err(StepError::ModeFixed);
        }
        let newest = leader.next_membership.as_ref().filter(|next| next.is_joint()).unwrap_or(current);
        if *newest.voter_set() == requested {
            return if newest.is_joint() { Ok(()) } else { self.abandon_change(now) };
        }
        if self.commit < leader.first {
            return Err(StepError::NotReady);
        }
        self.ensure_no_change_in_progress()?;
        let can_commit = |node: NodeId| match leader.peer(node).filter(|_| current.contains(node)) {
            Some(peer) => self.is_recent(peer, now),
            // The change waits for learners anyway.
            None => true,
        };
        if requested.count(can_commit) < requested.write_quorum() {
            return Err(StepError::WouldLeaveNoQuorum);
        }
        let lags = |node: &&NodeId| !leader.peer(**node).is_none_or(|peer| self.keeps_up(peer, now));
        if let Some(node) = requested.members().iter().find(lags).filter(|_| changes_mode) {
            return Err(StepError::ModeNeedsAll(*node));
        }
        if let RoleState::Leader(leader) = &mut self.state {
            leader.change = Some(requested);
        }
        self.refresh_peers(&[], now);
        self.heartbeat(now, out);
        self.advance_change(now, out);
        Ok(())
    }

    fn leader_open_for_changes(&self) -> Result<&LeaderState, StepError> {
        let RoleState::Leader(leader) = &self.state else {
            return Err(StepError::NotLeader { leader: self.leader() });
        };
        match &leader.transfer {
            Some(transfer) => Err(StepError::TransferInProgress { to: transfer.to }),
            None => Ok(leader),
        }
    }

    /// Fails unless the current membership is committed, and neither joint nor forced.
    fn ensure_no_change_in_progress(&self) -> Result<(), StepError> {
        let version = self.membership().version();
        let is_proposed =
            matches!(&self.state, RoleState::Leader(leader) if leader.next_membership.is_some());
        let is_transitional = self.membership().is_joint() || self.membership().is_forced();
        if is_proposed || is_transitional || !self.membership_committed() {
            return Err(StepError::ChangeInProgress { version });
        }
        Ok(())
    }

    pub(crate) fn is_changing(&self, now: Moment) -> bool {
        let RoleState::Leader(leader) = &self.state else { return self.membership().is_joint() };
        // A leader that does not serve may never commit it, and then needs a forced membership.
        let is_uncommitted = (self.serving(now) || self.renewing_lease(now))
            && (leader.next_membership.is_some() || !self.membership_committed());
        leader.change.is_some() || self.membership().is_joint() || is_uncommitted
    }

    fn membership_committed(&self) -> bool {
        self.memberships.in_log_at().is_some_and(|at| at <= self.commit)
    }

    pub(crate) fn abandon_change(&mut self, now: Moment) -> Result<(), StepError> {
        self.leader_open_for_changes()?;
        if self.membership().is_joint() {
            return Err(StepError::ChangeInProgress { version: self.membership().version() });
        }
        if let RoleState::Leader(leader) = &mut self.state {
            if leader.next_membership.as_ref().is_some_and(Membership::is_joint) {
                let version = self.memberships.current().version();
                return Err(StepError::ChangeInProgress { version });
            }
            leader.change = None;
        }
        self.refresh_peers(&[], now);
        Ok(())
    }

    /// Takes the next step of the change as soon as that is possible.
    pub(crate) fn advance_change(&mut self, now: Moment, out: &mut Vec<Action>) {
        let RoleState::Leader(leader) = &self.state else { return };
        if leader.transfer.is_some() || leader.next_membership.is_some() || self.commit < leader.first {
            return;
        }
        let current = self.membership();
        let next = if current.leaves_async() {
            self.end_of_async(leader, now)
        } else if current.is_joint() || current.is_forced() {
            self.membership_committed().then(|| current.finalized())
        } else {
            let is_ready = |requested: &&Voters| {
                self.ensure_no_change_in_progress().is_ok() && self.learners_caught_up(leader, requested, now)
            };
            leader.change.as_ref().filter(is_ready).map(|requested| current.joint(requested.clone()))
        };
        if let Some(next) = next {
            self.propose_membership(next, out);
        } else if !current.contains(self.node()) && self.membership_committed() {
            // This leader has removed itself and finished the change. Without a successor it tries again at the next
            // heartbeat.
            let _ = self.step_down(None, now, out);
        }
    }

    /// The membership after a change from Async to another mode: the new one once all old voters know of the change, or
    /// the old one if one of them is silent.
    fn end_of_async(&self, leader: &LeaderState, now: Moment) -> Option<Membership> {
        let membership = self.membership();
        let changed_at = self.memberships.in_log_at()?;
        // A voter with a batch of this epoch has dropped what an earlier leader may have decided about the change.
        let needed = changed_at.max(leader.first);
        let old = membership.replaces()?;
        let mut others = old.members().iter().filter_map(|node| leader.peer(*node));
        let all_know = others.clone().all(|peer| peer.matched >= needed) || planted(Fault::LeaveAsyncEarly);
        if all_know && self.log.persisted() >= needed {
            return self.membership_committed().then(|| membership.finalized());
        }
        let lease = self.config.timing.lease;
        let is_silent = |peer: &Progress| now >= peer.heard_at.unwrap_or(leader.since).plus(lease);
        others.any(is_silent).then(|| membership.reverted())
    }

    pub(crate) fn propose_membership(&mut self, membership: Membership, out: &mut Vec<Action>) {
        let payload: Bytes = membership.encode();
        if let RoleState::Leader(leader) = &mut self.state {
            leader.change = None;
            leader.next_membership = Some(membership);
            out.push(Action::Seal { kind: BatchKind::Membership, payload });
        }
    }

    /// Whether all new members have caught up, and the requested voters could commit a batch now.
    fn learners_caught_up(&self, leader: &LeaderState, requested: &Voters, now: Moment) -> bool {
        let own = self.node();
        let new = |node: &&NodeId| !self.membership().contains(**node);
        let caught_up = |node: &NodeId| leader.peer(*node).is_some_and(|peer| self.keeps_up(peer, now));
        let all = requested.members().iter().filter(new).all(caught_up);
        let recent = |peer: &Progress| self.is_recent(peer, now);
        let heard = requested.count(|node| node == own || leader.peer(node).is_some_and(recent));
        (all || planted(Fault::LearnerCountsEarly)) && heard >= requested.write_quorum()
    }

    fn is_recent(&self, peer: &Progress, now: Moment) -> bool {
        peer.heard_at.is_some_and(|heard| now < heard.plus(self.config.timing.lease))
    }

    /// Whether the peer was heard recently and has almost the whole log. A peer that needs a snapshot does not, however
    /// short the log is.
    fn keeps_up(&self, peer: &Progress, now: Moment) -> bool {
        let window = self.config.max_inflight_batches.max(1);
        let behind = self.log.last().index.0.saturating_sub(window).max(self.log.base().index.0);
        self.is_recent(peer, now) && peer.integrity.caught_up && peer.matched.0 >= behind
    }

    /// Updates the list of peers after the membership or the requested change has changed. Members in `former` that
    /// were removed stay in it for a while, so that they learn of their removal.
    pub(crate) fn refresh_peers(&mut self, former: &[NodeId], now: Moment) {
        let (own, last) = (self.node(), self.log.last().index);
        let notice_until = now.plus(self.config.timing.election.end.saturating_mul(REMOVAL_NOTICE));
        let members = self.memberships.current().members();
        let RoleState::Leader(leader) = &mut self.state else { return };
        let learners = leader.change.as_ref().map_or(&[][..], Voters::members);
        let is_peer = |node: NodeId| members.contains(&node) || learners.contains(&node);
        leader
            .peers
            .retain(|peer| is_peer(peer.id) || former.contains(&peer.id) || peer.leaves_at != Moment::NEVER);
        for peer in &mut leader.peers {
            let until = if is_peer(peer.id) { Moment::NEVER } else { notice_until };
            peer.leaves_at = if is_peer(peer.id) { until } else { peer.leaves_at.min(until) };
        }
        for node in members.iter().chain(learners).filter(|node| **node != own) {
            if !leader.peers.iter().any(|peer| peer.id == *node) {
                leader.peers.push(Progress::new(*node, last));
            }
        }
    }

    /// Drops removed members from the list of peers once they know that they were removed, or had enough time to learn
    /// it.
    pub(crate) fn drop_removed_peers(&mut self, now: Moment) {
        let removed_at = self.memberships.in_log_at().unwrap_or(LogIndex(u64::MAX));
        if let RoleState::Leader(leader) = &mut self.state {
            let is_done = |peer: &Progress| {
                peer.leaves_at <= now || (peer.leaves_at != Moment::NEVER && peer.matched >= removed_at)
            };
            leader.peers.retain(|peer| !is_done(peer));
        }
    }
}
