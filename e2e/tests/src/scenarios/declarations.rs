//! Topics, consumer groups and users as resources: created, changed, repaired, refused with a reason, and deleted or not.

use anyhow::{Result, ensure};
use serde_json::Value;

use super::{ONE_REPLICA, Scenario, Scope};
use crate::deployment::{Deployment, condition, text};
use crate::wait::wait_for;
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "declarations",
    description: "a Topic, a ConsumerGroup and a User are created, changed, repaired, refused, kept and deleted",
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

    change_in_place(&deployment)?;

    // Nothing tells the operator of these changes.
    deployment.mainstay(&["user", "change", "shop", "--new-secret", "--admin", "--max-bytes-in=none"])?;
    deployment.mainstay(&["topic", "update", "payments", "--max-messages-in=777"])?;
    deployment.mainstay(&["group", "pause", "billing"])?;
    deployment.mainstay(&["group", "update", "billing", "--max-attempts=2"])?;
    refuse_changes(&deployment)?;
    wait_for("the user to be repaired", || {
        let rights = deployment.mainstay(&["user", "describe", "shop"])?;
        Ok((!rights.contains("topic:payments") || !rights.contains("bytes-in=20MiB/s")).then_some(rights))
    })?;
    wait_for("the topic to be repaired", || {
        let topics = deployment.mainstay(&["topic", "list"])?;
        Ok(topics.contains("messages-in=777").then_some(topics))
    })?;
    // The spec says nothing about a pause, so it stays.
    wait_columns(&deployment, "consumergroup/billing", "billing orders Concurrent 10 true True AsExpected")?;
    deployment.mainstay(&["group", "resume", "billing"])?;
    let received = deployment.receive(Some(&shop), "payments", "billing")?;
    ensure!(received.contains("hello"), "the changes have lost the message: {received}");

    delete_objects(&deployment)?;
    deployment.remove()
}

fn change_in_place(deployment: &Deployment<'_>) -> Result<()> {
    wait_columns(deployment, "topic/payments", "payments orders Normal 4 ReadWrite True AsExpected")?;
    ensure!(deployment.mainstay(&["topic", "list"])?.contains("168h"), "the topic has another retention");
    patch(deployment, "topic/payments", r#"{"queues": 16, "type": "Mixed", "retention": null}"#)?;
    patch(deployment, "consumergroup/billing", r#"{"maxAttempts": 10, "paused": true}"#)?;
    wait_columns(deployment, "topic/payments", "payments orders Mixed 16 ReadWrite True AsExpected")?;
    wait_columns(deployment, "consumergroup/billing", "billing orders Concurrent 10 true True AsExpected")?;
    let topic: Value = deployment.mainstay(&["topic", "describe", "payments", "--output=json"])?.parse()?;
    let queues = topic["rows"].as_array().map_or(0, Vec::len);
    ensure!(queues == 16 && topic["described"]["retention_time"] == "default", "the brokers have {topic}");

    patch(deployment, "consumergroup/billing", r#"{"paused": null}"#)?;
    wait_columns(deployment, "consumergroup/billing", "billing orders Concurrent 10 false True AsExpected")
}

fn refuse_changes(deployment: &Deployment<'_>) -> Result<()> {
    for (spec, words) in [
        (r#"{"type": "Fifo"}"#, "can only become wider"),
        (r#"{"name": "other"}"#, "cannot change"),
        (r#"{"cluster": "other"}"#, "cannot change"),
    ] {
        let outcome = patch(deployment, "topic/payments", spec).map_err(|error| format!("{error:#}"));
        ensure!(outcome.as_ref().is_err_and(|error| error.contains(words)), "{spec} gives {outcome:?}");
    }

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
    // The object has the default type, which is narrower than that of the topic.
    wait_columns(deployment, "topic/payments", "payments orders Mixed 16 ReadWrite False RefusedByBroker")?;
    deployment.delete(&["topic/payments"])?;
    ensure!(has("topic", "payments")?, "an object that was never in force has deleted the topic");
    apply(
        deployment,
        "Topic",
        "payments",
        "{cluster: orders, type: Mixed, queues: 4, deletionPolicy: Delete}",
    )?;
    wait_columns(deployment, "topic/payments", "payments orders Mixed 4 ReadWrite True AsExpected")?;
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

/// Waits until `kubectl get` prints these words for the object.
fn wait_columns(deployment: &Deployment<'_>, object: &str, words: &str) -> Result<()> {
    wait_for(&format!("`kubectl get {object}` to print {words}"), || {
        let printed = deployment.kubectl(&["get", object, "--no-headers"])?;
        Ok((!printed.split_whitespace().eq(words.split(' '))).then_some(printed))
    })
}
