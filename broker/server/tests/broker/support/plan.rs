//! How a group is configured, and how long its leases and timeouts are.

use std::time::Duration;

use mainstay_node::config::Config;

use super::TIMEOUT;

/// Outlasts a freeze of the machine by far.
const LONG_LEASE: Duration = Duration::from_secs(20);
/// The default of a real broker.
pub(crate) const SHORT_LEASE: Duration = Duration::from_secs(1);
/// The default of a real broker.
const ELECTION_SPREAD: Duration = Duration::from_millis(600);

#[derive(Debug, Clone)]
pub(crate) struct Plan {
    /// The lines for `[replication]`. Without an `ack_timeout`, a send waits for replicas until [`TIMEOUT`].
    pub(crate) replication: &'static str,
    /// The lines for `[flush]`. Without a `timeout`, a send waits for the disk until [`TIMEOUT`].
    pub(crate) flush: &'static str,
    pub(crate) lease: Duration,
    /// The shortest election timeout. In every mode, a leader hands over after its disk was busy for twice as long.
    pub(crate) election: Duration,
    pub(crate) members: usize,
    /// The number of members that form the group. The others are not in the configuration.
    pub(crate) first_members: usize,
    /// Additional lines for `[storage]`.
    pub(crate) storage: &'static str,
    /// Bytes of memory for the state. `None` uses the default.
    pub(crate) state_memory: Option<u64>,
    /// Whether clients need credentials.
    pub(crate) auth: bool,
    /// Whether clients create topics by using them.
    pub(crate) auto_create: bool,
}

impl Plan {
    pub(crate) fn single() -> Self {
        Self { replication: "mode = \"none\"", members: 1, ..Self::raft() }
    }

    /// Three replicas whose leader stays, however slow the machine is.
    pub(crate) fn raft() -> Self {
        Self {
            replication: "mode = \"raft\"",
            flush: "type = \"sync\"",
            lease: LONG_LEASE,
            election: LONG_LEASE,
            members: 3,
            first_members: usize::MAX,
            storage: "",
            state_memory: None,
            auth: false,
            auto_create: false,
        }
    }

    /// Three replicas that replace a lost leader quickly. A slow machine causes elections too, so the test must expect
    /// another leader at any moment: see [`super::Group::propose`].
    pub(crate) fn failover() -> Self {
        Self::raft().with_lease(SHORT_LEASE)
    }

    /// Two replicas in mode async whose leases end quickly. The leader changes only on an order, but on a slow machine
    /// it may stop serving for a moment, unless it has the operator's lease.
    pub(crate) fn async_pair() -> Self {
        Self { replication: "mode = \"async\"", lease: SHORT_LEASE, members: 2, ..Self::raft() }
    }

    /// Sets the lease, and lets elections start when it has ended.
    pub(crate) fn with_lease(self, lease: Duration) -> Self {
        Self { lease, election: lease, ..self }
    }

    pub(super) fn set_times(&self, config: &mut Config) {
        let replication = &mut config.replication;
        replication.lease = self.lease;
        replication.election_min = self.election;
        replication.election_max = self.election + ELECTION_SPREAD;
        if !self.replication.contains("ack_timeout") {
            replication.ack_timeout = TIMEOUT;
        }
        if !self.flush.contains("timeout") {
            config.flush.timeout = TIMEOUT;
        }
    }
}
