//! The actions of `kubectl mainstay`. Each sets an annotation of the `BrokerCluster`, and the operator does the rest.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, ensure};
use clap::ValueEnum;
use serde_json::{Value, json};

use super::wait::{Goal, Wait};
use super::{ClusterResource, RESTART_AT, condition, items, name, text};
use crate::output::{Format, print_done, print_stderr};

const PAUSED: &str = "mainstay.dev/paused";
const HIBERNATED: &str = "mainstay.dev/hibernated";
const FENCED_INSTANCES: &str = "mainstay.dev/fenced-instances";
const PROMOTE: &str = "mainstay.dev/promote";

/// Long enough for the operator to ask the leader twice.
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Switch {
    On,
    Off,
}

impl ClusterResource<'_> {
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

    /// Waits for the goal if the user has asked for that. Returns whether it is known to be reached.
    async fn follow(&self, goal: Goal<'_>, wait: Wait) -> anyhow::Result<bool> {
        let Some(timeout) = wait.timeout() else { return Ok(false) };
        self.wait_for(goal, timeout).await.context("the request stays in force")?;
        Ok(true)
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

/// Always waits, because it has to remove its annotation.
pub(super) async fn promote(
    cluster: &ClusterResource<'_>,
    pod: &str,
    wait: Wait,
    format: Format,
) -> anyhow::Result<()> {
    let group = cluster.group_of(pod)?;
    let status = &group["status"];
    ensure!(status["writable"] == true, "{} has no working leader that could hand over", name(&group));
    if status["leader"] != pod {
        let follows =
            items(&status["members"]).any(|member| member["pod"] == pod && member["role"] == "Follower");
        ensure!(follows, "{pod} is not a running follower: `status` says what it is");
        cluster.annotate(PROMOTE, Some(&format!("{pod}@{}", status["epoch"])))?;
        let goal = Goal::HandedOver { pod, epoch: &status["epoch"] };
        let waited = cluster.wait_for(goal, wait.timeout().unwrap_or(TRANSFER_TIMEOUT)).await;
        // Remove the annotation even after a failure, so that it causes no transfer later.
        cluster.annotate(PROMOTE, None)?;
        waited?;
        let next = text(&cluster.group_of(pod)?["status"]["leader"]);
        ensure!(next == pod, "{next} has become the leader instead of {pod}");
    }
    print_done(format, &format!("{pod} leads {}", name(&group)), &json!({ "leader": pod }))
}

pub(super) async fn restart(cluster: &ClusterResource<'_>, wait: Wait, format: Format) -> anyhow::Result<()> {
    let at = jiff::Timestamp::now().to_string();
    cluster.annotate(RESTART_AT, Some(&at))?;
    let name = name(&cluster.object);
    let sentence = if cluster.follow(Goal::Restarted(&at), wait).await? {
        format!("the brokers of {name} have restarted")
    } else {
        format!("the brokers of {name} restart one by one{}", cluster.after_pause())
    };
    print_done(format, &sentence, &json!({ "restarting": name }))
}

pub(super) async fn fence(
    cluster: &ClusterResource<'_>,
    pod: &str,
    switch: Switch,
    wait: Wait,
    format: Format,
) -> anyhow::Result<()> {
    let before = cluster.object["metadata"]["annotations"][FENCED_INSTANCES].as_str();
    let names = before.into_iter().flat_map(|pods| pods.split(',')).map(str::trim);
    let mut fenced: BTreeSet<&str> = names.filter(|name| !name.is_empty()).collect();
    let (goal, begun, done) = if switch == Switch::On {
        let group = cluster.group_of(pod)?;
        if condition(&group, "FailoverReady")["status"] != "True" {
            print_stderr(&format!(
                "warning: {} is not FailoverReady, and may stop taking messages",
                name(&group)
            ));
        }
        fenced.insert(pod);
        (Goal::Fenced(pod), "stops; only --wait tells when it has", "has stopped")
    } else {
        ensure!(fenced.remove(pod), "{pod} is not fenced");
        (Goal::Unfenced(pod), "starts again", "is ready")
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
    let change = if cluster.follow(goal, wait).await? { done } else { begun };
    print_done(format, &format!("the broker in {pod} {change}"), &json!({ "fenced": fenced }))
}

pub(super) async fn hibernate(
    cluster: &ClusterResource<'_>,
    switch: Switch,
    wait: Wait,
    format: Format,
) -> anyhow::Result<()> {
    let (name, is_on) = (name(&cluster.object), switch == Switch::On);
    cluster.annotate(HIBERNATED, is_on.then_some("true"))?;
    let is_done = cluster.follow(if is_on { Goal::Hibernated } else { Goal::Running }, wait).await?;
    let change = match (switch, is_done) {
        (Switch::On, false) => "stop; their volumes stay".to_owned(),
        (Switch::On, true) => "have stopped; their volumes stay".to_owned(),
        (Switch::Off, false) => format!("start again{}", cluster.after_pause()),
        (Switch::Off, true) => "are ready".to_owned(),
    };
    print_done(format, &format!("the brokers of {name} {change}"), &json!({ "hibernated": is_on }))
}

pub(super) async fn pause(
    cluster: &ClusterResource<'_>,
    switch: Switch,
    wait: Wait,
    format: Format,
) -> anyhow::Result<()> {
    let (name, is_on) = (name(&cluster.object), switch == Switch::On);
    cluster.annotate(PAUSED, is_on.then_some("true"))?;
    cluster.follow(if is_on { Goal::Paused } else { Goal::Running }, wait).await?;
    let change = if is_on {
        "still replaces lost leaders, but does not apply the spec of"
    } else {
        "applies the spec of"
    };
    print_done(format, &format!("from now on, the operator {change} {name}"), &json!({ "paused": is_on }))
}
