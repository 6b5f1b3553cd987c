//! The plan of a run, drawn from its seed.
//!
//! As in swarm testing, each seed has its own replication mode, group size and mix of faults. The mix never has more
//! faults than the mode must survive, so every violation is a bug.

mod bugs;
mod draw;

use std::time::Duration;

use mainstay_consensus::{Membership, Mode, Timing};
use mainstay_messaging::{QueueCount, RetentionPolicy, TopicKind};
use mainstay_operator::leader_election::LeaseTiming;
use mainstay_planted::Fault as Bug;
use mainstay_record::{GroupId, NodeId};
use mainstay_storage::Flush;

use crate::disturbance::Disturbance;
use crate::rng::Rng;
use crate::time::{CLOCKS_BELIEVED, MILLI, SECOND, TRUE_RATE, Time};
use crate::trial::{FlushType, Loss, Trial, TrialFault};

/// Longest fdatasync of the disks of a trial.
pub(crate) const TRIAL_FDATASYNC: Time = 5 * MILLI;

/// The replication of a group, as in its configuration.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Single,
    Async,
    Sync,
    Raft,
}

/// The faults of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Fault {
    Kill,
    PowerCut,
    PowerCutAll,
    Pause,
    Isolate,
    OneWay,
    CutPair,
    Ring,
    Split,
    Flap,
    Disconnect,
    SlowDisk,
    StuckDisk,
    FailedSync,
    FailedWrite,
    FailedRead,
    NoSpace,
    Damage,
    ClockJump,
    StepDown,
    Stop,
    RollingRestart,
    OperatorCrash,
    OperatorPause,
    ApiDown,
    /// Every call to the API server takes 3 to 8 s for a while.
    ApiSlow,
    /// In async mode, a leader is cut off from its followers for a while, and then killed.
    LoseUnreplicated,
    /// With flush Async, a node loses its power, while no other node has lost data.
    PowerCutUnsynced,
    /// With flush Async, all nodes lose their power, or one node of a group in which one copy commits.
    LoseFlushWindow,
    /// A node loses its log and snapshots, but keeps its other files.
    LoseLog,
    /// A follower is down for so long that the leader may have truncated the entries that it needs.
    Absence,
    /// The volume of a node is replaced with an empty one. The operator replaces the lost replica with the new one.
    LoseVolume,
    /// An administrator removes a member, or adds a removed one again.
    ChangeMembers,
    /// A user applies a spec with another replication mode.
    ChangeMode,
    /// A user applies a spec with another number of replicas. The pods that leave keep running.
    Scale,
    /// A broker refuses the credentials of the operators for a while.
    RefuseOperator,
}

/// The configuration of a group, its clients, and the world.
#[derive(Debug, Clone)]
pub(crate) struct Plan {
    pub(crate) bug: Option<Bug>,
    /// A trial with a single fault, instead of a mix of faults.
    pub(crate) trial: Option<Trial>,
    /// A single disturbance after `fault_gap`, instead of a mix of faults.
    pub(crate) disturbance: Option<Disturbance>,
    /// The broker group, and the number of groups in the cluster.
    pub(crate) group: GroupId,
    pub(crate) groups: u32,
    pub(crate) kind: Kind,
    pub(crate) membership: Membership,
    pub(crate) flush: Flush,
    pub(crate) timing: Timing,
    pub(crate) segment_bytes: u64,
    /// The size of each machine's disk in bytes. `None`: unlimited.
    pub(crate) disk_capacity: Option<u64>,
    pub(crate) retention: RetentionPolicy,
    /// Applied bytes of the log between two snapshots.
    pub(crate) snapshot_every: u64,
    /// Longest time of a background job: writing a snapshot, or reading old messages.
    pub(crate) job_time: Time,
    /// Bytes of the snapshot in one part of a snapshot transfer.
    pub(crate) transfer_part: usize,
    /// The size of the log cache in KiB.
    pub(crate) cache_kib: usize,
    pub(crate) inflight_batches: u64,
    /// When all brokers support the latest feature level. `None`: never.
    pub(crate) upgraded_at: Option<Time>,
    /// The type of each topic.
    pub(crate) topics: Vec<TopicKind>,
    /// Maximum attempts before a message becomes a dead letter.
    pub(crate) max_attempts: u32,
    /// Consumer groups with a tag filter express it in SQL.
    pub(crate) sql_filters: bool,
    pub(crate) classic_clients: usize,
    /// The administrator updates topics and consumer groups.
    pub(crate) changes: bool,
    pub(crate) producer_gap: Time,
    /// A factor for the length of message bodies.
    pub(crate) body_factor: u64,
    pub(crate) invisible_ms: u64,
    pub(crate) operators: usize,
    pub(crate) failover_delay: Duration,
    pub(crate) network: NetworkPlan,
    /// Longest fdatasync on a healthy disk.
    pub(crate) sync_time: Time,
    /// Longest time from the end of an fdatasync until the replica is notified.
    pub(crate) report_lag: Time,
    pub(crate) faults: Vec<Fault>,
    /// [`Fault::Damage`] hits snapshots instead of log segments.
    pub(crate) damages_snapshots: bool,
    pub(crate) fault_gap: Time,
    /// The length of the phase with faults.
    pub(crate) chaos: Time,
    /// How many replicas may lose their disk for good before the operator has replaced one of them.
    pub(crate) max_lost_disks: usize,
    /// Longest downtime of a broker after a fault.
    pub(crate) downtime: Time,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct NetworkPlan {
    /// Longest delay of an ordinary message.
    pub(crate) delay: Time,
    /// Per mille.
    pub(crate) loss: u64,
    pub(crate) duplication: u64,
    /// Messages that are delayed by up to `straggle`, per mille.
    pub(crate) stragglers: u64,
    pub(crate) straggle: Time,
}

impl NetworkPlan {
    /// Whether messages between two endpoints keep their order, as in a stream.
    pub(crate) const fn ordered(&self) -> bool {
        self.loss == 0 && self.duplication == 0
    }

