//! The properties that must hold after every step. Each check has a name, so that tests with a planted bug can see
//! which check caught it.

use std::collections::BTreeMap;

use mainstay_consensus::{Action, AppendResponse, ElectionRole, Membership, Message, TailFate, VoteResponse};
use mainstay_record::{Batch, BatchKind, EntryId, Epoch, LogIndex, NodeId};

use crate::node::Node;

/// Panics with the name of the check; the test runner adds the seed.
macro_rules! violated {
    ($check:literal, $($what:tt)*) => { panic!("check {}: {}", $check, format_args!($($what)*)) };
}

struct Committed {
    id: EntryId,
    /// The oldest epoch whose leader counted it as committed.
    by: Epoch,
    /// A leader committed it outside of mode Async, so it is never overridden.
    lasts: bool,
}

#[derive(Default)]
pub(crate) struct Checks {
    /// Every batch that was ever in a log, with the entry before it.
    predecessors: BTreeMap<EntryId, (EntryId, Batch)>,
    /// Normally one entry per index; several only if commits can be lost.
    committed: BTreeMap<LogIndex, Vec<Committed>>,
    leaders: BTreeMap<Epoch, (NodeId, u64)>,
    /// Commits of leaders in Async can be lost: a promotion was forced, or the mode changes.
    pub(crate) loses_commits: bool,
    pub(crate) statistics: Statistics,
}

/// Shows that the runs reach the situations they are meant to test.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Statistics {
    pub(crate) steps: u64,
    pub(crate) elections: u64,
    pub(crate) committed: u64,
    pub(crate) served: u64,
    pub(crate) truncations: u64,
    pub(crate) quarantined: u64,
    pub(crate) rewinds: u64,
    pub(crate) overridden: u64,
    pub(crate) transfers: u64,
    pub(crate) losses: u64,
    pub(crate) caught_up: u64,
    pub(crate) excused: u64,
    pub(crate) compactions: u64,
    pub(crate) snapshots: u64,
    pub(crate) changes: u64,
    pub(crate) forced_memberships: u64,
}

impl Statistics {
    pub(crate) fn add(&mut self, other: &Self) {
        self.steps += other.steps;
        self.elections += other.elections;
        self.committed += other.committed;
        self.served += other.served;
        self.truncations += other.truncations;
        self.quarantined += other.quarantined;
        self.rewinds += other.rewinds;
        self.overridden += other.overridden;
        self.transfers += other.transfers;
        self.losses += other.losses;
        self.caught_up += other.caught_up;
        self.excused += other.excused;
        self.compactions += other.compactions;
        self.snapshots += other.snapshots;
        self.changes += other.changes;
        self.forced_memberships += other.forced_memberships;
    }
}

impl Checks {
    pub(crate) fn new(loses_commits: bool) -> Self {
        Self { loses_commits, ..Self::default() }
    }

    /// An entry always has the same content and the same predecessor. By induction, logs that share an entry are equal
    /// before it.
    pub(crate) fn appended(&mut self, node: &Node, batch: &Batch) {
        let prev = node.entry(batch.index().prev());
        let (first_prev, first) =
            self.predecessors.entry(batch.id()).or_insert_with(|| (prev, batch.clone()));
        if *first_prev != prev {
            violated!("log-matching", "{} follows {prev} on {}, {first_prev} elsewhere", batch.id(), node.id);
        }
        if first != batch {
            violated!("one-batch-per-entry", "{} has two contents, seen on {}", batch.id(), node.id);
        }
    }

    pub(crate) fn became_leader(&mut self, node: &Node, epoch: Epoch) {
        let leader = (node.id, node.incarnation);
        if *self.leaders.entry(epoch).or_insert(leader) != leader {
            violated!("one-leader-per-epoch", "epoch {epoch} has a second leader, {}", node.id);
        }
        self.statistics.elections += 1;
        // A node whose disk was declared lost may lead, but no member follows it, so it cannot commit anything.
        if node.declared_lost {
            return;
        }
        let must_have = |committed: &&Committed| committed.by < epoch && !self.can_lose(committed);
        for committed in self.committed.values().flatten().filter(must_have) {
            if node.entry(committed.id.index) != committed.id {
                violated!("leader-completeness", "leader {epoch} lacks committed {}", committed.id);
            }
        }
    }

    fn can_lose(&self, committed: &Committed) -> bool {
        self.loses_commits && !committed.lasts
    }

