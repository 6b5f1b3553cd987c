//! The simulated world: true time, an event queue, and all machines, operators and clients.
//!
//! It runs on one thread without a real clock, and one seed determines every random choice. So the same seed gives the
//! same run, event by event.

mod administrator;
mod brokers;
mod classic;
mod clients;
mod data_loss;
mod disturbance;
mod faults;
mod final_checks;
mod membership;
mod operators;
mod other_groups;
mod recovery;
mod reference;
mod trial_check;
mod trial_fault;

use std::collections::BTreeMap;

use mainstay_consensus::{Message, Mode};
use mainstay_messaging::TransactionId;
use mainstay_operator::group::host::BrokerRequest;
use mainstay_record::NodeId;
use mainstay_replica::PeerHealth;
use mainstay_storage::{Flush, LogEvent, MemFileSystem};

use crate::api::{Api, ApiRequest};
use crate::broker::{self, BackgroundJob, Directory, TransferPart};
use crate::client::Client;
use crate::disturbance::Pause;
use crate::machine::Machine;
use crate::network::{Endpoint, Network};
use crate::operator::{self, Operator};
use crate::oracle::Oracle;
use crate::plan::Plan;
use crate::post::{Caller, MetadataWatch, Post, WatchAnswer};
use crate::rng::Rng;
use crate::time::{MachineClock, ProcessClock, TRUE_RATE, Time};
use crate::trace::Trace;
use crate::trial::MessageCounts;
use crate::wire::{Reply, Request, RequestId};

pub(crate) use self::recovery::RunTimes;

/// An event in the queue. An event with an `incarnation` is only for this process, and ignored by later ones.
#[derive(Debug)]
pub(crate) enum SimEvent {
    Start { node: usize },
    Exit { node: usize, incarnation: u64 },
    Wake { node: usize, incarnation: u64 },
    PeerMessage { node: usize, from: NodeId, to: NodeId, health: PeerHealth, message: Message },
    PeerGone { node: usize, peer: NodeId },
    PeerUnreachable { node: usize, peer: NodeId },
    LogEvent { node: usize, incarnation: u64, event: LogEvent },
    SyncEnded { node: usize, incarnation: u64 },
    FlushDue { node: usize, incarnation: u64 },
    BackgroundJob { node: usize, incarnation: u64, work: BackgroundJob },
    Transfer { node: usize, from: NodeId, part: TransferPart },
    ClientRequest { node: usize, request: Request },
    ClientReply { client: usize, request: RequestId, reply: Reply },
    ClientTimeout { client: usize, request: RequestId },
    ClientWake { client: usize },
    TransactionCheck { client: usize, send_id: String, transaction: TransactionId },
    OperatorStart { operator: usize },
    OperatorInput { operator: usize, incarnation: u64, input: operator::OperatorInput },
    ApiRequest { operator: usize, incarnation: u64, call: RequestId, request: ApiRequest },
    Control { node: usize, incarnation: u64, from: (usize, u64), call: RequestId, request: BrokerRequest },
    MetadataWatch(MetadataWatch),
    MetadataAnswer { to: Caller, answer: WatchAnswer },
    PodDeleted { member: usize },
    Fault,
    FaultEnds { what: faults::FaultEnd },
}

