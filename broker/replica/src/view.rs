//! The status of a replica and its group: a view that others can watch, and a detailed status on request.

use mainstay_consensus::{Membership, Moment, View};
use mainstay_record::{Epoch, GroupId, LogIndex, NodeId, Role};

/// The node that leads, and its name in the configuration once that is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KnownLeader {
    pub node: NodeId,
    pub member: Option<String>,
}

/// Changes rarely: with elections, leases and connections, never with messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupView {
    pub group: GroupId,
    pub node: NodeId,
    pub role: Role,
    /// The epoch this node follows or leads.
    pub epoch: Epoch,
    /// `None` while no leader is known.
    pub leader: Option<KnownLeader>,
    /// This node leads, and has applied everything that was committed before its epoch.
    pub caught_up: bool,
    /// This node leads and may deliver messages (and in mode `async` accept them).
    pub serving: bool,
    /// This node leads and hears from enough replicas to commit.
    pub writable: bool,
    /// Disks or memory lack space for new messages, so a leader refuses them.
    pub short_of_space: bool,
    /// The member whose memory limit the state has reached.
    pub short_of_memory: Option<String>,
    /// Why this node is fenced or not ready; empty when all is well.
    pub problem: String,
}

impl GroupView {
    /// Whether this node leads and its state includes everything that was committed before its epoch. Only then is a
    /// topic that it does not know really missing.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader && self.caught_up
    }

    /// Whether the metadata of this node is that of the whole cluster.
    pub fn leads_metadata(&self) -> bool {
        self.group == GroupId::METADATA && self.is_leader()
    }

    /// Whether this node runs the [`crate::MetadataSync`] for its group.
    pub fn follows_metadata(&self) -> bool {
        self.group != GroupId::METADATA && self.is_leader()
    }

    /// Whether the group has other members than this node.
    pub fn is_replicated(&self, membership: &Membership) -> bool {
        membership.members() != [self.node]
    }

    /// Whether a graceful shutdown begins with a leadership transfer.
    pub fn must_hand_over(&self, membership: &Membership) -> bool {
        self.role == Role::Leader && self.is_replicated(membership)
    }

    /// Whether the leadership transfer of a graceful shutdown is complete.
    pub fn has_handed_over(&self) -> bool {
        self.role != Role::Leader && self.leader.is_some()
    }
}

/// Details of a replica, for operators and tests.
#[derive(Debug, Clone)]
pub struct Status {
    /// When the status was taken, by the broker's monotonic clock.
    pub at: Moment,
    /// `None` until the node has a membership.
    pub consensus: Option<View>,
    pub applied: LogIndex,
    /// Number of batches applied since the process started, including those replayed at the start.
    pub replayed: u64,
    /// The last batch that the newest snapshot covers.
    pub snapshot: Option<LogIndex>,
    /// The oldest batch of the log.
    pub first: LogIndex,
}
