//! The host of a simulated replica: clocks, connections and threads.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_consensus::{AppendResponse, Message, Moment, View};
use mainstay_messaging::{Command, FeatureLevel, Outcome};
use mainstay_record::{Batch, LogIndex, NodeId, Timestamp};
use mainstay_replica::{
    Clock, Host, Job, Jobs, KnownPeer, Metrics, PeerHealth, Peers, ReadHandle, Replica, SnapshotTransfer,
    stays_in_flight,
};
use parking_lot::Mutex;

use super::{BackgroundJob, Context, Effect};

/// A peer counts as disconnected if nothing was heard of it for this long.
const CONNECTION_TIMEOUT: Duration = Duration::from_millis(1500);

/// Identities of the members, as they reported them, by name. A member's name is the number of its machine.
#[derive(Debug, Clone, Default)]
pub(crate) struct Directory(Arc<Mutex<BTreeMap<String, KnownPeer>>>);

impl Directory {
    /// Notes the replica on this machine, and the membership that it knows.
    pub(super) fn note(&self, place: usize, replica: &ReadHandle) {
        let join_status = replica.join_status.borrow().clone();
        let peer = KnownPeer { node: replica.node, join_status, features: FeatureLevel::FIRST };
        self.0.lock().insert(place.to_string(), peer);
    }

    /// The number of the node's machine.
    pub(crate) fn place(&self, node: NodeId) -> Option<usize> {
        self.member(node)?.parse().ok()
    }

    fn member(&self, node: NodeId) -> Option<String> {
        self.0.lock().iter().find(|(_, peer)| peer.node == node).map(|(name, _)| name.clone())
    }
}

/// The time of the current step, by the process's clocks.
#[derive(Debug, Clone, Copy)]
struct Now {
    moment: Moment,
    wall: Timestamp,
}

/// Batches that a follower has not answered: the last index of each message, and when it was sent.
#[derive(Debug, Default)]
struct Window(VecDeque<(LogIndex, Moment)>);

/// A snapshot transfer that the replica has started, with its number.
pub(super) type StartedTransfer = (u64, SnapshotTransfer);

/// Requests of the replica in this step that are not passed on yet.
#[derive(Default)]
struct Pending {
    messages: Vec<(NodeId, PeerHealth, Message)>,
    jobs: Vec<Job>,
    transfers: Vec<StartedTransfer>,
    cancelled: Vec<u64>,
}

struct Shared {
    origin: Instant,
    now: Now,
    heard: BTreeMap<NodeId, Moment>,
    windows: BTreeMap<NodeId, Window>,
    /// Most unanswered messages with batches for one follower.
    max_unanswered: usize,
    /// The highest feature level that all members support.
    features: FeatureLevel,
    pending: Pending,
    transfers: u64,
}

/// Implements the traits that a replica needs. Clones share their state.
#[derive(Clone)]
pub(super) struct SimulatedHost {
    shared: Arc<Mutex<Shared>>,
    directory: Directory,
}

impl SimulatedHost {
    /// Transfers are numbered from `number`. These numbers must be unique among all processes.
    pub(super) fn new(context: &Context<'_>, directory: &Directory, number: u64) -> Self {
        let shared = Shared {
            origin: Instant::now(),
            now: Now { moment: context.now, wall: context.wall },
            heard: BTreeMap::new(),
            windows: BTreeMap::new(),
            max_unanswered: context.plan.max_unanswered(),
            features: features(context),
            pending: Pending::default(),
            transfers: number,
        };
        Self { shared: Arc::new(Mutex::new(shared)), directory: directory.clone() }
    }

    pub(super) fn interfaces(&self, seed: u64) -> Host {
        Host {
            clock: Box::new(self.clone()),
            peers: Box::new(self.clone()),
            jobs: Box::new(self.clone()),
            metrics: Arc::new(NoMetrics),
            seed,
        }
    }

    pub(super) fn set_time(&self, context: &Context<'_>) {
        self.set_clock(context.now, context.wall);
        self.shared.lock().features = features(context);
    }

    pub(super) fn set_clock(&self, moment: Moment, wall: Timestamp) {
        self.shared.lock().now = Now { moment, wall };
    }

    pub(super) fn heard(&self, peer: NodeId, now: Moment) {
        self.shared.lock().heard.insert(peer, now);
    }

    pub(super) fn lost(&self, peer: NodeId) {
        let mut shared = self.shared.lock();
        shared.heard.remove(&peer);
        shared.windows.remove(&peer);
    }

    /// Tells the other members which membership the replica knows, if that has changed.
    pub(super) fn note_membership(&self, replica: &mut ReadHandle, context: &Context<'_>) {
        if replica.join_status.has_changed().unwrap_or(false) {
            replica.join_status.mark_unchanged();
            self.directory.note(context.node, replica);
        }
    }

