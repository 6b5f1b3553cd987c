//! Forced membership: the way out when a group has lost its write quorum for good.
//!
//! This is safe only if every voter is needed to commit a batch. Then each survivor has everything that was committed,
//! and the members left out can commit nothing without a survivor. A survivor that knows the forced membership refuses
//! every leader and candidate with an older one.
//!
//! A survivor that does not know it yet may still follow such a leader, and end up with a log that looks newer. So
//! nothing is committed until all members of the forced membership have it. The leader then replicates the same
//! membership unforced, which needs only the usual quorums.
//!
//! The operator must have recorded the membership by compare-and-swap before, so that each version exists only once.

use mainstay_record::LogIndex;

use super::voters::Voters;
use crate::core::{Core, RoleState};
use crate::{Action, Membership, Moment, StepError};

impl Core {
    pub(crate) fn force_membership(
        &mut self,
        membership: Membership,
        now: Moment,
        out: &mut Vec<Action>,
    ) -> Result<(), StepError> {
        let membership = membership.into_forced();
        if self.memberships.forced() == Some(&membership) {
            return Ok(());
        }
        self.check_forced(&membership)?;
        out.push(Action::StoreForcedMembership(membership.clone()));
        let former = self.membership().members().to_vec();
        self.memberships.set_forced(membership.clone());
        if matches!(self.state, RoleState::Leader(_)) {
            self.propose_membership(membership, out);
            self.refresh_peers(&former, now);
            return Ok(());
        }
        self.follower = None;
        self.become_follower(now);
        if self.membership().members() == [self.node()] {
            self.election_at = now;
        }
        Ok(())
    }

    fn check_forced(&self, membership: &Membership) -> Result<(), StepError> {
        let (current, version) = (self.membership(), membership.version());
        if version <= current.version() {
            return Err(StepError::StaleMembership { offered: version, known: current.version() });
        }
        if !current.voter_set().same_kind(membership.voter_set()) {
            return Err(StepError::ModeFixed);
        }
        if !membership.contains(self.node()) {
            return Err(StepError::NotMember { version });
        }
        if let Some(to) = self.transfer_target() {
            return Err(StepError::TransferInProgress { to });
        }
        if !self.integrity.caught_up {
            return Err(StepError::ForcedWhileCatchingUp);
        }
        if !current.contains(self.node()) {
            // A learner may lack entries that the members have committed without it.
            return Err(StepError::NotMember { version: current.version() });
        }
        let needs_all = |voters: &Voters| current.copies_to_commit(voters) == voters.members().len();
        if membership.is_joint() || !current.voter_sets().all(needs_all) {
            return Err(StepError::ForcedUnsafe);
        }
        Ok(())
    }

    /// Stores a forced membership that arrived with the log or with a snapshot, as if the operator had sent it.
    pub(crate) fn store_replicated_forced(&mut self, membership: &Membership, out: &mut Vec<Action>) {
        let known = self.memberships.forced().map_or(0, Membership::version);
        if membership.is_forced() && membership.version() > known {
            out.push(Action::StoreForcedMembership(membership.clone()));
            self.memberships.set_forced(membership.clone());
        }
    }

    /// The oldest membership version that a leader or candidate may have. Every legitimate leader knows what the
    /// operator forced here and what is committed here. In Async the committed membership does not count, since a
    /// forced promotion may have overridden it.
    pub(crate) fn min_membership_version(&self) -> u64 {
        let forced = self.memberships.forced().map_or(0, Membership::version);
        if self.membership().can_lose_commits() {
            return forced;
        }
        // A membership that has outlived its batch, after a reset or a power failure, may never have been committed.
        let committed = self.memberships.at(self.commit).filter(|(at, _)| *at > LogIndex::ZERO);
        forced.max(committed.map_or(0, |(_, membership)| membership.version()))
    }
}
