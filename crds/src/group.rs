//! `BrokerGroup`: the state of one broker group, and the record of its election orders and forced memberships.
//!
//! Only the operator writes it. `status.order` and `status.membership` change only by compare-and-swap on the resource
//! version, and their epoch and version only grow. So two operators never give two orders with the same epoch, or force
//! two memberships with the same version.

// KubeSchema repeats the types inside functions, where `pub` has no effect.
#![allow(unreachable_pub)]
// Every print column has a `type_`, which clippy reports as a duplicated attribute.
#![allow(clippy::duplicated_attributes)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{actions::GroupActions, cluster::SpecMode, schema::absent_or};

/// One broker group. Only the operator writes it.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "mainstay.dev",
    version = "v1alpha1",
    kind = "BrokerGroup",
    plural = "brokergroups",
    shortname = "bg",
    category = "mainstay",
    namespaced,
    status = "BrokerGroupStatus",
    derive = "PartialEq",
    doc = "One broker group of a BrokerCluster. Written by the operator; change the BrokerCluster instead.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Mode", type_ = "string", json_path = ".spec.mode"),
    printcolumn(name = "Leader", type_ = "string", json_path = ".status.leader"),
    printcolumn(name = "Epoch", type_ = "integer", json_path = ".status.epoch"),
    printcolumn(
        name = "Writable",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"Writable\")].status"
    ),
    printcolumn(
        name = "FailoverReady",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"FailoverReady\")].status"
    ),
    printcolumn(name = "Failed-Over", type_ = "date", json_path = ".status.lastFailover.at"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("self.cluster == oldSelf.cluster && self.group == oldSelf.group")
        .message("cluster and group of a BrokerGroup cannot be changed")
)]
pub struct BrokerGroupSpec {
    /// The `BrokerCluster` it belongs to.
    #[schemars(length(max = 63))]
    pub cluster: String,
    /// Its number in the cluster.
    pub group: i32,
    /// How many members it should have.
    pub replicas: i32,
    /// The mode it should have.
    pub mode: SpecMode,
    /// The write quorum it should have (Sync only).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>")]
    pub min_in_sync: Option<i32>,
    /// The addresses of all brokers of the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<Addresses>")]
    pub addresses: Option<Addresses>,
    /// How long a leader must be unavailable before it is replaced.
    #[schemars(length(max = 20))]
    pub failover_delay: String,
    /// The actions that administrators have requested by annotations of the `BrokerCluster`.
    #[serde(default, skip_serializing_if = "GroupActions::is_none")]
    pub actions: GroupActions,
}

/// The addresses of all brokers of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Addresses {
    /// Differs for other addresses.
    pub revision: String,
    /// The broker groups, in the order of their numbers.
    pub groups: Vec<GroupAddresses>,
}

/// The addresses of one broker group.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupAddresses {
    /// Host and port that clients get in routes.
    pub address: String,
    /// The same for clients outside of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_address: Option<String>,
    /// Every broker that exists or is wanted.
    pub members: Vec<BrokerAddress>,
    /// Absent unless the group leaves the cluster.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<Departure>")]
    pub departure: Option<Departure>,
}

/// How far a broker group has come in leaving its cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Departure {
    /// It takes no new messages.
    Draining,
    /// Its messages are consumed, and routes do not name it any more.
    Unrouted,
    /// Its objects are being deleted. Only this cannot be taken back.
    Deleting,
}

impl std::fmt::Display for Departure {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Draining => "Draining",
            Self::Unrouted => "Unrouted",
            Self::Deleting => "Deleting",
        })
    }
}

/// The address of one broker.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerAddress {
    /// Its pod.
    pub member: String,
    /// Host and port of its internal port.
    pub address: String,
}

