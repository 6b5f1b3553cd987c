//! Draws a plan from the random numbers of a seed.

use std::time::Duration;

use mainstay_consensus::{Membership, Mode, Timing};
use mainstay_messaging::{RetentionPolicy, TopicKind};
use mainstay_planted::{Component, Fault as Bug};
use mainstay_record::{GroupId, NodeId, majority};
use mainstay_storage::Flush;

use super::bugs::{needed_kind, needs_lease_faults, needs_membership_changes, needs_truncation};
use super::{Fault, Kind, NetworkPlan, Plan, trial_membership};
use crate::rng::Rng;
use crate::time::{MILLI, SECOND, Time};

impl Plan {
    pub(crate) fn draw(kind: Option<Kind>, bug: Option<Bug>, rng: &mut Rng) -> Self {
        use Kind::{Async, Raft, Single, Sync};
        let drawn = rng.pick(&[Raft, Raft, Raft, Sync, Sync, Async, Async, Async, Single]);
        let kind = kind.or(bug.and_then(needed_kind)).unwrap_or(drawn);
        let membership = draw_membership(kind, rng);
        let flush_async = rng.chance(250);
        let flush =
            if flush_async { Flush::Async { interval: Duration::from_millis(200) } } else { Flush::Sync };
        let max_lost_disks = if rng.chance(400) { survivable_disk_losses(kind, &membership) } else { 0 };
        let lossy = rng.chance(400);
        let faults = draw_faults(kind, &membership, flush, max_lost_disks, rng);
        let mut plan = Self {
            bug,
            trial: None,
            disturbance: None,
            group: GroupId::METADATA,
            groups: 1,
            kind,
            flush,
            timing: Timing::default(),
            segment_bytes: rng.pick(&[64, 64, 64, 256, 1024]) * 1024,
            disk_capacity: None,
            retention: draw_retention(&faults, rng),
            snapshot_every: rng.pick(&[4, 16, 64, 256, 4096]) * 1024,
            job_time: rng.pick(&[1, 20, 400]) * MILLI,
            transfer_part: rng.pick(&[1, 4, 64]) * 1024,
            cache_kib: rng.pick(&[0, 0, 8, 1000]),
            inflight_batches: rng.pick(&[1, 4, 256]),
            upgraded_at: None,
            topics: vec![TopicKind::Normal; rng.pick(&[1, 2])],
            max_attempts: 17,
            sql_filters: false,
            changes: false,
            classic_clients: 0,
            producer_gap: rng.pick(&[20, 60, 200, 600]) * MILLI,
            body_factor: rng.pick(&[1, 1, 4, 8]),
            invisible_ms: rng.pick(&[1000, 2000, 5000]),
            operators: if matches!(kind, Async | Sync) { rng.pick(&[1, 1, 2]) } else { 1 },
            failover_delay: Duration::from_millis(rng.pick(&[0, 500, 2000])),
            network: NetworkPlan {
                delay: rng.pick(&[1, 1, 5, 50, 150]) * MILLI,
                loss: if lossy { rng.pick(&[5, 30, 150]) } else { 0 },
                duplication: if lossy { rng.pick(&[0, 20, 150]) } else { 0 },
                stragglers: 5,
                straggle: rng.pick(&[0, 500, 3000]) * MILLI,
            },
            sync_time: rng.pick(&[1, 5, 40, 200]) * MILLI,
            report_lag: rng.pick(&[0, 1, 30]) * MILLI,
            faults,
            damages_snapshots: false,
            fault_gap: rng.pick(&[500, 1500, 4000]) * MILLI,
            chaos: rng.between(12, 40) * SECOND,
            max_lost_disks,
            downtime: rng.pick(&[300, 2000, 8000]) * MILLI,
            membership,
        };
        let stresses_truncation = rng.chance(300) || bug.is_some_and(needs_truncation);
        let all_faults = plan.faults.clone();
        if stresses_truncation {
            plan.stress_truncation(rng);
        }
        if bug == Some(Bug::TruncateUncovered) {
            // Frequent snapshots would hide the bug.
            plan.snapshot_every = 4096 * 1024;
        }
        if bug.is_some_and(needs_lease_faults) {
            use Fault::{Isolate, Kill, OneWay, OperatorCrash, OperatorPause, Pause};
            plan.faults = vec![Isolate, Kill, OneWay, OperatorCrash, OperatorPause, Pause];
        }
        if bug == Some(Bug::OverlappingLeases) {
            // The bug needs the operator's long lease, which a leader gets when its followers are cut off.
            plan.faults = vec![Fault::OneWay, Fault::CutPair, Fault::Isolate];
            (plan.failover_delay, plan.fault_gap) = (Duration::ZERO, 1500 * MILLI);
        }
        if bug == Some(Bug::IgnoreLease) {
            // A new leader must be elected while clients still use the old one.
            plan.faults = vec![Fault::Isolate];
            plan.producer_gap = 20 * MILLI;
            plan.failover_delay = Duration::ZERO;
            plan.fault_gap = 4000 * MILLI;
        }
        if matches!(kind, Sync | Raft) && bug.is_some_and(needs_membership_changes) {
            plan.membership = trial_membership(kind, 2);
            plan.max_lost_disks = 1;
            plan.fault_gap = 2000 * MILLI;
            plan.producer_gap = 20 * MILLI;
            plan.network.delay = MILLI;
            (plan.faults, plan.sync_time) = match bug {
                // Without the bug, a new member would have to receive a long log first.
                Some(Bug::LearnerCountsEarly) => (vec![Fault::LoseVolume], MILLI),
                // One follower often has an entry long before the other.
                _ => (vec![Fault::ChangeMembers], 200 * MILLI),
            };
        }
        match bug {
            Some(Bug::NeverReleaseDue) => plan.topics = vec![TopicKind::Delay],
            Some(Bug::ReleaseByTimestamp) => plan.delay_under_wrong_clocks(),
            Some(bug) if bug.component() != Component::Messaging => {}
            _ => {
                plan.draw_topics(rng);
                plan.upgraded_at = draw_upgrade_time(plan.chaos, rng);
            }
        }
        // A planted bug must show within few runs, so these get no further variation.
        if bug.is_none() {
            // Separate random numbers, so that all other choices of the run stay the same.
            let mut separate = Rng::new(rng.clone().next());
            if stresses_truncation {
                plan.limit_disks(&mut separate);
                // Full disks and snapshot transfers also meet the faults that make them rare.
                if separate.chance(300) {
                    plan.faults.extend(all_faults);
                }
            }
            plan.sql_filters = separate.chance(500);
            plan.draw_membership_changes(&mut separate);
            if separate.chance(150) {
                plan.add_group();
            }
            if plan.may_change_mode() && separate.chance(300) {
                plan.faults.push(Fault::ChangeMode);
            }
            plan.draw_operations(&mut separate);
            plan.draw_classic_clients(&mut separate);
            plan.damages_snapshots = separate.chance(250);
            plan.draw_expiry(&mut separate);
            plan.draw_flush_window_losses(&mut separate);
            plan.draw_damage(&mut separate);
            plan.draw_slow_api(&mut separate);
            plan.changes = plan.upgraded_at.is_some() && separate.chance(400);
        }
        match bug {
            Some(Bug::KeepDeletedTopics) => plan.add_group(),
            Some(Bug::ReplaceUpdated | Bug::ForgetMovedGroups) => {
                plan.add_group();
                (plan.topics, plan.upgraded_at, plan.changes) = (vec![TopicKind::Fifo], Some(0), true);
            }
            Some(Bug::RefuseForEver) => plan.limit_disks(rng),
            _ => {}
        }
        plan
    }

