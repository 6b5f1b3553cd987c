//! One simulated replica: its clock, its disk with pending operations, and its core while the process runs.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use mainstay_consensus::{
    Core, CoreConfig, HardState, LogIntegrity, LogSummary, Membership, Moment, PrefixSummary,
};
use mainstay_record::{Batch, BatchKind, EntryId, Epoch, LogIndex, LogPosition, NodeId};

use crate::plan::Plan;

#[derive(Debug)]
pub(crate) enum DiskOp {
    Append(Vec<Batch>),
    Truncate(LogIndex),
}

pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) core: Option<Core>,
    /// Counts starts, so that events for an earlier process are recognised.
    pub(crate) incarnation: u64,
    booted: u64,
    /// Clock rate in parts per thousand of true time.
    rate: u64,
    /// Durable: what the log knows about entries before its start, and the state at that point.
    pub(crate) base: PrefixSummary,
    pub(crate) snapshot: Vec<EntryId>,
    /// Durable: the log after `base`.
    pub(crate) disk: Vec<Batch>,
    pub(crate) hard: HardState,
    pub(crate) integrity: LogIntegrity,
    pub(crate) forced_membership: Option<Membership>,
    /// The operator believes that this disk is lost.
    pub(crate) declared_lost: bool,
    pub(crate) quarantine: Vec<Batch>,
    /// How many batches of `disk` remain after a power failure.
    pub(crate) synced: usize,
    /// Entries that power failures removed from the disk, with the number of losses by then.
    pub(crate) lost: BTreeMap<EntryId, u64>,
    /// The log as the running process sees it.
    pub(crate) log: Vec<Batch>,
    pub(crate) applied: Vec<EntryId>,
    pub(crate) disk_queue: VecDeque<DiskOp>,
    pub(crate) disk_free_at: u64,
    /// The index through which the core was told that entries are persisted.
    pub(crate) reported: u64,
    pub(crate) report_free_at: u64,
    pub(crate) wake_at: u64,
    /// The epoch it leads.
    pub(crate) leads: Option<Epoch>,
    /// The losses that other members reported to this leader in this epoch.
    pub(crate) heard_losses: BTreeMap<NodeId, u64>,
    /// Snapshots that have arrived but are not installed.
    pub(crate) staged: Vec<(PrefixSummary, Vec<EntryId>)>,
}

impl Node {
    pub(crate) fn new(id: NodeId, first: &Membership) -> Self {
        Self {
            id,
            core: None,
            incarnation: 0,
            booted: 0,
            rate: 1000,
            base: whole(first),
            snapshot: Vec::new(),
            disk: Vec::new(),
            hard: HardState::default(),
            integrity: if first.contains(id) {
                LogIntegrity::default()
            } else {
                LogIntegrity::default().after_loss()
            },
            forced_membership: None,
            declared_lost: false,
            quarantine: Vec::new(),
            synced: 0,
            lost: BTreeMap::new(),
            log: Vec::new(),
            applied: Vec::new(),
            disk_queue: VecDeque::new(),
            disk_free_at: 0,
            reported: 0,
            report_free_at: 0,
            wake_at: u64::MAX,
            leads: None,
            heard_losses: BTreeMap::new(),
            staged: Vec::new(),
        }
    }

    pub(crate) fn start(&mut self, plan: &Plan, now: u64, seed: u64, rate: u64) {
        self.incarnation += 1;
        self.booted = now;
        self.rate = rate;
        self.log = self.disk.clone();
        self.applied = self.snapshot.clone();
        self.staged.clear();
        self.reported = self.last_index().0;
        self.disk_free_at = now;
        self.report_free_at = now;
        self.wake_at = u64::MAX;
        let config = CoreConfig {
            node: self.id,
            timing: plan.timing.clone(),
            seed,
            max_inflight_batches: plan.window,
        };
        let summary = LogSummary {
            integrity: self.integrity,
            forced_membership: self.forced_membership.clone(),
            ..summarise(&self.base, &self.disk)
        };
        self.core = Some(Core::new(config, self.hard, summary, self.local(now)));
    }

    /// Loses everything that was not durable.
    pub(crate) fn crash(&mut self) {
        self.core = None;
        self.leads = None;
        self.incarnation += 1;
        self.disk_queue.clear();
        self.log.clear();
        self.applied.clear();
    }

    /// Only the first `kept` batches on the disk remain.
    pub(crate) fn lose(&mut self, kept: usize, noticed: bool) {
        let losses = self.integrity.after_loss().losses;
        self.lost.extend(self.disk.iter().skip(kept).map(|batch| (batch.id(), losses)));
        self.disk.truncate(kept);
        self.synced = kept;
        if noticed {
            self.integrity = self.integrity.after_loss();
        }
    }

