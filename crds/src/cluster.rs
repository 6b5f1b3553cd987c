//! `BrokerCluster`: the resource that users write. Its CEL rules let the API server refuse most invalid specs.

// KubeSchema repeats the types inside functions, where `pub` has no effect.
#![allow(unreachable_pub)]
// Every print column has a `type_`, which clippy reports as a duplicated attribute.
#![allow(clippy::duplicated_attributes)]

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::{api::resource::Quantity, apis::meta::v1::Condition};
use kube::{CustomResource, KubeSchema};
use mainstay_record::{DURATION_PATTERN, majority};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::schema::{absent_or, free_values, quantities};
pub use crate::{
    access::{AdministratorSpec, Auth, Authentication, Internal, Tls},
    network::{External, ExternalType, NetworkPolicy},
    pod::{AntiAffinity, PodSettings, Scheduling},
    storage::{FOREVER, Retention, Storage, WhenDeleted},
};

/// CEL expression for the replication mode. Without a value in the spec: None for one replica, Raft for more.
macro_rules! mode {
    ($object:literal) => {
        concat!(
            "(has(",
            $object,
            ".replication.mode) ? ",
            $object,
            ".replication.mode : (",
            $object,
            ".replicas == 1 ? 'None' : 'Raft'))"
        )
    };
}

/// A durable message broker cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "mainstay.dev",
    version = "v1alpha1",
    kind = "BrokerCluster",
    plural = "brokerclusters",
    shortname = "bc",
    category = "mainstay",
    namespaced,
    status = "BrokerClusterStatus",
    derive = "PartialEq",
    doc = "A durable message broker cluster.",
    scale(
        spec_replicas_path = ".spec.replicas",
        status_replicas_path = ".status.replicas",
        label_selector_path = ".status.selector"
    ),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[?(@.type==\"Ready\")].status"),
    printcolumn(name = "Writable", type_ = "string", json_path = ".status.conditions[?(@.type==\"Writable\")].status"),
    printcolumn(
        name = "FailoverReady",
        type_ = "string",
        json_path = ".status.conditions[?(@.type==\"FailoverReady\")].status"
    ),
    printcolumn(name = "Mode", type_ = "string", json_path = ".status.mode"),
    printcolumn(name = "Groups", type_ = "integer", json_path = ".spec.groups"),
    printcolumn(name = "Replicas", type_ = "integer", json_path = ".spec.replicas"),
    printcolumn(name = "Brokers", type_ = "string", json_path = ".status.brokers"),
    printcolumn(name = "Leaders", type_ = "string", json_path = ".status.leaders"),
    printcolumn(name = "Age", type_ = "date", json_path = ".metadata.creationTimestamp"),
    validation = Rule::new("size(self.metadata.name) <= 40 && self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')")
        .message("metadata.name must be a DNS label of at most 40 characters that starts with a letter: services and pods are named after it")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new(concat!(mode!("self"), " != 'None' || self.replicas == 1"))
        .message("replication.mode None keeps a single copy: it needs replicas 1"),
    validation = Rule::new(concat!("!(", mode!("self"), " in ['Async', 'Sync']) || self.replicas >= 2"))
        .message("replication.mode Async and Sync need at least 2 replicas"),
    validation = Rule::new(concat!(mode!("self"), " != 'Raft' || (self.replicas >= 3 && self.replicas % 2 == 1)"))
        .message("replication.mode Raft needs an odd number of replicas, at least 3"),
    validation = Rule::new(concat!("!has(self.replication.minInSync) || ", mode!("self"), " == 'Sync'"))
        .message("replication.minInSync is for replication.mode Sync only"),
    validation = Rule::new("!has(self.replication.minInSync) || self.replication.minInSync <= self.replicas")
        .message("replication.minInSync must not exceed replicas"),
)]
pub struct BrokerClusterSpec {
    /// Image of the brokers. Absent: the one the operator was installed with.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 512))]
    pub image: Option<String>,
    /// When to pull the image.
    #[serde(default)]
    pub image_pull_policy: PullPolicy,
    /// Number of broker groups, each with its own leader. Groups can be added, and those can be removed again.
    #[serde(default = "default_groups")]
    #[schemars(range(min = 1, max = 64))]
    pub groups: i32,
    /// Brokers in each group, which is the number of copies of every message.
    #[serde(default = "default_replicas")]
    #[schemars(range(min = 1, max = 9))]
    pub replicas: i32,
    /// How copies are made and how many must be durable before a message is acknowledged.
    #[serde(default)]
    pub replication: Replication,
    /// When a message counts as written on one broker.
    #[serde(default)]
    pub flush: FlushSpec,
    /// The volume of each broker.
    #[serde(default)]
    pub storage: Storage,
    /// When the operator replaces a leader. Raft groups elect by themselves.
    #[serde(default)]
    pub failover: Failover,
    /// The certificate for clients. Absent: each broker generates its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<Tls>,
    /// Whether clients need credentials.
    #[serde(default)]
    pub auth: Auth,
    /// How brokers, operator and command line prove who they are.
    #[serde(default)]
    pub internal: Internal,
    /// Access from outside of Kubernetes. Absent: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external: Option<External>,
    /// Which pods may connect to the brokers.
    #[serde(default)]
    pub network_policy: NetworkPolicy,
    /// CPU and memory of each broker. Without a limit for memory, the brokers of a new cluster request 1Gi and are
    /// limited to it.
    #[serde(default)]
    pub resources: Resources,
    /// Labels, annotations, pull secrets, service account, security context, volumes and environment of the pods.
    #[serde(default)]
    pub pod: PodSettings,
    /// Where brokers may run.
    #[serde(default)]
    pub scheduling: Scheduling,
    /// Further settings of the brokers as `section.key` of the configuration file, e.g. `topics.auto_create: true`.
    /// Settings that have a field of their own in this resource are refused here.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "free_values")]
    pub config: BTreeMap<String, serde_json::Value>,
}

