//! A changed setting replaces all pods, one after the other, while official clients of several languages send. Within
//! half a minute, every pod has another address. Most clients do not ask DNS again before that.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstay_checker::Moment;

use super::{Scenario, Scope};
use crate::deployment::Deployment;
use crate::log::log;
use crate::pauses;
use crate::traffic::{Traffic, TrafficOptions};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "rolling_restart",
    description: "Raft, three replicas: all pods are replaced while clients of four languages send without a pause",
    scope: Scope::Namespace,
    run,
};

const SPEC: &str = "  replicas: 3
  replication: {mode: Raft}
  storage: {size: 1Gi, whenDeleted: Delete}
";
/// A change that restarts the brokers and does not affect the clients.
const CHANGE: &str = r#"{"config":{"limits.max_delay":"200h"}}"#;
/// The languages besides Python.
const LANGUAGES: [&str; 4] = ["java", "node", "go", "classic-java4"];
/// The longest time that a client may be without an acknowledgement. A client that tries an address that does not
/// answer waits longer: 3 s with Java, up to 20 s with others.
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

fn run(world: &World) -> Result<()> {
    let mut deployment = Deployment::start(world, SCENARIO.name, SPEC)?;
    let options = TrafficOptions { rate: Some(20), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    for language in LANGUAGES {
        // With few messages, a client connects again only when the pod of its broker may already be gone.
        traffic.add_producer(
            &deployment,
            &TrafficOptions { rate: Some(2), in_flight: 1, language, ..options.clone() },
        )?;
    }

    let before = deployment.processes()?;
    let took = deployment.change_spec(CHANGE)?;
    let after = deployment.processes()?;
    ensure!(before.len() == 3 && before.is_disjoint(&after), "not all pods were replaced");
    log(format_args!("all pods were replaced in {:.1} s", took.as_secs_f64()));
    traffic.wait_all_acknowledged_after(Moment::now())?;

    pauses::record_run("rolling restart, rare sends", &traffic.finish_clean(500, &[])?, LONGEST_PAUSE);
    deployment.remove()
}
