//! A simulated broker process: a real replica on a simulated clock, disk and network, and the duties of a broker
//! around it. `mainstay_replica` makes the decisions of these duties. Only the waiting and the transport are here.
//!
//! Each call of [`Broker::take`] passes one input to the replica and runs one step.

mod client_requests;
mod disk;
mod host;
mod metadata_sync;
mod observer;
mod operator_calls;
mod shutdown;
mod snapshot_transfer;
mod start;
mod transaction_checks;
mod view;

use std::fmt;
use std::time::Duration;

use mainstay_consensus::{Message, Moment};
use mainstay_messaging::{Revision, TransactionId};
use mainstay_operator::group::host::{BrokerRequest, HostError, HostResponse};
use mainstay_record::{NodeId, Timestamp};
use mainstay_replica::{Clock as _, Input as ReplicaInput, Inputs, Job, PeerHealth, ReadHandle, Replica};
use mainstay_storage::{DataFolder, LogEvent};
use tokio::sync::mpsc::UnboundedReceiver;

use self::client_requests::ClientRequests;
use self::disk::Disk;
use self::host::SimulatedHost;
use self::metadata_sync::MetadataFollower;
use self::observer::Observer;
use self::operator_calls::OperatorCalls;
use self::shutdown::Shutdown;
use self::snapshot_transfer::Transfers;
use self::transaction_checks::TransactionChecks;
use crate::oracle::Oracle;
use crate::plan::Plan;
use crate::post::WatchAnswer;
use crate::time::{ProcessClock, Time};
use crate::wire::{Reply, Request, RequestId};

pub(crate) use self::host::Directory;
pub(crate) use self::snapshot_transfer::TransferPart;
pub(crate) use self::start::{StartFailure, create_group};

/// Pause before the next step of a broker that has more work.
const WORK_PAUSE: Duration = Duration::from_micros(50);

/// The environment of one step: what the broker may read, and where it puts its effects.
pub(crate) struct Context<'a> {
    pub(crate) plan: &'a Plan,
    /// The true time, for the oracle.
    pub(crate) time: Time,
    pub(crate) node: usize,
    pub(crate) incarnation: u64,
    /// The time by the process's own clock.
    pub(crate) now: Moment,
    pub(crate) wall: Timestamp,
    pub(crate) oracle: &'a mut Oracle,
    pub(crate) effects: &'a mut Vec<Effect>,
}

/// Work that a replica runs on another thread, which takes time.
pub(crate) struct BackgroundJob(pub(crate) Job);

impl fmt::Debug for BackgroundJob {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BackgroundJob")
    }
}

/// Requests of a broker to the simulated world.
#[derive(Debug)]
pub(crate) enum Effect {
    Send {
        to: NodeId,
        health: PeerHealth,
        message: Message,
    },
    Reply {
        request: RequestId,
        reply: Reply,
    },
    Control {
        call: RequestId,
        reply: Result<HostResponse, HostError>,
    },
    /// An fdatasync has started. The world ends it with [`Input::SyncEnded`].
    SyncStarted,
    /// Asks for [`Input::FlushDue`] after the flush interval.
    ScheduleFlush,
    /// Asks for an [`Input::LogEvent`].
    LogEvent(LogEvent),
    BackgroundJob(BackgroundJob),
    /// A part of a snapshot transfer, on its own stream.
    Transfer {
        to: NodeId,
        part: TransferPart,
    },
    /// Asks the producer of a half message whether to commit it.
    Check {
        send_id: String,
        transaction: TransactionId,
    },
    /// Asks a node of the metadata group for metadata newer than `after`.
    WatchMetadata {
        asked: usize,
        after: Revision,
        wait: Duration,
    },
    /// The process ends because of an error.
    Fatal(String),
    /// The process has shut down gracefully.
    Stopped,
}

/// Everything that wakes a broker.
#[derive(Debug)]
pub(crate) enum Input {
    Wake,
    Peer {
        from: NodeId,
        health: PeerHealth,
        message: Message,
    },
    PeerGone(NodeId),
    PeerUnreachable(NodeId),
    LogEvent(LogEvent),
    SyncEnded,
    FlushDue,
    /// A background job runs now.
    BackgroundJob(BackgroundJob),
    Transfer {
        from: NodeId,
        part: TransferPart,
    },
    Request(Request),
    Control {
        call: RequestId,
        request: BrokerRequest,
    },
    /// The answer to [`Effect::WatchMetadata`].
    Metadata(WatchAnswer),
    /// A leadership transfer without need.
    StepDown {
        to: Option<NodeId>,
    },
    /// Shuts down gracefully.
    Stop,
}

