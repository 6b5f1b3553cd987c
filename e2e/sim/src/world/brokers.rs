//! The brokers of the world: starts and stops their processes, and carries out their effects.

use mainstay_operator::group::host::{BrokerRequest, HostError, HostResponse};
use mainstay_storage::Flush;

use super::{SimEvent, World, endpoint};
use crate::api::OperatorReply;
use crate::broker::{Broker, Context, Effect, Input, StartFailure, TransferPart};
use crate::network::Endpoint;
use crate::operator;
use crate::time::{MILLI, ProcessClock, Time};
use crate::wire::{Reply, Request, RequestId};

/// Longest time from a fatal error until the process has ended.
const EXIT_DELAY: Time = 100 * MILLI;
/// Attempts to start if a file in the data folder cannot be used.
const MAX_STARTS: u64 = 4;
/// Longest time until a peer notices a closed connection.
const DISCONNECT_DELAY: Time = 30 * MILLI;
/// The time after which a broker tries to connect again.
const RECONNECT_DELAY: Time = 50 * MILLI;

impl World {
    /// Starts a broker, unless one is running.
    pub(super) fn start(&mut self, node: usize) {
        if self.machines[node].is_up() || self.machines[node].disk_refused.is_some() {
            return;
        }
        let machine = &mut self.machines[node];
        machine.incarnation += 1;
        let clock = ProcessClock::start(self.now, machine.clock.rate);
        let mut effects = Vec::new();
        let mut context = Context {
            plan: &self.plan,
            time: self.now,
            node,
            incarnation: machine.incarnation,
            now: clock.at(self.now),
            wall: machine.clock.wall(self.now),
            oracle: &mut self.oracle,
            effects: &mut effects,
        };
        let seed = self.rng.next();
        let started = Broker::start(&machine.disk, clock, seed, &self.directory, &mut context);
        match started {
            Ok(broker) => {
                machine.failed_starts = 0;
                machine.id = broker.id();
                machine.broker = Some(broker);
                self.wake(node);
            }
            Err(failure) => self.failed_start(node, failure),
        }
    }

    fn failed_start(&mut self, node: usize, failure: StartFailure) {
        self.trace.print(self.now, || format!("node {node} cannot start: {failure:?}"));
        let machine = &mut self.machines[node];
        machine.failed_starts += 1;
        match failure {
            StartFailure::Io(why) => {
                self.trace.print(self.now, || format!("    {why}"));
                machine.kill();
                let pause = (200 * MILLI) << machine.failed_starts.min(4);
                self.after(pause, SimEvent::Start { node });
            }
            // A failed read may succeed next time, but a lost file does not come back.
            StartFailure::Folder(_) if machine.failed_starts < MAX_STARTS => {
                machine.kill();
                self.after(200 * MILLI, SimEvent::Start { node });
            }
            StartFailure::Refused(why) | StartFailure::Folder(why) if machine.damaged => {
                machine.disk_refused = Some(why);
                self.oracle.disk_refused(machine.id);
            }
            StartFailure::Refused(why) | StartFailure::Folder(why) => {
                let what = format!("node {node} refuses an undamaged disk: {why}");
                self.oracle.violated("recovers-after-crash", what);
            }
        }
    }

    /// Ends the process of a failed broker, and starts another one later.
    pub(super) fn exit(&mut self, node: usize, incarnation: u64) {
        if self.machines[node].incarnation == incarnation && self.machines[node].is_up() {
            self.kill(node);
            let down = self.downtime();
            self.after(down, SimEvent::Start { node });
        }
    }

    pub(super) fn downtime(&mut self) -> Time {
        self.rng.between(50 * MILLI, self.plan.downtime)
    }

    pub(super) fn kill(&mut self, node: usize) {
        self.machines[node].kill();
        self.disconnect_peers(node);
    }

    pub(super) fn cut_power(&mut self, node: usize) {
        self.machines[node].cut_power();
        self.disconnect_peers(node);
    }

    /// Closes the connections of a dead process. Most peers notice, unless the network is cut.
    fn disconnect_peers(&mut self, gone: usize) {
        self.oracle.lease_ended(gone);
        let peer = self.machines[gone].id;
        for node in 0..self.machines.len() {
            let is_connected = node != gone && !self.network.is_cut(endpoint(gone), endpoint(node));
            if is_connected && (self.plan.disturbance.is_some() || self.rng.chance(800)) {
                let after = self.rng.between(0, DISCONNECT_DELAY);
                self.after(after, SimEvent::PeerGone { node, peer });
                self.after(after + RECONNECT_DELAY, SimEvent::PeerUnreachable { node, peer });
            }
        }
    }

