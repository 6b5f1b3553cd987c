//! `Topic`, `ConsumerGroup` and `User`: resources that declare what the brokers of a cluster must have.
//!
//! Invariant: an object always stands for the same name in the same cluster. Otherwise a change of the spec would leave
//! the old name behind, or delete it.

// KubeSchema repeats the types inside functions, where `pub` has no effect.
#![allow(unreachable_pub)]
// Every print column has a `type_`, which clippy reports as a duplicated attribute.
#![allow(clippy::duplicated_attributes)]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::{CustomResource, KubeSchema};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use crate::limits::{Rates, TopicRetention, UserQuota};
use crate::schema::absent_or;

const SAME_TARGET: &str = "self.cluster == oldSelf.cluster && has(self.name) == has(oldSelf.name) && (!has(self.name) || self.name == oldSelf.name)";
const TARGET_CHANGED: &str = "cluster and name cannot change: create another object";

/// The type in force is always allowed. So an object can take back a change that has not happened yet, and correct the
/// type of a topic that it takes over.
const SAME_OR_WIDER_TYPE: &str = "self.spec.type == oldSelf.spec.type \
    || (self.spec.type == 'Mixed' && oldSelf.spec.type != 'Priority') \
    || (has(oldSelf.status) && has(oldSelf.status.inForce) && has(oldSelf.status.inForce.type) \
    && self.spec.type == oldSelf.status.inForce.type)";
const TYPE_NARROWED: &str = "spec.type can only become wider: it can change to Mixed, except from Priority";

/// The effect that the deletion of the object has on the brokers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// None.
    #[default]
    Retain,
    /// The brokers delete it, too.
    Delete,
}

/// The messages that a topic takes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum TopicType {
    #[default]
    Normal,
    Fifo,
    Delay,
    Transaction,
    Priority,
    /// All but Priority.
    Mixed,
}

/// Whether clients may send and receive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Permission {
    #[default]
    ReadWrite,
    ReadOnly,
    WriteOnly,
}

/// A topic of a broker cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "mainstay.dev",
    version = "v1alpha1",
    kind = "Topic",
    category = "mainstay",
    namespaced,
    status = "DeclaredStatus",
    doc = "A topic of a broker cluster.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Type", type_ = "string", json_path = ".status.inForce.type"),
    printcolumn(name = "Queues", type_ = "integer", json_path = ".status.inForce.queues"),
    printcolumn(name = "Retired", type_ = "integer", json_path = ".status.inForce.retiredQueues", priority = 1),
    printcolumn(name = "Permission", type_ = "string", json_path = ".status.inForce.permission"),
    printcolumn(name = "Retention", type_ = "string", json_path = ".status.inForce.retentionTime", priority = 1),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[0].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[0].reason"),
    validation = Rule::new(SAME_OR_WIDER_TYPE).message(TYPE_NARROWED)
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(SAME_TARGET).message(TARGET_CHANGED))]
pub struct TopicSpec {
    /// The `BrokerCluster`, in the same namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster: String,
    /// The name for clients, if it is not that of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(min = 1, max = 127))]
    pub name: Option<String>,
    /// The messages that it takes. Classic clients need Mixed. It can only change to Mixed, and not from Priority.
    #[serde(default, rename = "type")]
    pub type_: TopicType,
    /// Queues in all broker groups together. With fewer than before, the last ones are read until they are consumed.
    #[serde(default = "default_queues")]
    #[schemars(range(min = 1, max = 1024))]
    pub queues: i32,
    /// ReadWrite, ReadOnly or WriteOnly.
    #[serde(default)]
    pub permission: Permission,
    /// How long its messages are kept. Absent: as `storage.retention` of the cluster says.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<TopicRetention>")]
    pub retention: Option<TopicRetention>,
    /// Limits for all clients of the topic together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<Rates>")]
    pub quota: Option<Rates>,
    /// With Delete, deleting this object deletes the topic and all its messages.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

fn default_queues() -> i32 {
    8
}

/// Where a consumer group begins in a topic that it has not read yet.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Start {
    #[default]
    Earliest,
    Latest,
}

/// The order in which a consumer group gets messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum SpecOrder {
    #[default]
    Concurrent,
    /// One message of a message group at a time.
    Fifo,
}