    /// Draws the type of each topic. Pending messages prevent truncation, so a plan that stresses truncation has fewer
    /// topics with pending messages.
    fn draw_topics(&mut self, rng: &mut Rng) {
        use TopicKind::{Delay, Fifo, Normal, Priority, Transaction};
        let is_stressed = self.body_factor == 8 && self.retention.max_bytes == Some(1);
        let kinds: &[TopicKind] = if is_stressed {
            &[Normal, Normal, Normal, Fifo, Delay, Priority]
        } else {
            &[Normal, Fifo, Fifo, Delay, Transaction, Priority]
        };
        self.topics.iter_mut().for_each(|topic| *topic = rng.pick(kinds));
        self.max_attempts = rng.pick(&[2, 2, 3, 17]);
    }

    /// Stresses truncation and snapshot transfers: much is written, little is retained, and replicas are often down.
    /// When they return, the leader has truncated the entries that they need. Snapshots are sent in small parts.
    fn stress_truncation(&mut self, rng: &mut Rng) {
        use Fault::{
            Absence, Disconnect, Isolate, Kill, LoseLog, LoseUnreplicated, PowerCut, PowerCutUnsynced, Stop,
        };
        self.segment_bytes = 64 * 1024;
        self.retention = RetentionPolicy { max_bytes: Some(1), ..self.retention };
        self.snapshot_every = rng.pick(&[4, 16, 64, 4096]) * 1024;
        self.topics.truncate(1);
        self.producer_gap = 60 * MILLI;
        self.body_factor = 8;
        self.network.delay = self.network.delay.min(5 * MILLI);
        self.sync_time = self.sync_time.min(5 * MILLI);
        self.transfer_part = rng.pick(&[1, 4]) * 1024;
        self.fault_gap = rng.pick(&[1000, 2500]) * MILLI;
        let relevant =
            [Absence, Disconnect, Isolate, Kill, PowerCutUnsynced, LoseLog, LoseUnreplicated, PowerCut, Stop];
        let fitting: Vec<Fault> =
            self.faults.iter().copied().filter(|fault| relevant.contains(fault)).collect();
        if self.members() > 1 {
            self.faults = fitting;
            self.faults.extend([Absence, Absence, Kill]);
            if self.kind == Kind::Async {
                self.faults.push(LoseUnreplicated);
            }
        }
    }