    /// A proxy or a firewall refuses all new connections to a broker that runs, as if it were dead.
    pub(super) fn refuse_connections(&mut self, to: usize, after: Time) {
        let peer = self.machines[to].id;
        for node in (0..self.machines.len()).filter(|node| *node != to) {
            self.after(after, SimEvent::PeerUnreachable { node, peer });
        }
    }

    /// Passes an input to a broker, and carries out the effects.
    pub(super) fn input(&mut self, node: usize, input: Input) {
        let machine = &mut self.machines[node];
        let Some(broker) = &mut machine.broker else { return };
        let mut effects = Vec::new();
        let mut context = Context {
            plan: &self.plan,
            time: self.now,
            node,
            incarnation: machine.incarnation,
            now: broker.clock.at(self.now),
            wall: machine.clock.wall(self.now),
            oracle: &mut self.oracle,
            effects: &mut effects,
        };
        broker.take(input, &mut context);
        self.trace.mix(effects.len() as u64);
        self.trace.mix(broker.applied().0);
        self.trace.mix(machine.disk.changes());
        for effect in effects {
            self.effect(node, effect);
        }
        self.wake(node);
    }

    fn effect(&mut self, node: usize, effect: Effect) {
        let incarnation = self.machines[node].incarnation;
        self.trace.print(self.now, || format!("    node {node}: {effect:?}"));
        match effect {
            Effect::Send { to, health, message } => {
                let from = self.machines[node].id;
                let Some(place) = self.directory.place(to) else { return };
                for delay in self.network.messages(endpoint(node), endpoint(place), self.now, &mut self.rng) {
                    let message = message.clone();
                    self.after(delay, SimEvent::PeerMessage { node: place, from, to, health, message });
                }
            }
            Effect::Transfer { to, part } => {
                if let Some(to) = self.directory.place(to) {
                    self.send_part(node, to, part);
                }
            }
            Effect::BackgroundJob(work) => {
                let took = self.rng.between(self.plan.job_time / 10, self.plan.job_time);
                self.after(took, SimEvent::BackgroundJob { node, incarnation, work });
            }
            Effect::Check { send_id, transaction } => self.check_transaction(node, send_id, transaction),
            Effect::WatchMetadata { asked, after, wait } => self.watch_metadata(node, asked, after, wait),
            Effect::Reply { request, reply } => self.reply(node, request, reply),
            Effect::Control { call, reply } => self.control_reply(node, call, reply),
            Effect::SyncStarted => {
                let took = self.sync_time(node);
                self.after(took, SimEvent::SyncEnded { node, incarnation });
            }
            Effect::ScheduleFlush => {
                if let Flush::Async { interval } = self.plan.flush {
                    self.after(interval.as_micros() as Time, SimEvent::FlushDue { node, incarnation });
                }
            }
            Effect::LogEvent(event) => {
                let lag = self.rng.between(0, self.plan.report_lag);
                let machine = &mut self.machines[node];
                let at = machine.reported_at.max(self.now + lag);
                machine.reported_at = at;
                self.after(at - self.now, SimEvent::LogEvent { node, incarnation, event });
            }
            Effect::Fatal(reason) => {
                self.trace.print(self.now, || format!("node {node} has failed: {reason}"));
                self.oracle.statistics.fatal += 1;
                if is_corruption(&reason) && !self.machines.iter().any(|machine| machine.damaged) {
                    self.oracle.violated("no-corruption", format!("node {node}: {reason}"));
                }
                let after = self.rng.between(0, EXIT_DELAY);
                self.after(after, SimEvent::Exit { node, incarnation });
            }
            Effect::Stopped => self.stopped(node),
        }
    }

    /// Sends a part of a snapshot transfer. The stream breaks if the other process is down.
    fn send_part(&mut self, node: usize, to: usize, part: TransferPart) {
        let from = self.machines[node].id;
        if part.begins() {
            self.disturb_transfer_later(node, to);
        }
        let Some(delay) = self.network.stream(endpoint(node), endpoint(to), &mut self.rng) else { return };
        if self.machines[to].is_up() {
            self.after(delay, SimEvent::Transfer { node: to, from, part });
        } else if let Some(part) = part.refused() {
            let from = self.machines[to].id;
            self.after(2 * delay, SimEvent::Transfer { node, from, part });
        }
    }

