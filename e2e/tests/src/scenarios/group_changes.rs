//! A second broker group is added while messages flow, and removed again. It waits for a consumer group that is behind.
//! Message groups keep their order.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstay_checker::Options;
use mainstay_clusters::wait_until;

use super::several_groups::groups_in_use;
use super::{ONE_REPLICA, ROLLOUT, Scenario, Scope, ensure_clean};
use crate::changes::{Changes, Restarts};
use crate::deployment::Deployment;
use crate::traffic::{Order, Traffic, TrafficOptions};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "group_changes",
    description: "a second broker group is added, gets messages, and is removed when they are consumed",
    scope: Scope::Measured,
    run,
};

fn run(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, SCENARIO.name, ONE_REPLICA)?;
    // This consumer group never reads in the second broker group.
    changes.deployment.mainstay(&["message", "receive", "orders", "--group", "late", "--count", "1"])?;
    let ordered = start_ordered_traffic(&changes.deployment)?;
    changes.spec("groups 1 to 2", Restarts::None, r#"{"groups": 2}"#)?;
    // A simple consumer waits at one queue after the other, also at new ones that no producer knows yet.
    changes.excuse("consumer");
    changes.deployment.wait_healthy(Duration::from_secs(30))?;
    // Clients ask for the route every 30 s.
    wait_until("messages in the new group", Duration::from_secs(60), || {
        let used = groups_in_use(&changes.deployment, "orders", 8)?;
        Ok((used != BTreeSet::from([0, 1])).then(|| format!("only the groups {used:?} have messages")))
    })?;

    changes.make("groups 2 to 1", Restarts::None, |deployment| {
        deployment.patch_spec(r#"{"groups": 1}"#)?;
        deployment.wait_problem("Ready", "Scaling", &["orders-1", "'late' has not consumed"])?;
        deployment.mainstay(&["group", "delete", "late"]).map(drop)
    })?;
    let kinds = "pods,pvc,statefulsets,services,endpoints,pdb,configmaps,brokergroups";
    let left =
        changes.deployment.kubectl(&["get", kinds, "--selector=mainstay.dev/group=1", "--output=name"])?;
    ensure!(left.is_empty(), "objects of the removed group are left: {left}");
    ensure_clean(&ordered.finish(&Options::default())?.0, 100)?;
    changes.finish()
}

/// The checker verifies the order of each message group across both changes.
fn start_ordered_traffic(deployment: &Deployment<'_>) -> Result<Traffic> {
    let (topic, group) = ("steps".to_owned(), "in-order".to_owned());
    deployment.mainstay(&["topic", "create", &topic, "--type", "fifo", "--queues", "2"])?;
    deployment.mainstay(&["group", "create", &group, "--order", "fifo"])?;
    let load = TrafficOptions { rate: Some(5), in_flight: 4, ..TrafficOptions::default() };
    let mut traffic =
        Traffic::start(deployment, &TrafficOptions { topic, group, order: Order::Fifo, ..load })?;
    traffic.wait_acknowledged(4, ROLLOUT)?;
    Ok(traffic)
}
