//! A group is scaled with `kubectl scale` while messages flow: from one replica to three, five, three and one. The
//! leader is one of the brokers that leave.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::{ONE_REPLICA, Scenario, Scope};
use crate::deployment::{Deployment, Leader};
use crate::log::log;
use crate::pauses;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::LIMIT;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "scaling",
    description: "one replica, then three, five, three and one again, while messages flow: no broker restarts",
    scope: Scope::Namespace,
    run,
};

const FIRST: &str = "pod/orders-0-0";
/// The longest time that the producer may be without an acknowledgement.
const LONGEST_PAUSE: Duration = Duration::from_secs(5);

fn run(world: &World) -> Result<()> {
    let mut deployment = Deployment::start(world, SCENARIO.name, ONE_REPLICA)?;
    let options = TrafficOptions::moderate();
    deployment.create_topic(&options.topic, 8)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(40, LIMIT)?;
    let leader = deployment.leader(0)?;
    let first = deployment.uid(FIRST)?;

    scale(&mut deployment, &mut traffic, 3)?;
    scale(&mut deployment, &mut traffic, 5)?;
    ensure!(deployment.uid(FIRST)? == first, "the first broker was restarted");
    deployment.record_leader_changes("kubectl scale", &leader)?;
    let successor = replace_leader(&deployment)?;
    let staying = deployment.uid(FIRST)?;
    scale(&mut deployment, &mut traffic, 3)?;
    scale(&mut deployment, &mut traffic, 1)?;
    let last = deployment.leader(0)?;
    ensure!(
        last.epoch > successor.epoch && last.pod == "orders-0-0",
        "{} leads after {}",
        last.pod,
        successor.pod
    );
    ensure!(deployment.uid(FIRST)? == staying, "the last broker was restarted");

    pauses::record_run("kubectl scale", &traffic.finish_clean(200, &[])?, LONGEST_PAUSE);
    deployment.remove()
}

fn scale(deployment: &mut Deployment<'_>, traffic: &mut Traffic, replicas: u32) -> Result<()> {
    let took = deployment.scale(replicas)?;
    log(format_args!("scaled to {replicas} replicas in {:.1} s", took.as_secs_f64()));
    deployment.wait_healthy(LIMIT)?;
    traffic.wait_more(40)
}

/// Deletes the pod of the first broker, which leads. Its successor has to leave when one replica remains, if not
/// before.
fn replace_leader(deployment: &Deployment<'_>) -> Result<Leader> {
    let leader = deployment.make_leader("orders-0-0")?;
    deployment.delete_until_replaced(FIRST, &[])?;
    deployment.wait_healthy(LIMIT)?;
    let successor = deployment.wait_new_leader(0, &leader, LIMIT)?;
    // After a freeze, the new pod may have won an election.
    if successor.pod == leader.pod { deployment.make_leader("orders-0-1") } else { Ok(successor) }
}
