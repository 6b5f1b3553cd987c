//! The operator. While faults happen, its orders are unneeded and late; afterwards it behaves sensibly. It never grants
//! its lease to two leaders at once, and never forces a promotion while another leader may hold its lease.

use std::time::Duration;

use mainstay_consensus::{ElectionRole, Mode, Problem, View};
use mainstay_record::Epoch;

use crate::changes::MembershipRecord;
use crate::plan::{MILLI, SECOND};
use crate::world::{SimEvent, World};

const LEASE: u64 = SECOND;
/// How long the operator waits until a lease that it granted has ended, counted from the status on which the lease was
/// based. Its own clock and the leader's may each be off by 5%.
const WAIT: u64 = LEASE * 112 / 100;

#[derive(Default)]
pub(crate) struct Operator {
    /// The highest epoch number it has recorded.
    pub(crate) epoch: u64,
    /// The leader that has the operator's lease, and the true time until which the operator must respect that.
    leaseholder: Option<(Epoch, u64)>,
    leaderless_since: Option<u64>,
    pub(crate) record: MembershipRecord,
}

impl Operator {
    /// Whether no leader can still hold the operator's lease.
    pub(crate) fn may_force(&self, now: u64) -> bool {
        self.leaseholder.is_none_or(|(_, until)| now > until)
    }
}

impl World {
    pub(crate) fn operate(&mut self) {
        self.allow_promotions_again();
        match self.replication_mode() {
            // The others may not know yet that the mode was changed to Raft.
            Mode::Raft if self.plan.changes_mode => self.ensure_leader(false),
            Mode::Raft => {}
            Mode::Sync { .. } => self.ensure_leader(false),
            Mode::Async => {
                self.grant_operator_lease();
                let forced = self.nodes.len() > 1 && !self.rng.chance(300);
                self.ensure_leader(forced);
            }
        }
        let gap = if self.calm { 200 * MILLI } else { self.rng.between(1, 2 * self.plan.operator_gap) };
        self.after(gap, SimEvent::Operate);
    }

    /// The mode of the most advanced node.
    pub(crate) fn replication_mode(&self) -> Mode {
        let views = self.views();
        let best = views.iter().filter(|_| self.plan.changes_mode).max_by_key(|(_, view)| view.last);
        best.map_or(self.plan.membership.mode(), |(_, view)| view.membership.mode())
    }

    fn views(&self) -> Vec<(usize, View)> {
        let view = |(at, node): (usize, &crate::node::Node)| {
            node.core.as_ref().map(|core| (at, core.view(node.local(self.now))))
        };
        self.nodes.iter().enumerate().filter_map(view).collect()
    }

    /// Grants the lease to the newest leader, one leader at a time.
    fn grant_operator_lease(&mut self) {
        let views = self.views();
        let leaders = views.iter().filter(|(_, view)| view.role == ElectionRole::Leader);
        let Some((at, view)) = leaders.max_by_key(|(_, view)| view.epoch) else { return };
        let free =
            self.operator.leaseholder.is_none_or(|(epoch, until)| epoch == view.epoch || self.now > until);
        if !free || (!self.calm && self.rng.chance(self.plan.reluctance)) {
            return;
        }
        self.operator.leaseholder = Some((view.epoch, self.now + WAIT));
        let node = &self.nodes[*at];
        let until = node.local(self.now).plus(Duration::from_micros(LEASE));
        let lease = SimEvent::Lease {
            node: *at,
            incarnation: node.incarnation,
            epoch: view.epoch,
            until,
            sent: self.now,
        };
        let delay = if self.calm { MILLI } else { self.rng.between(1, self.plan.order_delay) };
        self.after(delay, lease);
    }

    fn ensure_leader(&mut self, forced: bool) {
        let views = self.views();
        let led = views.iter().any(|(_, view)| view.role == ElectionRole::Leader && view.quorum_reachable);
        if led && (self.calm || !self.rng.chance(self.plan.restlessness)) {
            self.operator.leaderless_since = None;
            return;
        }
        let since = *self.operator.leaderless_since.get_or_insert(self.now);
        if self.calm && self.now < since + SECOND {
            return;
        }
        if forced && !self.operator.may_force(self.now) {
            return;
        }
        self.operator.leaderless_since = None;
        let newest = self.newest_membership();
        let sensible = |(at, view): &&(usize, View)| {
            let id = self.nodes[*at].id;
            // In the calm phase every node is reachable and none leads, so no newer membership can be in effect.
            let allowed = !forced || self.calm || !self.operator.record.not_promotable.contains(&id);
            let has_disk = !self.nodes[*at].declared_lost;
            allowed && has_disk && view.problem != Some(Problem::NotMember)
        };
        let rank = |(at, view): &&(usize, View)| {
            (view.last, newest.as_ref().is_some_and(|newest| newest.contains(self.nodes[*at].id)))
        };
        let best = views.iter().filter(sensible).max_by_key(rank).map(|(at, _)| *at);
        let Some(best) = best else { return };
        let node = if self.calm || self.rng.chance(700) { best } else { self.rng.index(self.nodes.len()) };
        if forced && !self.calm && self.operator.record.not_promotable.contains(&self.nodes[node].id) {
            return;
        }
        let highest = views.iter().map(|(_, view)| view.highest.number).max().unwrap_or(0);
        let known = self.operator.epoch.max(highest);
        // Sometimes two candidates get the same number.
        let fresh = self.calm || self.operator.epoch == 0 || self.rng.chance(800);
        let epoch = if fresh { known + 1 } else { self.operator.epoch };
        self.operator.epoch = self.operator.epoch.max(epoch);
        self.checks.loses_commits |= forced;
        let copies = if !self.calm && self.rng.chance(200) { 2 } else { 1 };
        for _ in 0..copies {
            let delay = if self.calm { MILLI } else { self.rng.between(1, self.plan.order_delay) };
            let valid = if self.calm { 3 * SECOND } else { self.rng.between(100 * MILLI, 3 * SECOND) };
            if forced {
                self.operator.record.expect_promotion(self.now + delay + valid);
            }
            self.after(delay, SimEvent::Order { node, forced, epoch, valid });
        }
    }
}
