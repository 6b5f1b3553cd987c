//! The Secrets with the certificate of the internal port are damaged, deleted and replaced while messages flow. The
//! mode is `Async`, where a wrong promotion would cost messages.

use std::time::Duration;

use anyhow::{Result, ensure};
use mainstay_clusters::wait_until;
use serde_json::json;

use super::{Scenario, Scope};
use crate::changes::{CHANGE_TIMEOUT, Changes, Restarts};
use crate::deployment::Deployment;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "certificates",
    description: "Async, three replicas: the internal certificate and its authority are replaced, and the leader stays",
    scope: Scope::Measured,
    run,
};

pub(super) const LOST: Scenario = Scenario {
    name: "certificates_lost",
    description: "Async, three replicas: all brokers refuse the operator for a while, and the leader stays",
    scope: Scope::Cluster,
    run: lose_secrets,
};

const SPEC: &str = "  replicas: 3
  replication: {mode: Async}
  storage: {size: 1Gi, whenDeleted: Delete}
";
const MOUNTED: &str = "orders-internal-tls";
const ISSUED: &str = "orders-internal-issued";

fn run(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, SCENARIO.name, SPEC)?;
    let leader = changes.deployment.leader(0)?;
    changes.make("mounted Secret damaged", Restarts::None, |deployment| {
        deployment.kubectl(&[
            "patch",
            "secret",
            MOUNTED,
            r#"--patch={"stringData": {"ca.crt": "nothing"}}"#,
        ])?;
        wait_mounted(deployment, ISSUED)
    })?;
    changes.make("both Secrets deleted: new authority", Restarts::None, |deployment| {
        deployment.kubectl(&["delete", "--wait=false", "secret", MOUNTED, ISSUED])?;
        wait_replaced(deployment, ISSUED)
    })?;
    changes.make("foreign authority, follower restarts", Restarts::Some, |deployment| {
        put_certificate(deployment, "ours", &format!("orders-peers.{}.svc", deployment.namespace()))?;
        deployment.patch_spec(r#"{"internal": {"secretName": "ours"}}"#)?;
        wait_replaced(deployment, "ours")?;
        restart_follower(deployment)
    })?;
    let now = changes.deployment.leader(0)?;
    ensure!(now == leader, "the leader was {leader:?}, now it is {now:?}");
    changes.finish()
}

/// Open connections would hide a certificate that others refuse.
fn restart_follower(deployment: &Deployment<'_>) -> Result<()> {
    deployment.delete_until_replaced(
        &format!("pod/{}", deployment.follower()?),
        &[],
        Duration::from_secs(60),
    )?;
    deployment.wait_healthy(Duration::from_secs(60)).map(drop)
}

/// An operator that starts without any Secret has to issue a certificate that no broker knows.
fn lose_secrets(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, LOST.name, SPEC)?;
    let leader = changes.deployment.leader(0)?;
    changes.make("Secrets deleted without an operator", Restarts::None, |deployment| {
        world.scale_operator(0)?;
        deployment.kubectl(&["delete", "secret", MOUNTED, ISSUED])?;
        world.scale_operator(2)?;
        deployment.wait_problem("Ready", "Unauthenticated", &[&leader.pod])?;
        deployment.fetch_credentials()
    })?;
    let now = changes.deployment.leader(0)?;
    ensure!(now == leader, "the leader was {leader:?}, now it is {now:?}");
    changes.finish()
}

/// Writes a Secret with a new certificate, as cert-manager does for a `SelfSigned` issuer.
pub(super) fn put_certificate(deployment: &Deployment<'_>, secret: &str, dns_name: &str) -> Result<()> {
    let made = rcgen::generate_simple_self_signed([dns_name.to_owned()])?;
    let (certificate, key) = (made.cert.pem(), made.signing_key.serialize_pem());
    let secret = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "kubernetes.io/tls",
        "metadata": {"name": secret, "namespace": deployment.namespace()},
        "stringData": {"tls.crt": certificate, "tls.key": key, "ca.crt": certificate},
    });
    deployment.world().cluster().apply(&secret.to_string()).map(drop)
}

fn wait_mounted(deployment: &Deployment<'_>, wanted: &str) -> Result<()> {
    let data = |name| deployment.get(&format!("secret/{name}")).ok().map(|secret| secret["data"].clone());
    wait_until(&format!("{MOUNTED} to equal {wanted}"), CHANGE_TIMEOUT, || {
        let are_equal = data(MOUNTED).is_some_and(|mounted| Some(mounted) == data(wanted));
        Ok((!are_equal).then(|| "they differ".into()))
    })
    .map(drop)
}

/// Waits until the command line needs the new certificate, and all brokers work together with it.
fn wait_replaced(deployment: &mut Deployment<'_>, wanted: &str) -> Result<()> {
    wait_mounted(deployment, wanted)?;
    ensure!(deployment.brokers().is_err(), "the old files still work");
    deployment.fetch_credentials()?;
    deployment.wait_healthy(Duration::from_secs(60)).map(drop)
}
