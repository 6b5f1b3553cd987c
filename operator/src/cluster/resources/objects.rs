//! The Kubernetes objects of a cluster except its StatefulSets, its ConfigMaps, and the addresses of its brokers.

use mainstay_crds::BrokerGroupSpec;
use serde_json::{Value, json};

use super::{Identity, Plan, addresses};
use crate::names;

type Labels = std::collections::BTreeMap<String, String>;

/// An object to apply.
#[derive(Clone, Debug, PartialEq)]
pub struct Object {
    pub kind: Kind,
    pub name: String,
    pub body: Value,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Service,
    Endpoints,
    ConfigMap,
    NetworkPolicy,
    PodDisruptionBudget,
    StatefulSet,
    BrokerGroup,
}

impl Kind {
    /// API group, version, kind and plural.
    pub fn api(self) -> (&'static str, &'static str, &'static str, &'static str) {
        match self {
            Kind::Service => ("", "v1", "Service", "services"),
            Kind::Endpoints => ("", "v1", "Endpoints", "endpoints"),
            Kind::ConfigMap => ("", "v1", "ConfigMap", "configmaps"),
            Kind::NetworkPolicy => ("networking.k8s.io", "v1", "NetworkPolicy", "networkpolicies"),
            Kind::PodDisruptionBudget => ("policy", "v1", "PodDisruptionBudget", "poddisruptionbudgets"),
            Kind::StatefulSet => ("apps", "v1", "StatefulSet", "statefulsets"),
            Kind::BrokerGroup => {
                (mainstay_crds::GROUP, mainstay_crds::VERSION, "BrokerGroup", "brokergroups")
            }
        }
    }
}

impl Object {
    pub(super) fn new(plan: &Plan, kind: Kind, name: String, labels: Labels, rest: Value) -> Self {
        Self::owned_by(&plan.identity, kind, name, labels, rest)
    }

    pub(super) fn owned_by(
        identity: &Identity,
        kind: Kind,
        name: String,
        labels: Labels,
        rest: Value,
    ) -> Self {
        let (group, version, kind_name, _) = kind.api();
        let api_version = if group.is_empty() { version.to_owned() } else { format!("{group}/{version}") };
        let mut body = json!({
            "apiVersion": api_version,
            "kind": kind_name,
            "metadata": {
                "name": name,
                "namespace": identity.namespace,
                "labels": labels,
                "ownerReferences": [owner(identity)],
            },
        });
        if let (Some(body), Value::Object(rest)) = (body.as_object_mut(), rest) {
            body.extend(rest);
        }
        Self { kind, name, body }
    }
}

/// Owner reference to the cluster, so that Kubernetes deletes the object with the cluster.
pub fn owner(identity: &Identity) -> Value {
    json!({
        "apiVersion": format!("{}/{}", mainstay_crds::GROUP, mainstay_crds::VERSION),
        "kind": "BrokerCluster",
        "name": identity.name,
        "uid": identity.uid,
        "controller": true,
        "blockOwnerDeletion": true,
    })
}

/// Services, PodDisruptionBudgets and `BrokerGroup`s, in the order in which to apply them. `domain` is the DNS domain
/// of the Kubernetes cluster.
pub fn supporting(plan: &Plan, domain: &str) -> Vec<Object> {
    let cluster = &plan.identity.name;
    let mut objects = vec![peers_service(plan), client_service(plan)];
    for group in 0..plan.groups {
        let labels = names::group_labels(cluster, group);
        objects.extend([group_service(plan, group), classic_service(plan, group)]);
        objects.push(Object::new(
            plan,
            Kind::PodDisruptionBudget,
            names::group(cluster, group),
            labels.clone(),
            // Pods that wait to be added are not ready, and must not prevent evictions of the others.
            json!({ "spec": {
                "minAvailable": plan.members_of(group).possible.saturating_sub(1),
                "selector": { "matchLabels": selector(cluster, group) },
            } }),
        ));
        let addresses = Some(addresses::known_to(plan, group, domain));
        let spec = json!({ "spec": BrokerGroupSpec { addresses, ..plan.group_spec(group) } });
        let mut object = Object::new(plan, Kind::BrokerGroup, names::group(cluster, group), labels, spec);
        object.body["metadata"]["annotations"] = origin(plan);
        objects.push(object);
    }
    objects
}

