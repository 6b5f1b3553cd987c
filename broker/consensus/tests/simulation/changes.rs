//! Random membership changes, and an operator that forces a membership of the survivors when a disk is lost for good.

use std::collections::BTreeSet;

use mainstay_consensus::{ElectionRole, Event, Membership, Mode, StepError};
use mainstay_record::NodeId;

use crate::plan::{MILLI, SECOND, any_mode};
use crate::world::{SimEvent, World};

/// The operator's record of the members.
#[derive(Debug, Default)]
pub(crate) struct MembershipRecord {
    /// Nodes removed by a requested change, which may be in effect or not. They must not be promoted by force.
    pub(crate) not_promotable: BTreeSet<NodeId>,
    /// The newest requested change, and the newest membership version at that time.
    requested: Option<(Vec<NodeId>, u64)>,
    /// The forced membership.
    forced: Option<Membership>,
    /// An ordered promotion may still succeed until this time.
    promotion_possible_until: u64,
}

impl MembershipRecord {
    pub(crate) fn expect_promotion(&mut self, until: u64) {
        // The clock of the promoted node may be slow.
        self.promotion_possible_until = self.promotion_possible_until.max(until + SECOND);
    }
}

impl World {
    /// The operator requests a change, or abandons one.
    pub(crate) fn change(&mut self) {
        if self.calm {
            return;
        }
        let leads = |world: &Self, at: usize| {
            let node = &world.nodes[at];
            node.core
                .as_ref()
                .is_some_and(|core| core.view(node.local(world.now)).role == ElectionRole::Leader)
        };
        let leaders: Vec<_> =
            (0..self.nodes.len()).filter(|at| leads(self, *at) && self.may_request_change(*at)).collect();
        if !leaders.is_empty() {
            let leader = self.rng.pick(&leaders);
            if self.rng.chance(150) {
                self.step(leader, Event::AbandonChange);
            } else {
                self.request_change(leader);
            }
        }
        let gap = self.rng.between(1, 2 * self.plan.change_gap);
        self.after(gap, SimEvent::Change);
    }

    /// In Async a leader whose membership excludes all others could never be deposed. So the operator asks only the
    /// newest leader for a change, and none while a promotion may still succeed.
    fn may_request_change(&self, leader: usize) -> bool {
        let epoch = self.nodes[leader].leads.unwrap_or_default();
        let newest = self.nodes.iter().all(|node| node.hard.voted_epoch <= epoch);
        let promotion_possible = self.now <= self.operator.record.promotion_possible_until;
        let is_never_async = self.plan.membership.mode() != Mode::Async && !self.plan.changes_mode;
        is_never_async || (newest && !promotion_possible)
    }

    fn request_change(&mut self, leader: usize) {
        let membership = self.nodes[leader].memberships(&self.plan.membership).0;
        if self.plan.changes_mode && membership.is_joint() {
            return;
        }
        if self.plan.changes_mode && self.rng.chance(700) {
            let members = membership.voters().to_vec();
            let mode = any_mode(&mut self.rng, members.len() as u64);
            return self.step(leader, Event::ChangeMembership { mode, members });
        }
        let all: Vec<_> = self.nodes.iter().map(|node| node.id).collect();
        let mut members: Vec<_> = all.iter().copied().filter(|_| self.rng.chance(600)).collect();
        if members.is_empty() {
            members.push(self.rng.pick(&all));
        }
        let mode = match membership.mode() {
            Mode::Sync { .. } => Mode::Sync { min_in_sync: self.rng.between(1, members.len() as u64) as u32 },
            mode => mode,
        };
        let newest = self.newest_membership().map_or(0, |membership| membership.version());
        let record = &mut self.operator.record;
        record.not_promotable.extend(all.into_iter().filter(|node| !members.contains(node)));
        record.requested = Some((members.clone(), newest));
        self.step(leader, Event::ChangeMembership { mode, members });
    }

    /// The newest membership in effect on any running node.
    pub(crate) fn newest_membership(&self) -> Option<Membership> {
        let running = self
            .nodes
            .iter()
            .filter_map(|node| node.core.as_ref().map(|core| core.view(node.local(self.now)).membership));
        running.max_by_key(Membership::version)
    }

    /// Nodes that are members again after the last requested change may be promoted again.
    pub(crate) fn allow_promotions_again(&mut self) {
        let newest = self.newest_membership();
        let record = &mut self.operator.record;
        if let (Some(newest), Some((requested, since))) = (newest, &record.requested)
            && newest.version() > *since
        {
            record
                .not_promotable
                .retain(|node| !(requested.contains(node) && newest.voters().contains(node)));
        }
    }

    /// In a group that needs every copy, the operator believes that one disk is lost for good.
    pub(crate) fn lose_disk(&mut self) {
        let members = self.plan.membership.members().to_vec();
        if self.calm || self.operator.record.forced.is_some() {
            return;
        }
        let lost = self.rng.index(members.len());
        self.crash(lost);
        self.nodes[lost].declared_lost = true;
        let survivors: Vec<_> = members.into_iter().filter(|node| *node != self.nodes[lost].id).collect();
        let min_in_sync = self.rng.between(1, survivors.len() as u64) as u32;
        let forced = Membership::new(2, Mode::Sync { min_in_sync }, survivors).unwrap();
        self.operator.record.forced = Some(forced);
        self.checks.statistics.forced_memberships += 1;
        self.after(MILLI, SimEvent::ForceMembership);
        // Sometimes the node was only disconnected.
        if self.rng.chance(500) {
            let away = self.rng.between(MILLI, 4 * SECOND);
            self.after(away, SimEvent::Restart { node: lost });
        }
    }

    /// Sends the forced membership repeatedly, each time to some of its members.
    pub(crate) fn force_membership(&mut self) {
        let Some(membership) = self.operator.record.forced.clone() else { return };
        for at in 0..self.nodes.len() {
            let is_member = membership.contains(self.nodes[at].id);
            if is_member && (self.calm || self.rng.chance(300)) {
                self.step(at, Event::ForceMembership { membership: membership.clone() });
            }
        }
        let gap = if self.calm { SECOND } else { self.rng.between(MILLI, SECOND) };
        self.after(gap, SimEvent::ForceMembership);
    }

    /// The nodes that must have everything in the end.
    pub(crate) fn final_members(&self) -> Vec<usize> {
        let serves = |node: &&crate::node::Node| {
            node.core.as_ref().is_some_and(|core| core.serving(node.local(self.now)))
        };
        let leader = self.nodes.iter().find(serves).expect("a node serves");
        let view = leader.core.as_ref().map(|core| core.view(leader.local(self.now)));
        let membership = view.expect("it runs").membership;
        assert!(!membership.is_joint(), "check change-completes: both quorums are still in force");
        (0..self.nodes.len()).filter(|at| membership.contains(self.nodes[*at].id)).collect()
    }
}

/// Whether the core may refuse a random event with this error.
pub(crate) fn expected(error: &StepError) -> bool {
    !matches!(error, StepError::BadChange(_) | StepError::ModeFixed)
}