fn default_groups() -> i32 {
    1
}

fn default_replicas() -> i32 {
    3
}

/// The largest number of brokers in a group.
pub const MAX_REPLICAS: i32 = 9;

/// Replication mode of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SpecMode {
    /// One copy.
    None,
    /// Acknowledged by the leader alone; followers may lag behind.
    Async,
    /// Acknowledged when `minInSync` replicas have it; the operator orders elections.
    Sync,
    /// Acknowledged by a majority; the replicas elect by themselves.
    Raft,
}

impl std::fmt::Display for SpecMode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Async => "Async",
            Self::Sync => "Sync",
            Self::Raft => "Raft",
        })
    }
}

impl SpecMode {
    /// Whether a group of so many replicas can have this mode. The schema has the same rule.
    pub const fn fits(self, replicas: i32) -> bool {
        match self {
            Self::None => replicas == 1,
            Self::Async | Self::Sync => replicas >= 2,
            Self::Raft => replicas >= 3 && replicas % 2 == 1,
        }
    }
}

/// How messages are replicated.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Replication {
    /// Absent: None with one replica, Raft with more. Can be changed while the cluster runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<SpecMode>")]
    pub mode: Option<SpecMode>,
    /// Sync only: how many replicas must have a message before it is acknowledged. Absent: a majority.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 2, max = 9))]
    pub min_in_sync: Option<i32>,
    /// How long a sender waits for the replicas before it is told that the outcome is unknown.
    #[serde(default = "default_ack_timeout")]
    #[schemars(regex(pattern = DURATION_PATTERN), length(max = 20))]
    pub ack_timeout: String,
}

fn default_ack_timeout() -> String {
    "3s".to_owned()
}

impl Default for Replication {
    fn default() -> Self {
        Self { mode: None, min_in_sync: None, ack_timeout: default_ack_timeout() }
    }
}

