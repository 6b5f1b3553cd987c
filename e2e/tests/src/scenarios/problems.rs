//! The status names what is wrong: replicas on one node, a full volume, a broker that cannot start, and a scale-down
//! that has to wait.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use mainstay_checker::{Moment, Options};
use mainstay_clusters::{Provider, SMALL_STORAGE_CLASS, wait_until};

use super::{ROLLOUT, Scenario, Scope, ensure_clean, manifest, namespace};
use crate::deployment::{Deployment, text};
use crate::log::log;
use crate::traffic::{Traffic, TrafficOptions};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "problems",
    description: "the status names replicas on one node, a full volume, and the last words of a broker",
    scope: Scope::Namespace,
    run,
};

/// More than a small volume holds.
const FILLER_BYTES: u64 = 1 << 30;

fn run(world: &World) -> Result<()> {
    let is_local = world.cluster().provider() == Provider::Local;
    let class = if is_local { SMALL_STORAGE_CLASS } else { "null" };
    let spec = format!(
        "  replicas: 3
  replication: {{mode: Sync}}
  config: {{storage.segment_bytes: 1MiB}}
  storage: {{size: 64Mi, whenDeleted: Delete, storageClassName: {class}}}
  scheduling: {{nodeSelector: {{kubernetes.io/hostname: {}}}}}
",
        world.cluster().nodes()[0]
    );
    let (mut deployment, _) = Deployment::apply(world, &namespace(SCENARIO.name), &manifest(&spec), ROLLOUT)?;
    deployment.wait_problem("FailoverReady", "SameNode", &[&world.cluster().nodes()[0]])?;
    if is_local {
        fill_volumes(&deployment)?;
        damage_volume(&deployment)?;
        scale_down_to_damaged(&mut deployment)?;
    } else {
        log("volumes are neither filled nor damaged: only those of the local Kubernetes are within reach");
    }
    deployment.remove()
}

fn fill_volumes(deployment: &Deployment<'_>) -> Result<()> {
    let options = TrafficOptions { rate: Some(50), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 4)?;
    let mut traffic = Traffic::start(deployment, &options)?;
    traffic.wait_acknowledged(100, ROLLOUT)?;
    // All small volumes share one file system.
    let filler = volume(deployment, "orders-0-0")?.with_file_name("filler");
    let reported = fill(&filler)
        .and_then(|()| deployment.wait_problem("Writable", "NotEnoughDiskSpace", &["orders-0-"]));
    fs::remove_file(filler)?;
    reported?;
    traffic.wait_acknowledged_after(Moment::now(), ROLLOUT)?;
    deployment.kubectl(&["wait", "--for=condition=Writable", "brokercluster/orders"])?;
    ensure_clean(&traffic.finish(&Options::default())?.0, 100)
}

fn fill(file: &Path) -> Result<()> {
    let filled = io::copy(&mut io::Read::take(io::repeat(1), FILLER_BYTES), &mut File::create(file)?);
    ensure!(filled.is_err_and(|error| error.kind() == io::ErrorKind::StorageFull), "the volume is not full");
    Ok(())
}

fn damage_volume(deployment: &Deployment<'_>) -> Result<()> {
    fs::write(volume(deployment, "orders-0-0")?.join("node"), "nonsense")?;
    deployment.kill("orders-0-0")?;
    deployment.wait_problem("Ready", "BrokersNotReady", &["orders-0-0", "has stopped", "damaged"])
}

/// The good copies stay, although the spec asks for the first broker alone.
fn scale_down_to_damaged(deployment: &mut Deployment<'_>) -> Result<()> {
    deployment.patch_spec(r#"{"replicas": 1, "replication": {"mode": "None"}}"#)?;
    wait_until("the reason of the delay", ROLLOUT, || {
        let is_reported =
            deployment.events()?.iter().any(|(_, note)| note.contains("the copy of orders-0-0 is needed"));
        Ok((!is_reported).then(|| "no event has it".into()))
    })?;
    ensure!(deployment.processes()?.len() == 3, "a pod with a good copy was deleted");
    Ok(())
}

/// The folder on this machine behind the volume of a pod.
fn volume(deployment: &Deployment<'_>, pod: &str) -> Result<PathBuf> {
    let name = text(&deployment.get(&format!("pvc/data-{pod}"))?["spec"]["volumeName"]);
    Ok(text(&deployment.get(&format!("pv/{name}"))?["spec"]["local"]["path"]).into())
}
