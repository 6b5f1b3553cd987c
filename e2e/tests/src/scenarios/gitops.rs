//! Helm judges every kind by kstatus, as Flux does, and the health check for Argo CD agrees with it.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::{ONE_REPLICA, Scenario, Scope, manifest};
use crate::deployment::{condition, text};
use crate::wait::{timeout_option, wait_for};
use crate::world::World;

pub(super) const SCENARIO: Scenario = Scenario {
    name: "gitops",
    description: "helm --wait and Argo CD's health check tell a start, a rollout and a failure from health",
    scope: Scope::Namespace,
    run,
};

const CLUSTER: &str = "brokercluster/orders";
const OBJECTS: [&str; 5] = [CLUSTER, "brokergroup/orders-0", "topic/app", "consumergroup/app", "user/app"];
/// For releases that never become healthy.
const SHORT_TIMEOUT: &str = "--timeout=8s";

fn run(world: &World) -> Result<()> {
    mainstay_clusters::ensure_lua()?;
    let scene = Scene { world, namespace: SCENARIO.namespace() };
    world.cluster().kubectl(&["create", "namespace", &scene.namespace])?;
    let restricted = "pod-security.kubernetes.io/enforce=restricted";
    world.cluster().kubectl(&["label", "namespace", &scene.namespace, restricted])?;
    scene.add_health_checks()?;

    let no_image = manifest(&format!("{ONE_REPLICA}  image: no-such-image:1\n  imagePullPolicy: Never\n"));
    scene.ensure_fails("broken", &no_image.replace("name: orders", "name: broken"))?;
    scene.wait_health("brokercluster/broken", "Progressing BrokersNotReady")?;

    scene.release("app", &application(""), &timeout_option())?;
    for object in OBJECTS {
        let found = scene.get(object)?;
        ensure!(found["status"]["observedGeneration"] == 1, "helm has not waited for {found}");
        scene.wait_health(object, "Healthy")?;
    }

    let pod_uid = || scene.get("pod/orders-0-0").map(|pod| text(&pod["metadata"]["uid"]));
    let (before, annotated) = (pod_uid()?, "  pod: {annotations: {version: two}}\n");
    scene.release("app", &application(annotated), &timeout_option())?;
    ensure!(pod_uid()? != before, "helm has not waited for the rollout: {}", scene.get(CLUSTER)?["status"]);

    // Only the brokers know that a retry delay is at most 12 h.
    let group = "kind: ConsumerGroup\nmetadata: {name: app}\nspec: {cluster: orders";
    scene.ensure_fails(
        "app",
        &application(annotated).replace(group, &format!("{group}, retryDelays: [13h]")),
    )?;
    scene.wait_health("consumergroup/app", "Degraded RefusedByBroker")?;

    // An event about the rollout would have been written by now.
    let (status, events) = (scene.get("brokergroup/orders-0")?["status"].take(), scene.get("events")?);
    ensure!(status["lastFailover"].is_null(), "the restart of the only replica is no failover: {status}");
    let failover = events["items"].as_array().into_iter().flatten().find(|one| one["reason"] == "FailedOver");
    ensure!(failover.is_none(), "the restart of the only replica is no failover: {failover:?}");

    scene.ensure_fails("app", &application("  config: {topics.auto_creation: true}\n"))?;
    scene.wait_health(CLUSTER, "Degraded InvalidSpec")?;
    let cluster = scene.get(CLUSTER)?;
    ensure!(condition(&cluster, "Reconciling").is_null(), "kstatus would go on waiting: {cluster}");

    world.cluster().kubectl(&["delete", "namespace", &scene.namespace, "--wait=false"]).map(drop)
}

