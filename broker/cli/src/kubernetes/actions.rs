//! The actions of `kubectl mainstay`. Each sets an annotation of the `BrokerCluster`, and the operator does the rest.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde_json::{Value, json};

use super::{Cluster, items, name};
use crate::output::{Format, print_done, print_stderr};

const PAUSED: &str = "mainstay.dev/paused";
const HIBERNATED: &str = "mainstay.dev/hibernated";
const FENCED_INSTANCES: &str = "mainstay.dev/fenced-instances";
const PROMOTE: &str = "mainstay.dev/promote";
const RESTART_AT: &str = "mainstay.dev/restart-at";

/// Long enough for the operator to ask the leader twice.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(300);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

impl Cluster<'_> {
    /// Sets an annotation, or removes it without a value.
    fn annotate(&self, key: &str, value: Option<&str>) -> anyhow::Result<()> {
        self.patch("merge", &json!({ "metadata": { "annotations": { (key): value } } }))
    }

    fn patch(&self, kind: &str, patch: &Value) -> anyhow::Result<()> {
        let (kind, patch) = (format!("--type={kind}"), format!("--patch={patch}"));
        self.kubectl
            .run(&["patch", "brokerclusters.mainstay.dev", name(&self.object), &kind, &patch])
            .map(drop)
    }

    /// The end of a sentence about something that waits while the cluster is paused.
    fn after_pause(&self) -> &'static str {
        if self.object["metadata"]["annotations"][PAUSED] == "true" { " after `pause off`" } else { "" }
    }

    /// The `BrokerGroup` that lists this pod.
    fn group_of(&self, pod: &str) -> anyhow::Result<Value> {
        let lists = |group: &Value| items(&group["status"]["members"]).any(|member| member["pod"] == pod);
        let found = self.groups()?.into_iter().find(lists);
        found.with_context(|| format!("{pod} is no broker of {}", name(&self.object)))
    }
}

pub(super) async fn promote(cluster: &Cluster<'_>, pod: &str, format: Format) -> anyhow::Result<()> {
    let group = cluster.group_of(pod)?;
    let status = &group["status"];
    ensure!(status["writable"] == true, "{} has no working leader that could hand over", name(&group));
    if status["leader"] != pod {
        let follows =
            items(&status["members"]).any(|member| member["pod"] == pod && member["role"] == "Follower");
        ensure!(follows, "{pod} is not a running follower: `status` says what it is");
        cluster.annotate(PROMOTE, Some(&format!("{pod}@{}", status["epoch"])))?;
        let next = next_leader(cluster, pod, &status["epoch"]).await;
        // Remove the annotation even after a failure, so that it causes no transfer later.
        cluster.annotate(PROMOTE, None)?;
        let next = next?;
        ensure!(next == pod, "{next} has become the leader instead of {pod}");
    }
    print_done(format, &format!("{pod} leads {}", name(&group)), &json!({ "leader": pod }))
}

async fn next_leader(cluster: &Cluster<'_>, pod: &str, epoch: &Value) -> anyhow::Result<String> {
    let deadline = Instant::now() + TRANSFER_TIMEOUT;
    loop {
        let group = cluster.group_of(pod)?;
        if let Some(leader) =
            group["status"]["leader"].as_str().filter(|_| group["status"]["epoch"] != *epoch)
        {
            return Ok(leader.to_owned());
        }
        ensure!(
            Instant::now() < deadline,
            "the leader has not handed over: {pod} must be a follower that has caught up, and the operator must run"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub(super) fn restart(cluster: &Cluster<'_>, format: Format) -> anyhow::Result<()> {
    cluster.annotate(RESTART_AT, Some(&jiff::Timestamp::now().to_string()))?;
    let name = name(&cluster.object);
    let sentence = format!("the brokers of {name} restart one by one{}", cluster.after_pause());
    print_done(format, &sentence, &json!({ "restarting": name }))
}

pub(super) fn fence(cluster: &Cluster<'_>, pod: &str, switch: Switch, format: Format) -> anyhow::Result<()> {
    let before = cluster.object["metadata"]["annotations"][FENCED_INSTANCES].as_str();
    let names = before.into_iter().flat_map(|pods| pods.split(',')).map(str::trim);
    let mut fenced: BTreeSet<&str> = names.filter(|name| !name.is_empty()).collect();
    let sentence = if switch == Switch::On {
        let group = cluster.group_of(pod)?;
        let is_ready = |one: &Value| one["type"] == "FailoverReady" && one["status"] == "True";
        if !items(&group["status"]["conditions"]).any(is_ready) {
            print_stderr(&format!(
                "warning: {} is not FailoverReady, and may stop taking messages",
                name(&group)
            ));
        }
        fenced.insert(pod);
        format!("the broker in {pod} stops; `status` says Fenced when it has")
    } else {
        ensure!(fenced.remove(pod), "{pod} is not fenced");
        format!("the broker in {pod} starts again")
    };
    let after = fenced.iter().copied().collect::<Vec<_>>().join(",");
    match before {
        None => cluster.annotate(FENCED_INSTANCES, Some(&after))?,
        Some(before) => {
            // The patch's `test` operation protects a fence that another user has just set.
            let path = format!("/metadata/annotations/{}", FENCED_INSTANCES.replace('/', "~1"));
            let change = match after.as_str() {
                "" => json!({ "op": "remove", "path": path }),
                _ => json!({ "op": "replace", "path": path, "value": after }),
            };
            cluster.patch("json", &json!([{ "op": "test", "path": path, "value": before }, change]))?;
        }
    }
    print_done(format, &sentence, &json!({ "fenced": fenced }))
}

pub(super) fn hibernate(cluster: &Cluster<'_>, switch: Switch, format: Format) -> anyhow::Result<()> {
    let (name, is_on) = (name(&cluster.object), switch == Switch::On);
    cluster.annotate(HIBERNATED, is_on.then_some("true"))?;
    let change = if is_on {
        "stop; their volumes stay".to_owned()
    } else {
        format!("start again{}", cluster.after_pause())
    };
    print_done(format, &format!("the brokers of {name} {change}"), &json!({ "hibernated": is_on }))
}

pub(super) fn pause(cluster: &Cluster<'_>, switch: Switch, format: Format) -> anyhow::Result<()> {
    let (name, is_on) = (name(&cluster.object), switch == Switch::On);
    cluster.annotate(PAUSED, is_on.then_some("true"))?;
    let change = if is_on {
        "still replaces lost leaders, but does not apply the spec of"
    } else {
        "applies the spec of"
    };
    print_done(format, &format!("from now on, the operator {change} {name}"), &json!({ "paused": is_on }))
}