    /// Adds lost volumes to some groups that could not survive the other losses of a disk. In mode Async, a volume is
    /// lost only if the leader has everything on it. Groups that need every replica wait for a forced membership.
    ///
    /// In the other groups, an administrator may change the members. In mode Async, only the operator knows whether it
    /// could promote a member that is about to be removed.
    fn draw_membership_changes(&mut self, rng: &mut Rng) {
        let needs_all = self.members() == self.membership.write_quorum();
        if !rng.chance(250) || self.members() == 1 {
            return;
        }
        if self.kind == Kind::Async || (self.kind == Kind::Sync && needs_all) {
            self.faults.push(Fault::LoseVolume);
            self.max_lost_disks = 1;
        } else if !needs_all {
            self.faults.push(Fault::ChangeMembers);
        }
    }

    /// Replaces the faults of operators and API server with a slow API server in some plans.
    fn draw_slow_api(&mut self, rng: &mut Rng) {
        if rng.chance(200) {
            for fault in &mut self.faults {
                if matches!(fault, Fault::OperatorCrash | Fault::OperatorPause | Fault::ApiDown) {
                    *fault = Fault::ApiSlow;
                }
            }
        }
    }

    /// Adds scaling and refused credentials to some plans. A smaller group survives no loss of data and no wrong clock,
    /// and nobody else may change its members or its mode.
    fn draw_operations(&mut self, rng: &mut Rng) {
        use Fault::{ChangeMembers, ChangeMode, ClockJump, Damage, LoseLog, LoseVolume, PowerCutUnsynced};
        let conflicts = [ChangeMembers, ChangeMode, ClockJump, Damage, LoseLog, LoseVolume, PowerCutUnsynced];
        let may_scale = self.members() > 2 && !self.faults.iter().any(|fault| conflicts.contains(fault));
        if may_scale && rng.chance(600) {
            self.faults.extend([Fault::Scale; 3]);
        }
        if self.members() > 1 && rng.chance(150) {
            self.faults.push(Fault::RefuseOperator);
        }
    }