    pub(crate) fn local(&self, now: u64) -> Moment {
        Moment(Duration::from_micros((now - self.booted) * self.rate / 1000))
    }

    /// The first true time at which this node's clock shows `moment`.
    pub(crate) fn true_time(&self, moment: Moment) -> u64 {
        let micros = moment.0.as_nanos().div_ceil(1000).min(u128::from(u64::MAX / 4000)) as u64;
        self.booted + (micros * 1000).div_ceil(self.rate)
    }

    pub(crate) fn batch(&self, index: LogIndex) -> Option<&Batch> {
        self.log.get(place(index, &self.base)?)
    }

    pub(crate) fn entry(&self, index: LogIndex) -> EntryId {
        if index > self.base.last.index {
            return self.batch(index).map_or(EntryId::ZERO, Batch::id);
        }
        let known = |at: u64| self.applied.get(at as usize).copied();
        index.0.checked_sub(1).and_then(known).unwrap_or(EntryId::ZERO)
    }

    pub(crate) fn last_index(&self) -> LogIndex {
        LogIndex(self.base.last.index.0 + self.log.len() as u64)
    }

    /// How many batches of the log are at or below `index`.
    pub(crate) fn count_through(&self, index: LogIndex) -> usize {
        index.0.saturating_sub(self.base.last.index.0) as usize
    }

    pub(crate) fn end(&self) -> LogPosition {
        self.log.last().map_or(LogPosition(0), |batch| batch.header().end_position())
    }

    /// Whether the entry was ever persisted on this node and not truncated since. A leader that knows of `heard` losses
    /// of this node may count it.
    pub(crate) fn keeps(&self, id: EntryId, heard: u64) -> bool {
        self.stores(&self.disk, id)
            || self.quarantines(id)
            || self.lost.get(&id).is_some_and(|losses| *losses > heard)
    }

    /// The newest membership in the log, and during a change also the one before it.
    pub(crate) fn memberships(&self, initial: &Membership) -> (Membership, Option<Membership>) {
        let of = |batch: &Batch| Membership::decode(&batch.record(0).unwrap()).unwrap();
        let in_log = self.log.iter().filter(|batch| batch.header().kind == BatchKind::Membership).map(of);
        let known = [initial.clone(), self.base.membership.clone()].into_iter().chain(in_log);
        let newest = known.chain(self.forced_membership.clone()).max_by_key(Membership::version).unwrap();
        // With a planted bug the nodes start with a wrong membership.
        let newest = if newest.version() == initial.version() { initial.clone() } else { newest };
        let old = newest.replaces();
        (newest, old)
    }

    /// Whether the entry can still reappear from this node.
    pub(crate) fn has(&self, id: EntryId) -> bool {
        self.stores(&self.disk, id) || self.stores(&self.log, id) || self.quarantines(id)
    }

    /// Whether the entry is in this log or in the state before its start.
    fn stores(&self, log: &[Batch], id: EntryId) -> bool {
        match place(id.index, &self.base) {
            Some(at) => log.get(at).is_some_and(|batch| batch.id() == id),
            None => id.index.0.checked_sub(1).and_then(|at| self.snapshot.get(at as usize)) == Some(&id),
        }
    }

    pub(crate) fn quarantines(&self, id: EntryId) -> bool {
        self.quarantine.iter().any(|batch| batch.id() == id)
    }
}

/// The position of an entry in a log that starts after `base`.
fn place(index: LogIndex, base: &PrefixSummary) -> Option<usize> {
    Some(index.0.checked_sub(base.last.index.0 + 1)? as usize)
}

fn whole(membership: &Membership) -> PrefixSummary {
    let (last, epochs, membership_at) = (EntryId::ZERO, Vec::new(), LogIndex::ZERO);
    PrefixSummary { last, epochs, membership: membership.clone(), membership_at }
}

fn summarise(base: &PrefixSummary, disk: &[Batch]) -> LogSummary {
    let PrefixSummary { last, epochs, membership, membership_at } = base.clone();
    let integrity = LogIntegrity::default();
    let in_log = membership_at > LogIndex::ZERO;
    let memberships = in_log.then(|| (membership_at, membership.clone())).into_iter().collect();
    let mut summary =
        LogSummary { base: last, last, epochs, membership, memberships, forced_membership: None, integrity };
    for batch in disk {
        let id = batch.id();
        if summary.epochs.last().is_none_or(|(epoch, _)| *epoch != id.epoch) {
            summary.epochs.push((id.epoch, id.index));
        }
        if batch.header().kind == BatchKind::Membership {
            let membership = Membership::decode(&batch.record(0).unwrap()).unwrap();
            summary.memberships.push((id.index, membership));
        }
        summary.last = id;
    }
    summary
}
