//! The configuration of one replica.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use mainstay_consensus::{Mode, Timing};
use mainstay_messaging::RetentionPolicy;
use mainstay_record::GroupId;
use mainstay_storage::{FileSystem, Flush, Log, LogEvent, LogOptions, OpenError, Recovered};

use super::proposals::AckTimeouts;

/// How long a stopping leader waits until another replica leads.
pub const STEP_DOWN_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping broker waits for the answers to pending requests.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(6);

/// [`Log::open`], or [`Log::open_manual`] in a simulation.
pub type OpenLog =
    fn(Arc<dyn FileSystem>, LogOptions, Box<dyn Fn(LogEvent) + Send>) -> Result<(Log, Recovered), OpenError>;

#[derive(Debug, Clone)]
pub struct Settings {
    /// The data directory.
    pub data: PathBuf,
    pub cluster: String,
    pub group: GroupId,
    /// The number of broker groups that the cluster was created with.
    pub groups: u32,
    /// The names of the members that form a new group. Later memberships are in the log.
    pub members: Vec<String>,
    /// The mode of a new group.
    pub mode: Mode,
    pub timing: Timing,
    pub ack_timeouts: AckTimeouts,
    pub flush: Flush,
    pub segment_bytes: u64,
    /// Bytes of the newest batches to keep in memory.
    pub cache_bytes: usize,
    /// Bytes of memory for the state. When it needs more, new messages are refused.
    pub state_limit: u64,
    /// The least bytes of applied log between two snapshots.
    pub snapshot_every: u64,
    pub retention: RetentionPolicy,
    pub open_log: OpenLog,
}