/// A consumer group of a broker cluster.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "mainstay.dev",
    version = "v1alpha1",
    kind = "ConsumerGroup",
    category = "mainstay",
    namespaced,
    status = "DeclaredStatus",
    doc = "A consumer group of a broker cluster.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Order", type_ = "string", json_path = ".status.inForce.order"),
    printcolumn(name = "Attempts", type_ = "integer", json_path = ".status.inForce.maxAttempts"),
    printcolumn(name = "Paused", type_ = "boolean", json_path = ".status.inForce.paused"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[0].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[0].reason")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(SAME_TARGET).message(TARGET_CHANGED))]
pub struct ConsumerGroupSpec {
    /// The `BrokerCluster`, in the same namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster: String,
    /// The name for clients, if it is not that of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(min = 1, max = 120))]
    pub name: Option<String>,
    /// Where it begins in a topic that it has not read yet: Earliest or Latest.
    #[serde(default)]
    pub start: Start,
    /// Concurrent or Fifo.
    #[serde(default)]
    pub order: SpecOrder,
    /// Deliveries of a message before it becomes a dead letter.
    #[serde(default = "default_max_attempts")]
    #[schemars(range(min = 1))]
    pub max_attempts: i32,
    /// Delays before the second, third, ... delivery, e.g. [1s, 5s, 10m]. The last one repeats. Absent: up to 2 h.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 128))]
    pub retry_delays: Vec<String>,
    /// Whether classic consumers may use the message model BROADCASTING.
    #[serde(default = "allowed")]
    pub allow_broadcasting: bool,
    /// Its consumers get no messages. Absent: the operator leaves it to `mainstay group pause` and `resume`. Removing
    /// `paused: true` resumes the group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<bool>")]
    pub paused: Option<bool>,
    /// With Delete, deleting this object deletes the group and its progress, once it has no dead letters.
    #[serde(default)]
    pub deletion_policy: DeletionPolicy,
}

fn allowed() -> bool {
    true
}

fn default_max_attempts() -> i32 {
    17
}

/// A user of a broker cluster's client ports.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "mainstay.dev",
    version = "v1alpha1",
    kind = "User",
    category = "mainstay",
    namespaced,
    status = "DeclaredStatus",
    doc = "A user of a broker cluster's client ports.",
    printcolumn(name = "Cluster", type_ = "string", json_path = ".spec.cluster"),
    printcolumn(name = "Secret", type_ = "string", json_path = ".status.secretName"),
    printcolumn(name = "Ready", type_ = "string", json_path = ".status.conditions[0].status"),
    printcolumn(name = "Reason", type_ = "string", json_path = ".status.conditions[0].reason")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(validation = Rule::new(SAME_TARGET).message(TARGET_CHANGED))]
pub struct UserSpec {
    /// The `BrokerCluster`, in the same namespace.
    #[schemars(length(min = 1, max = 40))]
    pub cluster: String,
    /// The access key, if it is not the name of this object.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(min = 1, max = 64))]
    pub name: Option<String>,
    /// A Secret whose `password` is the secret key. Absent: the operator generates one with this object's name and
    /// `-credentials`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(
        schema_with = "absent_or::<String>",
        length(min = 1, max = 253),
        regex(pattern = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?$")
    )]
    pub secret_name: Option<String>,
    /// The user may do everything, and has no grants.
    #[serde(default)]
    pub admin: bool,
    /// Rights, such as `publish,subscribe:topic:orders-*` or `subscribe:group:billing`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub grants: Vec<String>,
    /// Limits for all clients of the user together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<UserQuota>")]
    pub quota: Option<UserQuota>,
    /// With Retain, the user keeps its access when this object is deleted.
    #[serde(default = "delete")]
    pub deletion_policy: DeletionPolicy,
}

fn delete() -> DeletionPolicy {
    DeletionPolicy::Delete
}

/// Whether the brokers have what the spec declares. The operator writes it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct DeclaredStatus {
    /// Generation of the spec that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// Changes when somebody changes the brokers' version, or a user's Secret. Absent while the spec is not in force.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub revision: Option<String>,
    /// The uid of the `BrokerCluster` whose brokers were last compared with the spec.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cluster_uid: Option<String>,
    /// Of a user: the Secret with its credentials.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub secret_name: Option<String>,
    /// Of a topic or a consumer group: its main settings in the brokers, when they were last asked.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<InForce>")]
    pub in_force: Option<InForce>,
    /// Of a consumer group: the spec has paused it, so it is resumed when `spec.paused` is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub paused_by_spec: bool,
    /// Ready, and Reconciling or Stalled while that is not True.
    #[serde(default)]
    pub conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct InForce {
    /// Of a topic.
    #[serde(default, rename = "type", skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<TopicType>")]
    pub type_: Option<TopicType>,
    /// Of a topic: the queues that take new messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>")]
    pub queues: Option<i32>,
    /// Of a topic: further queues, which are read until they are consumed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>")]
    pub retired_queues: Option<i32>,
    /// Of a topic.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<Permission>")]
    pub permission: Option<Permission>,
    /// Of a topic that has its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>")]
    pub retention_time: Option<String>,
    /// Of a consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<SpecOrder>")]
    pub order: Option<SpecOrder>,
    /// Of a consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i64>")]
    pub max_attempts: Option<i64>,
    /// Of a consumer group.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<bool>")]
    pub paused: Option<bool>,
}
