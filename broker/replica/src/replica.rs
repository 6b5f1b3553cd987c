//! The replica coordinates its parts, each of which owns its state. Nothing but the replica changes them.
//!
//! Each step handles all inputs that have arrived, applies a bounded number of committed batches and puts waiting
//! proposals into batches. It never waits for a batch to commit before it starts the next.

use std::time::{Duration, Instant};

use mainstay_consensus::{Core, CoreConfig, Event, LogSummary, Membership, StepError, View};
use mainstay_messaging::{Filter, LogClock, State};
use mainstay_record::{BatchKind, GroupId, LogIndex, NodeId};
use mainstay_storage::{DataFolder, Log};
use tokio::sync::oneshot;
use tracing::warn;

use super::consensus::Consensus;
use super::copy_forward::CopySchedule;
use super::disk_space::DiskSpace;
use super::error::ProposeError;
use super::host::Host;
use super::input::{Input, Inputs};
use super::leadership_transfer::Handover;
use super::log_retention::LogRetention;
use super::polls::{Polls, PropertyFilter, StateBacklog};
use super::progress::LogProgress;
use super::proposals::Proposals;
use super::publish::ViewPublisher;
use super::snapshot_transfer::Transfers;
use super::snapshots::Snapshots;
use super::startup::JoiningReplica;
use super::state_files::StateFiles;
use super::state_memory::StateMemory;
use super::tenure::Tenure;

/// The replica takes a step at least this often, so that its metrics show that it is alive.
const MAX_SLEEP: Duration = Duration::from_millis(500);
/// How often pending requests are checked for timeouts.
const TIMEOUT_CHECK: Duration = Duration::from_millis(20);
/// With this many batches on their way to this replica's disk, proposals wait for a full batch. One large batch costs
/// less than many small ones.
const MAX_UNPERSISTED_BATCHES: u64 = 4;
/// The leader queues full batches for the disk up to this many bytes. The batches share one fdatasync.
const MAX_QUEUED_BYTES: u64 = 16 << 20;
const MAX_INFLIGHT_BATCHES: u64 = 256;

/// The identity of this replica.
#[derive(Debug, Clone, Copy)]
pub(super) struct ReplicaIdentity {
    pub(super) group: GroupId,
    /// The number of broker groups that the cluster was created with.
    pub(super) groups: u32,
    pub(super) node: NodeId,
}

/// A running member of a broker group. Create one with [`JoiningReplica::join`].
pub struct Replica {
    pub(super) identity: ReplicaIdentity,
    pub(super) host: Host,
    pub(super) inputs: Inputs,
    pub(super) consensus: Consensus,
    pub(super) log: Log,
    pub(super) log_clock: LogClock,
    pub(super) files: StateFiles,
    pub(super) state: State,
    pub(super) progress: LogProgress,
    pub(super) tenure: Tenure,
    pub(super) handover: Handover,
    pub(super) proposals: Proposals,
    pub(super) polls: Polls,
    pub(super) snapshots: Snapshots,
    pub(super) transfers: Transfers,
    pub(super) retention: LogRetention,
    pub(super) copies: CopySchedule,
    pub(super) space: DiskSpace,
    pub(super) memory: StateMemory,
    pub(super) publisher: ViewPublisher,
}

impl JoiningReplica {
    /// Joins the group. The data directory stays locked until the returned [`DataFolder`] is dropped.
    pub fn join(self, membership: Membership) -> (Replica, DataFolder) {
        let Self { settings, identity, host, inputs, disk, publisher } = self;
        let (node, timing, seed) = (identity.node, settings.timing.clone(), host.seed);
        let core = CoreConfig { node, timing, seed, max_inflight_batches: MAX_INFLIGHT_BATCHES };
        let memberships = disk.memberships(&membership);
        let summary = LogSummary {
            base: disk.recovered.base.last,
            last: disk.recovered.last,
            epochs: disk.recovered.epochs.iter().map(|start| (start.epoch, start.first)).collect(),
            membership,
            memberships,
            forced_membership: disk.forced_membership,
            integrity: disk.integrity,
        };
        let (instant, now, wall) = (host.clock.instant(), host.clock.now(), host.clock.wall());
        let consensus = Consensus::new(Core::new(core, disk.hard_state, summary, now), now);
        publisher.set_membership(&consensus.view().membership);
        let mut progress = LogProgress::new(settings.flush);
        progress.log_replaced(disk.recovered.last.index, disk.recovered.end);
        progress.state_replaced(disk.loaded.applied.index, disk.loaded.end);
        let files = [disk.hard_state_file, disk.integrity_file, disk.membership_file, disk.forced_file];
        let mut replica = Replica {
            identity,
            host,
            inputs,
            consensus,
            space: DiskSpace::new(disk.log.metrics().space),
            log: disk.log,
            log_clock: LogClock::new(disk.recovered.last_timestamp, wall, now.0),
            files: StateFiles::new(files, disk.marker),
            state: disk.loaded.state,
            progress,
            tenure: Tenure::new(instant, false),
            handover: Handover::new(settings.timing.election.end, instant),
            proposals: Proposals::new(settings.ack_timeouts),
            polls: Polls::default(),
            snapshots: disk.snapshots,
            transfers: disk.transfers,
            retention: LogRetention::new(settings.retention, instant),
            copies: CopySchedule::new(instant),
            memory: StateMemory::new(identity.node, settings.state_limit),
            publisher,
        };
        replica.measure_state();
        replica.refresh_view();
        (replica, disk.folder)
    }
}

