//! Runs the world: first the phase with faults, then the recovery phase without faults.
//!
//! After the last fault, the group must recover within time limits: it accepts messages again, keeps its leader,
//! delivers everything to the consumers, and all replicas become equal.

use mainstay_consensus::{ElectionRole, View};
use mainstay_record::{Epoch, GroupId};

use super::{SimEvent, World};
use crate::broker::Broker;
use crate::client::{Client, are_final};
use crate::machine::Machine;
use crate::plan::Fault;
use crate::time::{MILLI, SECOND, Time};

/// Longest time from the last fault until every topic accepts messages again.
const WRITABLE_TIMEOUT: Time = 30 * SECOND;
/// After this time, the leader must not change any more.
const SETTLE_TIME: Time = 10 * SECOND;
/// Longest time from the last send until all delayed messages are released.
const RELEASE_TIMEOUT: Time = 15 * SECOND;
/// Longest time until the operator has replaced all lost replicas. A new operator first waits for the lease of the last
/// one. New replicas wait for 10 s, and a refused change is requested again after 30 s.
const REPLACEMENT_TIMEOUT: Time = 150 * SECOND;
/// Additional time if clocks were wrong, because brokers follow corrected clocks only slowly.
const CLOCK_CORRECTION: Time = 35 * SECOND;
/// Longest time until all consumers have drained their topics.
const DRAIN_TIMEOUT: Time = 60 * SECOND;
/// Longest time until idle replicas are equal. A replica may have to start from an empty log, with one batch per
/// message.
const CONVERGENCE_TIMEOUT: Time = 90 * SECOND;
const POLL_INTERVAL: Time = 50 * MILLI;

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct RunTimes {
    /// From the last fault until every topic accepted messages.
    pub(crate) writable_after: Time,
}

impl World {
    /// Runs both phases, and the checks at the end. The oracle keeps the first violation. `None` if the group cannot go
    /// on.
    pub(super) async fn run(&mut self) -> Option<RunTimes> {
        let ran_short = self.plan.disk_capacity.is_some() && self.fill_disks().await;
        self.run_until(self.plan.chaos).await;
        let mut times = RunTimes::default();
        if self.oracle.violation.is_some() {
            return None;
        }
        if let Some(disturbance) = self.plan.disturbance {
            self.measure_pause(disturbance);
        }
        let ended_at = self.now;
        self.stop_faults();
        let mut timeout = WRITABLE_TIMEOUT;
        if self.plan.faults.contains(&Fault::ApiSlow) {
            // A new operator may have to wait for the lease of the last one, which is long in these runs.
            let timing = self.plan.operator_timing();
            timeout += (timing.lease_duration + timing.slow_extension).as_micros() as Time;
        }
        if self.plan.disk_capacity.is_some() {
            // Consumers may first have to consume what fills the disks.
            timeout += DRAIN_TIMEOUT;
        }
        if self.machines.iter().any(|machine| machine.is_joining) || self.plan.group != GroupId::METADATA {
            // The group, or the metadata group, may need every replica.
            timeout += REPLACEMENT_TIMEOUT;
        }
        self.until(ended_at + WRITABLE_TIMEOUT, Self::is_writable).await;
        if !self.is_writable() && self.is_unelectable() {
            self.accept_data_loss();
            timeout += WRITABLE_TIMEOUT;
        }
        self.until(ended_at + timeout, Self::is_writable).await;
        if !self.is_writable() {
            let what = format!(
                "no messages are accepted {} s after the last fault: {}",
                timeout / SECOND,
                self.describe_state()
            );
            let check = if self.is_short_of_space() { "space-comes-back" } else { "writable-again" };
            self.oracle.violated(check, what);
            return None;
        }
        times.writable_after = self.now - ended_at;
        if self.plan.frees_space_by_age_only() {
            self.check_space().await;
            self.oracle.statistics.recoveries_by_expiry += u64::from(ran_short);
            self.pause_consumers(false);
        }
        if self.plan.disturbance.is_none() {
            self.run_until(ended_at.max(self.now) + SETTLE_TIME).await;
        }
        // An operator that was paused may still have to replace a leader that is down.
        self.until(self.now + WRITABLE_TIMEOUT, |world| world.leader().is_some()).await;
        self.await_members().await;
        self.await_mode().await;
        self.await_final_definitions().await;
        let leader = self.leading_epoch();
        // A leader hands over when it first reads a damaged batch, which may be at any time.
        let may_hand_over = self.leader().is_some_and(|(node, _)| self.machines[node].damaged);
        self.stop_producers().await;
        self.drain().await;
        self.check_space().await;
        if !self.until(self.now + CONVERGENCE_TIMEOUT, Self::has_converged).await
            && self.oracle.violation.is_none()
        {
            let what = format!("the replicas do not become equal: {}", self.describe_state());
            self.oracle.violated("convergence", what);
        }
        if self.oracle.violation.is_none() && self.leading_epoch() != leader && !may_hand_over {
            let what = format!(
                "the leader of epoch {leader:?} was replaced by {:?} long after the last fault",
                self.leading_epoch()
            );
            self.oracle.violated("stable-leader", what);
        }
        if self.oracle.violation.is_none() {
            self.oracle.statistics.space_recoveries += u64::from(ran_short);
            self.check_results();
        }
        self.oracle.violation.is_none().then_some(times)
    }