pub(crate) struct Broker {
    pub(crate) clock: ProcessClock,
    /// `None` after a graceful shutdown.
    replica: Option<Replica>,
    _folder: DataFolder,
    reader: ReadHandle,
    inputs: Inputs,
    queue: UnboundedReceiver<ReplicaInput>,
    /// Inputs of the next step.
    ready: Vec<ReplicaInput>,
    host: SimulatedHost,
    disk: Disk,
    client_requests: ClientRequests,
    operator_calls: OperatorCalls,
    checks: TransactionChecks,
    metadata: MetadataFollower,
    transfers: Transfers,
    shutdown: Shutdown,
    observer: Observer,
    /// The world knows that this process has failed.
    failed: bool,
}

impl fmt::Debug for Broker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Broker").field("node", &self.reader.node).finish_non_exhaustive()
    }
}

impl Broker {
    pub(crate) fn take(&mut self, input: Input, context: &mut Context<'_>) {
        self.host.set_time(context);
        self.handle(input, context);
        self.check_half_messages(context);
        self.transfers.end_broken(None, &self.inputs, context);
        self.collect(context);
        let Some(replica) = &mut self.replica else { return };
        let stop = replica.step(&mut self.ready);
        // A promotion may succeed in the step that accepts it, and the oracle must know of it by then.
        self.answer_operators(context);
        let Some(replica) = &mut self.replica else { return };
        if self.reader.fatal.borrow().is_none() {
            // The core of a failed replica may contain changes that were never stored.
            self.observer.observe(replica, &self.reader.log, context);
        }
        self.host.collect_effects(self.reader.node, replica, context);
        self.host.note_membership(&mut self.reader, context);
        self.transfers.begin(self.host.take_transfers(), context);
        self.work_disk(context);
        self.answer(context);
        self.check_half_messages(context);
        self.follow_metadata(context);
        self.transfers.forward_answers(&self.inputs, context);
        self.collect(context);
        self.report_failure(context);
        self.advance_stop(stop, context);
    }

    fn handle(&mut self, input: Input, context: &mut Context<'_>) {
        match input {
            Input::Wake => {}
            Input::Peer { from, health, message } => {
                self.host.heard(from, context.now);
                self.send(ReplicaInput::Peer { from, health, message });
            }
            Input::PeerGone(peer) => {
                self.host.lost(peer);
                self.transfers.end_broken(Some(peer), &self.inputs, context);
                self.send(ReplicaInput::PeerGone(peer));
            }
            Input::PeerUnreachable(peer) => self.send(ReplicaInput::PeerUnreachable(peer)),
            Input::LogEvent(event) => self.ready.push(ReplicaInput::Log(event)),
            Input::SyncEnded => self.sync_ended(context),
            Input::FlushDue => self.flush_due(context),
            Input::BackgroundJob(BackgroundJob(job)) => job(),
            Input::Transfer { from, part } => {
                self.transfers.take(from, part, &self.reader.snapshots, &self.inputs, context);
            }
            Input::Request(request) => self.request(request, context),
            Input::Control { call, request } => self.control(call, request, context),
            Input::Metadata(answer) => self.metadata.take(answer),
            Input::StepDown { to } => self.step_down(to),
            Input::Stop => self.begin_stop(context),
        }
    }

    fn send(&self, input: ReplicaInput) {
        // A replica that has ended ignores inputs.
        let _ = self.inputs.send(input);
    }

    /// Collects the inputs that were sent to the replica. Log events go through the world, so they arrive later.
    fn collect(&mut self, context: &mut Context<'_>) {
        while let Ok(input) = self.queue.try_recv() {
            match input {
                ReplicaInput::Log(event) => context.effects.push(Effect::LogEvent(event)),
                input => self.ready.push(input),
            }
        }
    }

    fn report_failure(&mut self, context: &mut Context<'_>) {
        let reason = self.reader.fatal.borrow().clone();
        if let Some(reason) = reason.filter(|_| !self.failed) {
            self.failed = true;
            context.oracle.lease_ended(context.node);
            context.effects.push(Effect::Fatal(reason.to_string()));
        }
    }

    /// When the next step is due without an input, by the process's own clock.
    pub(crate) fn next_wake(&self, now: Moment, wall: Timestamp) -> Moment {
        self.host.set_clock(now, wall);
        let Some(replica) = self.replica.as_ref().filter(|_| !self.failed) else { return Moment::NEVER };
        let soon = now.plus(WORK_PAUSE);
        let step = replica.next_step().map_or(soon, |at| self.host.moment(at).max(soon));
        let next = if self.ready.is_empty() { step } else { soon };
        let others = [
            self.disk.next(),
            self.transfers.next(),
            self.checks.next(),
            self.metadata.next(),
            self.shutdown.next(),
        ];
        others.into_iter().flatten().fold(next, Moment::min)
    }
}
