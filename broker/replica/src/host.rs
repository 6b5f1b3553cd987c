//! The host of a replica provides clocks, connections to the other replicas, threads for blocking work and
//! metrics. A broker provides real ones, a simulation its own.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_consensus::{AppendResponse, Membership, Message, Moment, View};
use mainstay_messaging::{Command, FeatureLevel, Outcome};
use mainstay_record::{Batch, LogIndex, NodeId, Timestamp};
use mainstay_storage::{Log, Snapshot, SnapshotStore, Space};

use super::snapshot_transfer::{SnapshotOffer, TransferFailure};

pub struct Host {
    pub clock: Box<dyn Clock>,
    pub peers: Box<dyn Peers>,
    pub jobs: Box<dyn Jobs>,
    pub metrics: Arc<dyn Metrics>,
    /// Random, so that replicas do not start elections at the same time.
    pub seed: u64,
}

impl fmt::Debug for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Host").field("seed", &self.seed).finish_non_exhaustive()
    }
}

/// A monotonic clock for timeouts, and the wall clock for timestamps in the log.
///
/// Timers use [`Instant`], which stands still while the machine is suspended. Leases use [`Moment`], which counts that
/// time as well.
pub trait Clock: Send {
    fn instant(&self) -> Instant;
    fn moment(&self, at: Instant) -> Moment;
    /// When `moment` comes if the machine is not suspended before, or `at_most` from `now` if that is earlier.
    fn instant_of(&self, moment: Moment, now: Instant, at_most: Duration) -> Instant;
    fn wall(&self) -> Timestamp;

    fn now(&self) -> Moment {
        self.moment(self.instant())
    }
}

/// The connections to the other replicas. Messages may be lost.
pub trait Peers: Send {
    fn send(&self, to: NodeId, health: PeerHealth, message: Message);
    fn is_connected(&self, node: NodeId) -> bool;
    /// Whether more batches may be sent to the replica now.
    fn has_room(&self, to: NodeId) -> bool;
    /// A follower has written or refused batches, so there may be room for more.
    fn answered(&self, from: NodeId, response: &AppendResponse);
    /// The epoch has changed, so batches that were sent before no longer count as unanswered.
    fn epoch_changed(&self);
    /// The configured name of the member that last identified itself as `node`.
    fn member(&self, node: NodeId) -> Option<String>;
    /// The highest feature level that `node` supports, or the first level while that is unknown.
    fn features(&self, node: NodeId) -> FeatureLevel;
    /// Identities of the members, as they reported them, by their configured names.
    fn known_peers(&self) -> BTreeMap<String, KnownPeer>;
}

/// Whether an append whose last batch is `last` still takes room after this response. A follower that rejects an append
/// drops all batches after the index in its response. It may still write earlier ones.
pub fn stays_in_flight(last: LogIndex, response: &AppendResponse) -> bool {
    (last > response.index) == response.accepted
}

/// The health of a replica, sent with every message to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PeerHealth {
    /// The sender's clock. `None` from brokers that do not send it.
    pub clock: Option<Timestamp>,
    /// The free space on the sender's disk.
    pub space: Space,
    /// The sender can free disk space only after another record.
    pub needs_record: bool,
    /// Bytes of memory that the sender has for its state. `None` from brokers that do not send it.
    pub state_limit: Option<u64>,
}

/// A member's last answer to Hello.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownPeer {
    pub node: NodeId,
    pub join_status: JoinStatus,
    /// The highest feature level that the member supports.
    pub features: FeatureLevel,
}

/// Whether a replica has joined its group, as it tells the other members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JoinStatus {
    /// The latest membership that the replica knows.
    pub membership: Option<Membership>,
    /// The replica runs and accepts messages of the other members.
    pub joined: bool,
}

pub type Job = Box<dyn FnOnce() + Send>;

/// Runs work that may block.
pub trait Jobs: Send {
    /// Runs `job` on another thread.
    fn run(&self, job: Job);
    /// Runs `work` on this thread before it returns.
    fn block(&self, work: &mut dyn FnMut());
    /// Sends log and snapshot to a follower. Dropping the result cancels the transfer.
    fn send_snapshot(&self, transfer: SnapshotTransfer) -> Box<dyn Send>;
}

impl dyn Jobs {
    /// As [`Jobs::block`], with the result of `work`.
    pub(super) fn blocking<T>(&self, mut work: impl FnMut() -> T) -> T {
        let mut result = None;
        loop {
            if let Some(result) = result {
                return result;
            }
            self.block(&mut || result = Some(work()));
        }
    }
}

/// The log and the snapshot that replace those of a follower.
pub struct SnapshotTransfer {
    /// The follower's name in the configuration.
    pub member: String,
    pub to: NodeId,
    pub offer: SnapshotOffer,
    pub log: Log,
    pub store: SnapshotStore,
    pub snapshot: Snapshot,
    /// To be called when the follower has installed everything, or with the reason why it has not.
    pub done: Box<dyn FnOnce(Result<(), TransferFailure>) + Send>,
}

impl fmt::Debug for SnapshotTransfer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotTransfer")
            .field("to", &self.to)
            .field("offer", &self.offer)
            .finish_non_exhaustive()
    }
}

pub trait Metrics: Send + Sync {
    /// The replica took a step at `now`, so it is alive.
    fn stepped(&self, now: Instant);
    fn polls_waiting(&self, polls: usize);
    /// A long poll got nothing, because unacknowledged messages block its consumer group.
    fn blocked(&self);
    /// Messages that are stored and in no queue yet.
    fn stored_for_later(&self, timers: usize, half_messages: usize);
    /// The memory of the state and the limit in force, in bytes, and whether new messages are refused because of it.
    fn state_measured(&self, used: u64, limit: u64, is_full: bool);
    /// The difference between the group's clock and the wall clock, in milliseconds.
    fn clock_corrected(&self, by_ms: i64);
    fn proposed(&self, batch: &Batch);
    fn applied(&self, applied: LogIndex, committed: LogIndex);
    /// The leader has applied the commands of a request, this long after it arrived.
    fn answered(&self, after: Duration, commands: &[Command], outcomes: &[Outcome]);
    fn observe_view(&self, view: &View);
}