/// The machine of an operator, with its process if one runs.
#[derive(Debug)]
pub(crate) struct OperatorMachine {
    process: Option<Operator>,
    incarnation: u64,
    rate: u64,
    paused_until: Time,
}

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) plan: Plan,
    pub(crate) rng: Rng,
    pub(crate) now: Time,
    queue: BTreeMap<(Time, u64), SimEvent>,
    sequence: u64,
    machines: Vec<Machine>,
    operators: Vec<OperatorMachine>,
    api: Api,
    /// The replicas' identities, as they know each other.
    directory: Directory,
    clients: Vec<Client>,
    network: Network,
    post: Post,
    pub(crate) oracle: Oracle,
    pub(crate) trace: Trace,
    /// Client and node of each pending request.
    pending_requests: BTreeMap<RequestId, (usize, usize)>,
    /// Operator, its incarnation and the node of each pending call.
    pending_calls: BTreeMap<RequestId, (usize, u64, usize)>,
    next_request: u64,
    /// The recovery phase has begun, so there are no more faults.
    faults_ended: bool,
    /// No new faults until then.
    no_faults_until: Time,
    /// Events since the clock last advanced.
    events_at_once: u64,
    /// The fault of a trial, once it has happened.
    injected: Option<trial_fault::InjectedFault>,
    /// A trial has cut off replication before its fault.
    replication_cut: bool,
    pub(crate) message_counts: MessageCounts,
    /// A running node that refuses the connections of clients.
    unreachable: Option<usize>,
    /// The number of elections before the disturbance.
    elections_before: u64,
    pub(crate) pause: Pause,
}

/// More events at the same moment mean an endless loop.
const MAX_EVENTS_AT_ONCE: u64 = 20_000;

impl World {
    pub(crate) fn new(plan: Plan, mut rng: Rng, verbose: bool, post: Post) -> Self {
        let members = plan.members();
        let durable_counts = plan.flush == Flush::Sync;
        let async_mode = plan.membership.mode() == Mode::Async;
        let directory = Directory::default();
        let disks: Vec<MemFileSystem> = (0..members).map(|_| new_disk(&plan, &mut rng)).collect();
        let nodes = create_group(&disks, &directory, &plan);
        let machines = nodes.into_iter().zip(disks).map(|(id, disk)| {
            // The group was created by earlier processes, which have ended.
            let clock = MachineClock::new(Plan::clock_rate(&mut rng));
            Machine::new(id, clock, disk.kill())
        });
        let machines = machines.collect();
        let operators = (0..plan.operators).map(|_| OperatorMachine {
            process: None,
            incarnation: 0,
            rate: Plan::clock_rate(&mut rng),
            paused_until: 0,
        });
        let operators = operators.collect();
        let mut world = Self {
            rng,
            now: 0,
            queue: BTreeMap::new(),
            sequence: 0,
            machines,
            operators,
            api: Api::new(&plan),
            directory,
            clients: Vec::new(),
            network: Network::new(plan.network),
            post,
            oracle: Oracle::new(members, durable_counts, async_mode),
            trace: Trace::new(verbose.then_some(plan.group)),
            pending_requests: BTreeMap::new(),
            pending_calls: BTreeMap::new(),
            next_request: 0,
            faults_ended: false,
            no_faults_until: 0,
            events_at_once: 0,
            injected: None,
            replication_cut: false,
            message_counts: MessageCounts::default(),
            unreachable: None,
            elections_before: 0,
            pause: Pause::default(),
            plan,
        };
        for node in 0..members {
            let after = world.rng.below(300_000);
            world.after(after, SimEvent::Start { node });
        }
        for operator in 0..world.operators.len() {
            world.after(0, SimEvent::OperatorStart { operator });
        }
        world.create_clients();
        world.after(world.plan.fault_gap, SimEvent::Fault);
        world
    }

    pub(crate) fn after(&mut self, delay: Time, event: SimEvent) {
        self.sequence += 1;
        self.queue.insert((self.now + delay, self.sequence), event);
    }

    /// Handles all events until `end`, or until a check fails.
    fn handle_events(&mut self, end: Time) {
        while self.oracle.violation.is_none()
            && let Some(entry) = self.queue.first_entry()
            && entry.key().0 <= end
        {
            let ((at, _), event) = entry.remove_entry();
            self.events_at_once = if at == self.now { self.events_at_once + 1 } else { 0 };
            if self.events_at_once > MAX_EVENTS_AT_ONCE {
                self.oracle.violated("no-livelock", format!("endless events at the same moment: {event:?}"));
            }
            self.now = at;
            if let Some(event) = self.postpone(event) {
                self.trace.print(at, || format!("{event:?}"));
                self.trace.event(at, event_code(&event));
                self.handle(event);
                self.check_serving();
            }
        }
        self.now = self.now.max(end);
    }