    pub(crate) const HEALTHY: Self =
        Self { delay: MILLI, loss: 0, duplication: 0, stragglers: 0, straggle: 0 };
}

impl Plan {
    /// The plan of a trial: a healthy group with one or three replicas, and a single fault.
    pub(crate) fn for_trial(trial: Trial, rng: &mut Rng) -> Self {
        let flush = match trial.flush {
            FlushType::Async => Flush::Async { interval: Duration::from_millis(200) },
            FlushType::Sync => Flush::Sync,
        };
        // If every replica is needed, the operator must force a membership to replace a lost one.
        let needs_all = (trial.kind, trial.fault) == (Kind::Sync, TrialFault::DiskLost) && rng.chance(500);
        Self {
            trial: Some(trial),
            groups: 1,
            flush,
            membership: trial_membership(trial.kind, if needs_all { 3 } else { 2 }),
            segment_bytes: 64 * 1024,
            disk_capacity: None,
            retention: RetentionPolicy::default(),
            snapshot_every: 128 * 1024,
            job_time: 20 * MILLI,
            cache_kib: rng.pick(&[0, 1000]),
            inflight_batches: rng.pick(&[4, 256]),
            topics: vec![TopicKind::Normal],
            max_attempts: 17,
            sql_filters: false,
            changes: false,
            classic_clients: 0,
            producer_gap: rng.pick(&[20, 60]) * MILLI,
            body_factor: 1,
            invisible_ms: 1000,
            operators: 1,
            failover_delay: Duration::from_millis(rng.pick(&[0, 500])),
            network: NetworkPlan::HEALTHY,
            sync_time: TRIAL_FDATASYNC,
            report_lag: MILLI,
            faults: Vec::new(),
            fault_gap: rng.between(2500, 3500) * MILLI,
            chaos: 12 * SECOND,
            max_lost_disks: 0,
            downtime: rng.pick(&[300, 2000, 6000]) * MILLI,
            ..Self::draw(Some(trial.kind), trial.bug, rng)
        }
    }

    /// The plan of a run with a single disturbance. The group is that of a trial, without a failover delay.
    pub(crate) fn for_disturbance(kind: Kind, disturbance: Disturbance, rng: &mut Rng) -> Self {
        let (flush, fault, allowed) = (FlushType::Sync, TrialFault::ProcessKilled, Loss::Nothing);
        let trial = Trial { kind, flush, fault, allowed, bug: None, verbose: false };
        let mut plan = Self {
            trial: None,
            disturbance: Some(disturbance),
            producer_gap: 60 * MILLI,
            failover_delay: Duration::ZERO,
            // The checks of the histories need to know about wrong clocks.
            faults: Vec::from_iter((disturbance == Disturbance::ClockJumps).then_some(Fault::ClockJump)),
            fault_gap: rng.between(3000, 4000) * MILLI,
            chaos: if disturbance == Disturbance::RollingRestart { 25 * SECOND } else { 12 * SECOND },
            downtime: 2 * SECOND,
            ..Self::for_trial(trial, rng)
        };
        if disturbance == Disturbance::ClocksCorrected {
            plan.delay_under_wrong_clocks();
            plan.chaos += 2 * CLOCKS_BELIEVED;
        }
        match disturbance {
            Disturbance::LeaderKilledWithSlowApi => {
                (plan.chaos, plan.producer_gap) = (40 * SECOND, 200 * MILLI)
            }
            Disturbance::RollingRestartWithSlowApi => {
                (plan.chaos, plan.producer_gap) = (100 * SECOND, 200 * MILLI)
            }
            _ => {}
        }
        plan
    }

