//! Two broker groups with one replica each. The queues of a topic are spread over both groups. A killed broker comes
//! back with its messages, and so does a deleted cluster.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::Options;
use mainstay_clusters::wait_until;
use serde_json::Value;

use super::{ROLLOUT, Scenario, Scope, ensure_clean, namespace};
use crate::deployment::{Deployment, first_answer};
use crate::traffic::{Traffic, TrafficOptions};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "several_groups",
    description: "two groups, one replica each: a killed broker comes back with all its messages",
    scope: Scope::Namespace,
    run,
};

fn run(world: &World) -> Result<()> {
    let manifest = std::fs::read_to_string(world.repository().join("examples/single.yaml"))?;
    let (mut deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &manifest, ROLLOUT)?;
    let options = TrafficOptions::default();
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(500, Duration::from_secs(60))?;
    let old = deployment.leader(1)?;
    let killed = deployment.kill(&old.pod)?;
    let so_far = traffic.acknowledged()?;
    traffic.wait_acknowledged(so_far + 500, Duration::from_secs(90))?;
    deployment.wait_healthy(Duration::from_secs(90))?;
    let used = groups_in_use(&deployment, &options.topic, 8)?;
    ensure!(used == BTreeSet::from([0, 1]), "only the groups {used:?} have messages");
    let (report, _) = traffic.finish(&Options { leader_lost: vec![killed], ..Options::default() })?;
    ensure_clean(&report, 1000)?;
    recreate(&mut deployment, &manifest)?;
    ensure!(groups_in_use(&deployment, &options.topic, 8)? == used, "the new cluster lacks messages");
    deployment.remove()
}

/// Deletes the cluster and creates it again, at first without its second group.
fn recreate(deployment: &mut Deployment<'_>, manifest: &str) -> Result<()> {
    deployment.kubectl(&["delete", "brokerclusters", "--all"])?;
    wait_until("the pods to end", ROLLOUT, || {
        Ok((!deployment.processes()?.is_empty()).then(|| "some still run".into()))
    })?;
    let file = deployment.world().results().join("one-group.yaml");
    std::fs::write(&file, manifest.replace("groups: 2", "groups: 1"))?;
    deployment.kubectl(&["apply", "--filename", &file.to_string_lossy()])?;
    deployment.wait_problem("Ready", "ImmutableField", &["must be at least 2"])?;
    deployment.change_spec(r#"{"groups": 2}"#, ROLLOUT)?;
    deployment.fetch_credentials()?;
    deployment.wait_healthy(ROLLOUT).map(drop)
}

/// Broker groups that have messages of the topic, which has so many queues.
pub(super) fn groups_in_use(
    deployment: &Deployment<'_>,
    topic: &str,
    expected: usize,
) -> Result<BTreeSet<u64>> {
    let printed = first_answer("the queues", || {
        deployment.mainstay(&["topic", "describe", topic, "--output", "json"])
    })?;
    let queues: Vec<Value> = serde_json::from_str(&printed).context("parse `topic describe`")?;
    ensure!(queues.len() == expected, "the topic has {} queues instead of {expected}", queues.len());
    let filled = queues.iter().filter(|queue| queue["max_offset"].as_u64() > Some(0));
    Ok(filled.filter_map(|queue| queue["group"].as_u64()).collect())
}