    /// Postpones events for a paused process until it continues.
    fn postpone(&mut self, event: SimEvent) -> Option<SimEvent> {
        let until = match &event {
            SimEvent::Wake { node, .. }
            | SimEvent::PeerMessage { node, .. }
            | SimEvent::PeerGone { node, .. }
            | SimEvent::PeerUnreachable { node, .. }
            | SimEvent::LogEvent { node, .. }
            | SimEvent::SyncEnded { node, .. }
            | SimEvent::FlushDue { node, .. }
            | SimEvent::BackgroundJob { node, .. }
            | SimEvent::Transfer { node, .. }
            | SimEvent::ClientRequest { node, .. }
            | SimEvent::Control { node, .. } => self.machines[*node].paused_until,
            SimEvent::MetadataWatch(watch) => self.machines[watch.node].paused_until,
            SimEvent::MetadataAnswer { to, .. } => self.machines[to.node].paused_until,
            SimEvent::OperatorInput { operator, .. } => self.operators[*operator].paused_until,
            _ => 0,
        };
        if until <= self.now {
            return Some(event);
        }
        self.after(until - self.now, event);
        None
    }

    fn handle(&mut self, event: SimEvent) {
        use crate::broker::Input;
        match event {
            SimEvent::Start { node } => self.start(node),
            SimEvent::Exit { node, incarnation } => self.exit(node, incarnation),
            SimEvent::Wake { node, incarnation } => {
                // An earlier wake-up may have replaced this one.
                if self.machines[node].incarnation == incarnation && self.machines[node].wake_at <= self.now {
                    self.machines[node].wake_at = Time::MAX;
                    self.input(node, Input::Wake);
                }
            }
            SimEvent::PeerMessage { node, from, to, health, message } => {
                // As in a real broker, a message to an earlier replica of this machine is ignored.
                if self.machines[node].id == to {
                    self.input(node, Input::Peer { from, health, message });
                }
            }
            SimEvent::PeerGone { node, peer } => self.input(node, Input::PeerGone(peer)),
            SimEvent::PeerUnreachable { node, peer } => self.input(node, Input::PeerUnreachable(peer)),
            SimEvent::LogEvent { node, incarnation, event } => {
                self.broker_input(node, incarnation, Input::LogEvent(event))
            }
            SimEvent::SyncEnded { node, incarnation } => {
                self.broker_input(node, incarnation, Input::SyncEnded)
            }
            SimEvent::FlushDue { node, incarnation } => self.broker_input(node, incarnation, Input::FlushDue),
            SimEvent::BackgroundJob { node, incarnation, work } => {
                self.broker_input(node, incarnation, Input::BackgroundJob(work))
            }
            SimEvent::Transfer { node, from, part } => self.input(node, Input::Transfer { from, part }),
            SimEvent::ClientRequest { node, request } => self.handle_request(node, request),
            SimEvent::ClientReply { client, request, reply } => self.deliver_reply(client, request, reply),
            SimEvent::ClientTimeout { client, request } => self.client_timeout(client, request),
            SimEvent::ClientWake { client } => self.client(client, crate::client::ClientInput::Wake),
            SimEvent::TransactionCheck { client, send_id, transaction } => {
                self.client(client, crate::client::ClientInput::Check { send_id, transaction });
            }
            SimEvent::OperatorStart { operator } => self.start_operator(operator),
            SimEvent::OperatorInput { operator, incarnation, input } => {
                self.operator_input(operator, incarnation, input);
            }
            SimEvent::ApiRequest { operator, incarnation, call, request } => {
                self.handle_api_request(operator, incarnation, call, request)
            }
            SimEvent::Control { node, incarnation, from, call, request } => {
                if self.machines[node].incarnation == incarnation {
                    self.pending_calls.insert(call, (from.0, from.1, node));
                    self.handle_control(node, call, request);
                }
            }
            SimEvent::MetadataWatch(watch) => self.answer_watch(watch),
            SimEvent::MetadataAnswer { to, answer } => self.deliver_metadata(to, answer),
            SimEvent::PodDeleted { member } => self.pod_deleted(member),
            SimEvent::Fault => self.fault(),
            SimEvent::FaultEnds { what } => self.end_fault(what),
        }
    }