/// The annotations that make an object remember how the cluster was created.
pub(super) fn origin(plan: &Plan) -> Value {
    let mut annotations = json!({ (names::INITIAL_GROUPS_ANNOTATION): plan.initial_groups.to_string() });
    if let Some(memory) = &plan.default_memory {
        annotations[names::DEFAULT_MEMORY_ANNOTATION] = json!(memory);
    }
    annotations
}

/// The item with this name in a list of a stored object, or `Null`. Webhooks add items, also in front of the
/// operator's.
pub(super) fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    let mut items = list.as_array().into_iter().flatten();
    items.find(|item| item["name"] == name || item["metadata"]["name"] == name).unwrap_or(&Value::Null)
}

/// Labels that select a group's pods. They can never change, since a StatefulSet's selector is immutable.
pub(super) fn selector(cluster: &str, group: u32) -> Value {
    json!({ (names::CLUSTER_LABEL): cluster, (names::GROUP_LABEL): group.to_string() })
}

pub(super) fn client_ports() -> Value {
    // Older brokers do not listen on the VIP port, so it leads to the classic one.
    let mut vip = port("vip", names::VIP_PORT);
    vip["targetPort"] = json!(names::CLASSIC_PORT);
    json!([port("client", names::CLIENT_PORT), port("classic", names::CLASSIC_PORT), vip])
}

/// The target is a number. A name would lead to the first container with such a port, which may be a sidecar.
fn port(name: &str, port: u16) -> Value {
    json!({ "name": name, "port": port, "targetPort": port, "protocol": "TCP" })
}

/// The headless Service by which replicas find each other, even before they are ready.
fn peers_service(plan: &Plan) -> Object {
    let cluster = &plan.identity.name;
    let spec = json!({ "spec": {
        "clusterIP": "None",
        "publishNotReadyAddresses": true,
        "selector": { (names::CLUSTER_LABEL): cluster },
        "ports": [
            port("client", names::CLIENT_PORT),
            port("internal", names::INTERNAL_PORT),
            port("http", names::HTTP_PORT),
        ],
    } });
    Object::new(plan, Kind::Service, names::peers(cluster), names::cluster_labels(cluster), spec)
}

/// The Service that clients connect to: any ready broker.
fn client_service(plan: &Plan) -> Object {
    let cluster = &plan.identity.name;
    let spec = json!({ "spec": {
        "selector": { (names::CLUSTER_LABEL): cluster },
        "ports": client_ports(),
    } });
    Object::new(plan, Kind::Service, cluster.clone(), names::cluster_labels(cluster), spec)
}

/// The Service that leads to the group's leader while there is one, under one cluster IP.
fn group_service(plan: &Plan, group: u32) -> Object {
    let cluster = &plan.identity.name;
    let spec = json!({ "spec": {
        "selector": {
            (names::CLUSTER_LABEL): cluster,
            (names::GROUP_LABEL): group.to_string(),
            (names::ROUTABLE_LABEL): "true",
        },
        "ports": client_ports(),
    } });
    Object::new(plan, Kind::Service, names::group(cluster, group), names::group_labels(cluster, group), spec)
}

/// The Service in the routes of classic clients. They use only one address of a name, so it leads to all ready brokers
/// of the group.
fn classic_service(plan: &Plan, group: u32) -> Object {
    let cluster = &plan.identity.name;
    let spec = json!({ "spec": { "selector": selector(cluster, group), "ports": client_ports() } });
    Object::new(
        plan,
        Kind::Service,
        names::classic(cluster, group),
        names::group_labels(cluster, group),
        spec,
    )
}