    /// Fills limited disks: in most runs, the consumers pause until the leader is short of space, or until the phase
    /// with faults ends. With retention by age alone, they stay paused until there is space again. Returns whether
    /// the leader was short of space.
    async fn fill_disks(&mut self) -> bool {
        self.oracle.statistics.limited_disks += 1;
        if self.rng.chance(200) {
            return false;
        }
        self.pause_consumers(true);
        let is_short = self.until(self.plan.chaos, Self::is_short_of_space).await;
        self.pause_consumers(self.plan.frees_space_by_age_only());
        is_short
    }

    fn pause_consumers(&mut self, paused: bool) {
        for client in &mut self.clients {
            if let Client::Consumer(consumer) = client {
                consumer.paused = paused;
            }
        }
    }

    /// Runs until `done` returns true, or until `end`. Returns false only at `end`; a violation counts as done.
    pub(super) async fn until(&mut self, end: Time, done: impl Fn(&Self) -> bool) -> bool {
        loop {
            if self.oracle.violation.is_some() || done(self) {
                return true;
            }
            if self.now >= end {
                return false;
            }
            self.wait_for_next_poll().await;
        }
    }

    async fn wait_for_next_poll(&mut self) {
        self.run_until(self.now + POLL_INTERVAL).await;
        self.grow_volumes_for_quarantine();
    }

    /// Waits until every machine has a voter again. The operator replaces lost replicas, and an administrator adds
    /// removed ones.
    async fn await_members(&mut self) {
        let end = self.now + REPLACEMENT_TIMEOUT;
        self.note_joined();
        while self.oracle.violation.is_none() && !self.has_all_members() {
            if self.now >= end {
                let what = format!("a replica does not become a member: {}", self.describe_state());
                return self.oracle.violated("lost-replicas-replaced", what);
            }
            if !self.plan.faults.contains(&Fault::Scale) {
                self.add_members();
            }
            self.wait_for_next_poll().await;
            self.note_joined();
        }
    }

    /// Waits until the operator has changed the mode to that of the spec.
    async fn await_mode(&mut self) {
        if !self.until(self.now + REPLACEMENT_TIMEOUT, Self::has_requested_mode).await {
            let what = format!(
                "the spec asks for mode {:?}, but the group does not change: {}",
                self.api.group.spec.mode,
                self.describe_state()
            );
            self.oracle.violated("mode-follows-the-spec", what);
        }
    }

    /// Waits until no topic or consumer group is restricted any more. The metadata group may need every replica first.
    async fn await_final_definitions(&mut self) {
        let is_done = |world: &Self| {
            !world.plan.changes || world.metadata().is_some_and(|metadata| are_final(&metadata))
        };
        if !self.until(self.now + REPLACEMENT_TIMEOUT + DRAIN_TIMEOUT, is_done).await {
            let what = format!("the last update does not arrive: {:?}", self.metadata());
            self.oracle.violated("updates-take-effect", what);
        }
    }