    /// The timing of the operators' own lease. Most runs never extend it, or they would end before a second operator
    /// could take over.
    pub(crate) fn operator_timing(&self) -> LeaseTiming {
        let shipped = LeaseTiming::default();
        if self.disturbance.is_some() || self.faults.contains(&Fault::ApiSlow) {
            return shipped;
        }
        LeaseTiming { slow_extension: Duration::ZERO, ..shipped }
    }

    /// Sends delayed messages while wall clocks jump. A broker that starts again believes its clock at once.
    fn delay_under_wrong_clocks(&mut self) {
        self.faults = vec![Fault::ClockJump, Fault::Kill];
        self.topics = vec![TopicKind::Delay];
        self.upgraded_at = Some(0);
        self.retention = RetentionPolicy::default();
        self.producer_gap = 400 * MILLI;
    }

    /// The plan of another group in the same cluster. It has its own replication and faults, but the same metadata.
    pub(crate) fn for_other_group(&self, group: GroupId, rng: &mut Rng) -> Self {
        let plan = Self::draw(None, self.bug, rng);
        // Only a metadata group with limited disks has topics and consumer groups that suit them.
        let disk_capacity = plan.disk_capacity.filter(|_| self.disk_capacity.is_some());
        Self {
            group,
            groups: self.groups,
            topics: self.topics.clone(),
            max_attempts: self.max_attempts,
            disk_capacity,
            classic_clients: 0,
            changes: self.changes,
            // The group follows updates only after its upgrade.
            upgraded_at: if self.changes {
                Some(plan.upgraded_at.unwrap_or(0).min(self.chaos))
            } else {
                plan.upgraded_at
            },
            chaos: self.chaos,
            producer_gap: plan.producer_gap.max(self.producer_gap),
            ..plan
        }
    }

    /// The number of queues of a topic in all groups. Each group has the same share.
    pub(crate) fn queues(&self, topic: usize) -> QueueCount {
        let queues = (1 + 2 * topic as u32) * self.groups;
        QueueCount::new(queues).unwrap_or_else(|error| panic!("{error}"))
    }

    /// A random rate for the clock of a machine, within 5 % of true time.
    pub(crate) fn clock_rate(rng: &mut Rng) -> u64 {
        rng.between(TRUE_RATE - 48_000, TRUE_RATE + 48_000)
    }

    /// Maximum unanswered messages with batches per follower. Unlimited if the network loses messages, because the
    /// sender does not notice that.
    pub(crate) fn max_unanswered(&self) -> usize {
        if self.network.ordered() { self.inflight_batches as usize } else { usize::MAX }
    }

    pub(crate) fn members(&self) -> usize {
        self.membership.members().len()
    }

    /// Whether the disks are limited, and only the age of messages frees space.
    pub(crate) const fn frees_space_by_age_only(&self) -> bool {
        self.disk_capacity.is_some() && self.retention.max_bytes.is_none()
    }

    /// Whether a failover may truncate acknowledged messages.
    pub(crate) fn tail_may_be_truncated(&self) -> bool {
        self.kind == Kind::Async
    }
}

/// A group of one or three members.
fn trial_membership(kind: Kind, min_in_sync: u32) -> Membership {
    let (count, mode) = match kind {
        Kind::Single => (1, Mode::Async),
        Kind::Async => (3, Mode::Async),
        Kind::Sync => (3, Mode::Sync { min_in_sync }),
        Kind::Raft => (3, Mode::Raft),
    };
    let members = (1..=count).filter_map(NodeId::new).collect();
    Membership::new(1, mode, members)
        .unwrap_or_else(|error| panic!("the membership of a trial is invalid: {error}"))
}