/// Status of the group, written by the operator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerGroupStatus {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// The newest election order. Its epoch is never used again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<RecordedOrder>,
    /// The newest membership that the operator has forced. Its version is never used again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub membership: Option<ForcedMembership>,
    /// The members that vote, as the last leader has reported them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub voters: Option<RecordedVoters>,
    /// How many pods may have a member. The StatefulSet keeps at least as many.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub member_pods: Option<i32>,
    /// Leader pod, or the last one while there is no leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    /// Node id of the leader, hexadecimal.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader_node_id: Option<String>,
    /// Number of the leader's epoch.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// The condition Writable is True. Only the condition tells False from Unknown.
    #[serde(default)]
    pub writable: bool,
    #[serde(default)]
    pub members: Vec<MemberStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_failover: Option<FailoverRecord>,
    /// Divergent log tails of former leaders, kept in quarantine files.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub quarantined: Vec<QuarantinedTail>,
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

impl BrokerGroupStatus {
    /// How many pods may have a member. `None` for a new group. Older operators did not record it, but listed the
    /// members, whose number never changed.
    pub fn possible_members(&self) -> Option<u32> {
        let listed = u32::try_from(self.members.len()).ok().filter(|members| *members > 0);
        self.member_pods.map(i32::unsigned_abs).or(listed)
    }
}

/// Kind of an election order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum OrderKind {
    /// Become a candidate and ask the other replicas for their votes.
    Campaign,
    /// Become the leader with the votes of the replicas that answer (Async).
    Promote,
}

impl std::fmt::Display for OrderKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Campaign => "Campaign",
            Self::Promote => "Promote",
        })
    }
}

/// One election order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedOrder {
    pub epoch: i64,
    /// Pod that should become the leader.
    pub member: String,
    pub kind: OrderKind,
    pub reason: String,
    pub issued_at: Time,
}

/// A membership that the operator forced, because the log cannot commit a change while a needed member is lost.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ForcedMembership {
    pub version: i64,
    /// Node ids of the voters, hexadecimal.
    pub node_ids: Vec<String>,
    /// How many voters must have an entry before it is committed.
    pub min_in_sync: i32,
    pub reason: String,
    pub at: Time,
}

/// The members that vote, and what they need to commit.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RecordedVoters {
    /// Version of the membership.
    pub version: i64,
    /// Replication mode. None with a single voter.
    pub mode: SpecMode,
    /// How many voters must have an entry before it is committed.
    pub write_quorum: i32,
    /// Their node ids, hexadecimal.
    pub node_ids: Vec<String>,
}

/// One member of the group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct MemberStatus {
    pub pod: String,
    /// Node id, hexadecimal. It belongs to the volume, so a pod with a new volume is another node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_id: Option<String>,
    /// Bootstrapping, Follower, Candidate, Leader, Learner (not a voter yet, or not any more), Fenced, Unreachable,
    /// or Unauthenticated (it refuses the operator's credentials).
    pub role: String,
    pub ready: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    /// Epoch and leader of its last log entry, if it was a follower when it last answered. The operator needs this to
    /// give up a lost volume in mode Async.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub followed_epoch: Option<String>,
    /// Index of its last persisted log entry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub persisted_index: Option<i64>,
    /// Number of log entries that it is behind the leader.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lag: Option<i64>,
    /// Why it is fenced or not a voter.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<String>,
    /// Version of Mainstay that its broker runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub disk: Option<DiskUse>,
}

/// How much of its disk a broker uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DiskUse {
    /// Size of the log.
    pub log_bytes: i64,
    /// The same in percent of the space that the log can have.
    pub percent: i32,
}

impl DiskUse {
    pub fn new(log_bytes: u64, available_bytes: u64) -> Self {
        let percent = log_bytes.saturating_mul(100) / log_bytes.saturating_add(available_bytes).max(1);
        Self {
            log_bytes: i64::try_from(log_bytes).unwrap_or(i64::MAX),
            percent: i32::try_from(percent).unwrap_or(100),
        }
    }
}

/// An unplanned change of leader.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct FailoverRecord {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    pub to: String,
    pub reason: String,
    pub at: Time,
    /// Milliseconds from when the operator noticed that the leader was unavailable until the new one served. Absent if
    /// the operator started later.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub duration_ms: Option<i64>,
}

/// A divergent log tail of a former leader, kept in a quarantine file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct QuarantinedTail {
    pub pod: String,
    pub file: String,
    pub records: i64,
    pub batches: i64,
    pub bytes: i64,
    pub first_index: i64,
    pub last_index: i64,
}
