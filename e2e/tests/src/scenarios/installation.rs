//! An installation as docs/operations/install.md describes it: images from a registry, newer custom resource
//! definitions, and an operator that is uninstalled and reinstalled while messages flow.

use std::ffi::OsStr;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result, ensure};
use mainstay_clusters::output;

use super::{Scenario, Scope, THREE_REPLICAS};
use crate::deployment::Deployment;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::{timeout_option, wait_for};
use crate::world::{Registry, SYSTEM, World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "installation",
    description: "nodes pull from a registry; the chart is upgraded, uninstalled and reinstalled",
    scope: Scope::Cluster,
    run,
};

/// A registry on the loopback address of a node, where containerd needs no TLS.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

fn run(world: &World) -> Result<()> {
    let registry = world.registry.as_ref().context("no registry has the images")?;
    let serve = |node: &String| -> Result<Server> {
        let mut server = world.cluster().client_command_on(node, OsStr::new("docker-registry"))?;
        Ok(Server(
            server.arg("serve").arg(&registry.config).stdout(Stdio::null()).stderr(Stdio::null()).spawn()?,
        ))
    };
    let _servers = world.cluster().nodes().iter().map(serve).collect::<Result<Vec<_>>>()?;
    world.wait_removed()?;
    remove_everything(world)?;
    let outcome = install_and_change(world, registry);
    remove_everything(world)?;
    world.restore_chart()?;
    outcome
}

fn install_and_change(world: &World, registry: &Registry) -> Result<()> {
    let (older, values) = (older_chart(world)?, format!("--values={}", registry.values.display()));
    world.install_chart(&older, &values)?;
    let mut deployment = Deployment::start(world, SCENARIO.name, THREE_REPLICAS)?;
    let is_pull =
        |(_, note): &(String, String)| note.starts_with("Successfully pulled") && note.contains("/team/");
    ensure!(deployment.events()?.iter().any(is_pull), "no node has pulled the image of the brokers");
    let options = TrafficOptions { rate: Some(20), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 8)?;
    let (mut traffic, before) = (Traffic::start(&deployment, &options)?, deployment.processes()?);

    wait_for_schema(&deployment, Schema::Older)?;
    world.install_chart(&world.chart(), &values)?;
    wait_for_schema(&deployment, Schema::Current)?;
    world.install_chart(&older, &values)?;
    wait_for_schema(&deployment, Schema::Older)?;

    uninstall(world)?;
    traffic.wait_more(40)?;
    deployment.kubectl(&[
        "apply",
        "--server-side",
        "--force-conflicts",
        "--filename",
        &definitions(world),
    ])?;
    world.install_chart(&world.chart(), &values)?;
    wait_for_schema(&deployment, Schema::Current)?;
    deployment.change_spec(r#"{"failover": {"delay": "1s"}}"#)?;
    ensure!(deployment.processes()? == before, "brokers have restarted");
    traffic.finish_clean(40, &[])?;
    deployment.remove()?;
    world.wait_removed()
}

/// A copy of the chart in which a `BrokerCluster` has no `spec.external`.
fn older_chart(world: &World) -> Result<PathBuf> {
    let chart = world.results().join("older-chart");
    let _ = fs::remove_dir_all(&chart);
    output(Command::new("cp").arg("-R").arg(world.chart()).arg(&chart))?;
    let file = chart.join("files/crds/brokerclusters.yaml");
    fs::write(&file, fs::read_to_string(&file)?.replace(" external:", " obsolete:"))?;
    Ok(chart)
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Schema {
    Older,
    Current,
}

fn wait_for_schema(deployment: &Deployment<'_>, expected: Schema) -> Result<()> {
    let patch = r#"--patch={"spec": {"external": {"type": "LoadBalancer"}}}"#;
    let attempt =
        ["patch", "brokercluster/orders", "--type=merge", "--dry-run=server", "--output=json", patch];
    wait_for(&format!("the schema to be {expected:?}"), || {
        let is_kept = deployment.kubectl(&attempt)?.contains("LoadBalancer");
        let found = if is_kept { Schema::Current } else { Schema::Older };
        Ok((found != expected).then(|| format!("it is {found:?}")))
    })
}

fn definitions(world: &World) -> String {
    world.repository().join("crds/yaml").display().to_string()
}

/// Waits by itself, because `helm uninstall --wait` sometimes gives up on a Deployment that is still terminating.
fn uninstall(world: &World) -> Result<()> {
    let cluster = world.cluster();
    cluster.helm(&[
        "uninstall",
        "mainstay",
        "--namespace",
        SYSTEM,
        "--cascade=foreground",
        "--ignore-not-found",
    ])?;
    let kinds = "all,pdb,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings";
    let list = [
        "get",
        kinds,
        "--namespace",
        SYSTEM,
        "--selector=app.kubernetes.io/instance=mainstay",
        "--output=name",
    ];
    wait_for("the objects of the release to be gone", || {
        Ok(Some(cluster.kubectl(&list)?).filter(|left| !left.is_empty()))
    })
}

fn remove_everything(world: &World) -> Result<()> {
    uninstall(world)?;
    let cluster = world.cluster();
    cluster.kubectl(&[
        "delete",
        "--filename",
        &definitions(world),
        "--ignore-not-found",
        &timeout_option(),
    ])?;
    let left = cluster.kubectl(&["get", "crds,clusterroles,clusterrolebindings", "--output=name"])?;
    ensure!(!left.contains("mainstay"), "something is left: {left}");
    Ok(())
}
