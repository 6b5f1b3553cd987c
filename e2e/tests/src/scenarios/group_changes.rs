//! A second broker group is added while messages flow, and removed again. It waits for a consumer group that is behind.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Result, ensure};
use mainstay_clusters::wait_until;

use super::several_groups::groups_in_use;
use super::{ONE_REPLICA, Scenario, Scope};
use crate::changes::{Changes, Restarts};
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
    changes.finish()
}
