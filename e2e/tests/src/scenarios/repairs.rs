//! Somebody deletes or changes the objects of a cluster while messages flow, and at last the `BrokerCluster` itself.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mainstay_checker::timing;
use serde_json::Value;

use super::{Scenario, Scope, THREE_REPLICAS, manifest};
use crate::changes::{Changes, Restarts};
use crate::deployment::{Deployment, condition, text};
use crate::wait::{LIMIT, wait_for};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "repairs",
    description: "deleted and changed objects return within seconds, and orphans are adopted without a restart",
    scope: Scope::Namespace,
    run,
};

/// The benchmark's bound for a repair.
const MENDED: Duration = Duration::from_secs(20);
/// The operator applies a spec every 60 s anyway. A repair before this time shows that it has noticed the damage, and
/// the time is still many times that of a freeze.
const BEFORE_RESYNC: Duration = Duration::from_secs(50);

fn run(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, SCENARIO.name, THREE_REPLICAS)?;
    changes.make("five objects deleted", Restarts::None, |deployment| {
        let config =
            deployment.kubectl(&["get", "configmaps", "--selector=mainstay.dev/group", "--output=name"])?;
        for object in ["endpoints/orders-0-brokers", "service/orders-0", "pdb/orders-0", config.trim()] {
            repaired(|| deployment.delete_until_replaced(object, &[]))?;
        }
        repaired(|| deployment.delete_until_replaced("statefulset/orders-0", &["--cascade=orphan"]))
    })?;
    changes.make("claim of the leader deleted", Restarts::Some, |deployment| {
        let (claim, began) = (format!("pvc/data-{}", deployment.leader(0)?.pod), Instant::now());
        deployment.delete_until_replaced(&claim, &[])?;
        timing::record("claim of the leader deleted", "new claim", began.elapsed(), 3 * MENDED);
        deployment.wait_healthy(LIMIT).map(drop)
    })?;
    changes.make("Service changed", Restarts::None, |deployment| {
        deployment.kubectl(&[
            "patch",
            "service/orders-peers",
            r#"--patch={"spec": {"publishNotReadyAddresses": false}}"#,
        ])?;
        wait_field(deployment, "service/orders-peers", "/spec/publishNotReadyAddresses", true)
    })?;
    changes.make("StatefulSet changed", Restarts::None, |deployment| {
        let (set, field) = ("statefulset/orders-0", "/spec/persistentVolumeClaimRetentionPolicy/whenScaled");
        let patch = r#"--patch={"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}"#;
        deployment.kubectl(&["patch", set, patch])?;
        wait_field(deployment, set, field, "Retain")
    })?;
    changes.make("orphans adopted", Restarts::None, |deployment| {
        deployment.delete(&["brokercluster/orders", "--cascade=orphan"])?;
        let metadata = format!("metadata: {{namespace: {}, ", deployment.namespace());
        world.cluster().apply(&manifest(THREE_REPLICAS).replace("metadata: {", &metadata))?;
        wait_field(deployment, "statefulset/orders-0", "/metadata/ownerReferences/0/name", "orders")
    })?;
    changes.make("bad image taken back", Restarts::Some, |deployment| {
        deployment.patch_spec(r#"{"image": "mainstay-broker:missing", "imagePullPolicy": "Never"}"#)?;
        deployment.wait_problem("Ready", "BrokersNotReady", &["orders-0-", "mainstay-broker:missing"])?;
        deployment.patch_spec(r#"{"image": "mainstay-broker:dev", "imagePullPolicy": "IfNotPresent"}"#)
    })?;
    let deployment = changes.check()?;
    put_into_one_zone(&deployment)?;
    delete_owners(&deployment)?;
    deployment.remove()
}

/// Runs `wait`, which ends when the operator has reacted to a changed object, and checks how long that took.
fn repaired(wait: impl FnOnce() -> Result<()>) -> Result<()> {
    let began = Instant::now();
    wait()?;
    let took = began.elapsed();
    timing::record("object deleted or changed", "repair", took, MENDED);
    ensure!(took < BEFORE_RESYNC, "the operator has not noticed a changed object: the repair took {took:?}");
    Ok(())
}

/// Since version 1.35, Kubernetes copies this label from the node. The local cluster is older and has no zones.
fn put_into_one_zone(deployment: &Deployment<'_>) -> Result<()> {
    deployment.kubectl(&["label", "pods", "--all", "topology.kubernetes.io/zone=north"])?;
    repaired(|| {
        wait_for("FailoverReady to name the zone", || {
            let found = condition(&deployment.get("brokergroup/orders-0")?, "FailoverReady");
            Ok((!text(&found["message"]).contains("shares zone north")).then(|| found.to_string()))
        })
    })
}

/// With `whenDeleted: Delete`, the volumes go with the cluster, but not with its StatefulSet.
fn delete_owners(deployment: &Deployment<'_>) -> Result<()> {
    let describe = ["topic", "describe", "orders"];
    let (before, pods) = (deployment.mainstay(&describe)?, deployment.processes()?);
    repaired(|| deployment.delete_until_replaced("statefulset/orders-0", &[]))?;
    wait_for("new pods with all messages", || {
        let is_back = deployment.processes()?.is_disjoint(&pods)
            && deployment.try_mainstay(&describe).is_ok_and(|now| now == before);
        Ok((!is_back).then(|| "not yet".into()))
    })?;
    deployment.delete(&["brokercluster/orders"])?;
    wait_for("the claims to be deleted", || {
        Ok(Some(deployment.kubectl(&["get", "pvc", "--output=name"])?).filter(|left| !left.is_empty()))
    })
}

/// `field` is a JSON pointer.
fn wait_field(deployment: &Deployment<'_>, object: &str, field: &str, value: impl Into<Value>) -> Result<()> {
    let value = value.into();
    repaired(|| {
        wait_for(&format!("{field} of {object} to be {value}"), || {
            let found = deployment.find(object)?.unwrap_or_default();
            let found = found.pointer(field).unwrap_or(&Value::Null);
            Ok((*found != value).then(|| format!("it is {found}")))
        })
    })
}
