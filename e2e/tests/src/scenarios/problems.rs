//! The status names what is wrong: replicas on one node, a full volume, a broker that cannot start, and a scale-down
//! that has to wait.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use mainstay_checker::Moment;
use mainstay_clusters::SMALL_STORAGE_CLASS;

use super::{Scenario, Scope};
use crate::deployment::{Deployment, text};
use crate::sigkill;
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::{LIMIT, timeout_option, wait_for};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "problems",
    description: "the status names replicas on one node, the last words of a broker, and a copy that is needed",
    scope: Scope::Namespace,
    run,
};

pub(super) const VOLUME_FULL: Scenario = Scenario {
    name: "volume_full",
    description: "the status names a full volume, and messages flow again when there is space",
    scope: Scope::Namespace,
    run: fill_volumes,
};

/// More than a small volume holds.
const FILLER_BYTES: u64 = 1 << 30;

fn run(world: &World) -> Result<()> {
    let mut deployment = start_on_one_node(world, SCENARIO.name, "null")?;
    deployment.wait_problem("FailoverReady", "SameNode", &[&world.cluster().nodes()[0]])?;
    damage_volume(&deployment)?;
    scale_down_to_damaged(&mut deployment)?;
    deployment.remove()
}

fn start_on_one_node<'w>(world: &'w World, scenario: &str, class: &str) -> Result<Deployment<'w>> {
    let spec = format!(
        "  replicas: 3
  replication: {{mode: Sync}}
  config: {{storage.segment_bytes: 1MiB}}
  storage: {{size: 64Mi, whenDeleted: Delete, storageClassName: {class}}}
  scheduling: {{nodeSelector: {{kubernetes.io/hostname: {}}}}}
",
        world.cluster().nodes()[0]
    );
    Deployment::start(world, scenario, &spec)
}

fn fill_volumes(world: &World) -> Result<()> {
    let deployment = start_on_one_node(world, VOLUME_FULL.name, SMALL_STORAGE_CLASS)?;
    let options = TrafficOptions::moderate();
    deployment.create_topic(&options.topic, 4)?;
    let mut traffic = Traffic::start(&deployment, &options)?;
    traffic.wait_acknowledged(100, LIMIT)?;
    // All small volumes share one file system.
    let filler = local_volume(&deployment, "orders-0-0")?.with_file_name("filler");
    let reported = fill(&filler)
        .and_then(|()| deployment.wait_problem("Writable", "NotEnoughDiskSpace", &["orders-0-"]));
    fs::remove_file(filler)?;
    reported?;
    traffic.wait_acknowledged_after(Moment::now(), LIMIT)?;
    deployment.kubectl(&["wait", "--for=condition=Writable", "brokercluster/orders", &timeout_option()])?;
    traffic.finish_clean(100, &[])?;
    deployment.remove()
}

fn fill(file: &Path) -> Result<()> {
    let filled = io::copy(&mut io::Read::take(io::repeat(1), FILLER_BYTES), &mut File::create(file)?);
    ensure!(filled.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull), "the volume is not full");
    Ok(())
}

fn damage_volume(deployment: &Deployment<'_>) -> Result<()> {
    // The broker's own view of its volume is the same with every provider.
    let pids = sigkill::processes(&deployment.uid("pod/orders-0-0")?, "mainstay-broker")?;
    fs::write(format!("/proc/{}/root/var/lib/mainstay/node", pids[0]), "nonsense")?;
    deployment.kill("orders-0-0")?;
    deployment.wait_problem("Ready", "BrokersNotReady", &["orders-0-0", "has stopped", "damaged"])
}

/// The good copies stay, although the spec asks for the first broker alone.
fn scale_down_to_damaged(deployment: &mut Deployment<'_>) -> Result<()> {
    let alone = r#"{"replicas": 1, "replication": {"mode": "None"}}"#;
    deployment.patch_spec(alone)?;
    let mut known_leaderless = 0;
    wait_for("the reason of the delay", || {
        let mut events = deployment.events()?;
        let is_reported = events.iter().any(|(_, note)| note.contains("the copy of orders-0-0 is needed"));
        // Each request gets one event, with the reason of that moment. After a freeze, the reason is an election.
        events.retain(|(reason, note)| reason == "ScalingDelayed" && note == "the group has no leader");
        if !is_reported && events.len() > known_leaderless {
            known_leaderless = events.len();
            take_back_scale_down(deployment)?;
            deployment.patch_spec(alone)?;
        }
        Ok((!is_reported).then(|| "no event has it".into()))
    })?;
    ensure!(deployment.processes()?.len() == 3, "a pod with a good copy was deleted");
    Ok(())
}

/// Returns when the reconciler of the broker group has seen it.
fn take_back_scale_down(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.patch_spec(r#"{"replicas": 3, "replication": {"mode": "Sync"}}"#)?;
    wait_for("the scale-down to be taken back", || {
        let group = deployment.get("brokergroup/orders-0")?;
        let is_observed = group["status"]["observedGeneration"] == group["metadata"]["generation"];
        Ok((group["spec"]["replicas"] != 3 || !is_observed).then(|| group.to_string()))
    })
}

/// The folder on this machine behind the volume of a pod in the local Kubernetes.
fn local_volume(deployment: &Deployment<'_>, pod: &str) -> Result<PathBuf> {
    let name = text(&deployment.get(&format!("pvc/data-{pod}"))?["spec"]["volumeName"]);
    Ok(text(&deployment.get(&format!("pv/{name}"))?["spec"]["local"]["path"]).into())
}
