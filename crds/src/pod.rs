//! `spec.pod` and `spec.scheduling`: additions to the pods of the brokers, and where they may run.
//!
//! Parts of a pod are passed on as they are written. Kubernetes checks them, so they follow its version and not ours.

use std::collections::BTreeMap;

use k8s_openapi::api::core::v1::Toleration;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::schema::{free_object, free_objects};

/// Additions to the pods of the brokers. A change restarts the brokers one by one.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PodSettings {
    /// Labels besides those of the operator.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub labels: BTreeMap<String, String>,
    /// Annotations besides those of the operator.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// Secrets for pulling the image, as in a pod: `[{name: SECRET}]`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub image_pull_secrets: Vec<Value>,
    /// An existing service account. Its token is not mounted, because brokers do not call Kubernetes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub service_account_name: Option<String>,
    /// Replaces the security context of the pod. Brokers need an `fsGroup` to read their files; OpenShift adds one to `{}`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "free_object")]
    pub security_context: Option<Value>,
    /// Replaces the security context of the broker's container.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "free_object")]
    pub container_security_context: Option<Value>,
    /// Further environment variables, as in a container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub env: Vec<Value>,
    /// Further volumes, as in a pod.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub volumes: Vec<Value>,
    /// Where the broker's container mounts them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub volume_mounts: Vec<Value>,
}

/// Whether two members of a group may share a node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AntiAffinity {
    /// Only if there are too few nodes.
    #[default]
    Preferred,
    /// Never. A broker without a node of its own does not start.
    Required,
}

/// Where brokers may run. The members of a group avoid each other's node and zone where they can.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Scheduling {
    /// Labels a node must have.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub node_selector: BTreeMap<String, String>,
    /// Node affinity, as in a pod.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "free_object")]
    pub node_affinity: Option<Value>,
    /// Whether two members of a group may share a node: Preferred or Required.
    #[serde(default)]
    pub anti_affinity: AntiAffinity,
    /// The label of nodes that `antiAffinity` compares, e.g. topology.kubernetes.io/zone. Absent: the host name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topology_key: Option<String>,
    /// Replace the preferred spread over zones. A constraint without a `labelSelector` spreads each broker group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub topology_spread_constraints: Vec<Value>,
    /// Taints that the pods tolerate.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tolerations: Vec<Toleration>,
    /// Priority class of the pods.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub priority_class_name: Option<String>,
}
