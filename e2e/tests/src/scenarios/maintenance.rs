//! Changes that replace pods, or look as if they would, while messages flow.

use anyhow::Result;

use super::certificates::put_certificate;
use super::{Scenario, Scope, THREE_REPLICAS};
use crate::changes::{Changes, Restarts};
use crate::deployment::Deployment;
use crate::wait::{timeout_option, wait_for};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "maintenance",
    description: "another image, resources, settings and certificates for clients, and the leader's node is drained",
    scope: Scope::Cluster,
    run,
};

fn run(world: &World) -> Result<()> {
    let mut changes = Changes::start(world, SCENARIO.name, THREE_REPLICAS)?;
    changes.spec("image", Restarts::All, r#"{"image": "docker.io/library/mainstay-broker:dev"}"#)?;
    let resources = r#"{"resources": {"requests": {"cpu": "200m"}, "limits": {"memory": "1Gi"}}}"#;
    changes.spec("resources", Restarts::All, resources)?;
    put_certificate(&changes.deployment, "for-clients", "orders")?;
    let settings = r#"{"config": {"limits.max_delay": "200h"}, "tls": {"secretName": "for-clients"}}"#;
    changes.spec("config and spec.tls", Restarts::All, settings)?;
    changes.make("certificate for clients renewed", Restarts::None, renew_certificate)?;
    changes.make("node of the leader drained", Restarts::Some, drain_leader)?;
    changes.finish()
}

fn renew_certificate(deployment: &mut Deployment<'_>) -> Result<()> {
    put_certificate(deployment, "for-clients", "orders")?;
    // The kubelet updates the files of a changed pod at once.
    deployment.kubectl(&["annotate", "pods", "--all", "renewed=true"])?;
    wait_for("all brokers to load the certificate", || {
        let logs = deployment.kubectl(&["logs", "--selector=mainstay.dev/cluster=orders", "--tail=-1"])?;
        let loaded = logs.matches("loaded a new certificate for new connections").count();
        Ok((loaded < 3).then(|| format!("{loaded} have")))
    })
}

fn drain_leader(deployment: &mut Deployment<'_>) -> Result<()> {
    let leader = deployment.leader(0)?;
    deployment.kubectl(&["drain", &leader.node, "--ignore-daemonsets", &timeout_option()])?;
    // Its volume is on that node.
    deployment.wait_problem("Ready", "BrokersNotReady", &[&leader.pod, "unschedulable"])?;
    deployment.kubectl(&["uncordon", &leader.node]).map(drop)
}