/// A cluster with these further lines in its spec, and one object of each declared kind.
fn application(spec: &str) -> String {
    let mut all = manifest(&format!("{ONE_REPLICA}  auth: {{enabled: true}}\n{spec}"));
    for (kind, more) in [("Topic", ""), ("ConsumerGroup", ""), ("User", ", grants: ['publish:topic:app']")] {
        all += &format!(
            "---\napiVersion: mainstay.dev/v1alpha1\nkind: {kind}\nmetadata: {{name: app}}\n\
             spec: {{cluster: orders{more}}}\n"
        );
    }
    all
}

struct Scene<'w> {
    world: &'w World,
    namespace: String,
}

impl Scene<'_> {
    fn get(&self, what: &str) -> Result<Value> {
        self.world.api().get(&self.namespace, what)?.with_context(|| format!("{what} does not exist"))
    }

    /// Installs or upgrades a chart with these manifests, and waits for it.
    fn release(&self, name: &str, manifests: &str, timeout: &str) -> Result<String> {
        let chart = self.world.results().join(&self.namespace);
        fs::create_dir_all(chart.join("templates"))?;
        fs::write(chart.join("Chart.yaml"), "apiVersion: v2\nname: app\nversion: 0.1.0\n")?;
        fs::write(chart.join("templates/all.yaml"), manifests)?;
        let (chart, cluster) = (chart.to_string_lossy(), self.world.cluster());
        cluster.helm(&[
            "upgrade",
            "--install",
            name,
            &chart,
            "--namespace",
            &self.namespace,
            "--wait",
            timeout,
        ])
    }

    fn ensure_fails(&self, name: &str, manifests: &str) -> Result<()> {
        let outcome = self.release(name, manifests, SHORT_TIMEOUT).map_err(|error| format!("{error:#}"));
        let has_waited = |error: &String| error.contains("not ready") || error.contains("deadline exceeded");
        ensure!(outcome.as_ref().is_err_and(has_waited), "helm says {outcome:?} of\n{manifests}");
        Ok(())
    }

    /// Runs the command of the documentation on a stand-in for the settings of Argo CD.
    fn add_health_checks(&self) -> Result<()> {
        let kubectl = |arguments: &[&str]| {
            self.world.cluster().kubectl(&[&["--namespace", &*self.namespace][..], arguments].concat())
        };
        kubectl(&["create", "configmap", "argocd-cm", "--from-literal=url=theirs"])?;
        let folder = format!("--kustomize={}", self.world.repository().join("examples/argocd").display());
        kubectl(&["apply", "--server-side", "--field-manager=mainstay", &folder])?;
        let settings = self.get("configmap/argocd-cm")?;
        ensure!(settings["data"]["url"] == "theirs", "other settings are lost: {settings}");
        Ok(())
    }

    /// Waits until the health and its message begin with `wanted`.
    fn wait_health(&self, what: &str, wanted: &str) -> Result<()> {
        let settings = self.get("configmap/argocd-cm")?;
        wait_for(&format!("{what} to be {wanted} for Argo CD"), || {
            let object = self.get(what)?;
            let key = format!("resource.customizations.health.mainstay.dev_{}", text(&object["kind"]));
            let check = settings["data"][&key].as_str().with_context(|| format!("{key} is missing"))?;
            // Argo CD gives a check no library for strings.
            let program = format!(
                "obj = {}\nstring = nil\nlocal health = (function()\n{check}\nend)()\n\
                 print(health.status .. ' ' .. health.message)",
                lua(&object)
            );
            let health = mainstay_clusters::output(Command::new("lua5.1").args(["-e", &program]))?;
            Ok((!health.starts_with(wanted)).then_some(health))
        })
    }
}

/// The value as an expression of Lua.
fn lua(value: &Value) -> String {
    let table = |entries: Vec<String>| format!("{{{}}}", entries.join(", "));
    match value {
        Value::Null => "nil".to_owned(),
        Value::Array(items) => table(items.iter().map(lua).collect()),
        Value::Object(fields) => {
            table(fields.iter().map(|(key, field)| format!("[{key:?}] = {}", lua(field))).collect())
        }
        Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}