    fn stop_faults(&mut self) {
        self.trace.print(self.now, || "RECOVERY PHASE".to_owned());
        self.faults_ended = true;
        self.network.stop_faults();
        (self.api.down, self.api.slow_until) = (false, 0);
        if self.plan.faults.contains(&Fault::Scale) {
            self.scale_to(self.plan.members());
        }
        // Cancel a rolling restart that has not reached this pod yet.
        self.api.pods.iter_mut().for_each(|pod| pod.outdated = false);
        self.plan.sync_time = 2 * MILLI;
        self.plan.report_lag = MILLI;
        self.plan.downtime = self.plan.downtime.min(1000 * MILLI);
        for node in 0..self.machines.len() {
            let machine = &mut self.machines[node];
            machine.disk.heal();
            machine.disk.set_full(false);
            machine.clock.set_right(self.now);
            // A pause must end by itself, because postponed events must keep their order.
            (machine.slow_until, machine.stuck_until, machine.refuses_until) = (0, 0, 0);
            self.end_fault(super::faults::FaultEnd::Grace { member: node });
            self.after(MILLI, SimEvent::Start { node });
        }
        for operator in 0..self.operators.len() {
            self.operators[operator].paused_until = 0;
            self.after(MILLI, SimEvent::OperatorStart { operator });
        }
        let ended_at = self.now;
        for client in &mut self.clients {
            if let Client::Producer(producer) = client {
                producer.faults_ended(ended_at);
            }
        }
    }

    /// Whether every topic has acknowledged a message that was sent after the last fault.
    fn is_writable(&self) -> bool {
        (0..self.plan.topics.len()).all(|topic| {
            self.clients.iter().any(|client| match client {
                Client::Producer(producer) => producer.acknowledged_after_faults(topic),
                Client::Admin(_) | Client::Classic(_) | Client::Consumer(_) => false,
            })
        })
    }

    /// Whether the leader refuses new messages because disks lack space.
    fn is_short_of_space(&self) -> bool {
        self.leader().is_some_and(|(_, leader)| leader.is_short_of_space())
    }

    /// Once everything is consumed or has expired, retention must free enough space for new messages.
    async fn check_space(&mut self) {
        if !self.until(self.now + WRITABLE_TIMEOUT, |world| !world.is_short_of_space()).await {
            let what = format!("the consumed messages still fill the disks: {}", self.describe_state());
            self.oracle.violated("space-comes-back", what);
        }
    }

    async fn stop_producers(&mut self) {
        for client in &mut self.clients {
            match client {
                Client::Producer(producer) => producer.stopped = true,
                Client::Admin(admin) => admin.stopped = true,
                Client::Classic(_) | Client::Consumer(_) => {}
            }
        }
        let idle = |world: &Self| {
            world.clients.iter().all(|client| match client {
                Client::Producer(producer) => producer.is_idle(),
                Client::Admin(_) | Client::Classic(_) | Client::Consumer(_) => true,
            })
        };
        if !self.until(self.now + WRITABLE_TIMEOUT, idle).await {
            self.oracle
                .violated("writable-again", format!("a producer cannot finish: {}", self.describe_state()));
        }
        // A half message that is committed later would be delivered after the consumers have stopped.
        for client in &mut self.clients {
            if let Client::Producer(producer) = client {
                producer.ignores_checks = true;
            }
        }
    }

