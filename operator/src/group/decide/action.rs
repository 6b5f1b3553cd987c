//! The actions of the group reconciler. Each one may be repeated, delayed or lost without harm. Compare-and-swap on the
//! `BrokerGroup` and the brokers' check of the epoch prevent duplicate elections.

use std::time::Duration;

use mainstay_crds::{BrokerGroupStatus, group::OrderKind};

use super::observed::{Epoch, Mode, NodeId};

/// One action. Actions that write the same objects are executed in the given order.
#[derive(Clone, Debug, PartialEq)]
pub enum GroupAction {
    /// Orders an election: records the order in the `BrokerGroup` if the newest one there still has the epoch
    /// `supersedes`, and then sends it to the member. It expires `valid` after `as_of_clock_ms` on the member's clock.
    Order {
        epoch: u64,
        supersedes: u64,
        member: String,
        kind: OrderKind,
        as_of_clock_ms: u64,
        valid: Duration,
        reason: String,
    },
    /// Grants a lease to the leader of `epoch`. No other replica is promoted until it expires, `duration` after
    /// `as_of_clock_ms` on the leader's clock.
    GrantLease { member: String, node: NodeId, epoch: Epoch, as_of_clock_ms: u64, duration: Duration },
    /// Asks the leader to transfer the leadership to the node `to`.
    StepDown { member: String, to: NodeId, timeout: Duration },
    /// Asks the leader for a change of the membership.
    ChangeMembership { member: String, change: MembershipChange, reason: String },
    /// Asks the leader to give up a change that still waits for new members.
    AbandonChange { member: String },
    /// Tells a broker the addresses of all brokers, if the `BrokerGroup` still has this revision of them.
    SetAddresses { member: String, revision: String },
    /// Records a forced membership in the `BrokerGroup` if the one there has a lower version. A later reconciliation
    /// sends it to the brokers.
    RecordForcedMembership { version: u64, voters: Vec<NodeId>, min_in_sync: u32, reason: String },
    /// Sends the recorded forced membership to a broker.
    SendForcedMembership { member: String, version: u64, voters: Vec<NodeId>, min_in_sync: u32 },
    /// Evicts the pod if it still has this uid, so that it is recreated from the newest template. A PodDisruptionBudget
    /// may forbid that for some time.
    EvictPod { member: String, uid: String },
    /// Deletes the pod if it still has this uid, although the group is not healthy.
    DeletePod { member: String, uid: String },
    /// Deletes the member's volume claim if it still has this resource version.
    DeleteClaim { member: String, version: String },
    /// Sets the role label and the routable label of the pod with this uid.
    Label { member: String, uid: String, role: Option<&'static str>, routable: bool },
    /// Sets the condition `Ready` of the pod with this uid to false.
    MarkNotReady { member: String, uid: String },
    /// Writes the status of the `BrokerGroup`, except `order` and `membership`.
    Publish(Box<BrokerGroupStatus>),
    /// Writes a Kubernetes event.
    Event { warning: bool, reason: &'static str, note: String },
}

/// A change of the membership through the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipChange {
    /// Version of the membership that it changes. The leader refuses it if there is a newer one.
    pub version: u64,
    /// All voters after the change, sorted.
    pub voters: Vec<NodeId>,
    pub mode: NewMode,
}

/// The replication mode after a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NewMode {
    Same,
    /// Mode Sync with this write quorum, as before or with another one.
    WriteQuorum(u32),
    /// Any mode. Several voters can change to it only if they stay the same.
    Other(Mode),
}

/// Value of the role label on the leader's pod.
pub const LEADER: &str = "leader";
/// Value of the role label on every other pod of the group.
pub const FOLLOWER: &str = "follower";
