//! kubectl finds `kubectl mainstay`, which finds cluster, port and credentials by itself while messages flow.

use std::fs;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use mainstay_checker::{Moment, Options};
use mainstay_clusters::{output, wait_until};

use super::{ROLLOUT, Scenario, Scope, THREE_REPLICAS, ensure_clean, manifest, namespace};
use crate::changes::CHANGE_TIMEOUT;
use crate::deployment::{Deployment, condition};
use crate::traffic::{Traffic, TrafficOptions};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "plugin",
    description: "Async, three replicas: kubectl mainstay promotes, fences, pauses, restarts and hibernates",
    scope: Scope::Namespace,
    run,
};

const SPEC: &str = "  replication: {mode: Async}
  auth: {enabled: true}
  pod: {env: [{name: API_KEY, value: not-for-reports}]}
";

struct Plugin<'a> {
    deployment: &'a Deployment<'a>,
    /// The only folder in `PATH`, with kubectl and the plugin.
    folder: PathBuf,
}

impl<'a> Plugin<'a> {
    fn install(deployment: &'a Deployment<'a>) -> Result<Self> {
        let world = deployment.world();
        let folder = world.results().join(format!("{}.bin", deployment.namespace()));
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir(&folder)?;
        std::os::unix::fs::symlink(world.cli(), folder.join("kubectl-mainstay"))?;
        std::os::unix::fs::symlink(world.cluster().kubectl_program(), folder.join("kubectl"))?;
        Ok(Self { deployment, folder })
    }

    fn run(&self, line: &str) -> Result<String> {
        let mut kubectl = self.deployment.world().cluster().kubectl_command();
        kubectl.env("PATH", &self.folder).current_dir(&self.folder).arg("mainstay").args(line.split(' '));
        output(kubectl.args(["-n", self.deployment.namespace()]))
    }
}

fn run(world: &World) -> Result<()> {
    let spec = manifest(&format!("{THREE_REPLICAS}{SPEC}"));
    let (deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &spec, ROLLOUT)?;
    let plugin = Plugin::install(&deployment)?;
    for line in ["topic create orders", "topic create notes", "message send notes hello"] {
        plugin.run(line)?;
    }
    ensure!(plugin.run("message receive notes --group readers")?.contains("hello"), "the message is missing");
    let options = TrafficOptions {
        rate: Some(20),
        user: Some(deployment.administrator()?),
        ..TrafficOptions::default()
    };
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(20, ROLLOUT)?;

    let leader = promote(&plugin)?;
    check_report(&plugin)?;
    fence(&plugin, &leader)?;
    restart_after_a_pause(&plugin)?;
    let stopped = Moment::now();
    hibernate(&plugin)?;
    traffic.wait_acknowledged_after(Moment::now(), ROLLOUT)?;
    ensure_clean(&traffic.finish(&Options { leader_lost: vec![stopped], ..Options::default() })?.0, 100)?;
    deployment.remove()
}

/// Returns the new leader.
fn promote(plugin: &Plugin<'_>) -> Result<String> {
    let follower = plugin.deployment.follower()?;
    plugin.run(&format!("promote {follower}"))?;
    let status = plugin.run("status")?;
    println!("$ kubectl mainstay status\n{status}");
    let leads = |line: &str| line.trim_start().starts_with(&follower) && line.contains("Leader");
    ensure!(
        status.lines().any(leads) && !status.contains("Last failover"),
        "this is no planned change: {status}"
    );
    Ok(follower)
}

fn fence(plugin: &Plugin<'_>, leader: &str) -> Result<()> {
    let deployment = plugin.deployment;
    plugin.run(&format!("fence {leader}"))?;
    deployment.wait_problem("Ready", "Fenced", &[&format!("{leader} is fenced")])?;
    deployment.delete_until_replaced(&format!("pod/{leader}"), &[], ROLLOUT)?;
    wait_until("the new pod to be fenced", ROLLOUT, || {
        let log = deployment.kubectl(&["logs", leader]).unwrap_or_default();
        Ok((!log.contains("fenced by an administrator; not starting")).then_some(log))
    })?;
    plugin.run("message send notes meanwhile")?;
    println!("$ kubectl mainstay status\n{}", plugin.run("status")?);
    plugin.run(&format!("fence {leader} off"))?;
    deployment.wait_ready(CHANGE_TIMEOUT).map(drop)
}

fn restart_after_a_pause(plugin: &Plugin<'_>) -> Result<()> {
    let deployment = plugin.deployment;
    let before = deployment.processes()?;
    plugin.run("pause")?;
    plugin.run("restart")?;
    deployment.wait_problem("Ready", "Paused", &[])?;
    let template = deployment.get("statefulset/orders-0")?["spec"]["template"].to_string();
    ensure!(!template.contains("restart-at"), "the restart has begun during the pause");
    plugin.run("pause off")?;
    wait_until("all brokers to restart", CHANGE_TIMEOUT, || {
        Ok((!deployment.processes()?.is_disjoint(&before)).then(|| "some have not".into()))
    })?;
    deployment.wait_ready(CHANGE_TIMEOUT).map(drop)
}

fn hibernate(plugin: &Plugin<'_>) -> Result<()> {
    let deployment = plugin.deployment;
    plugin.run("hibernate")?;
    deployment.wait_problem("Ready", "Hibernated", &["have stopped"])?;
    ensure!(deployment.processes()?.is_empty(), "pods are left");
    plugin.run("hibernate off")?;
    deployment.wait_ready(CHANGE_TIMEOUT)?;
    let quarantined = condition(&deployment.get("brokercluster/orders")?, "Quarantined");
    ensure!(quarantined.is_null(), "the hibernation has cost messages: {quarantined}");
    Ok(())
}

fn check_report(plugin: &Plugin<'_>) -> Result<()> {
    plugin.run("report")?;
    let mut report = String::new();
    for file in fs::read_dir(plugin.folder.join("mainstay-report"))? {
        report += &fs::read_to_string(file?.path())?;
    }
    for expected in ["API_KEY", "\"kind\": \"BrokerGroup\"", "LeaderElected", "starting a reconciler"] {
        ensure!(report.contains(expected), "the report lacks {expected}");
    }
    let password = plugin.deployment.secret_entry("orders-admin", "password")?;
    for secret in ["not-for-reports", "PRIVATE KEY", &password] {
        ensure!(!report.contains(secret), "the report contains {secret}");
    }
    Ok(())
}
