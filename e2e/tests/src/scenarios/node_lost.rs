//! A node with local volumes is lost. One broker group is healed by the runbook's command, while its pod is
//! terminating. The other one heals by itself after the taint `out-of-service`, and again after a Node is deleted.

use std::time::Instant;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{Scenario, Scope, THREE_REPLICAS};
use crate::deployment::{Deployment, condition, text};
use crate::runbook::{Block, Terminal};
use crate::wait::{LIMIT, wait_for};
use crate::world::{SYSTEM, World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "node_lost",
    description: "Raft, local volumes: a node is lost, then out of service or deleted, and its brokers get new volumes",
    scope: Scope::Cluster,
    run,
};

const PAGE: &str = "lost-volume.md";
pub(crate) const TAINT: Block = Block { page: PAGE, text: "=nodeshutdown:NoExecute" };
pub(crate) const UNTAINT: Block = Block { page: PAGE, text: "out-of-service-" };
pub(crate) const NEW_VOLUME: Block = Block { page: PAGE, text: "kubectl delete pvc" };

/// A Node without a machine, and its volume. A kubelet does not register again when its own Node is deleted.
const PHANTOM: &str = "e2e-phantom";

fn run(world: &World) -> Result<()> {
    let deployment = Deployment::start(world, SCENARIO.name, &format!("{THREE_REPLICAS}  groups: 2\n"))?;
    let terminal = Terminal::open(world, deployment.namespace())?;
    deployment.create_topic("orders", 2)?;
    deployment.mainstay(&["message", "send", "orders", "hello", "--count=50"])?;
    let (node, pods) = choose_node(&deployment)?;
    deployment.make_leader(&pods[0])?;

    let outcome = lose_node(&deployment, &terminal, &node, &pods);
    world.cluster().reconnect(&node)?;
    let untainted = terminal.follow(UNTAINT, &[("NODE", node.as_str())]);
    outcome.and(untainted)?;
    world.cluster().wait_for_node(&node, true, LIMIT)?;

    let outcome = delete_node(&deployment, &pods[0]);
    deployment.kubectl(&["delete", "node,pv", PHANTOM, "--ignore-not-found", "--wait=false"])?;
    outcome?;

    deployment.make_leader(&pods[0])?;
    let topic: Value = deployment.mainstay(&["topic", "describe", "orders", "--output=json"])?.parse()?;
    let queues = &topic["rows"];
    let stored: u64 =
        queues.as_array().into_iter().flatten().filter_map(|queue| queue["max_offset"].as_u64()).sum();
    ensure!(stored >= 50, "messages are lost: {queues}");
    deployment.remove()
}

/// A node without the active operator, and its only broker of each group.
fn choose_node(deployment: &Deployment<'_>) -> Result<(String, [String; 2])> {
    let world = deployment.world();
    let operator = world.api().get(SYSTEM, &format!("pod/{}", world.active_operator()?))?.unwrap_or_default();
    let pods = deployment.get("pods")?;
    let only = |node: &str, prefix: &str| {
        let here = pods["items"].as_array()?.iter().filter(|pod| pod["spec"]["nodeName"] == node);
        let mut names =
            here.map(|pod| text(&pod["metadata"]["name"])).filter(|name| name.starts_with(prefix));
        let first = names.next()?;
        names.next().is_none().then_some(first)
    };
    let mut others =
        world.cluster().nodes().iter().filter(|node| operator["spec"]["nodeName"] != node.as_str());
    let found =
        others.find_map(|node| Some((node.clone(), [only(node, "orders-0-")?, only(node, "orders-1-")?])));
    found.with_context(|| format!("no node has one broker of each group: {pods}"))
}

fn lose_node(
    deployment: &Deployment<'_>,
    terminal: &Terminal<'_>,
    node: &str,
    pods: &[String; 2],
) -> Result<()> {
    let [first, second] = pods.each_ref().map(String::as_str);
    let before = [voters(deployment, 0)?, voters(deployment, 1)?];
    let claim = format!("pvc/data-{first}");
    let old_claim = deployment.uid(&claim)?;
    deployment.world().cluster().isolate(node)?;
    // Kubernetes would do this after five minutes.
    deployment.kubectl(&["delete", "pod", first, second, "--wait=false"])?;
    let place = format!("{first} is terminating on node {node}");
    deployment.wait_problem("Ready", "BrokersNotReady", &[&place, &format!("kubectl taint node {node}")])?;

    terminal.follow(NEW_VOLUME, &[("orders-0-2", second)])?;
    wait_healed(deployment, 1, &before[1])?;
    ensure!(deployment.uid(&claim)? == old_claim, "{claim} was given up, although its node may return");

    let tainted = Instant::now();
    terminal.follow(TAINT, &[("NODE", node)])?;
    wait_healed(deployment, 0, &before[0])?;
    deployment.wait_event("GivingUpVolume", tainted)
}

/// Binds the pod's next claim to a volume on the phantom, and deletes that Node.
fn delete_node(deployment: &Deployment<'_>, pod: &str) -> Result<()> {
    let (before, claim) = (voters(deployment, 0)?, format!("data-{pod}"));
    let class = deployment.get(&format!("pvc/{claim}"))?["spec"]["storageClassName"].take();
    let on_phantom = json!({"key": "kubernetes.io/hostname", "operator": "In", "values": [PHANTOM]});
    let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
        {"apiVersion": "v1", "kind": "Node", "metadata": {"name": PHANTOM}},
        {"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": PHANTOM}, "spec": {
            "capacity": {"storage": "1Gi"},
            "accessModes": ["ReadWriteOnce"],
            "storageClassName": class,
            "hostPath": {"path": "/nowhere"},
            "claimRef": {"namespace": deployment.namespace(), "name": claim},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{"matchExpressions": [on_phantom]}]}},
        }},
    ]});
    deployment.world().cluster().apply(&objects.to_string())?;
    deployment.lose_volume(pod)?;
    let place = format!("{pod} waits for its volume on node {PHANTOM}");
    deployment.wait_problem("Ready", "BrokersNotReady", &[&place, "does not answer"])?;

    // A pause is one of the reasons to keep a volume.
    deployment.kubectl(&["annotate", "brokercluster/orders", "mainstay.dev/paused=true"])?;
    deployment.wait_problem("Ready", "Paused", &[])?;
    deployment.kubectl(&["delete", "node", PHANTOM, "--wait=false"])?;
    let command = format!("kubectl --namespace {} delete pvc {claim}", deployment.namespace());
    wait_for("the status to name the command", || {
        let ready = condition(&deployment.get("brokergroup/orders-0")?, "Ready");
        Ok((!text(&ready["message"]).contains(&command)).then(|| ready.to_string()))
    })?;
    deployment.kubectl(&["annotate", "brokercluster/orders", "mainstay.dev/paused-"])?;
    wait_healed(deployment, 0, &before)
}

fn voters(deployment: &Deployment<'_>, group: u32) -> Result<Value> {
    Ok(deployment.get(&format!("brokergroup/orders-{group}"))?["status"]["voters"]["nodeIds"].take())
}

/// Waits until the group is ready with other voters. The command line would wait for the lost broker in each call.
fn wait_healed(deployment: &Deployment<'_>, group: u32, before: &Value) -> Result<()> {
    wait_for(&format!("broker group {group} to replace its lost replica"), || {
        let object = deployment.get(&format!("brokergroup/orders-{group}"))?;
        let is_replaced = object["status"]["voters"]["nodeIds"] != *before;
        Ok((!is_replaced || condition(&object, "Ready")["status"] != "True")
            .then(|| object["status"].to_string()))
    })
}
