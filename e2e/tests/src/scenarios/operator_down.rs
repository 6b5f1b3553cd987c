//! The operator is stopped and the leader is killed in mode `Raft`. The brokers elect a new leader without the
//! operator, and still reject clients without credentials.

use anyhow::{Result, ensure};

use super::{Scenario, Scope};
use crate::deployment::{Credentials, Deployment};
use crate::log::log;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::LIMIT;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "operator_down",
    description: "Raft without an operator: the leader is killed, another is elected and checks credentials",
    scope: Scope::Cluster,
    run,
};

const SPEC: &str = "  replicas: 3
  replication: {mode: Raft}
  auth: {enabled: true}
  storage: {size: 1Gi, whenDeleted: Delete}
";

/// Topic for the tests of authentication.
const AUTH_TOPIC: &str = "guarded";

fn run(world: &World) -> Result<()> {
    let deployment = Deployment::start(world, SCENARIO.name, SPEC)?;
    let administrator = deployment.administrator()?;
    let options = TrafficOptions { user: Some(administrator.clone()), ..TrafficOptions::moderate() };
    deployment.create_topic(&options.topic, 8)?;
    deployment.create_topic(AUTH_TOPIC, 1)?;
    check_authentication(&deployment, &administrator)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(40, LIMIT)?;
    world.scale_operator(0)?;
    traffic.wait_more(60)?;

    let old = deployment.leader(0)?;
    let killed = deployment.kill(&old.pod)?;
    let took = traffic.wait_acknowledged_after(killed, LIMIT)?;
    log(format_args!("first acknowledgement {:.2} s after the kill", took.as_secs_f64()));
    let new = deployment.wait_new_leader(0, &old, LIMIT)?;
    log(format_args!(
        "without an operator: the leader was {}, now it is {} in epoch {}",
        old.pod, new.pod, new.epoch
    ));
    check_authentication(&deployment, &administrator)?;
    traffic.wait_more(60)?;

    world.scale_operator(2)?;
    deployment.wait_ready(LIMIT)?;
    traffic.finish_clean(160, &[killed])?;
    deployment.remove()
}

/// Checks that sending fails without credentials, and that the administrator can send and receive.
fn check_authentication(deployment: &Deployment<'_>, administrator: &Credentials) -> Result<()> {
    deployment.ensure_rejected(&["message", "send", AUTH_TOPIC, "uninvited"], "credentials are needed")?;
    let user = Some(administrator);
    deployment.mainstay_as(user, &["message", "send", AUTH_TOPIC, "invited"])?;
    let received = deployment.receive(user, AUTH_TOPIC, "guests")?;
    ensure!(received == "invited", "received: {received}");
    Ok(())
}
