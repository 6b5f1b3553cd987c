//! A scope limits a search: which nodes exist, what is slow, and how often each kind of fault may happen.

use std::time::Duration;

use mainstay_consensus::{
    Core, CoreConfig, HardState, LogIntegrity, LogSummary, Membership, Mode, Moment, Timing,
};
use mainstay_record::{EntryId, NodeId};

/// How quickly a link delivers, a disk writes or a node notices what is due.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Pace {
    /// At once and in order.
    Prompt,
    /// At any time or never; messages also in any order.
    Slow,
    /// At once, and possibly a second time later.
    Echo,
    /// Never.
    Down,
}

/// The events that a scope limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Kind {
    /// Time jumps to the next moment at which something changes.
    Advance,
    /// A node handles a wake-up that is due.
    Tick,
    Crash,
    /// A machine loses power and some or all entries that were not synced (flush Async), or its disk is replaced.
    PowerLoss,
    /// A message is delivered, and a copy stays in flight.
    Duplicate,
    /// The oldest message of a link is lost.
    Lose,
    /// A message overtakes older ones on its link.
    Reorder,
    Propose,
    Transfer,
    Disconnect,
    /// Connections to a node are refused, whether it runs or not.
    Refuse,
    /// Links are cut.
    Cut,
    /// Messages sent on some links during the next move are late.
    Hold,
    /// A node may notice late that something is due.
    DelayTicks,
    /// A disk becomes slow.
    Disk,
    Order,
    /// An order is delivered again.
    Repeat,
    GrantLease,
    /// The operator abandons the change that it has requested.
    Abandon,
    /// The operator requests a membership change.
    Change,
}

pub(crate) const KINDS: usize = Kind::Change as usize + 1;

/// No limit.
pub(crate) const FREE: u8 = u8::MAX;

/// A fault of the code around the core or of the operator, planted to see that the checks notice it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// Entries are reported persisted before they are on the disk.
    PersistedEarly,
    /// A node does not notice that it lost entries.
    LossUnnoticed,
    /// The hard state does not survive a crash.
    HardStateForgotten,
    /// A truncation does not reach the disk.
    TruncationNotWritten,
    /// A tail is deleted where it must be quarantined.
    TailDropped,
    /// A leader serves without a lease.
    LeaseIgnored,
    /// The operator grants its lease to every leader.
    TwoLeaseholders,
    /// The operator's lease is counted from when it arrives.
    LeaseFromArrival,
}

#[derive(Debug, Clone)]
pub(crate) struct Scope {
    pub(crate) name: &'static str,
    pub(crate) membership: Membership,
    /// All nodes: the members first, then nodes that join without data.
    pub(crate) nodes: Vec<NodeId>,
    /// The membership changes that the operator may request.
    pub(crate) changes: Vec<(Mode, Vec<NodeId>)>,
    /// The membership that the operator forces on the survivors of a lost disk.
    pub(crate) forced: Option<Membership>,
    /// The membership that nodes start with; differs from `membership` only for a planted fault.
    pub(crate) initial: Membership,
    pub(crate) timing: Timing,
    pub(crate) window: u64,
    pub(crate) links: Pace,
    pub(crate) disks: Pace,
    /// How quickly leaders and candidates notice what is due. Followers may always be late.
    pub(crate) ticks: Pace,
    /// If a link holds more messages than this, the oldest is lost.
    pub(crate) link_capacity: usize,
    /// Clock rates in parts per thousand of true time.
    pub(crate) rates: Vec<u64>,
    limits: [u8; KINDS],
    /// The highest epoch number that members may vote for.
    pub(crate) epochs: u64,
    /// How many moves from the start the search goes.
    pub(crate) depth: u32,
    pub(crate) states: usize,
    pub(crate) fault: Option<Fault>,
    pub(crate) seeds: Vec<u64>,
}

impl Scope {
    pub(crate) fn new(name: &'static str, mode: Mode, members: u64) -> Self {
        let ids: Vec<_> = (1..=members).filter_map(NodeId::new).collect();
        let membership = Membership::new(1, mode, ids.clone()).unwrap();
        // All durations are multiples of the heartbeat, so that states which differ by whole heartbeats can be equal.
        // Election timeouts always have the shortest length; a longer one is the same as a wake-up that is noticed
        // late.
        let heartbeat = Duration::from_millis(300);
        let lease = heartbeat * 3;
        let timing = Timing { heartbeat, lease, election: lease..lease };
        let seeds = (1..=members).map(|raw| seed(raw, &timing, &membership)).collect();
        Self {
            name,
            initial: membership.clone(),
            membership,
            nodes: ids,
            changes: Vec::new(),
            forced: None,
            timing,
            window: 2,
            links: Pace::Slow,
            disks: Pace::Slow,
            ticks: Pace::Slow,
            link_capacity: 4,
            rates: vec![1000; members as usize],
            limits: [0; KINDS],
            epochs: u64::MAX,
            depth: u32::MAX,
            states: usize::MAX,
            fault: None,
            seeds,
        }
    }