    /// Tells the oracle which nodes serve clients now.
    fn check_serving(&mut self) {
        let mut serving = Vec::new();
        for (node, machine) in self.machines.iter().enumerate() {
            let Some(broker) = &machine.broker else { continue };
            let local = broker.clock.at(self.now);
            if broker.serves(local) {
                serving.extend(broker.leads().map(|epoch| (node, epoch)));
            }
        }
        self.oracle.serving(&serving);
    }

    fn broker_input(&mut self, node: usize, incarnation: u64, input: crate::broker::Input) {
        if self.machines[node].incarnation == incarnation {
            self.input(node, input);
        }
    }
}

fn new_disk(plan: &Plan, rng: &mut Rng) -> MemFileSystem {
    let disk = MemFileSystem::new(rng.next());
    disk.set_capacity(plan.disk_capacity);
    disk
}

/// Lets replicas on empty disks create their group.
fn create_group(disks: &[MemFileSystem], directory: &Directory, plan: &Plan) -> Vec<NodeId> {
    let mut oracle = Oracle::new(disks.len(), false, false);
    let context = broker::Context {
        plan,
        time: 0,
        node: 0,
        incarnation: 0,
        now: mainstay_consensus::Moment::default(),
        wall: MachineClock::new(TRUE_RATE).wall(0),
        oracle: &mut oracle,
        effects: &mut Vec::new(),
    };
    broker::create_group(disks, directory, &context)
        .unwrap_or_else(|failure| panic!("the group cannot be created: {failure:?}"))
}

/// A number for each kind of event, for the fingerprint of the run.
fn event_code(event: &SimEvent) -> u64 {
    let (code, participant) = match event {
        SimEvent::Start { node } => (1, *node),
        SimEvent::Exit { node, .. } => (2, *node),
        SimEvent::Wake { node, .. } => (3, *node),
        SimEvent::PeerMessage { node, .. } => (4, *node),
        SimEvent::PeerGone { node, .. } | SimEvent::PeerUnreachable { node, .. } => (5, *node),
        SimEvent::LogEvent { node, .. } => (6, *node),
        SimEvent::SyncEnded { node, .. } => (7, *node),
        SimEvent::FlushDue { node, .. } => (8, *node),
        SimEvent::ClientRequest { node, .. } => (9, *node),
        SimEvent::ClientReply { client, .. } => (10, *client),
        SimEvent::ClientTimeout { client, .. } => (11, *client),
        SimEvent::ClientWake { client } => (12, *client),
        SimEvent::OperatorStart { operator } => (13, *operator),
        SimEvent::OperatorInput { operator, .. } => (14, *operator),
        SimEvent::ApiRequest { operator, .. } => (15, *operator),
        SimEvent::Control { node, .. } => (17, *node),
        SimEvent::MetadataWatch(watch) => (16, watch.node),
        SimEvent::MetadataAnswer { to, .. } => (18, to.node),
        SimEvent::PodDeleted { member } => (19, *member),
        SimEvent::Fault => (20, 0),
        SimEvent::FaultEnds { .. } => (21, 0),
        SimEvent::BackgroundJob { node, .. } => (22, *node),
        SimEvent::Transfer { node, .. } => (23, *node),
        SimEvent::TransactionCheck { client, .. } => (24, *client),
    };
    code << 8 | participant as u64
}

impl OperatorMachine {
    fn clock(&self, now: Time) -> ProcessClock {
        ProcessClock::start(now, self.rate)
    }
}

fn endpoint(node: usize) -> Endpoint {
    Endpoint::Node(node)
}
