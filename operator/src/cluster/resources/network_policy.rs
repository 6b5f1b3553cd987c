//! The NetworkPolicy of a cluster. It closes the internal port to all pods but brokers and operators.
//!
//! It does not limit outgoing connections, because brokers need DNS and perhaps a collector of traces.

use serde_json::{Value, json};

use super::{
    Plan,
    objects::{Kind, Object},
};
use crate::names;

/// The chart gives the operator's pods this name.
const OPERATOR: &str = "mainstay-operator";

/// `None` if the spec asks for no policy.
pub fn object(plan: &Plan, operator_namespace: &str) -> Option<Object> {
    let (cluster, policy) = (&plan.identity.name, &plan.spec.network_policy);
    let brokers = json!({ "matchLabels": {
        (names::CLUSTER_LABEL): cluster,
        (names::MANAGED_BY_LABEL): names::FIELD_MANAGER,
    } });
    let mut internal = vec![
        json!({ "podSelector": brokers }),
        json!({
            "namespaceSelector": { "matchLabels": { "kubernetes.io/metadata.name": operator_namespace } },
            "podSelector": { "matchLabels": { "app.kubernetes.io/name": OPERATOR } },
        }),
    ];
    internal.extend(policy.administrators.iter().cloned());
    let mut ingress = vec![
        rule(&[names::INTERNAL_PORT], &internal),
        rule(&[names::CLIENT_PORT, names::CLASSIC_PORT, names::VIP_PORT], &policy.clients),
        rule(&[names::HTTP_PORT], &policy.metrics),
    ];
    // Nodes replace the addresses of external clients by their own, so a policy cannot tell these clients apart.
    ingress.extend(plan.spec.external.iter().map(|_| rule(&[names::EXTERNAL_PORT], &[])));
    let spec = json!({ "spec": { "podSelector": brokers, "policyTypes": ["Ingress"], "ingress": ingress } });
    let labels = names::cluster_labels(cluster);
    policy
        .enabled
        .then(|| Object::new(plan, Kind::NetworkPolicy, names::network_policy(cluster), labels, spec))
}

/// Without peers, the rule admits everybody.
fn rule(ports: &[u16], peers: &[Value]) -> Value {
    let ports: Vec<Value> = ports.iter().map(|port| json!({ "port": port, "protocol": "TCP" })).collect();
    if peers.is_empty() { json!({ "ports": ports }) } else { json!({ "ports": ports, "from": peers }) }
}
