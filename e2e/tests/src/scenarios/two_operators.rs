//! Two operators run and one is active. It is killed, and the other one takes over.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_clusters::wait_until;

use super::{ROLLOUT, Scenario, Scope, manifest, namespace};
use crate::deployment::Deployment;
use crate::log::log;
use crate::world::{SYSTEM, World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "two_operators",
    description: "two operators, one active: it is killed, the other one starts the next cluster",
    scope: Scope::Cluster,
    run,
};

const SPEC: &str = "  replicas: 1
  storage: {size: 1Gi, whenDeleted: Delete}
";

fn run(world: &World) -> Result<()> {
    let before = world.lease_holder()?;
    let pods = world.cluster().kubectl(&["--namespace", SYSTEM, "get", "pods", "--output", "name"])?;
    let active = pods
        .lines()
        .filter_map(|line| line.strip_prefix("pod/"))
        .find(|pod| before.contains(pod))
        .with_context(|| format!("the holder of the lease, {before}, is none of the pods {pods}"))?;
    ensure!(pods.lines().count() >= 2, "only one operator runs: {pods}");
    world.cluster().kubectl(&[
        "--namespace",
        SYSTEM,
        "delete",
        "pod",
        active,
        "--grace-period=0",
        "--force",
        "--wait=false",
    ])?;
    let took = wait_until("the other operator to take over", Duration::from_secs(60), || {
        let now = world.lease_holder()?;
        Ok((now == before || now.is_empty()).then(|| format!("{now:?} holds the lease")))
    })?;
    log(format_args!("another operator took over after {:.1} s", took.as_secs_f64()));
    let (deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &manifest(SPEC), ROLLOUT)?;
    deployment.remove()
}
