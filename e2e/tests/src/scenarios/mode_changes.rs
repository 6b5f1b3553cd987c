//! A group changes its size, its write quorum and its replication mode while messages flow, alone and together. No
//! broker restarts, and the leader stays.

use anyhow::{Context, Result, ensure};

use super::{ONE_REPLICA, Scenario, Scope, steady_leader};
use crate::changes::{Changes, Restarts};
use crate::deployment::Deployment;
use crate::wait::wait_for;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "mode_changes",
    description: "all four modes, write quorums and sizes follow each other while messages flow: the leader stays",
    scope: Scope::Namespace,
    run,
};

/// Each change of the spec, with the mode and the write quorum that must be in force afterwards.
const CHANGES: [(&str, &str, &str, u32); 9] = [
    ("replicas 1 to 3", r#"{"replicas": 3}"#, "Raft", 2),
    ("replicas 3 to 5", r#"{"replicas": 5}"#, "Raft", 3),
    ("replicas 5 to 3", r#"{"replicas": 3}"#, "Raft", 2),
    ("Raft to Sync", r#"{"replication": {"mode": "Sync", "minInSync": 2}}"#, "Sync", 2),
    ("minInSync 2 to 3", r#"{"replication": {"minInSync": 3}}"#, "Sync", 3),
    ("Sync to Async", r#"{"replication": {"mode": "Async", "minInSync": null}}"#, "Async", 1),
    ("Async to Raft", r#"{"replication": {"mode": "Raft"}}"#, "Raft", 2),
    ("Raft of 3 to Async of 2", r#"{"replicas": 2, "replication": {"mode": "Async"}}"#, "Async", 1),
    ("Async of 2 to None", r#"{"replicas": 1, "replication": {"mode": "None"}}"#, "None", 1),
];

fn run(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, SCENARIO.name, &steady_leader(ONE_REPLICA))?;
    let mut leader = changes.deployment.leader(0)?;
    for (name, spec, mode, write_quorum) in CHANGES {
        changes.make(name, Restarts::None, |deployment| {
            deployment.patch_spec(spec)?;
            deployment.wait_pod_count()
        })?;
        check_status(&changes.deployment, mode, write_quorum).context(name)?;
        leader = changes.deployment.record_leader_changes(name, &leader)?;
    }
    let refusal = changes.deployment.scale(3).err().map(|error| format!("{error:#}")).unwrap_or_default();
    ensure!(refusal.contains("None keeps a single copy"), "a number that does not fit the mode: {refusal}");
    changes.finish()
}

/// The cluster is ready, so its own status must have the mode. The operator may write the group's status after it.
fn check_status(deployment: &Deployment<'_>, mode: &str, write_quorum: u32) -> Result<()> {
    let cluster = &deployment.get("brokercluster/orders")?["status"];
    ensure!(cluster["mode"] == mode, "the cluster was ready in another mode: {cluster}");
    wait_for("the BrokerGroup to have the voters", || {
        let voters = &deployment.get("brokergroup/orders-0")?["status"]["voters"];
        Ok((voters["mode"] != mode || voters["writeQuorum"] != write_quorum).then(|| voters.to_string()))
    })
}
