//! Mode `Sync`: the leader's node is isolated and the operator starts an election. The old leader does not know that
//! yet, but cannot acknowledge anything. The active operator is on that node, too, which is the slowest case.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::{Moment, Options};

use super::{ROLLOUT, Scenario, Scope, ensure_clean, ensure_fast_failover, manifest, namespace};
use crate::deployment::{Deployment, Leader};
use crate::log::log;
use crate::traffic::{Traffic, TrafficOptions, failover};
use crate::world::{SYSTEM, World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "sync_leader_cut_off",
    description: "Sync, three replicas: the leader's node is isolated, so the old leader cannot acknowledge",
    scope: Scope::Cluster,
    run,
};

const SPEC: &str = "  replicas: 3
  replication: {mode: Sync, minInSync: 2}
  flush: {type: Sync, timeout: 5s}
  storage: {size: 1Gi, whenDeleted: Delete}
";
/// Includes the 6 s after which the other operator takes over.
const LIMIT: Duration = Duration::from_secs(10);

fn run(world: &World) -> Result<()> {
    let (deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &manifest(SPEC), ROLLOUT)?;
    let options = TrafficOptions::default();
    deployment.create_topic(&options.topic, 8)?;
    let old = lead_beside_active_operator(&deployment)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    // This producer runs on the leader's node and knows only the leader, so it stays connected.
    let local = TrafficOptions { rate: Some(20), in_flight: 4, ..options };
    let address = deployment.broker_address(&old.pod)?;
    traffic.add_producer_on(&deployment, &local, &old.node, &address)?;
    traffic.wait_acknowledged(500, Duration::from_secs(60))?;

    // On a busy machine the isolation takes a while to begin, and the leader acknowledges until then.
    let connected = Moment::now();
    world.cluster().isolate(&old.node)?;
    let isolated = Moment::now();
    log(format_args!("isolating {} took {:?}", old.node, isolated.since(connected)));
    traffic.wait_acknowledged_after(isolated, Duration::from_secs(40))?;
    let new = deployment.wait_new_leader(0, &old, Duration::from_secs(40))?;
    log(format_args!("the leader was {}, now it is {} in epoch {}", old.pod, new.pod, new.epoch));
    let so_far = traffic.acknowledged()?;
    traffic.wait_acknowledged(so_far + 500, Duration::from_secs(60))?;

    // A message that was replicated just before the node was isolated may be acknowledged just after it.
    let last_answers = Moment(isolated.0 + Duration::from_millis(300).as_nanos() as u64);
    let wrong = traffic.extra_acknowledged_after(last_answers)?;
    ensure!(wrong.is_empty(), "the isolated leader acknowledged {} messages: {wrong:?}", wrong.len());

    world.cluster().reconnect(&old.node)?;
    deployment.wait_healthy(Duration::from_secs(90))?;
    let (report, histories) =
        traffic.finish(&Options { leader_lost: vec![connected, isolated], ..Options::default() })?;
    ensure_clean(&report, 1000)?;
    ensure_fast_failover(&failover(&histories[..1], isolated), LIMIT)?;
    deployment.remove()
}

/// Moves the leadership to the broker on the node of the active operator.
fn lead_beside_active_operator(deployment: &Deployment<'_>) -> Result<Leader> {
    let world = deployment.world();
    let node_name = "--output=jsonpath={.spec.nodeName}";
    let operator = world.lease_holder()?;
    let node = world.cluster().kubectl(&["--namespace", SYSTEM, "get", "pod", &operator, node_name])?;
    let leader = deployment.leader(0)?;
    if leader.node == node {
        return Ok(leader);
    }
    let on_node = format!("--field-selector=spec.nodeName={node}");
    let pods = deployment.kubectl(&["get", "pods", &on_node, "--output=name"])?;
    let pod = pods.trim().strip_prefix("pod/").with_context(|| format!("no broker runs on {node}"))?;
    let promote = format!("mainstay.dev/promote={pod}@{}", leader.epoch);
    deployment.kubectl(&["annotate", "brokercluster/orders", &promote])?;
    deployment.wait_new_leader(0, &leader, ROLLOUT)
}
