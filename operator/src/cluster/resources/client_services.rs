//! The addresses of a group's brokers for clients. Every broker has a Service with a cluster IP, which stays the same
//! when its pod is replaced. The name in routes leads to all of these cluster IPs, whether their brokers are ready or
//! not.
//!
//! A rollout replaces all pods within half a minute, and gRPC libraries look a name up at most every 30 s. So clients
//! must never depend on the addresses of pods.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{
    Plan,
    objects::{Kind, Object, client_ports},
};
use crate::names;

/// Kubernetes gives every pod of a StatefulSet this label.
const POD_NAME_LABEL: &str = "statefulset.kubernetes.io/pod-name";
/// No pod has a port with this name. A port of a Service with this target has no endpoints, so it refuses connections.
const CLOSED: &str = "closed";

/// The Services of the group's brokers. While a broker is not ready, its cluster IP refuses connections at once, so
/// that clients try the next one. The Service of a broker that has left stays, because the broker may return.
///
/// Each Service has the ports of all lanes, and refuses those that leave its broker out (decision 18).
pub fn broker_services(plan: &Plan, group: u32) -> Vec<Object> {
    let cluster = &plan.identity.name;
    let members = plan.members_of(group);
    let service = |ordinal| {
        let lanes = names::LANE_PORTS.into_iter().enumerate().map(|(lane, port)| {
            let target =
                if members.is_left_out(ordinal, lane) { json!(CLOSED) } else { json!(names::CLIENT_PORT) };
            json!({ "name": format!("lane-{lane}"), "port": port, "targetPort": target, "protocol": "TCP" })
        });
        let mut ports = client_ports();
        if let Some(ports) = ports.as_array_mut() {
            ports.extend(lanes);
        }
        let spec = json!({ "spec": {
            "selector": { (POD_NAME_LABEL): names::pod(cluster, group, ordinal) },
            "ports": ports,
        } });
        let name = names::broker(cluster, group, ordinal);
        Object::new(plan, Kind::Service, name, names::group_labels(cluster, group), spec)
    };
    (0..members.pods).map(service).collect()
}

/// The headless Service that routes name, and its endpoints. It has no selector, because Kubernetes would add the
/// addresses of the selected pods.
///
/// These are `Endpoints` and not EndpointSlices, because GKE's kube-dns reads nothing else. Kubernetes copies them to
/// EndpointSlices for other DNS servers.
pub fn route_name(plan: &Plan, group: u32, cluster_ips: &BTreeSet<String>) -> [Object; 2] {
    let cluster = &plan.identity.name;
    let object = |kind, rest| {
        Object::new(plan, kind, names::brokers(cluster, group), names::group_labels(cluster, group), rest)
    };
    let addresses: Vec<Value> = cluster_ips.iter().map(|ip| json!({ "ip": ip })).collect();
    [
        object(Kind::Service, json!({ "spec": { "clusterIP": "None", "ports": client_ports() } })),
        object(
            Kind::Endpoints,
            json!({ "subsets": [{
                "addresses": addresses,
                "ports": [
                    { "name": "client", "port": names::CLIENT_PORT, "protocol": "TCP" },
                    { "name": "classic", "port": names::CLASSIC_PORT, "protocol": "TCP" },
                    { "name": "vip", "port": names::VIP_PORT, "protocol": "TCP" },
                ],
            }] }),
        ),
    ]
}