impl Replica {
    /// Handles `inputs` and then does all work that has become possible. After [`Input::Stop`], returns the channel to
    /// notify once the replica is closed.
    pub fn step(&mut self, inputs: &mut Vec<Input>) -> Option<oneshot::Sender<()>> {
        let now = self.host.clock.instant();
        self.host.metrics.stepped(now);
        self.observe_clock(now);
        if self.host.clock.moment(now) >= self.consensus().next_wakeup() {
            self.process_event(Event::Tick, now);
        }
        let mut stop = None;
        for input in inputs.drain(..) {
            match input {
                Input::Stop(done) => stop = Some(done),
                input => self.handle_input(input, now),
            }
        }
        self.apply(now);
        self.polls.wake_pulls(&self.state);
        self.update_caught_up();
        self.run_retention(now);
        self.step_down_if_disk_hangs(now);
        self.step_down_if_disk_stays_full(now);
        self.step_down_when_idle(now);
        self.release_due_messages(now);
        self.start_polls(now);
        self.propose(now);
        self.expire(now);
        self.host.metrics.polls_waiting(self.polls.len());
        self.host.metrics.stored_for_later(self.state.delayed_count(), self.state.half_count());
        self.proposals.notify_if_drained();
        stop
    }

    /// Passes an event to the core and executes the resulting actions. Errors are logged, but a conflict between
    /// committed entries fences the replica.
    pub(super) fn process_event(&mut self, event: Event, now: Instant) {
        if self.is_fenced() {
            return;
        }
        let answer = self.consensus.step(event, self.host.clock.moment(now));
        self.execute(now);
        match answer {
            Ok(()) => {}
            // One of the two logs is corrupt. It is unknown which one, so neither may be used.
            Err(error @ StepError::CommittedConflict { .. }) => self.fence(&error.to_string()),
            Err(error) => warn!(group = %self.identity.group, %error, "consensus refused an event"),
        }
    }

    /// Starts the long polls for which messages are available.
    fn start_polls(&mut self, now: Instant) {
        if !self.tenure.is_caught_up() || self.progress.is_behind() || !self.consensus.holds_lease() {
            return;
        }
        let stamp = self.stamp();
        self.polls.wake_due(stamp);
        let backlog = StateBacklog { state: &self.state, now: stamp, max_unacked: self.memory.max_unacked() };
        let mut ready = self.polls.take_ready(stamp, &backlog);
        for receive in ready.iter_mut().map(|waiting| &mut waiting.poll.receive) {
            // A receive takes the due messages first. One that repeats an attempt must get all its messages again.
            if let Some(due @ 1..) = backlog.only_due(receive, receive.max as usize)
                && !self.state.repeats(receive, stamp)
            {
                receive.max = due as u32;
            }
        }
        for mut waiting in ready {
            let receive = &waiting.poll.receive;
            if let (None, Filter::Tags(tags)) = (&waiting.poll.property_filter, &receive.filter)
                && self.state.has_unlisted_tags(receive.topic.as_str())
            {
                waiting.poll.property_filter = Some(PropertyFilter::on_tags(tags, receive.max));
            }
            if waiting.poll.property_filter.is_some() {
                self.evaluate_filter(waiting, stamp);
            } else {
                let receive = waiting.poll.receive.clone();
                self.proposals.add_poll(waiting, receive, now);
            }
        }
    }