    fn sync_time(&mut self, node: usize) -> Time {
        let usual = self.rng.between(self.plan.sync_time / 10, self.plan.sync_time);
        let machine = &self.machines[node];
        let slow = if self.now < machine.slow_until { machine.slow_by } else { 0 };
        let stuck = machine.stuck_until.saturating_sub(self.now);
        (usual + slow).max(stuck)
    }

    /// A broker has shut down gracefully. Its pod restarts.
    fn stopped(&mut self, node: usize) {
        self.kill(node);
        if self.api.pods[node].deleting {
            self.replace_pod(node);
        }
        let down = self.downtime().min(2_000 * MILLI);
        self.after(down, SimEvent::Start { node });
    }

    /// Kubernetes deletes a pod: the broker shuts down. If it is down already, the pod is replaced at once.
    pub(super) fn pod_deleted(&mut self, node: usize) {
        if self.machines[node].is_up() {
            self.input(node, Input::Stop);
        } else if self.api.pods[node].deleting {
            self.replace_pod(node);
        }
    }

    /// Schedules the next wake-up of a broker.
    pub(super) fn wake(&mut self, node: usize) {
        let machine = &mut self.machines[node];
        let Some(broker) = &machine.broker else { return };
        let (now, wall) = (broker.clock.at(self.now), machine.clock.wall(self.now));
        let Some(due) = broker.clock.when(broker.next_wake(now, wall)) else { return };
        let due = due.max(self.now);
        if due < machine.wake_at {
            machine.wake_at = due;
            let incarnation = machine.incarnation;
            self.after(due - self.now, SimEvent::Wake { node, incarnation });
        }
    }

    pub(super) fn handle_request(&mut self, node: usize, request: Request) {
        self.pending_requests.insert(request.id, (request.client, node));
        self.input(node, Input::Request(request));
    }

    fn reply(&mut self, node: usize, request: RequestId, reply: Reply) {
        let Some((client, _)) = self.pending_requests.remove(&request) else { return };
        self.check_isolated(node, &reply);
        if let Some(delay) = self.network.call(endpoint(node), Endpoint::Client(client), &mut self.rng) {
            self.after(delay, SimEvent::ClientReply { client, request, reply });
        }
    }

    pub(super) fn handle_control(&mut self, node: usize, call: RequestId, request: BrokerRequest) {
        if self.now < self.machines[node].refuses_until {
            self.oracle.statistics.refused_calls += 1;
            return self.control_reply(node, call, Err(HostError::Unauthenticated));
        }
        self.input(node, Input::Control { call, request });
    }

    fn control_reply(&mut self, node: usize, call: RequestId, answer: Result<HostResponse, HostError>) {
        let Some((operator, incarnation, _)) = self.pending_calls.remove(&call) else { return };
        if let Some(delay) = self.network.call(endpoint(node), Endpoint::Operator(operator), &mut self.rng) {
            let input = operator::OperatorInput::Reply { call, reply: OperatorReply::Group(answer) };
            self.after(delay, SimEvent::OperatorInput { operator, incarnation, input });
        }
    }

    /// Sends a call of an operator, given with its incarnation, to the broker process that is running now.
    pub(super) fn control(
        &mut self,
        from: (usize, u64),
        node: usize,
        call: RequestId,
        request: BrokerRequest,
    ) {
        let Some(delay) = self.network.call(Endpoint::Operator(from.0), endpoint(node), &mut self.rng) else {
            return;
        };
        if self.machines[node].is_up() {
            let incarnation = self.machines[node].incarnation;
            self.after(delay, SimEvent::Control { node, incarnation, from, call, request });
        } else if self.plan.disturbance.is_some() || self.rng.chance(500) {
            // A machine refuses connections to a dead process, unless it has lost its power.
            let reply = OperatorReply::Group(Err(HostError::Failed("connection refused".to_owned())));
            let input = operator::OperatorInput::Reply { call, reply };
            self.after(delay, SimEvent::OperatorInput { operator: from.0, incarnation: from.1, input });
        }
    }
}

/// Whether a replica has failed because of corrupt data. All other reasons are failed operations.
fn is_corruption(reason: &str) -> bool {
    ["one of the two logs is corrupt", "cannot be applied"].iter().any(|text| reason.contains(text))
}