    /// Adds classic clients to some plans that keep all unconsumed messages. Their retries are delayed messages, which
    /// need correct clocks and disk space.
    fn draw_classic_clients(&mut self, rng: &mut Rng) {
        let keeps_messages = self.retention.max_age_ms.is_none() && self.disk_capacity.is_none();
        let fits = self.upgraded_at == Some(0) && !self.faults.contains(&Fault::ClockJump);
        if fits && keeps_messages && rng.chance(600) {
            self.classic_clients = 3;
        }
    }

    /// Adds damage to some groups that lose volumes but have no replica to spare: see [`Self::draw_membership_changes`].
    fn draw_damage(&mut self, rng: &mut Rng) {
        let has_no_spare = survivable_disk_losses(self.kind, &self.membership) == 0;
        if rng.chance(500) && has_no_spare && self.faults.contains(&Fault::LoseVolume) {
            self.faults.push(Fault::Damage);
        }
    }

    /// Lets some limited disks depend on retention by age, which needs correct clocks.
    fn draw_expiry(&mut self, rng: &mut Rng) {
        if rng.chance(200) && self.disk_capacity.is_some() && !self.faults.contains(&Fault::ClockJump) {
            self.retention =
                RetentionPolicy { max_age_ms: Some(rng.pick(&[10_000, 20_000])), max_bytes: None };
        }
    }

    /// Adds power cuts that may lose acknowledged messages. Afterwards an election needs every replica, so no volume may
    /// be lost. The metadata of several groups must not be lost either.
    fn draw_flush_window_losses(&mut self, rng: &mut Rng) {
        let has_metadata_of_others = self.groups > 1;
        let keeps_volumes = self.max_lost_disks == 0 && !self.faults.contains(&Fault::LoseLog);
        if rng.chance(600) && self.flush != Flush::Sync && keeps_volumes && !has_metadata_of_others {
            self.faults.push(Fault::LoseFlushWindow);
        }
    }

    /// Whether the group survives its faults in the other modes as well. They have a write quorum of a majority. A
    /// group in mode Async that has lost a volume may need the operator to promote a replica, which no other mode
    /// allows. The mode of two replicas never changes.
    fn may_change_mode(&self) -> bool {
        let majority = majority(self.members());
        let loses_volume = self.faults.contains(&Fault::LoseVolume);
        self.members() > 2
            && self.membership.write_quorum() <= majority
            && !(self.kind == Kind::Async && loses_volume)
    }

    /// Adds a second broker group, unless the metadata group may lose what it has acknowledged: the other group would
    /// then delete a topic that is created again. The load is low unless a disk has to fill, so that two groups
    /// take no longer than one.
    fn add_group(&mut self) {
        if matches!(self.kind, Kind::Raft | Kind::Sync) {
            self.groups = 2;
            if self.disk_capacity.is_none() {
                self.producer_gap = self.producer_gap.max(200 * MILLI);
            }
        }
    }

    /// Limits the disks of most plans that stress truncation. Other runs write too little to fill a disk.
    ///
    /// Delayed messages and dead letters enter their queues long after they were written. With such small segments, a
    /// few of them would keep most of the log until they are consumed. So these plans have none.
    fn limit_disks(&mut self, rng: &mut Rng) {
        if !self.topics.contains(&TopicKind::Delay) && rng.chance(800) {
            // New messages are accepted again when three segments are free. The newest segment and the snapshots take
            // the space of three or four more.
            self.disk_capacity = Some(rng.between(10, 14) * self.segment_bytes);
            self.max_attempts = 17;
        }
    }
}

