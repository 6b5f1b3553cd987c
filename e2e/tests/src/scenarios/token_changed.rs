//! The token of the brokers is deleted, and then changed by hand, while messages flow. The leader stays, and a broker
//! that restarts with the new token joins the others, which get it later.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::{Options, longest_pause};
use mainstay_clusters::wait_until;
use serde_json::Value;

use super::{ROLLOUT, Scenario, Scope, ensure_clean, manifest, namespace};
use crate::deployment::Deployment;
use crate::traffic::{Traffic, TrafficOptions};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "token_changed",
    description: "Async, three replicas: the brokers' token is deleted and changed, and the leader stays",
    scope: Scope::Namespace,
    run,
};

const SPEC: &str = "  replicas: 3
  replication: {mode: Async}
  internal: {authentication: Token}
  storage: {size: 1Gi, whenDeleted: Delete}
";
/// The tolerance of all scenarios that run beside others.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

fn run(world: &World) -> Result<()> {
    let (deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &manifest(SPEC), ROLLOUT)?;
    let options = TrafficOptions::default();
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(200, Duration::from_secs(60))?;
    let leader = deployment.leader(0)?;

    let token =
        || -> Result<Value> { Ok(deployment.get("secret/orders-internal")?["data"]["token"].clone()) };
    let before = token()?;
    deployment.kubectl(&["delete", "--wait=false", "secret", "orders-internal"])?;
    wait_until("the same token to return", Duration::from_secs(30), || {
        Ok((token().ok().as_ref() != Some(&before)).then(|| "it is missing, or another one".into()))
    })?;

    let change = r#"{"stringData": {"token": "changed-by-hand"}}"#;
    deployment.kubectl(&["patch", "secret", "orders-internal", "--patch", change])?;
    deployment.delete_until_replaced(
        &format!("pod/{}", deployment.follower()?),
        &[],
        Duration::from_secs(60),
    )?;
    deployment.wait_healthy(Duration::from_secs(60))?;
    let so_far = traffic.acknowledged()?;
    traffic.wait_acknowledged(so_far + 200, Duration::from_secs(60))?;
    let now = deployment.leader(0)?;
    ensure!(now == leader, "the leader was {leader:?}, now it is {now:?}");
    let (report, histories) = traffic.finish(&Options::default())?;
    ensure_clean(&report, 400)?;
    let pause = longest_pause(&histories).context("only one message was sent")?.length();
    ensure!(pause < LONGEST_PAUSE, "the producer paused for {pause:?}");
    deployment.remove()
}
