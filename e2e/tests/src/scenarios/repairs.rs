//! Somebody deletes or changes the objects of a cluster while messages flow, and at last the `BrokerCluster` itself.

use std::time::Duration;

use anyhow::Result;
use mainstay_clusters::wait_until;

use super::{ROLLOUT, Scenario, Scope, THREE_REPLICAS, manifest};
use crate::changes::{Changes, Restarts};
use crate::deployment::{Deployment, condition, text};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "repairs",
    description: "deleted and changed objects return within seconds, and orphans are adopted without a restart",
    scope: Scope::Measured,
    run,
};

/// Far below the 60 s after which the operator applies a spec anyway.
const MENDED: Duration = Duration::from_secs(20);

fn run(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, SCENARIO.name, THREE_REPLICAS)?;
    changes.make("five objects deleted", Restarts::None, |deployment| {
        let config =
            deployment.kubectl(&["get", "configmaps", "--selector=mainstay.dev/group", "--output=name"])?;
        for object in ["endpoints/orders-0-brokers", "service/orders-0", "pdb/orders-0", config.trim()] {
            deployment.delete_until_replaced(object, &[], MENDED)?;
        }
        deployment.delete_until_replaced("statefulset/orders-0", &["--cascade=orphan"], MENDED)
    })?;
    changes.make("claim of the leader deleted", Restarts::Some, |deployment| {
        deployment.delete_until_replaced(&format!("pvc/data-{}", deployment.leader(0)?.pod), &[], 3 * MENDED)
    })?;
    changes.make("Service changed", Restarts::None, |deployment| {
        deployment.kubectl(&[
            "patch",
            "service/orders-peers",
            r#"--patch={"spec": {"publishNotReadyAddresses": false}}"#,
        ])?;
        wait_field(deployment, "service/orders-peers", "spec.publishNotReadyAddresses", "true")
    })?;
    changes.make("StatefulSet changed", Restarts::None, |deployment| {
        let (set, field) = ("statefulset/orders-0", "spec.persistentVolumeClaimRetentionPolicy.whenScaled");
        let patch = r#"--patch={"spec": {"persistentVolumeClaimRetentionPolicy": {"whenScaled": "Delete"}}}"#;
        deployment.kubectl(&["patch", set, patch])?;
        wait_field(deployment, set, field, "Retain")
    })?;
    changes.make("orphans adopted", Restarts::None, |deployment| {
        deployment.kubectl(&["delete", "brokercluster/orders", "--cascade=orphan"])?;
        let metadata = format!("metadata: {{namespace: {}, ", deployment.namespace());
        world.cluster().apply(&manifest(THREE_REPLICAS).replace("metadata: {", &metadata))?;
        wait_field(deployment, "statefulset/orders-0", "metadata.ownerReferences[0].name", "orders")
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

/// Since version 1.35, Kubernetes copies this label from the node. The local cluster is older and has no zones.
fn put_into_one_zone(deployment: &Deployment<'_>) -> Result<()> {
    deployment.kubectl(&["label", "pods", "--all", "topology.kubernetes.io/zone=north"])?;
    wait_until("FailoverReady to name the zone", MENDED, || {
        let found = condition(&deployment.get("brokergroup/orders-0")?, "FailoverReady");
        Ok((!text(&found["message"]).contains("shares zone north")).then(|| found.to_string()))
    })
    .map(drop)
}

/// With `whenDeleted: Delete`, the volumes go with the cluster, but not with its StatefulSet.
fn delete_owners(deployment: &Deployment<'_>) -> Result<()> {
    let queues = || deployment.mainstay(&["topic", "describe", "orders"]);
    let (before, pods) = (queues()?, deployment.processes()?);
    deployment.delete_until_replaced("statefulset/orders-0", &[], MENDED)?;
    wait_until("new pods with all messages", ROLLOUT, || {
        let is_back = deployment.processes()?.is_disjoint(&pods) && queues().is_ok_and(|now| now == before);
        Ok((!is_back).then(|| "not yet".into()))
    })?;
    deployment.kubectl(&["delete", "brokercluster/orders"])?;
    wait_until("the claims to be deleted", ROLLOUT, || {
        Ok(Some(deployment.kubectl(&["get", "pvc", "--output=name"])?).filter(|left| !left.is_empty()))
    })
    .map(drop)
}

fn wait_field(deployment: &Deployment<'_>, object: &str, field: &str, value: &str) -> Result<()> {
    wait_until(&format!("{field} of {object} to be {value}"), MENDED, || {
        let found = deployment.kubectl(&[
            "get",
            object,
            "--ignore-not-found",
            &format!("--output=jsonpath={{.{field}}}"),
        ])?;
        Ok((found != value).then(|| format!("it is '{found}'")))
    })
    .map(drop)
}