    /// Passes the replica's messages and background jobs to the world.
    pub(super) fn collect_effects(&self, node: NodeId, replica: &Replica, context: &mut Context<'_>) {
        let (messages, jobs) = {
            let pending = &mut self.shared.lock().pending;
            (std::mem::take(&mut pending.messages), std::mem::take(&mut pending.jobs))
        };
        for (to, health, message) in messages {
            context.oracle.message_sent(node, &message, replica.consensus());
            context.effects.push(Effect::Send { to, health, message });
        }
        context.effects.extend(jobs.into_iter().map(|job| Effect::BackgroundJob(BackgroundJob(job))));
    }

    /// The snapshot transfers that were started, and those that were cancelled.
    pub(super) fn take_transfers(&self) -> (Vec<StartedTransfer>, Vec<u64>) {
        let pending = &mut self.shared.lock().pending;
        (std::mem::take(&mut pending.transfers), std::mem::take(&mut pending.cancelled))
    }
}

fn features(context: &Context<'_>) -> FeatureLevel {
    let known = context.plan.upgraded_at.is_some_and(|since| since <= context.time);
    if known { FeatureLevel::LATEST } else { FeatureLevel::FIRST }
}

impl Clock for SimulatedHost {
    fn instant(&self) -> Instant {
        let shared = self.shared.lock();
        shared.origin + shared.now.moment.0
    }

    fn moment(&self, at: Instant) -> Moment {
        Moment(at.saturating_duration_since(self.shared.lock().origin))
    }

    fn instant_of(&self, moment: Moment, now: Instant, at_most: Duration) -> Instant {
        let instant = self.shared.lock().origin.checked_add(moment.0);
        instant.map_or(now + at_most, |instant| instant.min(now + at_most))
    }

    fn wall(&self) -> Timestamp {
        self.shared.lock().now.wall
    }
}

impl Peers for SimulatedHost {
    fn send(&self, to: NodeId, health: PeerHealth, message: Message) {
        let mut shared = self.shared.lock();
        if let Message::Append(append) = &message
            && let Some(last) = append.batches.last()
        {
            let now = shared.now.moment;
            shared.windows.entry(to).or_default().0.push_back((last.index(), now));
        }
        shared.pending.messages.push((to, health, message));
    }

    fn is_connected(&self, node: NodeId) -> bool {
        let shared = self.shared.lock();
        shared.heard.get(&node).is_some_and(|at| at.plus(CONNECTION_TIMEOUT) > shared.now.moment)
    }

    /// Messages that are unanswered for long were lost with their connection.
    fn has_room(&self, to: NodeId) -> bool {
        let mut shared = self.shared.lock();
        let (now, most) = (shared.now.moment, shared.max_unanswered);
        let window = &mut shared.windows.entry(to).or_default().0;
        window.retain(|(_, sent)| sent.plus(CONNECTION_TIMEOUT) > now);
        window.len() < most
    }

    fn answered(&self, from: NodeId, response: &AppendResponse) {
        if let Some(Window(window)) = self.shared.lock().windows.get_mut(&from) {
            window.retain(|(last, _)| stays_in_flight(*last, response));
        }
    }

    fn epoch_changed(&self) {
        self.shared.lock().windows.clear();
    }

    fn member(&self, node: NodeId) -> Option<String> {
        self.directory.member(node)
    }

    fn features(&self, _: NodeId) -> FeatureLevel {
        self.shared.lock().features
    }

    fn known_peers(&self) -> BTreeMap<String, KnownPeer> {
        self.directory.0.lock().clone()
    }
}

/// Cancels a transfer when dropped.
struct TransferGuard {
    number: u64,
    shared: Arc<Mutex<Shared>>,
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.shared.lock().pending.cancelled.push(self.number);
    }
}

impl Jobs for SimulatedHost {
    fn run(&self, job: Job) {
        self.shared.lock().pending.jobs.push(job);
    }

    fn block(&self, work: &mut dyn FnMut()) {
        work();
    }

    fn send_snapshot(&self, transfer: SnapshotTransfer) -> Box<dyn Send> {
        let mut shared = self.shared.lock();
        shared.transfers += 1;
        let number = shared.transfers;
        shared.pending.transfers.push((number, transfer));
        Box::new(TransferGuard { number, shared: Arc::clone(&self.shared) })
    }
}

struct NoMetrics;

impl Metrics for NoMetrics {
    fn stepped(&self, _: Instant) {}
    fn polls_waiting(&self, _: usize) {}
    fn blocked(&self) {}
    fn stored_for_later(&self, _: usize, _: usize) {}
    fn state_measured(&self, _: u64, _: u64, _: bool) {}
    fn clock_corrected(&self, _: i64) {}
    fn proposed(&self, _: &Batch) {}
    fn applied(&self, _: LogIndex, _: LogIndex) {}
    fn answered(&self, _: Duration, _: &[Command], _: &[Outcome]) {}
    fn observe_view(&self, _: &View) {}
}
