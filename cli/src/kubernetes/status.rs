//! `kubectl mainstay status`. It reads only objects of Kubernetes, so it also works while no broker answers.

use serde::Serialize;
use serde_json::{Value, json};

use super::{ClusterResource, items, name, text};
use crate::output::{Format, Row, print_done, print_line, print_rows, print_stderr};

/// Shown in place of a value that the user may not read.
const UNKNOWN: &str = "unknown";

#[derive(Serialize)]
struct ConditionRow<'a>(&'a Value);

impl Row for ConditionRow<'_> {
    const COLUMNS: &'static [&'static str] = &["condition", "status", "reason", "message"];

    fn cells(&self) -> Vec<String> {
        ["type", "status", "reason", "message"].map(|field| text(&self.0[field])).into()
    }
}

#[derive(Serialize)]
struct PodRow<'a> {
    #[serde(flatten)]
    member: &'a Value,
    node: Value,
    zone: Value,
}

impl Row for PodRow<'_> {
    const COLUMNS: &'static [&'static str] =
        &["pod", "role", "ready", "epoch", "lag", "node", "zone", "version", "disk", "problem"];

    fn cells(&self) -> Vec<String> {
        let cell = |column: &&str| match *column {
            "node" => text(&self.node),
            "zone" => text(&self.zone),
            "disk" => {
                let disk = &self.member["disk"];
                let used = disk["logBytes"].as_u64().zip(disk["percent"].as_u64());
                used.map_or("-".to_owned(), |(bytes, percent)| format!("{} MiB ({percent}%)", bytes >> 20))
            }
            field => text(&self.member[field]),
        };
        Self::COLUMNS.iter().map(cell).collect()
    }
}

pub(super) fn print(cluster: &ClusterResource<'_>, format: Format) -> anyhow::Result<()> {
    let (object, groups) = (&cluster.object, cluster.groups()?);
    let (spec, status) = (&object["spec"], &object["status"]);
    let mut heading = format!(
        "{}/{}: mode {}, flush {}, {} brokers ready\n",
        text(&object["metadata"]["namespace"]),
        name(object),
        text(&status["mode"]),
        text(&spec["flush"]["type"]),
        text(&status["brokers"]),
    );
    for group in items(&status["groups"]).filter(|group| group["externalAddress"].is_string()) {
        heading += &format!("{} from outside: {}\n", text(&group["name"]), text(&group["externalAddress"]));
    }
    if status["observedGeneration"] != object["metadata"]["generation"] {
        heading += "The operator has not seen the newest spec yet. If this stays, check that it runs.\n";
    }
    let statuses: Vec<&Value> = groups.iter().map(|group| &group["status"]).collect();
    let brokers = brokers(cluster, &groups);
    print_done(format, &heading, &json!({ "cluster": status, "groups": statuses, "brokers": brokers }))?;
    if format == Format::Json {
        return Ok(());
    }
    print_rows(format, &items(&status["conditions"]).map(ConditionRow).collect::<Vec<_>>())?;
    print_line("")?;
    print_rows(format, &brokers)?;
    for group in groups.iter().filter(|group| group["status"]["lastFailover"].is_object()) {
        let [at, to, why] = ["at", "to", "reason"].map(|field| text(&group["status"]["lastFailover"][field]));
        print_line(&format!("\nLast failover of {}: at {at} to {to} ({why})", name(group)))?;
    }
    Ok(())
}

/// The brokers of these groups, with their nodes and zones.
fn brokers<'a>(cluster: &ClusterResource<'_>, groups: &'a [Value]) -> Vec<PodRow<'a>> {
    let readable = |what: &str, found: anyhow::Result<Vec<Value>>| {
        found.inspect_err(|error| print_stderr(&format!("warning: {what} unknown: {error:#}"))).ok()
    };
    let pods = readable("nodes and zones are", cluster.pods());
    // Before Kubernetes 1.35, only the node has the label.
    let unlabeled = pods.iter().flatten().filter(|pod| zone(pod).is_null());
    let wanted: Vec<&str> = unlabeled.filter_map(|pod| pod["spec"]["nodeName"].as_str()).collect();
    let nodes = if wanted.is_empty() {
        Some(Vec::new())
    } else {
        let arguments: Vec<&str> = ["nodes"].into_iter().chain(wanted).collect();
        readable("zones are", cluster.kubectl.get(&arguments))
    };
    let row = |member: &'a Value| {
        let pod = find(pods.as_deref(), &member["pod"]);
        let node = pod.map_or(json!(UNKNOWN), |pod| pod["spec"]["nodeName"].clone());
        let zoned =
            pod.and_then(|pod| if zone(pod).is_null() { find(nodes.as_deref(), &node) } else { Some(pod) });
        PodRow { member, zone: zoned.map_or(json!(UNKNOWN), |object| zone(object).clone()), node }
    };
    groups.iter().flat_map(|group| items(&group["status"]["members"])).map(row).collect()
}

/// The object with this name, or null if there is none. `None` if the objects could not be read.
fn find<'a>(objects: Option<&'a [Value]>, name: &Value) -> Option<&'a Value> {
    static MISSING: Value = Value::Null;
    Some(objects?.iter().find(|object| object["metadata"]["name"] == *name).unwrap_or(&MISSING))
}

fn zone(object: &Value) -> &Value {
    &object["metadata"]["labels"]["topology.kubernetes.io/zone"]
}
