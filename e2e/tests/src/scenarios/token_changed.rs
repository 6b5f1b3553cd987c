//! The token of the brokers is deleted, and then changed by hand, while messages flow. The leader stays, and a broker
//! that restarts with the new token joins the others, which get it later.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{Scenario, Scope, steady_leader};
use crate::deployment::Deployment;
use crate::pauses;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::{LIMIT, first_answer};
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
const EVENT: &str = "token changed";
/// The longest time that the producer may be without an acknowledgement.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

fn run(world: &World) -> Result<()> {
    let deployment = Deployment::start(world, SCENARIO.name, &steady_leader(SPEC))?;
    let options = TrafficOptions::moderate();
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(40, LIMIT)?;
    let leadership = deployment.leadership()?;

    let token = || deployment.secret_entry("orders-internal", "token");
    let before = token()?;
    deployment.kubectl(&["delete", "--wait=false", "secret", "orders-internal"])?;
    // The operator restores the token from its memory.
    let is_same = first_answer("the Secret to return", token)? == before;
    ensure!(is_same || deployment.operator_was_interrupted(), "the Secret has returned with another token");

    let change = r#"{"stringData": {"token": "changed-by-hand"}}"#;
    deployment.kubectl(&["patch", "secret", "orders-internal", "--patch", change])?;
    deployment.restart_follower()?;
    traffic.wait_more(40)?;
    deployment.ensure_not_deposed(EVENT, &leadership)?;
    pauses::record_run(EVENT, &traffic.finish_clean(80, &[])?, LONGEST_PAUSE);
    deployment.remove()
}
