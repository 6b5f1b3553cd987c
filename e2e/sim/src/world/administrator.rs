//! The administrator follows the operations pages after the faults: makes room for divergent tails, and accepts a loss
//! of data. Brokers and operator must not decide these.

use std::path::Path;

use mainstay_consensus::ElectionRole;
use mainstay_record::EntryId;
use mainstay_storage::{DataFolder, FileSystem, MemFileSystem};

use super::{SimEvent, World};
use crate::broker::Broker;
use crate::machine::Machine;
use crate::plan::Kind;
use crate::time::MILLI;

impl World {
    /// A broker never deletes a divergent tail to make room. After the faults, an administrator grows each volume by the
    /// size of its quarantine files and corrupt suffixes, and makes room for a tail that waits for space.
    pub(super) fn grow_volumes_for_quarantine(&mut self) {
        let Some(capacity) = self.plan.disk_capacity.filter(|_| self.now >= self.plan.chaos) else { return };
        // The leader may not serve yet, because it needs the replica that waits for space.
        let leads =
            |broker: &&Broker| self.view(broker).is_some_and(|view| view.role == ElectionRole::Leader);
        let Some(leader) = self.brokers().map(|(_, broker)| broker).find(leads) else { return };
        let diverges = |last: EntryId| {
            last.index.0 > 0
                && self
                    .oracle
                    .history(leader.last())
                    .is_ok_and(|log| log.iter().all(|batch| batch.id() != last))
        };
        let needed = |(node, broker): (usize, &Broker)| {
            let disk = &self.machines[node].disk;
            let kept = broker.quarantined_bytes() + corrupt_suffixes(disk) * capacity;
            let waits = broker.blocked_at().is_some_and(diverges);
            (node, capacity + if waits { disk.used() } else { kept })
        };
        for (node, needed) in self.brokers().map(needed).collect::<Vec<_>>() {
            let machine = &mut self.machines[node];
            machine.grown_to = machine.grown_to.max(needed);
            machine.disk.set_capacity(Some(machine.grown_to));
        }
    }

    /// Whether no leader can be elected, because a volume was lost while too many other replicas were recovering.
    pub(super) fn is_unelectable(&self) -> bool {
        self.machines.iter().any(is_lost) && self.leader().is_none() && self.missing_votes() > 0
    }

    fn missing_votes(&self) -> usize {
        let needed = match self.plan.kind {
            // The operator can promote a single replica.
            Kind::Async => 1,
            _ => self.plan.membership.election_quorum(),
        };
        let voters =
            self.brokers().filter(|(node, broker)| broker.counts() && !is_lost(&self.machines[*node]));
        needed.saturating_sub(voters.count())
    }

    /// Runs `mainstay log repair --accept-data-loss` on the recovering replicas with the longest logs, as many as an
    /// election lacks. Only entries that no remaining replica has may be lost by that.
    pub(super) fn accept_data_loss(&mut self) {
        let remaining = self.brokers().filter(|(node, _)| !is_lost(&self.machines[*node]));
        let mut remaining: Vec<(EntryId, bool, usize)> =
            remaining.map(|(node, broker)| (broker.last(), broker.counts(), node)).collect();
        remaining.sort_unstable_by(|one, other| other.cmp(one));
        let Some((best, ..)) = remaining.first() else { return };
        self.oracle.data_loss_accepted(*best);
        let recovering = remaining.iter().filter(|(_, counts, _)| !counts).take(self.missing_votes());
        for &(last, _, node) in recovering {
            if !self.may_have_lost_entries(node) {
                let what = format!("node {node} is recovering without a fault that explains it");
                return self.oracle.violated("writable-again", what);
            }
            self.kill(node);
            self.oracle.log_accepted(self.machines[node].id);
            let disk = &self.machines[node].disk;
            let folder = DataFolder::open(disk, "/data").unwrap_or_else(|error| panic!("{error}"));
            folder.accept_data_loss(disk, last.index).unwrap_or_else(|error| panic!("{error}"));
            self.after(MILLI, SimEvent::Start { node });
        }
    }

    /// Whether the faults of this run explain why a replica is recovering. The single fault of a trial never does.
    fn may_have_lost_entries(&self, node: usize) -> bool {
        let machine = &self.machines[node];
        // A replica cannot always tell a torn write from damage to entries that it has acknowledged.
        let is_explained = machine.had_torn_write || machine.damaged || self.oracle.has_lost_log(machine.id);
        is_explained && self.plan.trial.is_none()
    }
}

/// The number of folders with a corrupt suffix. Each of them may be as large as the disk was.
fn corrupt_suffixes(disk: &MemFileSystem) -> u64 {
    let exists = |number: &u64| disk.exists(Path::new(&format!("/data/damaged-{number}"))).unwrap_or(false);
    (1..).take_while(exists).count() as u64
}

const fn is_lost(machine: &Machine) -> bool {
    machine.disk_refused.is_some() || machine.is_joining
}
