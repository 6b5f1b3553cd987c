//! The Secrets with the certificate of the internal port are damaged, deleted and replaced while messages flow. The
//! mode is `Async`, where a wrong promotion would cost messages.

use anyhow::Result;
use serde_json::json;

use super::{Scenario, Scope, steady_leader};
use crate::changes::{Changes, Restarts};
use crate::deployment::Deployment;
use crate::wait::{LIMIT, wait_for};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "certificates",
    description: "Async, three replicas: the internal certificate and its authority are replaced, and the leader stays",
    scope: Scope::Namespace,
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
    let mut changes = Changes::start(world, SCENARIO.name, &steady_leader(SPEC))?;
    let before = changes.deployment.leadership()?;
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
        deployment.restart_follower()
    })?;
    changes.deployment.ensure_not_deposed("certificates replaced", &before)?;
    changes.finish()
}

/// An operator that starts without any Secret has to issue a certificate that no broker knows.
fn lose_secrets(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, LOST.name, &steady_leader(SPEC))?;
    let before = changes.deployment.leadership()?;
    changes.make("Secrets deleted without an operator", Restarts::None, |deployment| {
        world.scale_operator(0)?;
        deployment.kubectl(&["delete", "secret", MOUNTED, ISSUED])?;
        world.scale_operator(2)?;
        deployment.wait_problem("Ready", "Unauthenticated", &[&before.leader.pod])?;
        deployment.fetch_credentials()
    })?;
    changes.deployment.ensure_not_deposed("Secrets deleted without an operator", &before)?;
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
    wait_for(&format!("{MOUNTED} to equal {wanted}"), || {
        let are_equal = data(MOUNTED).is_some_and(|mounted| Some(mounted) == data(wanted));
        Ok((!are_equal).then(|| "they differ".into()))
    })
}

/// Waits until the command line needs the new certificate, and all brokers work together with it.
fn wait_replaced(deployment: &mut Deployment<'_>, wanted: &str) -> Result<()> {
    wait_mounted(deployment, wanted)?;
    deployment.wait_credentials_refused("certificate")?;
    deployment.fetch_credentials()?;
    deployment.wait_healthy(LIMIT).map(drop)
}
