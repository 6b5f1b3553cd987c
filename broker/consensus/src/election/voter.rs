//! Voters: whom a member votes for.
//!
//! A vote is stored before it is sent. It needs an epoch above every earlier vote, a candidate whose log is at least as
//! good, and no lease given to another leader. A forced promotion (Async) needs only the first. The vote of a member
//! that is catching up counts only if every member votes.

use std::time::Duration;

use mainstay_planted::{Fault, planted};
use mainstay_record::NodeId;

use crate::core::{Core, RoleState};
use crate::{Action, Message, Mode, Moment, StepError, VoteRequest, VoteResponse};

impl Core {
    pub(crate) fn vote_request(
        &mut self,
        from: NodeId,
        request: VoteRequest,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        if request.epoch.leader() != Some(from) || from == self.node() {
            return Err(StepError::Malformed { from, what: "it asks for a vote for another node" });
        }
        // The candidate's log may have a change that makes this node a member. The election may need this vote.
        let may_be_member = self.is_member() || request.membership > self.membership().version();
        // A removed node without its log must not help the remaining old members to elect a second leader.
        let may_vote = may_be_member || self.integrity.caught_up;
        if !may_vote || request.membership < self.min_membership_version() {
            return Ok(());
        }
        if !request.pre_vote {
            self.note_epoch(request.epoch);
        }
        let would_vote = self.would_vote(&request, now);
        if would_vote && !request.pre_vote {
            self.cast_vote(&request, now, out);
        }
        if !would_vote {
            self.campaign_soon_if_better(&request, now);
        }
        let counts = self.integrity.caught_up || planted(Fault::VoteAfterLoss);
        let response = VoteResponse {
            epoch: request.epoch,
            pre_vote: request.pre_vote,
            granted: would_vote && counts,
            if_all: would_vote && !counts,
            highest: self.hard.voted_epoch,
            last: self.log.last(),
        };
        out.push(Action::Send { to: from, message: Message::VoteResponse(response) });
        Ok(())
    }

    fn would_vote(&self, request: &VoteRequest, now: Moment) -> bool {
        // This node has voted for this epoch already, but its answer was lost.
        let again = !request.pre_vote && request.epoch == self.hard.voted_epoch;
        if request.epoch <= self.hard.voted_epoch && !again {
            return false;
        }
        if request.forced && self.membership().mode() == Mode::Async {
            return true;
        }
        (request.last >= self.log.last() || planted(Fault::VoteForStaleLog))
            && !self.follower_lease.blocks(request.released, now)
            && !self.remains_in_charge(request, now)
    }

    /// A leader that holds its lease or reaches its members stays in charge, unless it released the lease for this
    /// campaign.
    fn remains_in_charge(&self, request: &VoteRequest, now: Moment) -> bool {
        match &self.state {
            RoleState::Leader(leader) => {
                let released = leader.has_released_lease() && request.released == Some(leader.epoch);
                !released && self.in_charge(now)
            }
            RoleState::Follower | RoleState::Candidate(_) => false,
        }
    }

    pub(crate) fn in_charge(&self, now: Moment) -> bool {
        match &self.state {
            RoleState::Leader(leader) => {
                now < self.lease_end(leader) || !self.lost_quorum_contact(leader, now)
            }
            RoleState::Follower | RoleState::Candidate(_) => false,
        }
    }

    fn cast_vote(&mut self, request: &VoteRequest, now: Moment, out: &mut Vec<Action>) {
        self.raise_voted_epoch(request.epoch, out);
        if self.follower.as_ref().is_some_and(|follower| follower.epoch < request.epoch) {
            self.follower = None;
        }
        self.become_follower(now);
    }

    /// A member that must refuse a candidate because its own log is better campaigns soon itself, if it may.
    fn campaign_soon_if_better(&mut self, request: &VoteRequest, now: Moment) {
        let has_better_log = request.last < self.log.last() && !self.follower_lease.blocks(None, now);
        if has_better_log && matches!(self.state, RoleState::Follower) && self.may_start_election() {
            let soon = self.jitter.within(&(Duration::ZERO..self.config.timing.heartbeat));
            self.election_at = self.election_at.min(now.plus(soon));
        }
    }
}
