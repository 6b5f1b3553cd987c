//! A real Prometheus scrapes brokers and operator as the chart says. Every query that we ship has an answer, and a
//! dead letter raises its alert.

use std::fs;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};
use mainstay_proto::tls::CertificateFiles;
use serde_json::{Value, json};

use super::{Scenario, Scope, THREE_REPLICAS};
use crate::deployment::{Deployment, text};
use crate::log::log;
use crate::pauses::sends_without_stall;
use crate::prometheus::{Prometheus, items, read_objects};
use crate::traffic::{Traffic, TrafficOptions};
use crate::wait::wait_for;
use crate::world::{SYSTEM, World};

pub(super) const SCENARIO: Scenario = Scenario {
    name: "monitoring",
    description: "a real Prometheus answers every panel and every rule of the chart, and an alert fires",
    scope: Scope::Namespace,
    run,
};

/// Settings of the pods that a company would ask for.
const POD_SETTINGS: &str = "  pod:
    labels: {team: payments}
    env: [{name: MAINSTAY_LOG_FORMAT, value: json}]
    volumes: [{name: scratch, emptyDir: {}}]
    volumeMounts: [{name: scratch, mountPath: /scratch}]
  scheduling: {antiAffinity: Required}
";

fn run(world: &World) -> Result<()> {
    let deployment = Deployment::start(world, SCENARIO.name, &format!("{THREE_REPLICAS}{POD_SETTINGS}"))?;
    let chart = render_chart(world)?;
    let prometheus = Prometheus::start(world, deployment.namespace(), &chart)?;
    let options = TrafficOptions { rate: Some(20), ..TrafficOptions::default() };
    deployment.create_topic(&options.topic, 4)?;
    let traffic = Traffic::start(&deployment, &options)?;
    deployment.ensure_rejected(&["message", "send", "orders", "late", "--delay", "1m"], "does not accept")?;

    raise_dead_letter_alert(&deployment, &prometheus)?;
    for (name, query) in shipped_queries(&deployment, &chart)? {
        let series = prometheus.wait_answer(&query)?;
        log(format_args!("{name}: {} series, such as {}", series.len(), series[0]));
    }
    let histories = traffic.finish_clean(100, &[])?;
    // The leader that has proposed a message counts it, so a message that outlives its leader is not counted.
    let counted = sends_without_stall(&histories[0]);
    let total = r#"sum(mainstay_messages_in_total{topic="orders"})"#;
    prometheus.wait_answer(&format!("{total} >= {counted}"))?;
    // The client library repeats a send that has timed out, so the topic may have more messages than the history.
    let stored = stored_messages(&deployment, &options.topic)?;
    let surplus = prometheus.query(&format!("{total} > {stored}"))?;
    ensure!(surplus.is_empty(), "{stored} messages are stored, but the brokers count {surplus:?}");
    check_json_logs(&deployment)?;
    prometheus.wait_answer(r#"mainstay_group_follower_lag_batches{follower=~"orders-0-[0-2]"}"#)?;
    check_verdicts(&deployment, &prometheus)?;
    deployment.remove()
}

fn stored_messages(deployment: &Deployment<'_>, topic: &str) -> Result<u64> {
    let topic: Value = deployment.mainstay(&["topic", "describe", topic, "--output", "json"])?.parse()?;
    Ok(items(&topic["rows"]).filter_map(|queue| queue["max_offset"].as_u64()).sum())
}

fn render_chart(world: &World) -> Result<Vec<Value>> {
    let path = |file: &str| world.repository().join(file).to_string_lossy().into_owned();
    let rendered = world.cluster().helm(&[
        "template",
        "mainstay",
        &path("charts/mainstay"),
        &format!("--namespace={SYSTEM}"),
        &format!("--values={}", path("examples/monitoring/values.yaml")),
        "--set=monitoring.rules.rocketmqNames=true",
        "--show-only=templates/monitoring.yaml",
    ])?;
    let file = world.results().join("monitoring.yaml");
    fs::write(&file, rendered)?;
    read_objects(world, &file)
}

fn raise_dead_letter_alert(deployment: &Deployment<'_>, prometheus: &Prometheus<'_>) -> Result<()> {
    deployment.create_topic("poison", 1)?;
    deployment.mainstay(&["group", "create", "picky", "--max-attempts", "1"])?;
    let send_and_receive = |invisible: &str| {
        deployment.mainstay(&["message", "send", "poison", "indigestible"])?;
        deployment.mainstay(&["message", "receive", "poison", "--group=picky", "--no-ack", invisible])
    };
    // The alert needs an increase, so Prometheus must see the counter at 0. This message creates the counter, and does
    // not become a dead letter while the scenario runs.
    send_and_receive("--invisible=3600")?;
    prometheus
        .wait_answer(r#"count(mainstay_consumer_dead_letters_total{consumer_group="picky"} == 0) == 3"#)?;
    let alert = r#"ALERTS{alertname="MainstayDeadLetters", alertstate="firing", broker_cluster="orders"}"#;
    wait_for("the alert to fire", || {
        send_and_receive("--invisible=10")?;
        let firing = prometheus.query(alert)?;
        firing.iter().for_each(log);
        Ok(firing.is_empty().then(|| "it does not".into()))
    })
}

/// Each verdict of the operator makes its alert pending. The rule tests show that they fire some minutes later.
fn check_verdicts(deployment: &Deployment<'_>, prometheus: &Prometheus<'_>) -> Result<()> {
    let namespace = deployment.namespace();
    let alert = |name: &str, label: &str| {
        prometheus.wait_answer(&format!(r#"ALERTS{{alertname="{name}", namespace="{namespace}", {label}}}"#))
    };
    let of_kind =
        |kind: &str| format!(r#"mainstay_operator_resource_ready{{namespace="{namespace}", kind="{kind}"}}"#);
    let (clusters, topics) = (of_kind("BrokerCluster"), of_kind("Topic"));
    prometheus.wait_answer(&format!("count({clusters}) == 1"))?;
    prometheus.wait_answer(&format!("{clusters} == 1 and on (pod) mainstay_operator_active == 1"))?;

    // The brokers have the topic `poison` with the type Normal.
    for (name, cluster) in [("poison", "orders"), ("homeless", "missing")] {
        let topic = json!({
            "apiVersion": "mainstay.dev/v1alpha1", "kind": "Topic",
            "metadata": { "name": name, "namespace": namespace }, "spec": { "cluster": cluster, "type": "Fifo" },
        });
        deployment.world().cluster().apply(&topic.to_string())?;
    }
    alert("MainstayResourceRefused", r#"name="poison""#)?;
    alert("MainstayNotReady", r#"name="homeless""#)?;
    deployment.delete(&["topics.mainstay.dev", "--all"])?;
    prometheus.wait_answer(&format!("absent({topics})"))?;

    // No broker is restarted while one is fenced.
    let annotate = |annotation: &str| deployment.kubectl(&["annotate", "brokercluster/orders", annotation]);
    annotate("mainstay.dev/fenced-instances=orders-0-2")?;
    annotate("mainstay.dev/restart-at=now")?;
    // The certificate is backdated by a day, so little of its lifetime is left.
    let chain = CertificateFiles::issue("orders", SystemTime::now(), Duration::from_secs(3600))?.chain;
    deployment.kubectl(&[
        "create",
        "secret",
        "generic",
        "expiring",
        &format!("--from-literal=tls.crt={chain}"),
    ])?;
    let patch = r#"--patch={"spec": {"tls": {"secretName": "expiring"}}}"#;
    alert("MainstayRolloutStuck", r#"broker_group="0""#)?;
    // The Secret has no key, so no broker gets it.
    deployment.kubectl(&["patch", "brokercluster/orders", "--type=merge", patch])?;
    alert("MainstayCertificateExpiring", r#"port="client""#).map(drop)
}

/// The queries of the dashboard and of the example for KEDA, the recorded metrics, and the metrics that alerts read.
fn shipped_queries(deployment: &Deployment<'_>, chart: &[Value]) -> Result<Vec<(String, String)>> {
    let (world, namespace) = (deployment.world(), deployment.namespace());
    let of_kind = |kind| chart.iter().find(|object| object["kind"] == kind).context(kind);
    let dashboard: Value = text(&of_kind("ConfigMap")?["data"]["mainstay.json"]).parse()?;
    let mut queries = Vec::new();
    for panel in items(&dashboard["panels"]) {
        for target in items(&panel["targets"]) {
            let query = text(&target["expr"]).replace("$namespace", namespace).replace("$cluster", "orders");
            queries.push((
                format!("panel '{}'", text(&panel["title"])),
                query.replace("$__rate_interval", "1m"),
            ));
        }
    }
    let rules = items(&of_kind("PrometheusRule")?["spec"]["groups"]);
    for rule in rules.flat_map(|group| items(&group["rules"])) {
        queries.extend(rule["record"].as_str().map(|name| ("recorded".to_owned(), name.to_owned())));
        let (alert, expression) = (text(&rule["alert"]), text(&rule["expr"]));
        let words = expression.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        let read = words.filter(|word| !alert.is_empty() && word.starts_with("mainstay_"));
        queries.extend(read.map(|metric| (format!("read by {alert}"), format!("count({metric})"))));
    }
    let keda = read_objects(world, &world.repository().join("examples/monitoring/keda.yaml"))?;
    let query =
        text(&keda.first().context("the example is empty")?["spec"]["triggers"][0]["metadata"]["query"]);
    queries.push(("KEDA".to_owned(), query.replace("default", namespace)));
    Ok(queries)
}

/// Label and environment of `spec.pod` have reached the brokers.
fn check_json_logs(deployment: &Deployment<'_>) -> Result<()> {
    let logs = deployment.kubectl(&["logs", "--selector=team=payments", "--tail=-1"])?;
    let is_json = |line: &str| line.parse::<Value>().is_ok_and(|line| line["level"].is_string());
    ensure!(!logs.is_empty() && logs.lines().all(is_json), "the brokers do not log JSON:\n{logs}");
    Ok(())
}
