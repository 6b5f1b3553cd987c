//! Invalid manifests. The API server rejects them with the name of the field, or a condition and an event report the
//! problem. Running brokers are not affected.

use std::time::Instant;

use anyhow::{Result, bail, ensure};

use super::{ONE_REPLICA, Scenario, Scope, manifest};
use crate::deployment::Deployment;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "bad_specs",
    description: "invalid manifests are rejected with the name of the field; running brokers are not affected",
    scope: Scope::Namespace,
    run,
};

/// Invalid specs, with a text that the error of the API server must contain.
const REFUSED: [(&str, &str); 6] = [
    ("  replicas: 2\n  replication: {mode: Raft}\n", "Raft"),
    ("  replicas: 3\n  replication: {mode: None}\n", "replicas"),
    ("  replicas: 1\n  replication: {mode: Sync}\n", "replicas"),
    ("  replicas: 3\n  replication: {mode: Sync, minInSync: 4}\n", "minInSync"),
    ("  replicas: 3\n  replication: {mode: Sometimes}\n", "replication.mode"),
    ("  replicas: 3\n  flush: {type: Sync, timeout: soon}\n", "flush.timeout"),
];

fn run(world: &World) -> Result<()> {
    let mut deployment = Deployment::start(world, SCENARIO.name, ONE_REPLICA)?;
    for (spec, named) in REFUSED {
        let text = manifest(spec).replace("name: orders", "name: wrong");
        match world.cluster().apply(&in_namespace(&text, deployment.namespace())) {
            Ok(_) => bail!("the API server accepted an invalid spec:\n{spec}"),
            Err(error) => {
                let message = format!("{error:#}");
                ensure!(message.contains(named), "the error does not contain {named}: {message}");
            }
        }
    }
    unknown_key(&mut deployment)?;
    deployment.remove()
}

/// A configuration key that only brokers can recognise as wrong.
fn unknown_key(deployment: &mut Deployment<'_>) -> Result<()> {
    let before = deployment.processes()?;
    let patched = Instant::now();
    deployment.patch_spec(r#"{"config": {"topics.auto_creation": true}}"#)?;
    deployment.wait_problem("Ready", "InvalidSpec", &["topics.auto_creation"])?;
    deployment.wait_event("topics.auto_creation", patched)?;
    ensure!(deployment.processes()? == before, "the running broker was replaced because of an invalid spec");
    deployment.create_topic("still-works", 1)?;
    deployment.mainstay(&["message", "send", "still-works", "hello"])?;
    deployment.change_spec(r#"{"config": null}"#).map(drop)
}

fn in_namespace(manifest: &str, namespace: &str) -> String {
    manifest.replace("metadata: {", &format!("metadata: {{namespace: {namespace}, "))
}