fn draw_membership(kind: Kind, rng: &mut Rng) -> Membership {
    let count = match kind {
        Kind::Single => 1,
        Kind::Async => rng.pick(&[2, 3, 3]),
        Kind::Sync => rng.pick(&[2, 3, 3, 3]),
        Kind::Raft => rng.pick(&[1, 2, 3, 3, 3, 3, 5]),
    };
    let mode = match kind {
        Kind::Single | Kind::Async => Mode::Async,
        Kind::Sync => Mode::Sync { min_in_sync: rng.between(2, count) as u32 },
        Kind::Raft => Mode::Raft,
    };
    let members = (1..=count).filter_map(NodeId::new).collect();
    match Membership::new(1, mode, members) {
        Ok(membership) => membership,
        Err(error) => panic!("the plan has an invalid membership: {error}"),
    }
}

/// When the brokers are upgraded: before the run, during the phase with faults, or never.
fn draw_upgrade_time(chaos: Time, rng: &mut Rng) -> Option<Time> {
    let ends = rng.between(0, chaos);
    rng.pick(&[Some(0), Some(0), Some(ends), None])
}

/// How many disks may be lost so that every committed batch still exists and a leader can be elected.
fn survivable_disk_losses(kind: Kind, membership: &Membership) -> usize {
    let (members, write) = (membership.members().len(), membership.write_quorum());
    match kind {
        // Some messages may be only on the lost disk.
        Kind::Single | Kind::Async => 0,
        Kind::Sync | Kind::Raft => (write - 1).min(members - write.max(membership.election_quorum())),
    }
}

/// Most runs retain as little as possible. Retention by age requires correct clocks.
fn draw_retention(faults: &[Fault], rng: &mut Rng) -> RetentionPolicy {
    let max_bytes = rng.pick(&[None, Some(1), Some(1), Some(130_000), Some(400_000)]);
    let by_age = rng.chance(200) && !faults.contains(&Fault::ClockJump);
    let max_age_ms = by_age.then(|| rng.pick(&[5_000, 20_000, 60_000]));
    RetentionPolicy { max_age_ms, max_bytes }
}

/// Draws a random mix of the faults that this group must survive.
fn draw_faults(
    kind: Kind,
    membership: &Membership,
    flush: Flush,
    max_lost_disks: usize,
    rng: &mut Rng,
) -> Vec<Fault> {
    use Fault::*;
    let members = membership.members().len();
    let copies = membership.write_quorum();
    const EVERYWHERE: [Fault; 10] =
        [Kill, Pause, SlowDisk, StuckDisk, FailedSync, FailedWrite, FailedRead, NoSpace, ClockJump, Stop];
    const REPLICATED: [Fault; 9] =
        [Absence, Isolate, OneWay, CutPair, Ring, Split, Flap, Disconnect, StepDown];
    const OPERATED: [Fault; 4] = [RollingRestart, OperatorCrash, OperatorPause, ApiDown];
    let mut possible = EVERYWHERE.to_vec();
    if members > 1 {
        possible.extend(REPLICATED);
    }
    if kind != Kind::Single {
        possible.extend(OPERATED);
    }
    if flush == Flush::Sync {
        possible.extend([PowerCut, PowerCutAll]);
    }
    if kind == Kind::Async && members > 1 {
        possible.extend([LoseUnreplicated, LoseUnreplicated, LoseLog]);
    }
    if matches!(kind, Kind::Sync | Kind::Raft) && copies > 1 {
        possible.push(LoseLog);
        if flush != Flush::Sync {
            possible.push(PowerCutUnsynced);
        }
    }
    if max_lost_disks > 0 {
        possible.extend([Damage, LoseVolume]);
    }
    let mut mix: Vec<Fault> = possible.iter().copied().filter(|_| rng.chance(450)).collect();
    if mix.is_empty() {
        mix.push(rng.pick(&possible));
    }
    if max_lost_disks > 0 && !mix.contains(&Damage) && !mix.contains(&LoseVolume) {
        mix.push(rng.pick(&[Damage, LoseVolume]));
    }
    mix
}