    /// Waits until all delayed messages are released and all consumers have drained their topics. Consumers of dead
    /// letters are last.
    async fn drain(&mut self) {
        self.drain_classic_clients().await;
        let pending = |leader: &Broker| leader.state().is_none_or(|state| state.delayed_count() > 0);
        let released = |world: &Self| world.leader().is_some_and(|(_, leader)| !pending(leader));
        let were_set = self.machines.iter().any(|machine| machine.clock.set_at.is_some());
        let timeout = if were_set { RELEASE_TIMEOUT + CLOCK_CORRECTION } else { RELEASE_TIMEOUT };
        if !self.until(self.now + timeout, released).await {
            let what = format!("delayed messages are not released: {}", self.describe_state());
            self.oracle.violated("delayed-messages-released", what);
        }
        for dead_letters in [false, true] {
            let now = self.now;
            for client in &mut self.clients {
                if let Client::Consumer(consumer) = client
                    && consumer.reads_dead_letters() == dead_letters
                {
                    consumer.drain(now);
                }
            }
            let drained = |world: &Self| {
                world.clients.iter().all(|client| match client {
                    Client::Consumer(consumer) => {
                        consumer.reads_dead_letters() != dead_letters || consumer.is_drained()
                    }
                    Client::Admin(_) | Client::Classic(_) | Client::Producer(_) => true,
                })
            };
            if !self.until(now + DRAIN_TIMEOUT, drained).await {
                let what = format!("consumers are not drained: {}", self.describe_state());
                self.oracle.violated("consumers-drain", what);
            }
        }
    }

    pub(super) fn brokers(&self) -> impl Iterator<Item = (usize, &Broker)> {
        let up = self.machines.iter().enumerate();
        up.filter_map(|(node, machine)| machine.broker.as_ref().map(|broker| (node, broker)))
    }

    pub(super) fn leader(&self) -> Option<(usize, &Broker)> {
        let leads = |broker: &Broker| self.view(broker).is_some_and(|view| view.role == ElectionRole::Leader);
        self.brokers().find(|(_, broker)| leads(broker) && broker.serves(broker.clock.at(self.now)))
    }

    pub(super) fn view(&self, broker: &Broker) -> Option<View> {
        broker.view(broker.clock.at(self.now))
    }

    fn leading_epoch(&self) -> Option<Epoch> {
        self.leader().and_then(|(_, broker)| self.view(broker)).map(|view| view.epoch)
    }

    /// Whether all replicas are running and equal. One with a damaged disk may be down, or still recovering.
    fn has_converged(&self) -> bool {
        let is_sound =
            |machine: &Machine| !machine.damaged || machine.broker.as_ref().is_some_and(Broker::counts);
        let wanted = self.machines.iter().filter(|machine| is_sound(machine)).count();
        let sound = self.brokers().filter(|(node, _)| is_sound(&self.machines[*node]));
        let ends = sound.map(|(_, broker)| (broker.applied(), broker.last(), broker.is_receiving_snapshot()));
        let mut applied: Vec<_> = ends.collect();
        let all = applied.len() == wanted && self.leader().is_some();
        applied.dedup();
        let same =
            applied.iter().all(|(at, last, receiving_snapshot)| *at == last.index && !receiving_snapshot);
        all && same && applied.len() <= 1
    }

    /// Describes the state of all nodes in one line.
    fn describe_state(&self) -> String {
        let node = |(node, machine): (usize, &Machine)| match (&machine.broker, &machine.disk_refused) {
            (Some(broker), _) => {
                let Some(view) = self.view(broker) else { return format!("node {node}: stopped") };
                format!(
                    "node {node} ({}): {:?} of {}, {:?}, voted epoch {}, log base {}, last {}, commit {}, applied {}, serving {}, receiving snapshot {}, short of space {}, {} KiB on the disk, problem {:?}",
                    machine.id,
                    view.role,
                    view.epoch,
                    view.membership,
                    view.voted_epoch,
                    broker.log().base,
                    view.last,
                    view.commit,
                    broker.applied(),
                    view.serving,
                    broker.is_receiving_snapshot(),
                    broker.is_short_of_space(),
                    machine.disk.used() / 1024,
                    view.problem
                )
            }
            (None, Some(why)) => format!("node {node}: disk refused ({why})"),
            (None, None) => format!("node {node}: down"),
        };
        self.machines.iter().enumerate().map(node).collect::<Vec<_>>().join("; ")
    }
}