    fn must_keep(&self, id: EntryId) -> bool {
        let known = self.committed.get(&id.index);
        known.is_some_and(|known| known.iter().any(|known| known.id == id && !self.can_lose(known)))
    }

    /// Called when a leader counts everything through `through` as committed.
    pub(crate) fn leader_commits(
        &self,
        nodes: &[Node],
        leader: &Node,
        epoch: Epoch,
        through: EntryId,
        initial: &Membership,
    ) {
        if through.epoch != epoch {
            violated!("own-epoch-commits", "leader {epoch} counted {through}");
        }
        let heard = |node: &Node| leader.heard_losses.get(&node.id).copied().unwrap_or(0);
        let (membership, old) = leader.memberships(initial);
        for membership in [Some(membership), old].into_iter().flatten() {
            let counts = |node: &&Node| membership.voters().contains(&node.id);
            let copies = nodes.iter().filter(counts).filter(|node| node.keeps(through, heard(node))).count();
            if copies < membership.write_quorum() {
                violated!("write-quorum", "{} committed {through} with {copies} durable copies", leader.id);
            }
        }
    }

    /// Versions increase along a log, every change has a joint step, and new members have almost the whole log by then.
    pub(crate) fn membership(&mut self, nodes: &[Node], at: usize, batch: &Batch, window: u64) {
        let node = &nodes[at];
        if batch.header().kind != BatchKind::Membership {
            return;
        }
        let membership = Membership::decode(&batch.record(0).unwrap()).unwrap();
        let before =
            node.log.iter().rev().skip(1).filter(|batch| batch.header().kind == BatchKind::Membership);
        let before = before.map(|batch| Membership::decode(&batch.record(0).unwrap()).unwrap()).next();
        let before = before.unwrap_or_else(|| node.base.membership.clone());
        if before.version() > membership.version() {
            violated!("versions-grow", "{} follows {before:?} on {}: {membership:?}", batch.id(), node.id);
        }
        let Some(old) = membership.replaces() else {
            self.statistics.changes += u64::from(before.is_joint());
            return;
        };
        let leads = node.core.as_ref().is_some_and(|core| core.next_entry().is_some());
        for new in nodes.iter().filter(|new| leads && membership.contains(new.id) && !old.contains(new.id)) {
            let known = new.lost.is_empty() && new.hard.voted_epoch <= batch.id().epoch;
            let end = new.base.last.index.0 + new.disk.len() as u64;
            if known && end + window + 1 < batch.index().0 {
                violated!("learners-caught-up", "{} has {end} only, but counts from {}", new.id, batch.id());
            }
        }
    }

    /// Called when a node, leader or not, treats an entry as committed.
    pub(crate) fn committed(&mut self, node: &Node, id: EntryId, epoch: Epoch, lasts: bool) {
        self.statistics.committed += 1;
        let loses_commits = self.loses_commits;
        let known = self.committed.entry(id.index).or_default();
        if let Some(known) = known.iter_mut().find(|known| known.id == id) {
            known.by = known.by.min(epoch);
            known.lasts |= lasts;
            return;
        }
        if let Some(other) = known.iter().find(|known| known.lasts || !loses_commits) {
            violated!("committed-for-ever", "{} treats {id} as committed, but {} was", node.id, other.id);
        }
        known.push(Committed { id, by: epoch, lasts });
    }

    /// Forgets committed entries that are gone from every node after power failures, in memory, on disk and in
    /// quarantine. Entries that still exist on one node must never be contradicted.
    pub(crate) fn forget_lost_entries(&mut self, nodes: &[Node]) {
        let mut excused = 0;
        self.committed.retain(|_, known| {
            let before = known.len();
            known.retain(|known| nodes.iter().any(|node| node.has(known.id)));
            excused += (before - known.len()) as u64;
            !known.is_empty()
        });
        self.statistics.excused += excused;
    }

    pub(crate) fn check_truncated(&mut self, node: &Node, keep: LogIndex, fate: TailFate, lasts: bool) {
        self.statistics.truncations += 1;
        if node.reported < node.last_index().0 {
            violated!("truncate-after-persisted", "{} truncates a tail that is still being written", node.id);
        }
        let expected = if lasts { TailFate::Discard } else { TailFate::Quarantine };
        if fate != expected {
            violated!("tail-fate", "{} truncates with {fate:?}", node.id);
        }
        for batch in node.log.iter().skip(node.count_through(keep)) {
            if self.must_keep(batch.id()) {
                violated!("committed-kept", "{} truncates committed {}", node.id, batch.id());
            }
        }
    }

