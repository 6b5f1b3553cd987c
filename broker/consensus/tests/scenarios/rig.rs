//! A group for tests: messages arrive at once, disks persist at once, and time passes only when a test says so.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use mainstay_consensus::{
    Action, Append, AppendHeader, Core, CoreConfig, ElectionRole, Event, HardState, LogIntegrity, LogSummary,
    Membership, Message, Mode, Moment, PrefixSummary, StepError, Timing, View,
};
use mainstay_record::{
    Batch, BatchBuilder, BatchKind, EntryId, Epoch, GroupId, LogIndex, LogPosition, NodeId, Timestamp,
};

pub(crate) const fn node(raw: u64) -> NodeId {
    NodeId::new(raw).expect("not zero")
}

pub(crate) fn millis(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

pub(crate) struct Replica {
    pub(crate) core: Core,
    pub(crate) hard: HardState,
    pub(crate) integrity: LogIntegrity,
    pub(crate) forced_membership: Option<Membership>,
    /// A summary of the entries before the log's start, and the log itself.
    pub(crate) base: PrefixSummary,
    pub(crate) log: Vec<Batch>,
    pub(crate) actions: Vec<Action>,
}

pub(crate) struct Rig {
    pub(crate) now: Moment,
    pub(crate) replicas: BTreeMap<u64, Replica>,
    /// These nodes neither send nor receive nor tick.
    pub(crate) down: BTreeSet<u64>,
    /// Messages from these nodes are lost.
    pub(crate) mute: BTreeSet<u64>,
    /// Messages to these nodes are lost.
    pub(crate) deaf: BTreeSet<u64>,
    pub(crate) persists: bool,
    /// Snapshots to these nodes neither arrive nor fail.
    pub(crate) stalled: BTreeSet<u64>,
    inbox: VecDeque<(u64, u64, Event)>,
    /// The number of delivered messages.
    pub(crate) delivered: usize,
}

impl Rig {
    pub(crate) fn new(mode: Mode, members: u64) -> Self {
        Self::with_logs(mode, members, &BTreeMap::new())
    }

    /// A group whose members start with logs of these epochs, one entry each.
    pub(crate) fn with_logs(mode: Mode, members: u64, logs: &BTreeMap<u64, Vec<u64>>) -> Self {
        let ids = (1..=members).map(node).collect();
        let membership = Membership::new(1, mode, ids).unwrap();
        let mut rig = Self {
            now: Moment::default(),
            replicas: BTreeMap::new(),
            down: BTreeSet::new(),
            mute: BTreeSet::new(),
            deaf: BTreeSet::new(),
            persists: true,
            stalled: BTreeSet::new(),
            inbox: VecDeque::new(),
            delivered: 0,
        };
        for raw in 1..=members {
            let log = log_of(logs.get(&raw).map_or(&[], Vec::as_slice));
            let core = start(raw, &log, &membership, rig.now);
            let base = core.log_base_at(LogIndex::ZERO).unwrap();
            let (hard, integrity) = Default::default();
            rig.replicas.insert(
                raw,
                Replica { core, hard, integrity, forced_membership: None, base, log, actions: Vec::new() },
            );
        }
        rig
    }

    /// Adds a replica without data that does not belong to a group yet.
    pub(crate) fn join(&mut self, raw: u64, mode: Mode) {
        let membership = Membership::empty(mode);
        let core = start(raw, &[], &membership, self.now);
        let base = core.log_base_at(LogIndex::ZERO).unwrap();
        let integrity = LogIntegrity::default().after_loss();
        let replica = Replica {
            core,
            hard: HardState::default(),
            integrity,
            forced_membership: None,
            base,
            log: Vec::new(),
            actions: Vec::new(),
        };
        self.replicas.insert(raw, replica);
        self.restart(raw);
    }

    pub(crate) fn view(&self, raw: u64) -> View {
        self.replicas[&raw].core.view(self.now)
    }

    pub(crate) fn leader(&self) -> Option<u64> {
        let leads = |raw: &&u64| !self.down.contains(raw) && self.view(**raw).role == ElectionRole::Leader;
        self.replicas.keys().filter(leads).max_by_key(|raw| self.view(**raw).epoch).copied()
    }

    /// Steps one node and delivers all messages that follow from it.
    pub(crate) fn step(&mut self, raw: u64, event: Event) -> Result<(), StepError> {
        let result = self.step_quietly(raw, event);
        self.pump();
        result
    }

    pub(crate) fn order(&mut self, raw: u64, order: mainstay_consensus::Order) -> Result<(), StepError> {
        self.step(raw, Event::Order(order))
    }

    pub(crate) fn propose(&mut self, raw: u64) -> Result<(), StepError> {
        let batch = self.sealed(raw, BatchKind::Data, b"data");
        self.step(raw, Event::Propose { batch })
    }

    /// The next batch that this node could append, leader or not.
    pub(crate) fn sealed(&self, raw: u64, kind: BatchKind, payload: &[u8]) -> Batch {
        let replica = &self.replicas[&raw];
        let next = LogIndex(replica.base.last.index.0 + replica.log.len() as u64 + 1);
        let id = replica.core.next_entry().unwrap_or(EntryId { epoch: self.view(raw).epoch, index: next });
        seal(kind, payload, id)
    }

    fn step_quietly(&mut self, raw: u64, event: Event) -> Result<(), StepError> {
        let mut actions = Vec::new();
        let Some(replica) = self.replicas.get_mut(&raw) else { return Ok(()) };
        let result = replica.core.step(event, self.now, &mut actions);
        replica.actions.extend(actions.iter().cloned());
        let mut later = Vec::new();
        for action in actions {
            self.execute(raw, action, &mut later);
        }
        for event in later {
            self.step_quietly(raw, event).unwrap();
        }
        result
    }

    fn execute(&mut self, raw: u64, action: Action, later: &mut Vec<Event>) {
        let Some(replica) = self.replicas.get_mut(&raw) else { return };
        match action {
            Action::Append(batches) => {
                replica.log.extend(batches);
                let last = replica.log.last().map(Batch::id).unwrap();
                if self.persists {
                    later.push(Event::Persisted { last });
                }
            }
            Action::Truncate { keep, .. } => {
                replica.log.truncate((keep.0 - replica.base.last.index.0) as usize);
            }
            Action::Send { to, message } => {
                self.inbox.push_back((raw, to.get(), Event::Message { from: node(raw), message }));
            }
            Action::SendSnapshot { to, epoch, round } => {
                let base = replica.base.clone();
                let event = Event::SnapshotArrived { from: node(raw), epoch, base, round };
                if !self.stalled.contains(&to.get()) {
                    self.inbox.push_back((raw, to.get(), event));
                    self.inbox.push_back((raw, raw, Event::SnapshotEnded { to, epoch }));
                }
            }
            Action::InstallSnapshot { through } => {
                replica.base = replica.core.log_base_at(through.index).unwrap();
                assert_eq!(replica.base.last, through);
                replica.log.clear();
            }
            Action::SendEntries { to, header, from, through } => {
                let kept = replica.base.last.index.0 as usize;
                let batches = replica.log[from.0 as usize - 1 - kept..through.0 as usize - kept].to_vec();
                let message = Message::Append(Append { header: AppendHeader { ..header }, batches });
                self.inbox.push_back((raw, to.get(), Event::Message { from: node(raw), message }));
            }
            Action::Seal { kind, payload } => {
                let batch = self.sealed(raw, kind, &payload);
                later.push(Event::Propose { batch });
            }
            Action::StoreHardState(hard) => replica.hard = hard,
            Action::StoreForcedMembership(membership) => replica.forced_membership = Some(membership),
            Action::StoreLogIntegrity(integrity) => replica.integrity = integrity,
            Action::Rewind { .. } | Action::Commit { .. } | Action::RoleChanged => {}
        }
    }

    fn pump(&mut self) {
        while let Some((from, to, event)) = self.inbox.pop_front() {
            let down = self.down.contains(&from) || self.down.contains(&to);
            if down || (from != to && (self.mute.contains(&from) || self.deaf.contains(&to))) {
                continue;
            }
            self.delivered += 1;
            // The receiver's errors are ignored; tests check what it did.
            let _ = self.step_quietly(to, event);
        }
    }

    /// Restarts the process with what it has stored; its peers notice.
    pub(crate) fn restart(&mut self, raw: u64) {
        let membership = self.view(raw).membership;
        let Some(replica) = self.replicas.get_mut(&raw) else { return };
        replica.core = restart(raw, replica, &membership, self.now);
        let others: Vec<_> = self.replicas.keys().copied().filter(|other| *other != raw).collect();
        for other in others {
            self.step(other, Event::Disconnected { peer: node(raw) }).unwrap();
        }
    }

    /// Drops the log through the entry at `index`.
    pub(crate) fn compact(&mut self, raw: u64, index: u64) {
        let replica = &self.replicas[&raw];
        let count = (index - replica.base.last.index.0) as usize;
        let through = replica.log[count - 1].id();
        self.step(raw, Event::Compacted { through }).unwrap();
        let replica = self.replicas.get_mut(&raw).unwrap();
        replica.log.drain(..count);
        replica.base = replica.core.log_base_at(through.index).unwrap();
    }

    /// A power failure with flush Async: only the first `kept` entries remain.
    pub(crate) fn lose_power(&mut self, raw: u64, kept: usize) {
        let Some(replica) = self.replicas.get_mut(&raw) else { return };
        replica.log.truncate(kept);
        replica.integrity = replica.integrity.after_loss();
        self.restart(raw);
    }

    /// Lets time pass in small steps and wakes each node that is due.
    pub(crate) fn pass(&mut self, duration: Duration) {
        let end = self.now.plus(duration);
        while self.now < end {
            self.now = self.now.plus(millis(5)).min(end);
            self.wake();
        }
    }

    /// Lets time pass until `done`, at most `limit`. Returns how long it took.
    pub(crate) fn pass_until(&mut self, limit: Duration, done: impl Fn(&Self) -> bool) -> Duration {
        let begin = self.now;
        while !done(self) {
            assert!(self.now.since(begin) < limit, "still not after {limit:?}");
            self.pass(millis(5));
        }
        self.now.since(begin)
    }

    fn wake(&mut self) {
        let raws: Vec<_> = self.replicas.keys().copied().filter(|raw| !self.down.contains(raw)).collect();
        for raw in raws {
            if self.replicas[&raw].core.next_wakeup() <= self.now {
                self.step(raw, Event::Tick).unwrap();
            }
        }
    }

    /// A group with a serving leader. Returns the leader.
    pub(crate) fn with_leader(mode: Mode, members: u64) -> (Self, u64) {
        let mut rig = Self::new(mode, members);
        if mode != Mode::Raft {
            let expires = rig.now.plus(millis(1000));
            rig.order(1, mainstay_consensus::Order::Campaign { epoch: 1, expires }).unwrap();
        }
        rig.pass_until(millis(5000), |rig| rig.leader().is_some_and(|raw| rig.view(raw).serving));
        let leader = rig.leader().unwrap();
        (rig, leader)
    }
}

pub(crate) fn start(raw: u64, log: &[Batch], membership: &Membership, now: Moment) -> Core {
    let (last, epochs, membership_at) = (EntryId::ZERO, Vec::new(), LogIndex::ZERO);
    let whole = PrefixSummary { last, epochs, membership: membership.clone(), membership_at };
    Core::new(config(raw), HardState::default(), summary(&whole, log, membership), now)
}

fn config(raw: u64) -> CoreConfig {
    CoreConfig { node: node(raw), timing: Timing::default(), seed: raw, max_inflight_batches: 8 }
}

/// A core that starts from what a replica has stored.
fn restart(raw: u64, replica: &Replica, membership: &Membership, now: Moment) -> Core {
    let summary = LogSummary {
        forced_membership: replica.forced_membership.clone(),
        integrity: replica.integrity,
        ..summary(&replica.base, &replica.log, membership)
    };
    Core::new(config(raw), replica.hard, summary, now)
}

fn summary(base: &PrefixSummary, log: &[Batch], membership: &Membership) -> LogSummary {
    let mut epochs: Vec<(Epoch, LogIndex)> = base.epochs.clone();
    for id in log.iter().map(Batch::id) {
        if epochs.last().is_none_or(|(epoch, _)| *epoch != id.epoch) {
            epochs.push((id.epoch, id.index));
        }
    }
    let last = log.last().map_or(base.last, Batch::id);
    let in_log = base.membership_at > LogIndex::ZERO;
    let mut memberships: Vec<_> =
        in_log.then(|| (base.membership_at, base.membership.clone())).into_iter().collect();
    for batch in log.iter().filter(|batch| batch.header().kind == BatchKind::Membership) {
        memberships.push((batch.index(), Membership::decode(&batch.record(0).unwrap()).unwrap()));
    }
    let membership = membership.clone();
    let (forced_membership, integrity) = (None, LogIntegrity::default());
    LogSummary { base: base.last, last, epochs, membership, memberships, forced_membership, integrity }
}

fn log_of(epochs: &[u64]) -> Vec<Batch> {
    let entry = |(at, epoch): (usize, &u64)| {
        let id = EntryId { epoch: Epoch::new(*epoch, node(1 + epoch % 3)), index: LogIndex(at as u64 + 1) };
        seal(BatchKind::Data, &epoch.to_le_bytes(), id)
    };
    epochs.iter().enumerate().map(entry).collect()
}

pub(crate) fn seal(kind: BatchKind, payload: &[u8], id: EntryId) -> Batch {
    let mut builder = BatchBuilder::default();
    builder.push(payload);
    builder.seal(kind, GroupId(0), id, LogPosition(id.index.0 * 100), Timestamp(0))
}
