//! One replica in the model: its core while the process runs, its log, its disk and pending disk operations.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use mainstay_consensus::{Core, CoreConfig, HardState, LogIntegrity, LogSummary, Membership, Moment};
use mainstay_record::{Batch, BatchKind, EntryId, Epoch, LogIndex, LogPosition, NodeId};

use crate::scope::Scope;

#[derive(Debug, Clone)]
pub(crate) enum DiskOp {
    Append(Vec<Batch>),
    Truncate(LogIndex),
}

#[derive(Debug, Clone)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    /// `None` while the process is down.
    pub(crate) core: Option<Core>,
    /// True time of its start, in microseconds.
    booted: u64,
    /// Clock rate in parts per thousand of true time.
    rate: u64,
    /// The durable log.
    pub(crate) disk: Vec<Batch>,
    pub(crate) hard: HardState,
    pub(crate) integrity: LogIntegrity,
    pub(crate) forced_membership: Option<Membership>,
    pub(crate) quarantine: Vec<Batch>,
    /// Entries that power failures removed from the disk, with the number of losses by then.
    pub(crate) lost: BTreeMap<EntryId, u64>,
    /// The log as the running process sees it.
    pub(crate) log: Vec<Batch>,
    /// How many entries are applied to the state machine.
    pub(crate) applied: u64,
    /// Pending disk operations in order.
    pub(crate) queue: VecDeque<DiskOp>,
    /// The epoch it leads.
    pub(crate) leads: Option<Epoch>,
    /// The losses that other members reported to this leader in this epoch.
    pub(crate) heard_losses: BTreeMap<NodeId, u64>,
}

impl Node {
    pub(crate) fn new(id: NodeId, rate: u64) -> Self {
        Self {
            id,
            core: None,
            booted: 0,
            rate,
            disk: Vec::new(),
            hard: HardState::default(),
            integrity: LogIntegrity::default(),
            forced_membership: None,
            quarantine: Vec::new(),
            lost: BTreeMap::new(),
            log: Vec::new(),
            applied: 0,
            queue: VecDeque::new(),
            leads: None,
            heard_losses: BTreeMap::new(),
        }
    }

    /// A node that joins without data.
    pub(crate) fn joining(id: NodeId, rate: u64) -> Self {
        Self { integrity: LogIntegrity::default().after_loss(), ..Self::new(id, rate) }
    }

    pub(crate) fn logged_memberships(&self) -> impl DoubleEndedIterator<Item = Membership> {
        let batches = self.log.iter().filter(|batch| batch.header().kind == BatchKind::Membership);
        batches.map(|batch| Membership::decode(&batch.record(0).unwrap()).unwrap())
    }

    /// The newest membership in the log, and during a change also the one before it.
    pub(crate) fn memberships(&self, initial: &Membership) -> (Membership, Option<Membership>) {
        let newest = self.logged_memberships().next_back();
        // With a planted fault the nodes start with a wrong membership.
        let newest = newest.filter(|newest| newest.version() > initial.version()).unwrap_or(initial.clone());
        let old = newest.replaces();
        (newest, old)
    }

    pub(crate) fn start(&mut self, scope: &Scope, seed: u64, now: u64) {
        self.booted = now;
        self.log = self.disk.clone();
        self.applied = 0;
        let config = CoreConfig {
            node: self.id,
            timing: scope.timing.clone(),
            seed,
            max_inflight_batches: scope.window,
        };
        let summary = LogSummary {
            integrity: self.integrity,
            forced_membership: self.forced_membership.clone(),
            ..summarise(&self.disk, &scope.first(self.id))
        };
        self.core = Some(Core::new(config, self.hard, summary, self.local(now)));
    }

    /// The process crashes after its first `written` pending operations have reached the disk.
    pub(crate) fn crash(&mut self, written: usize) {
        for _ in 0..written {
            self.write();
        }
        self.core = None;
        self.leads = None;
        self.heard_losses.clear();
        self.queue.clear();
        self.log.clear();
        self.applied = 0;
    }

    /// The machine loses power after a crash, and only the first `kept` entries on its disk remain.
    pub(crate) fn lose(&mut self, kept: usize, noticed: bool) {
        let losses = self.integrity.after_loss().losses;
        self.lost.extend(self.disk.split_off(kept).iter().map(|batch| (batch.id(), losses)));
        if noticed {
            self.integrity = self.integrity.after_loss();
        }
    }

    /// Completes the oldest disk operation. Returns the last persisted entry if it is to be reported.
    pub(crate) fn write(&mut self) -> Option<EntryId> {
        match self.queue.pop_front()? {
            DiskOp::Append(batches) => {
                let last = batches.last().map(Batch::id);
                self.disk.extend(batches);
                last
            }
            DiskOp::Truncate(keep) => {
                self.disk.truncate(keep.0 as usize);
                None
            }
        }
    }

    pub(crate) fn local(&self, now: u64) -> Moment {
        Moment(Duration::from_micros((now - self.booted) * self.rate / 1000))
    }

    /// The first true time at which this node's clock shows `moment`.
    pub(crate) fn true_time(&self, moment: Moment) -> u64 {
        let micros = moment.0.as_nanos().div_ceil(1000) as u64;
        self.booted + (micros * 1000).div_ceil(self.rate)
    }

    pub(crate) fn serves(&self, now: u64) -> bool {
        self.core.as_ref().is_some_and(|core| core.serving(self.local(now)))
    }

    pub(crate) fn entry(&self, index: LogIndex) -> EntryId {
        let at = (index.0 as usize).wrapping_sub(1);
        self.log.get(at).map_or(EntryId::ZERO, Batch::id)
    }

    pub(crate) fn last(&self) -> EntryId {
        self.log.last().map_or(EntryId::ZERO, Batch::id)
    }

    pub(crate) fn end(&self) -> LogPosition {
        self.log.last().map_or(LogPosition(0), |batch| batch.header().end_position())
    }

    /// Whether the entry was ever persisted on this node and not truncated since. A leader that knows of `heard` losses
    /// of this node may count it.
    pub(crate) fn keeps(&self, id: EntryId, heard: u64) -> bool {
        let lost_unheard = || self.lost.get(&id).is_some_and(|losses| *losses > heard);
        holds(&self.disk, id) || self.quarantines(id) || lost_unheard()
    }

    /// Whether the entry can still reappear from this node.
    pub(crate) fn has(&self, id: EntryId) -> bool {
        holds(&self.disk, id) || holds(&self.log, id) || self.quarantines(id)
    }

    fn quarantines(&self, id: EntryId) -> bool {
        self.quarantine.iter().any(|batch| batch.id() == id)
    }
}

fn holds(log: &[Batch], id: EntryId) -> bool {
    let at = (id.index.0 as usize).wrapping_sub(1);
    log.get(at).is_some_and(|batch| batch.id() == id)
}

fn summarise(disk: &[Batch], first: &Membership) -> LogSummary {
    let mut summary = LogSummary {
        base: EntryId::ZERO,
        last: EntryId::ZERO,
        epochs: Vec::new(),
        membership: first.clone(),
        memberships: Vec::new(),
        forced_membership: None,
        integrity: LogIntegrity::default(),
    };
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