    /// Every entry that a snapshot replaces is covered by it, was never committed, or is quarantined.
    pub(crate) fn check_installed(&self, node: &Node, state: &[EntryId]) {
        for batch in &node.log {
            let id = batch.id();
            if self.must_keep(id) && state.get(id.index.0 as usize - 1) != Some(&id) {
                violated!("committed-kept", "{} drops committed {id} for a snapshot", node.id);
            }
        }
    }

    /// The state machine has applied exactly a prefix of the log.
    pub(crate) fn applied(node: &Node) {
        let last = node.applied.last().copied().unwrap_or(EntryId::ZERO);
        if node.entry(last.index) != last || last.index.0 != node.applied.len() as u64 {
            violated!("applied-in-log", "{} has applied {last}, which is not in its log", node.id);
        }
    }

    /// A node only claims in messages what it has stored.
    pub(crate) fn check_sent(node: &Node, action: &Action) {
        let Action::Send { message, .. } = action else { return };
        let stored =
            node.hard.voted_epoch.max(node.disk.last().map_or(Epoch::ZERO, |batch| batch.id().epoch));
        let claimed = match message {
            Message::VoteResponse(VoteResponse { granted, if_all, pre_vote: false, epoch, .. })
                if *granted || *if_all =>
            {
                if *epoch < stored {
                    violated!("votes-only-newest", "{} votes for {epoch} after {stored}", node.id);
                }
                *epoch
            }
            Message::VoteRequest(request) if !request.pre_vote => request.epoch,
            Message::AppendResponse(AppendResponse { epoch, .. }) => *epoch,
            _ => return,
        };
        if claimed > stored {
            violated!("stored-before-sent", "{} sends epoch {claimed}, but has stored {stored}", node.id);
        }
    }

    /// At any true time at most one node serves, and it has applied everything that was ever committed.
    pub(crate) fn serving(&mut self, nodes: &[Node], now: u64) {
        let mut serving = None;
        for node in nodes {
            let Some(core) = &node.core else { continue };
            if !core.serving(node.local(now)) {
                continue;
            }
            let must_know = |known: &Vec<Committed>| known.iter().any(|known| !self.can_lose(known));
            let mut committed = self.committed.iter().rev();
            let committed = committed.find(|(_, known)| must_know(known)).map_or(0, |(index, _)| index.0);
            if (node.applied.len() as u64) < committed {
                violated!("serving-knows-all", "{} serves without knowing of entry {committed}", node.id);
            }
            if let Some(other) = serving.replace(node.id) {
                violated!("one-serves", "{other} and {} serve at the same time", node.id);
            }
        }
        self.statistics.served += u64::from(serving.is_some());
    }

    /// While a leader serves, no newer leader may have committed anything: clients would read stale data.
    pub(crate) fn no_older_serves(nodes: &[Node], epoch: Epoch, now: u64) {
        for node in nodes {
            let Some(core) = &node.core else { continue };
            if !core.serving(node.local(now)) {
                continue;
            }
            let view = core.view(node.local(now));
            if view.role == ElectionRole::Leader && view.epoch < epoch {
                violated!("no-stale-serving", "{} serves in {}, {epoch} commits", node.id, view.epoch);
            }
        }
    }

    /// Once all logs are equal, every entry that was ever committed is in them, or is quarantined after a forced
    /// promotion.
    pub(crate) fn nothing_destroyed(&mut self, nodes: &[Node], member: usize) {
        for committed in self.committed.values().flatten() {
            let id = committed.id;
            if nodes[member].entry(id.index) == id {
                continue;
            }
            self.statistics.overridden += 1;
            // A former member does not learn that its entries were overridden, so it may still have them.
            if !nodes.iter().any(|node| node.quarantines(id) || node.has(id)) {
                violated!("nothing-destroyed", "committed {id} does not exist anywhere any more");
            }
        }
    }

    pub(crate) fn converged(nodes: &[Node], members: &[usize]) {
        let nodes: Vec<_> = members.iter().map(|at| &nodes[*at]).collect();
        if let Some(node) = nodes.iter().find(|node| !node.integrity.caught_up) {
            violated!("catches-up", "{} never caught up", node.id);
        }
        for pair in nodes.windows(2) {
            if pair[0].last_index() != pair[1].last_index() || pair[0].applied != pair[1].applied {
                let (one, other) = (pair[0].applied.len(), pair[1].applied.len());
                violated!("convergence", "{} has applied {one}, {} {other}", pair[0].id, pair[1].id);
            }
        }
    }
}
