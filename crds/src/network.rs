//! `spec.external` and `spec.networkPolicy`: who reaches the brokers, and from where.

// KubeSchema repeats the types inside functions, where `pub` has no effect.
#![allow(unreachable_pub)]

use std::collections::BTreeMap;

use kube::KubeSchema;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::schema::{absent_or, free_objects};

/// The type of the Services for external clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum ExternalType {
    LoadBalancer,
    NodePort,
    /// Behind a gateway or an ingress controller that passes connections through.
    ClusterIP,
}

/// Access from outside of Kubernetes. Each broker group gets a Service, which serves both protocols on one port. Adding
/// or removing this restarts the brokers one by one, changing it does not.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct External {
    /// LoadBalancer, NodePort, or ClusterIP behind your own gateway.
    #[serde(rename = "type")]
    pub type_: ExternalType,
    /// Host name or IPv4 address that clients get in routes. `{group}` stands for the number of the broker group.
    /// Absent: that of the load balancer. The other types need it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<String>", length(min = 1, max = 253))]
    pub host: Option<String>,
    /// Port that clients get in routes. LoadBalancer: 8081 by default. NodePort: that of group 0, and the others follow;
    /// by default Kubernetes chooses. ClusterIP: that of the gateway, 443 by default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "absent_or::<i32>", range(min = 1, max = 65535))]
    pub port: Option<i32>,
    /// Annotations of the Services. `{group}` in a value stands for the number of the broker group.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub annotations: BTreeMap<String, String>,
    /// As in a Service.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub load_balancer_class: Option<String>,
    /// As in a Service.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub load_balancer_source_ranges: Vec<String>,
}

/// The NetworkPolicy of the brokers. Its lists are written as `from` in a NetworkPolicy.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct NetworkPolicy {
    /// Whether the operator creates it.
    #[serde(default = "enabled")]
    pub enabled: bool,
    /// The peers that may use the ports for clients. Empty: everybody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub clients: Vec<Value>,
    /// The peers that may read metrics. Empty: everybody.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub metrics: Vec<Value>,
    /// The peers that may use the internal port, besides the brokers of this cluster and the operator.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(schema_with = "free_objects")]
    pub administrators: Vec<Value>,
}

fn enabled() -> bool {
    true
}

impl Default for NetworkPolicy {
    fn default() -> Self {
        Self { enabled: enabled(), clients: Vec::new(), metrics: Vec::new(), administrators: Vec::new() }
    }
}
