//! Two broker groups with one replica each. The queues of a topic are spread over both groups. A killed broker comes
//! back with its messages, and so does a deleted cluster.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{Scenario, Scope, namespace};
use crate::deployment::Deployment;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::{LIMIT, first_answer, wait_for};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "several_groups",
    description: "two groups, one replica each: a killed broker comes back with all its messages",
    scope: Scope::Namespace,
    run,
};

fn run(world: &World) -> Result<()> {
    let manifest = std::fs::read_to_string(world.repository().join("examples/single.yaml"))?;
    let (mut deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &manifest, LIMIT)?;
    let options = TrafficOptions::moderate();
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(100, LIMIT)?;
    let old = deployment.leader(1)?;
    let killed = deployment.kill(&old.pod)?;
    traffic.wait_more(100)?;
    deployment.wait_healthy(LIMIT)?;
    wait_both_groups_in_use(&deployment, &options.topic, 8)?;
    traffic.finish_clean(200, &[killed])?;
    recreate(&mut deployment, &manifest)?;
    wait_both_groups_in_use(&deployment, &options.topic, 8).context("the new cluster lacks messages")?;
    deployment.remove()
}

/// Deletes the cluster and creates it again, at first without its second group.
fn recreate(deployment: &mut Deployment<'_>, manifest: &str) -> Result<()> {
    deployment.delete(&["brokerclusters", "--all"])?;
    wait_for("the pods to end", || {
        Ok((!deployment.processes()?.is_empty()).then(|| "some still run".into()))
    })?;
    let file = deployment.world().results().join("one-group.yaml");
    std::fs::write(&file, manifest.replace("groups: 2", "groups: 1"))?;
    deployment.kubectl(&["apply", "--filename", &file.to_string_lossy()])?;
    deployment.wait_problem("Ready", "ImmutableField", &["must be at least 2"])?;
    deployment.change_spec(r#"{"groups": 2}"#)?;
    deployment.fetch_credentials()?;
    deployment.wait_healthy(LIMIT).map(drop)
}

/// Waits until the topic has `expected` queues, and messages in both broker groups.
pub(super) fn wait_both_groups_in_use(
    deployment: &Deployment<'_>,
    topic: &str,
    expected: usize,
) -> Result<()> {
    first_answer("messages in both broker groups", || {
        let printed = deployment.try_mainstay(&["topic", "describe", topic, "--output", "json"])?;
        let described: Value = printed.parse().context("parse `topic describe`")?;
        let queues = described["rows"].as_array().context("`topic describe` has no queues")?;
        ensure!(queues.len() == expected, "the topic has {} queues instead of {expected}", queues.len());
        let filled = queues.iter().filter(|queue| queue["max_offset"].as_u64() > Some(0));
        let used: BTreeSet<u64> = filled.filter_map(|queue| queue["group"].as_u64()).collect();
        ensure!(used == BTreeSet::from([0, 1]), "only the groups {used:?} have messages");
        Ok(())
    })
}
