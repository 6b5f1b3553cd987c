//! The operator. It gives any orders, with old and new numbers, and grants its lease to leaders.
//!
//! A late or repeated order is one with an old number. Unless a fault is planted, the operator never grants its lease
//! to two leaders at once, and never orders a promotion while another leader holds the lease.

use std::time::Duration;

use mainstay_consensus::{Event, Membership, Mode, Moment, Order};
use mainstay_record::Epoch;

use crate::checks::Checked;
use crate::scope::Fault;
use crate::world::World;

/// Microseconds.
const LEASE: u64 = 900_000;
/// How long the operator respects a lease that it granted. Its own clock and the leader's may each be off by 5%.
const LEASE_RESPECTED: u64 = LEASE * 112 / 100;
const VALID: Duration = Duration::from_millis(2700);

/// A lease on its way to the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct OperatorLease {
    pub(crate) to: usize,
    pub(crate) epoch: Epoch,
    pub(crate) until: Moment,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Operator {
    /// The highest epoch number it has recorded.
    pub(crate) number: u64,
    /// The leader that has the operator's lease, and the true time until which the operator must respect that.
    pub(crate) leaseholder: Option<(Epoch, u64)>,
    pub(crate) leases: Vec<OperatorLease>,
}

impl World {
    /// A number above every epoch that the operator can read.
    pub(crate) fn fresh_number(&self) -> u64 {
        let voted = self.nodes.iter().map(|node| node.hard.voted_epoch.number).max().unwrap_or(0);
        voted.max(self.operator.number) + 1
    }

    fn leaseholder(&self) -> Option<Epoch> {
        let breaks = self.scope.has(Fault::TwoLeaseholders);
        self.operator.leaseholder.filter(|(_, until)| !breaks && self.now <= *until).map(|(epoch, _)| epoch)
    }

    pub(crate) fn may_promote(&self, at: usize) -> bool {
        let leaseholder = self.leaseholder();
        let may_be_async = self.nodes[at].memberships(&self.scope.membership).0.can_lose_commits();
        may_be_async && (leaseholder.is_none() || leaseholder == self.nodes[at].leads)
    }

    pub(crate) fn may_grant_lease(&self, at: usize) -> bool {
        let Some(epoch) = self.nodes[at].leads else { return false };
        self.mode(at) == Mode::Async && self.leaseholder().is_none_or(|holder| holder == epoch)
    }

    pub(crate) fn order(&mut self, at: usize, promote: bool, number: u64) -> Checked {
        self.operator.number = self.operator.number.max(number);
        let expires = self.nodes[at].local(self.now).plus(VALID);
        let order = match promote {
            true => Order::Promote { epoch: number, expires },
            false => Order::Campaign { epoch: number, expires },
        };
        self.step(at, Event::Order(order))?;
        if promote && !self.refused {
            self.history().forced = true;
        }
        Ok(())
    }

    /// The forced membership of the scope, if this node is a survivor that has not stored it yet.
    pub(crate) fn missing_forced_membership(&self, at: usize) -> Option<&Membership> {
        let node = &self.nodes[at];
        self.scope
            .forced
            .as_ref()
            .filter(|forced| forced.contains(node.id) && node.forced_membership.is_none())
    }

    pub(crate) fn force_membership(&mut self, at: usize) -> Checked {
        let Some(membership) = self.missing_forced_membership(at).cloned() else { return Ok(()) };
        self.step(at, Event::ForceMembership { membership })
    }

    /// Grants the operator's lease to the leader.
    pub(crate) fn grant_lease(&mut self, at: usize) {
        let Some(epoch) = self.nodes[at].leads else { return };
        let until = self.nodes[at].local(self.now).plus(Duration::from_micros(LEASE));
        self.operator.leaseholder = Some((epoch, self.now + LEASE_RESPECTED));
        self.operator.leases.retain(|lease| lease.epoch != epoch || lease.until != until);
        self.operator.leases.push(OperatorLease { to: at, epoch, until });
    }

    /// The lease arrives.
    pub(crate) fn deliver_lease(&mut self, which: usize) -> Checked {
        let lease = self.operator.leases.remove(which);
        let arrives = self.nodes[lease.to].local(self.now);
        let late = self.scope.has(Fault::LeaseFromArrival);
        let until = if late { arrives.plus(Duration::from_micros(LEASE)) } else { lease.until };
        self.step(lease.to, Event::OperatorLease { epoch: lease.epoch, until })
    }
}
