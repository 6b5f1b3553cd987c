//! Topics, consumer groups and users as resources: created, repaired, refused with a reason, and deleted or not.

use anyhow::{Result, ensure};

use super::{ONE_REPLICA, Scenario, Scope};
use crate::deployment::{Deployment, condition, text};
use crate::wait::wait_for;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "declarations",
    description: "a Topic, a ConsumerGroup and a User are created, repaired, refused, kept and deleted",
    scope: Scope::Namespace,
    run,
};

const SEND: [&str; 4] = ["message", "send", "payments", "hello"];

fn run(world: &World) -> Result<()> {
    let deployment =
        Deployment::start(world, SCENARIO.name, &format!("{ONE_REPLICA}  auth: {{enabled: true}}\n"))?;
    let example = world.repository().join("examples/declared/payments.yaml");
    deployment.kubectl(&["apply", "--filename", &example.to_string_lossy()])?;
    for object in ["topic/payments", "consumergroup/billing", "user/shop"] {
        wait_reason(&deployment, object, "AsExpected", "")?;
    }
    print!("{}", deployment.kubectl(&["get", "topics,consumergroups,users"])?);
    let shop = deployment.credentials_in("shop-credentials")?;
    deployment.mainstay_as(Some(&shop), &SEND)?;
    ensure!(deployment.mainstay(&["group", "list"])?.contains("1s,10s,1m"), "the group has other retries");

    // Nothing tells the operator of this change.
    deployment.mainstay(&["user", "change", "shop", "--new-secret", "--admin"])?;
    refuse_changes(&deployment)?;
    wait_for("the user to be repaired", || {
        let rights = deployment.mainstay(&["user", "describe", "shop"])?;
        Ok((!rights.contains("topic:payments")).then_some(rights))
    })?;
    let received = deployment.receive(Some(&shop), "payments", "billing")?;
    ensure!(received.contains("hello"), "the refused changes have lost the message: {received}");

    delete_objects(&deployment)?;
    deployment.remove()
}

fn refuse_changes(deployment: &Deployment<'_>) -> Result<()> {
    patch(deployment, "topic/payments", r#"{"queues": 5}"#)?;
    wait_reason(deployment, "topic/payments", "RefusedByBroker", "exists with type NORMAL and 4 queues")?;
    patch(deployment, "topic/payments", r#"{"queues": 4}"#)?;
    wait_reason(deployment, "topic/payments", "AsExpected", "")?;
    let renamed =
        patch(deployment, "topic/payments", r#"{"name": "other"}"#).map_err(|error| format!("{error:#}"));
    ensure!(renamed.is_err_and(|error| error.contains("cannot change")), "a topic was renamed");

    // The deletion of a second object for the name must not take the topic of the first one.
    apply(deployment, "Topic", "twin", "{cluster: orders, name: payments, deletionPolicy: Delete}")?;
    wait_reason(deployment, "topic/twin", "NameTaken", "Topic payments")?;
    deployment.delete(&["topic/twin"])?;
    apply(deployment, "User", "homeless", "{cluster: missing}")?;
    wait_reason(deployment, "user/homeless", "ClusterUnavailable", "no BrokerCluster missing")?;
    deployment.delete(&["user/homeless"])?;
    apply(deployment, "User", "keyless", "{cluster: orders, secretName: missing}")?;
    wait_reason(deployment, "user/keyless", "SecretUnusable", "Secret missing does not exist")
}

fn delete_objects(deployment: &Deployment<'_>) -> Result<()> {
    let has = |kind, name| Ok::<_, anyhow::Error>(deployment.mainstay(&[kind, "list"])?.contains(name));
    deployment.delete(&["topic/payments", "consumergroup/billing", "user/shop"])?;
    ensure!(has("topic", "payments")? && has("group", "billing")?, "the policy Retain has deleted something");
    ensure!(!has("user", "shop")?, "a deleted user still has access");

    apply(deployment, "Topic", "payments", "{cluster: orders, queues: 5, deletionPolicy: Delete}")?;
    wait_reason(deployment, "topic/payments", "RefusedByBroker", "")?;
    deployment.delete(&["topic/payments"])?;
    ensure!(has("topic", "payments")?, "an object that was never in force has deleted the topic");
    apply(deployment, "Topic", "payments", "{cluster: orders, queues: 4, deletionPolicy: Delete}")?;
    wait_reason(deployment, "topic/payments", "AsExpected", "")?;
    deployment.delete(&["topic/payments"])?;
    ensure!(!has("topic", "payments")?, "the policy Delete has kept the topic");
    Ok(())
}

fn apply(deployment: &Deployment<'_>, kind: &str, name: &str, spec: &str) -> Result<()> {
    let metadata = format!("{{name: {name}, namespace: {}}}", deployment.namespace());
    let manifest =
        format!("apiVersion: mainstay.dev/v1alpha1\nkind: {kind}\nmetadata: {metadata}\nspec: {spec}\n");
    deployment.world().cluster().apply(&manifest).map(drop)
}

fn patch(deployment: &Deployment<'_>, object: &str, spec: &str) -> Result<()> {
    deployment.kubectl(&["patch", object, "--type=merge", &format!("--patch={{\"spec\": {spec}}}")]).map(drop)
}

fn wait_reason(deployment: &Deployment<'_>, object: &str, reason: &str, message: &str) -> Result<()> {
    wait_for(&format!("{object} to say {reason}"), || {
        let ready = condition(&deployment.get(object)?, "Ready");
        Ok((ready["reason"] != reason || !text(&ready["message"]).contains(message))
            .then(|| ready.to_string()))
    })
}
