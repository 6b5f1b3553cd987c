//! Clients in a network outside of the cluster reach two broker groups, while clients inside go on.
//!
//! The scenario stands in for a cloud's controller of load balancers: it gives each Service the address of a node, as
//! K3s does.

use std::collections::BTreeSet;
use std::ffi::OsStr;

use anyhow::{Context, Result, ensure};
use mainstay_clusters::output;
use serde_json::{Value, json};

use super::several_groups::wait_both_groups_in_use;
use super::{ONE_REPLICA, Scenario, Scope};
use crate::deployment::{Deployment, text};
use crate::log::log;
use crate::traffic::{Outside, Traffic, TrafficOptions};
use crate::wait::{LIMIT, wait_for};
use crate::world::{SYSTEM, World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "outside",
    description: "two groups: clients outside use load balancers, host names and node ports",
    scope: Scope::Namespace,
    run,
};

fn run(world: &World) -> Result<()> {
    let spec = format!("{ONE_REPLICA}  groups: 2\n  external: {{type: ClusterIP, host: 'g{{group}}'}}\n");
    let mut deployment = Deployment::start(world, SCENARIO.name, &spec)?;
    let before = deployment.processes()?;
    check_policy(&deployment)?;
    let options = TrafficOptions { rate: Some(5), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 2)?;
    let inside = Traffic::start(&deployment, &options)?;
    let pod = deployment.broker_address("orders-0-0")?;
    ensure!(!reaches(world, &pod)?, "the network outside is not outside: it reaches {pod}");

    deployment.patch_spec(r#"{"external": {"type": "LoadBalancer", "host": null}}"#)?;
    deployment.wait_problem("Ready", "NoExternalAddress", &["orders-0-external"])?;
    let nodes = [0, 1].map(|group| assign_load_balancer(&deployment, group));
    let nodes = nodes.into_iter().collect::<Result<Vec<_>>>()?;
    deployment.wait_ready(LIMIT)?;
    exchange(&deployment, "balancers", &nodes, None)?;
    deployment.change_spec(r#"{"external": {"host": "mq-{group}.example.com", "port": 9000}}"#)?;
    exchange(&deployment, "names", &nodes, Some("classic-java4"))?;
    let node_ports = json!({ "external": { "type": "NodePort", "host": nodes[0], "port": null } });
    deployment.change_spec(&node_ports.to_string())?;
    exchange(&deployment, "node-ports", &[nodes[0].clone(), nodes[0].clone()], None)?;

    ensure!(deployment.processes()? == before, "a new address has restarted brokers");
    inside.finish_clean(20, &[])?;
    deployment.remove()
}

/// Returns the address of the load balancer.
fn assign_load_balancer(deployment: &Deployment<'_>, group: usize) -> Result<String> {
    let node = deployment.get(&format!("node/{}", deployment.world().cluster().nodes()[group]))?;
    let ip = text(&node["status"]["addresses"][0]["address"]);
    let patch = format!("--patch={}", json!({ "status": { "loadBalancer": { "ingress": [{ "ip": ip }] } } }));
    deployment.kubectl(&[
        "patch",
        &format!("service/orders-{group}-external"),
        "--subresource=status",
        &patch,
    ])?;
    Ok(ip)
}

/// Whether a client outside can connect. It is an error if socat cannot even try.
fn reaches(world: &World, address: &str) -> Result<bool> {
    let mut socat = world.cluster().client_command_outside(OsStr::new("socat"))?;
    let Err(error) = output(socat.args(["-u", "/dev/null", &format!("TCP:{address},connect-timeout=2")]))
    else {
        return Ok(true);
    };
    let no_connection =
        ["Connection refused", "Connection timed out", "No route to host", "Network is unreachable"];
    ensure!(no_connection.iter().any(|reason| error.to_string().contains(reason)), error);
    Ok(false)
}

/// Sends and receives from outside, by the addresses in the status. `ips` has the IP address for each group.
fn exchange(
    deployment: &Deployment<'_>,
    topic: &str,
    ips: &[String],
    second: Option<&'static str>,
) -> Result<()> {
    let status = &deployment.get("brokercluster/orders")?["status"];
    let addresses = [0, 1].map(|group| text(&status["groups"][group]["externalAddress"]));
    log(format_args!("{topic}: {addresses:?}"));
    let mut hosts = "127.0.0.1 localhost\n".to_owned();
    for (address, ip) in addresses.iter().zip(ips) {
        let (host, port) = address.split_once(':').context("the status has no external address")?;
        hosts += &format!("{ip} {host}\n");
        wait_for(&format!("{address} to answer"), || {
            Ok((!reaches(deployment.world(), &format!("{ip}:{port}"))?).then(|| "it does not".into()))
        })?;
    }
    let outside = Some(Outside { endpoint: addresses[0].clone(), hosts });
    let options =
        TrafficOptions { topic: topic.into(), rate: Some(40), outside, ..TrafficOptions::default() };
    deployment.create_topic(topic, 2)?;
    let mut traffic = Traffic::start(deployment, &options)?;
    if let Some(language) = second {
        traffic.add_producer(deployment, &TrafficOptions { language, ..options })?;
    }
    wait_both_groups_in_use(deployment, topic, 2)?;
    traffic.finish_clean(40, &[]).map(drop)
}

/// The local cluster does not enforce policies. So this asks the API server which pods the policy selects.
fn check_policy(deployment: &Deployment<'_>) -> Result<()> {
    let policy = &deployment.get("networkpolicy/orders-broker-ports")?["spec"];
    let brokers = names(deployment, "pods", deployment.namespace(), &policy["podSelector"])?;
    ensure!(
        brokers == ["orders-0-0", "orders-1-0"].map(String::from).into(),
        "the policy is for {brokers:?}"
    );
    let internal = &policy["ingress"][0];
    ensure!(internal["ports"][0]["port"] == 8082, "the first rule is not for the internal port");
    let mut admitted = BTreeSet::new();
    for peer in internal["from"].as_array().context("the internal port is open to everybody")? {
        let namespaces = match &peer["namespaceSelector"] {
            Value::Null => [deployment.namespace().to_owned()].into(),
            selector => names(deployment, "namespaces", SYSTEM, selector)?,
        };
        for namespace in namespaces {
            admitted.extend(names(deployment, "pods", &namespace, &peer["podSelector"])?);
        }
    }
    let operators = names(deployment, "pods", SYSTEM, &Value::Null)?;
    ensure!(admitted == &brokers | &operators, "the internal port admits {admitted:?}");
    Ok(())
}

/// The names of the objects that a selector with `matchLabels` selects.
fn names(
    deployment: &Deployment<'_>,
    kind: &str,
    namespace: &str,
    selector: &Value,
) -> Result<BTreeSet<String>> {
    let labels = selector["matchLabels"].as_object().into_iter().flatten();
    let labels: Vec<String> = labels.map(|(key, value)| format!("{key}={}", text(value))).collect();
    let output = "--output=jsonpath={.items[*].metadata.name}";
    let get = ["get", kind, "--namespace", namespace, "--selector", &labels.join(","), output];
    Ok(deployment.world().cluster().kubectl(&get)?.split_whitespace().map(str::to_owned).collect())
}