/// When a write counts as done on one broker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum FlushType {
    /// After fdatasync: survives a power cut.
    #[default]
    Sync,
    /// After write: flushed every `interval`.
    Async,
}

/// Flush to disk.
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct FlushSpec {
    /// Sync or Async.
    #[serde(default, rename = "type")]
    pub type_: FlushType,
    /// Sync only: how long a sender waits for the disk before it is told that the outcome is unknown.
    #[serde(default = "default_flush_timeout")]
    #[schemars(regex(pattern = DURATION_PATTERN), length(max = 20))]
    pub timeout: String,
    /// Async only: time between two flushes.
    #[serde(default = "default_flush_interval")]
    #[schemars(regex(pattern = DURATION_PATTERN), length(max = 20))]
    pub interval: String,
}

fn default_flush_timeout() -> String {
    "5s".to_owned()
}

fn default_flush_interval() -> String {
    "200ms".to_owned()
}

impl Default for FlushSpec {
    fn default() -> Self {
        Self { type_: FlushType::Sync, timeout: default_flush_timeout(), interval: default_flush_interval() }
    }
}

/// When the operator replaces a leader (Sync and Async).
#[derive(KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Failover {
    /// How long a leader must be unavailable before another replica becomes the leader.
    #[serde(default = "default_failover_delay")]
    #[schemars(regex(pattern = DURATION_PATTERN), length(max = 20))]
    pub delay: String,
}

fn default_failover_delay() -> String {
    "0s".to_owned()
}

impl Default for Failover {
    fn default() -> Self {
        Self { delay: default_failover_delay() }
    }
}

/// When to pull an image.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum PullPolicy {
    Always,
    #[default]
    IfNotPresent,
    Never,
}

/// CPU and memory.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Resources {
    /// Resources that are reserved for each broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "quantities")]
    pub requests: BTreeMap<String, Quantity>,
    /// Upper limit for each broker.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(schema_with = "quantities")]
    pub limits: BTreeMap<String, Quantity>,
}

impl BrokerClusterSpec {
    /// The replication mode, with the same default as in the schema.
    pub fn mode(&self) -> SpecMode {
        self.replication.mode.unwrap_or(if self.replicas == 1 { SpecMode::None } else { SpecMode::Raft })
    }

    /// The write quorum in Sync mode. `None` in every other mode.
    pub fn min_in_sync(&self) -> Option<i32> {
        let majority = majority(self.replicas.unsigned_abs() as usize) as i32;
        (self.mode() == SpecMode::Sync).then(|| self.replication.min_in_sync.unwrap_or(majority))
    }
}

/// Status of the cluster, written by the operator.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BrokerClusterStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Replication mode of the groups.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub mode: Option<String>,
    /// Number of pods in the group with the fewest pods, to be compared with `spec.replicas`.
    #[serde(default)]
    pub replicas: i32,
    /// Label selector for the brokers' pods.
    #[serde(default)]
    pub selector: String,
    /// Ready brokers of all brokers, e.g. 3/3, or ?/3 while the operator does not know.
    #[serde(default)]
    pub brokers: String,
    /// Leader pods, in the order of the groups.
    #[serde(default)]
    pub leaders: String,
    /// Secret with the administrator's credentials; absent while clients need none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub administrator_secret: Option<String>,
    /// One entry for each broker group.
    #[serde(default)]
    pub groups: Vec<GroupSummary>,
    /// Ready, Writable, FailoverReady, and others while they apply.
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

/// Summary of one broker group. Its `BrokerGroup` has the details.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct GroupSummary {
    pub id: i32,
    /// Name of the `BrokerGroup`.
    pub name: String,
    /// Leader pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub leader: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub epoch: Option<i64>,
    pub ready_members: i32,
    pub members: i32,
    pub writable: bool,
    /// Host and port for clients outside of Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub external_address: Option<String>,
}