    /// Puts waiting proposals into batches. Without a reachable write quorum they keep waiting: a proposal that was
    /// never stored can be refused with certainty.
    fn propose(&mut self, now: Instant) {
        while self.view().quorum_reachable
            && !self.handover.is_requested()
            && (self.proposals.has_waiting() || self.tenure.must_raise_version())
            && self.log_takes_batch(now)
        {
            let Some(id) = self.consensus().next_entry() else { return };
            if !self.fit_messages_to_features(now) {
                return;
            }
            if let Some(raise) = self.tenure.take_version_raise(self.view().epoch) {
                self.proposals.add_internal_first(raise, now);
            }
            let room = self.room_for_messages();
            self.proposals.refuse_messages(room, &ProposeError::NoSpace);
            let Some((builder, waiters)) = self.proposals.next_batch(room) else { return };
            let (end, stamp) = (self.progress.at().end, self.stamp());
            let batch = builder.seal(BatchKind::Data, self.identity.group, id, end, stamp);
            self.host.metrics.proposed(&batch);
            self.proposals.proposed(id, waiters);
            self.process_event(Event::Propose { batch }, now);
        }
    }

    fn log_takes_batch(&self, now: Instant) -> bool {
        self.unpersisted() < MAX_UNPERSISTED_BATCHES
            || (self.proposals.has_full_batch() && self.log.metrics_at(now).queued_bytes < MAX_QUEUED_BYTES)
    }

    /// Number of batches that this leader has proposed and not persisted.
    pub(super) fn unpersisted(&self) -> u64 {
        let persisted = self.progress.at().persisted;
        self.consensus().next_entry().map_or(0, |next| next.index.0.saturating_sub(persisted.0 + 1))
    }

    /// Answers polls and proposals that have timed out.
    fn expire(&mut self, now: Instant) {
        self.polls.answer_expired(now, &self.state, &*self.host.metrics);
        if self.proposals.is_empty() {
            return;
        }
        for receive in self.proposals.expire(now, &self.progress, self.consensus.view()) {
            self.polls.receive_done(&receive);
        }
    }

    /// When the next step is due unless an input arrives earlier. `None` if there is work now.
    pub fn next_step(&self) -> Option<Instant> {
        if self.progress.is_behind() && !self.is_fenced() {
            return None;
        }
        let now = self.host.clock.instant();
        if self.is_fenced() {
            // A fenced replica does not step its core, so the core's next wakeup may lie in the past.
            return Some(now + MAX_SLEEP);
        }
        let core = self.host.clock.instant_of(self.consensus().next_wakeup(), now, MAX_SLEEP);
        let poll_due = self.polls.next_due().map(|due| self.instant_of(due, now));
        let timeouts = (!self.proposals.is_empty()).then(|| now + TIMEOUT_CHECK);
        let others = [self.polls.next_deadline(), poll_due, self.next_release(now), timeouts];
        Some(others.into_iter().flatten().fold(core, Instant::min))
    }

    pub(super) const fn view(&self) -> &View {
        self.consensus.view()
    }

    pub(super) const fn is_fenced(&self) -> bool {
        self.consensus.fenced().is_some()
    }

    /// Whether this replica leads, holds its lease and has applied everything that was committed before its epoch.
    pub(super) const fn serves(&self) -> bool {
        self.view().serving && self.tenure.is_caught_up()
    }

    /// The consensus core, for the checks of a simulation.
    pub const fn consensus(&self) -> &Core {
        self.consensus.core()
    }

    /// The state machine, for the checks of a simulation.
    pub const fn state(&self) -> &State {
        &self.state
    }

    /// The last applied batch.
    pub const fn applied(&self) -> LogIndex {
        self.progress.at().applied
    }

    /// The last batch that the newest snapshot covers.
    pub fn newest_snapshot(&self) -> Option<LogIndex> {
        self.snapshots.newest_index()
    }

    /// Whether this replica is receiving log and snapshot from the leader.
    pub const fn is_receiving_snapshot(&self) -> bool {
        self.transfers.incoming().is_some()
    }

    /// Answers all pending requests and closes the log.
    pub fn close(mut self) {
        let error = ProposeError::ShuttingDown;
        self.proposals.refuse_all(&error, &ProposeError::LeadershipLost);
        self.answer_polls(&error);
        if let Err(error) = self.log.close() {
            warn!(group = %self.identity.group, %error, "cannot close the log cleanly");
        }
    }
}

impl std::fmt::Debug for Replica {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Replica").field("identity", &self.identity).finish_non_exhaustive()
    }
}
