//! Access from outside of Kubernetes: one Service for each broker group, and its address for routes.
//!
//! Every broker forwards requests to its leader, so the brokers of a group share one address.

use k8s_openapi::api::core::v1::Pod;
use mainstay_crds::{
    cluster::{BrokerClusterSpec, External, ExternalType},
    group::Addresses,
};
use serde_json::{Map, Value, json};

use super::{
    FieldError, Plan,
    objects::{Kind, Object, named, selector},
};
use crate::names;

/// Name of the port in pods. A pod that does not listen there yet lacks it, so Services leave that pod out.
pub(super) const PORT_NAME: &str = "external";
const GROUP: &str = "{group}";
const GATEWAY_PORT: i32 = 443;

pub(super) fn check(spec: &BrokerClusterSpec, errors: &mut Vec<FieldError>) {
    let Some(external) = &spec.external else { return };
    let is_host = |host: &str| host.chars().all(|c| c.is_ascii_alphanumeric() || c == '-' || c == '.');
    let problem = match (&external.host, external.type_) {
        (None, ExternalType::LoadBalancer) => return,
        (None, _) => "is needed, because only a load balancer tells its address",
        (Some(host), _) if !is_host(&expand(host, 0)) => {
            "must be a host name or an IPv4 address, without a port"
        }
        (Some(host), type_)
            if spec.groups > 1 && type_ != ExternalType::NodePort && !host.contains(GROUP) =>
        {
            "must contain {group}, because each broker group needs an address of its own"
        }
        (Some(_), _) => return,
    };
    errors.push(FieldError::new("spec.external.host", problem));
}

fn expand(text: &str, group: u32) -> String {
    text.replace(GROUP, &group.to_string())
}

impl Plan {
    /// Keeps the external addresses that the operator has `published` to the brokers.
    pub fn continue_external(&mut self, published: Option<&Addresses>) {
        let groups = published
            .filter(|_| self.spec.external.is_some())
            .into_iter()
            .flat_map(|published| &published.groups);
        let addresses =
            (0..).zip(groups).filter_map(|(id, group)| Some((id, group.external_address.clone()?)));
        self.external_addresses = addresses.collect();
    }

    /// Keeps an added group out of the routes until it has an external address. Otherwise external clients would get no
    /// route at all.
    pub fn await_external_addresses(&mut self, published: Option<&Addresses>) {
        let routed = published.map_or(0, |published| published.groups.len() as u32).max(self.initial_groups);
        let waits =
            |group: &u32| self.spec.external.is_some() && !self.external_addresses.contains_key(group);
        self.known_groups = (routed..self.known_groups).find(waits).unwrap_or(self.known_groups);
    }
}

/// Whether the broker of this pod listens for external clients.
pub fn has_port(pod: &Pod) -> bool {
    let containers =
        pod.spec.iter().flat_map(|spec| &spec.containers).filter(|one| one.name == names::CONTAINER);
    containers
        .flat_map(|broker| broker.ports.iter().flatten())
        .any(|port| port.name.as_deref() == Some(PORT_NAME))
}

/// The Service of a broker group. It leads to all ready brokers.
///
/// Only a load balancer gets the VIP port. The node port two below may be that of another group or another application.
pub fn service(plan: &Plan, external: &External, group: u32) -> Object {
    let cluster = &plan.identity.name;
    let mut port = json!({ "name": PORT_NAME, "port": names::EXTERNAL_PORT, "targetPort": PORT_NAME, "protocol": "TCP" });
    let mut spec = json!({ "type": external.type_, "selector": selector(cluster, group) });
    let mut vip = None;
    match (external.type_, external.port) {
        (ExternalType::LoadBalancer, given) => {
            let number = given.unwrap_or(names::CLIENT_PORT.into());
            port["port"] = json!(number);
            vip = Some(number - i32::from(names::VIP_DISTANCE)).filter(|vip| *vip > 0);
            spec["loadBalancerSourceRanges"] = json!(external.load_balancer_source_ranges);
            if let Some(class) = &external.load_balancer_class {
                spec["loadBalancerClass"] = json!(class);
            }
        }
        (ExternalType::NodePort, Some(first)) => {
            port["nodePort"] = json!(i64::from(first) + i64::from(group))
        }
        (ExternalType::NodePort, None) | (ExternalType::ClusterIP, _) => {}
    }
    let vip =
        vip.map(|vip| json!({ "name": "vip", "port": vip, "targetPort": PORT_NAME, "protocol": "TCP" }));
    spec["ports"] = std::iter::once(port).chain(vip).collect();
    let (name, labels) = (names::external(cluster, group), names::group_labels(cluster, group));
    let mut object = Object::new(plan, Kind::Service, name, labels, json!({ "spec": spec }));
    let annotations =
        external.annotations.iter().map(|(key, value)| (key.clone(), expand(value, group).into()));
    object.body["metadata"]["annotations"] = annotations.collect::<Map<_, _>>().into();
    object
}

/// Host and port for routes, given the Service as Kubernetes has completed it. `None` until its load balancer exists.
pub fn address(external: &External, group: u32, service: &Value) -> Option<String> {
    let port = named(&service["spec"]["ports"], PORT_NAME);
    let balancer = &service["status"]["loadBalancer"]["ingress"][0];
    let port = match external.type_ {
        ExternalType::LoadBalancer => port["port"].as_i64()?,
        ExternalType::NodePort => port["nodePort"].as_i64()?,
        ExternalType::ClusterIP => external.port.unwrap_or(GATEWAY_PORT).into(),
    };
    let host = match &external.host {
        Some(host) => expand(host, group),
        None => balancer["hostname"].as_str().or(balancer["ip"].as_str())?.to_owned(),
    };
    Some(if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") })
}