    /// Adds nodes that join without data.
    pub(crate) fn joined_by(mut self, count: u64) -> Self {
        for _ in 0..count {
            let raw = self.nodes.len() as u64 + 1;
            self.nodes.extend(NodeId::new(raw));
            self.rates.push(1000);
            self.seeds.push(seed(raw, &self.timing, &self.membership));
        }
        self
    }

    /// Allows the operator to request these voters.
    pub(crate) fn change(mut self, mode: Mode, members: &[u64]) -> Self {
        self.changes.push((mode, members.iter().filter_map(|raw| NodeId::new(*raw)).collect()));
        self
    }

    /// The operator takes the disks of all other members for lost, although their nodes may still run.
    pub(crate) fn force(mut self, mode: Mode, survivors: &[u64]) -> Self {
        let survivors = survivors.iter().filter_map(|raw| NodeId::new(*raw)).collect();
        self.forced = Some(Membership::new(2, mode, survivors).unwrap());
        self
    }

    pub(crate) fn is_declared_lost(&self, node: NodeId) -> bool {
        self.forced.as_ref().is_some_and(|forced| !forced.contains(node))
    }

    /// Whether the group may change from or to mode Async.
    pub(crate) fn changes_mode(&self) -> bool {
        let is_async = |mode: Mode| mode == Mode::Async;
        self.changes.iter().any(|(mode, _)| is_async(*mode) != is_async(self.mode()))
    }

    /// The membership with which a node starts for the first time.
    pub(crate) fn first(&self, node: NodeId) -> Membership {
        if self.initial.contains(node) { self.initial.clone() } else { Membership::empty(self.mode()) }
    }

    pub(crate) fn allow(mut self, limits: &[(Kind, u8)]) -> Self {
        for (kind, limit) in limits {
            self.limits[*kind as usize] = *limit;
        }
        self
    }

    pub(crate) fn limit(&self, kind: Kind) -> u8 {
        self.limits[kind as usize]
    }

    pub(crate) fn mode(&self) -> Mode {
        self.membership.mode()
    }

    /// Makes links, disks and wake-ups prompt, except where a move says otherwise.
    pub(crate) fn prompt(mut self) -> Self {
        (self.links, self.disks, self.ticks) = (Pace::Prompt, Pace::Prompt, Pace::Prompt);
        self
    }

    /// Makes the whole lease two heartbeats longer than the short one. Otherwise both are equal.
    pub(crate) fn short_leases(mut self) -> Self {
        let lease = self.timing.lease + self.timing.heartbeat * 2;
        (self.timing.lease, self.timing.election) = (lease, lease..lease);
        self
    }

    pub(crate) fn epochs(mut self, epochs: u64) -> Self {
        self.epochs = epochs;
        self
    }

    /// Limits the search to so many moves from the start, and to so many states in all.
    pub(crate) fn until(mut self, depth: u32, states: usize) -> Self {
        (self.depth, self.states) = (depth, states);
        self
    }

    pub(crate) fn clocks(mut self, rates: &[u64]) -> Self {
        self.rates = rates.to_vec();
        self
    }

    pub(crate) fn with(mut self, fault: Fault) -> Self {
        self.fault = Some(fault);
        self
    }

    pub(crate) fn initial(mut self, mode: Mode) -> Self {
        self.initial = Membership::new(1, mode, self.membership.members().to_vec()).unwrap();
        self
    }

    pub(crate) fn has(&self, fault: Fault) -> bool {
        self.fault == Some(fault)
    }
}

/// A seed with which random durations from a range one heartbeat wide are always just below its end. So the core always
/// makes the same random choice.
fn seed(raw: u64, timing: &Timing, membership: &Membership) -> u64 {
    let election = timing.election.start..timing.election.start + timing.heartbeat;
    let end = Moment(election.end);
    // A single member does not use a random timeout.
    let pair = [raw, raw + 1].into_iter().filter_map(NodeId::new).collect();
    let membership = Membership::new(1, membership.mode(), pair).unwrap_or_else(|_| membership.clone());
    let draws = |seed: &u64| {
        let log = LogSummary {
            base: EntryId::ZERO,
            last: EntryId::ZERO,
            epochs: Vec::new(),
            membership: membership.clone(),
            memberships: Vec::new(),
            forced_membership: None,
            integrity: LogIntegrity::default(),
        };
        let timing = Timing { election: election.clone(), ..timing.clone() };
        let node = NodeId::new(raw).unwrap();
        let config = CoreConfig { node, timing, seed: *seed, max_inflight_batches: 1 };
        let drawn = Core::new(config, HardState::default(), log, Moment::default()).next_wakeup();
        end.since(drawn) < Duration::from_millis(10)
    };
    (0..).find(draws).unwrap()
}
