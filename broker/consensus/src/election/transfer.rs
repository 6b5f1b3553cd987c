//! Planned leadership transfer: the leader stops accepting proposals, waits until the successor has the whole log,
//! releases its lease and tells the successor to campaign at once. Each step has a time limit.
//!
//! Once a leader has told a successor to campaign, it never serves in that epoch again, because the successor does not
//! wait for the end of its lease. If the successor does not take over, the old leader campaigns for a new epoch.

use mainstay_record::{LogIndex, NodeId};

use crate::core::{Core, RoleState};
use crate::replication::progress::Progress;
use crate::{Action, Message, Moment, StepError, TimeoutNow};

#[derive(Debug, Clone, Copy)]
pub(crate) struct LeadershipTransfer {
    pub(crate) to: NodeId,
    pub(crate) stage: Stage,
    pub(crate) until: Moment,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The successor still lacks batches. The transfer is cancelled if that takes too long.
    CatchingUp,
    /// The leader has released its lease and told the successor to campaign.
    Released,
}

impl Core {
    pub(crate) fn transfer_target(&self) -> Option<NodeId> {
        match &self.state {
            RoleState::Leader(leader) => leader.transfer.map(|transfer| transfer.to),
            RoleState::Follower | RoleState::Candidate(_) => None,
        }
    }

    pub(crate) fn step_down(
        &mut self,
        to: Option<NodeId>,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let RoleState::Leader(leader) = &self.state else {
            return Err(StepError::NotLeader { leader: self.leader() });
        };
        if let Some(transfer) = leader.transfer {
            let same = to.is_none_or(|to| to == transfer.to);
            return if same { Ok(()) } else { Err(StepError::TransferInProgress { to: transfer.to }) };
        }
        let to = self.successor(to, now)?;
        let until = now.plus(self.config.timing.election.end);
        if let RoleState::Leader(leader) = &mut self.state {
            leader.transfer = Some(LeadershipTransfer { to, stage: Stage::CatchingUp, until });
        }
        self.advance_transfer(now, out);
        Ok(())
    }

    /// The requested successor, or the most advanced member. It must have been heard recently and be able to win the
    /// election.
    fn successor(&self, to: Option<NodeId>, now: Moment) -> Result<NodeId, StepError> {
        let RoleState::Leader(leader) = &self.state else {
            return Err(StepError::NotLeader { leader: self.leader() });
        };
        let recent = |heard: Moment| now < heard.plus(self.config.timing.lease);
        let remains_member = |peer: &&Progress| self.membership().voter_set().contains(peer.id);
        let mut heard =
            leader.peers.iter().filter(remains_member).filter(|peer| peer.heard_at.is_some_and(recent));
        let best = match to {
            Some(to) => heard.find(|peer| peer.id == to),
            None => heard.filter(|peer| peer.integrity.caught_up).max_by_key(|peer| peer.matched),
        };
        let Some(best) = best else {
            return Err(to.map_or(StepError::NoSuccessorAtAll, StepError::NoSuccessor));
        };
        if !best.integrity.caught_up {
            return Err(StepError::SuccessorCatchingUp(best.id));
        }
        let can_vote = |node| match leader.peer(node) {
            _ if node == self.node() => self.integrity.caught_up,
            Some(peer) => peer.integrity.caught_up && peer.heard_at.is_some_and(recent),
            None => false,
        };
        let membership = self.membership();
        if !membership.voter_sets().all(|voters| voters.count(can_vote) >= membership.votes_to_win(voters)) {
            return Err(StepError::TooFewForTransfer);
        }
        Ok(best.id)
    }

    /// Tells the successor to campaign as soon as it has the whole log and all of it is committed.
    ///
    /// A leader that cannot persist its log may never commit it. It hands over at the time limit, since the successor
    /// may find a write quorum without it. So does a leader whose commits need a member that has lost its log: only the
    /// successor may be able to read what that member lacks.
    pub(crate) fn advance_transfer(&mut self, now: Moment, out: &mut Vec<Action>) {
        let last: LogIndex = self.log.last().index;
        let until = now.plus(self.config.timing.election.start);
        let may_never_commit = self.transfer_target().is_some()
            && (self.log.persisted() < last || self.needs_recovering_member());
        let RoleState::Leader(leader) = &mut self.state else { return };
        let epoch = leader.epoch;
        let Some(transfer) = &mut leader.transfer else { return };
        let caught_up = leader.peers.iter().any(|peer| peer.id == transfer.to && peer.matched == last);
        let is_stuck = now >= transfer.until && may_never_commit;
        if transfer.stage == Stage::CatchingUp && caught_up && (self.commit == last || is_stuck) {
            transfer.stage = Stage::Released;
            transfer.until = until;
            out.push(Action::Send { to: transfer.to, message: Message::TimeoutNow(TimeoutNow { epoch }) });
        }
    }

    fn needs_recovering_member(&self) -> bool {
        let RoleState::Leader(leader) = &self.state else { return false };
        let has_log = |node| leader.peer(node).is_none_or(|peer| peer.integrity.caught_up);
        let membership = self.membership();
        membership.voter_sets().any(|voters| voters.count(has_log) < membership.copies_to_commit(voters))
    }

    /// Ends a transfer that took too long. Returns whether this node still leads.
    pub(crate) fn transfer_tick(&mut self, now: Moment, out: &mut Vec<Action>) -> bool {
        self.advance_transfer(now, out);
        let RoleState::Leader(leader) = &mut self.state else { return false };
        let epoch = leader.epoch;
        match leader.transfer {
            Some(transfer) if now >= transfer.until => match transfer.stage {
                Stage::CatchingUp => {
                    leader.transfer = None;
                    true
                }
                Stage::Released if !self.is_member() => {
                    self.become_follower(now);
                    false
                }
                Stage::Released => {
                    self.start_election(Some(epoch), now, out);
                    false
                }
            },
            _ => true,
        }
    }

    /// The leader transfers its leadership to this node.
    pub(crate) fn timeout_now(
        &mut self,
        from: NodeId,
        order: TimeoutNow,
        now: Moment,
        out: &mut Vec<Action>,
    ) {
        let follows = self.follower.as_ref().is_some_and(|follower| follower.epoch == order.epoch);
        let from_leader = order.epoch.leader() == Some(from) && order.epoch == self.hard.voted_epoch;
        let can_lead = self.is_member() && self.integrity.caught_up;
        if follows && from_leader && can_lead && matches!(self.state, RoleState::Follower) {
            self.start_transfer_election(order.epoch, now, out);
        }
    }
}
