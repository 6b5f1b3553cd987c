//! Orders of the operator: campaign, lead by force, and (Async only) hold the operator's lease.

use mainstay_planted::{Fault, planted};
use mainstay_record::Epoch;

use crate::core::{Core, RoleState};
use crate::{Action, Mode, Moment, Order, StepError};

impl Core {
    pub(crate) fn order(
        &mut self,
        order: Order,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let (number, expires) = match order {
            Order::Campaign { epoch, expires } | Order::Promote { epoch, expires } => (epoch, expires),
        };
        let epoch = Epoch::new(number, self.node());
        if matches!(&self.state, RoleState::Candidate(campaign) if campaign.epoch == epoch) {
            return Ok(());
        }
        if !self.may_be_elected() {
            return Err(StepError::NotMember { version: self.membership().version() });
        }
        if number <= self.hard.voted_epoch.number {
            return Err(StepError::StaleOrder { ordered: number, voted_epoch: self.hard.voted_epoch });
        }
        if expires <= now {
            return Err(StepError::ExpiredOrder { ordered: number, expires });
        }
        if self.in_charge(now) {
            return Err(StepError::AlreadyLeads { epoch: self.epoch() });
        }
        // While the mode changes, another leader may commit entries that this node lacks. Only mode Async allows their
        // loss, so a forced promotion is refused until the change is complete.
        let may_be_forced = self.membership().mode() == Mode::Async
            || planted(Fault::PromoteDuringChange) && self.membership().can_lose_commits();
        if matches!(order, Order::Promote { .. }) && !may_be_forced {
            return Err(StepError::NotAsync);
        }
        self.problem = None;
        let released = match &self.state {
            RoleState::Leader(leader) => Some(leader.epoch),
            RoleState::Follower | RoleState::Candidate(_) => None,
        };
        match order {
            Order::Campaign { .. } => self.start_ordered_election(epoch, expires, released, now, out),
            Order::Promote { .. } => self.start_forced_promotion(epoch, expires, now, out),
        }
        Ok(())
    }

    pub(crate) fn operator_lease(&mut self, epoch: Epoch, until: Moment) -> Result<(), StepError> {
        if !self.accepts_operator_lease() {
            return Err(StepError::NotAsync);
        }
        let known_leader = self.leader();
        let RoleState::Leader(leader) = &mut self.state else {
            return Err(StepError::NotLeader { leader: known_leader });
        };
        if leader.epoch != epoch {
            return Err(StepError::WrongEpoch { offered: epoch, led: leader.epoch });
        }
        leader.operator_lease = leader.operator_lease.max(until);
        Ok(())
    }
}
