//! `kubectl mainstay report`: the files for a bug report.
//!
//! Invariant: no Secret is read, and the values of environment variables and of foreign annotations are left out.
//! Nothing is saved about other namespaces, which the same operator may serve.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};

use super::{ClusterResource, items, name, text};
use crate::output::{Format, print_done};

const KINDS: &str = "brokergroups.mainstay.dev,statefulsets,pods,services,configmaps,persistentvolumeclaims,pdb,networkpolicies";
const TAIL: &str = "--tail=5000";
/// Longer than `TAIL`, because most lines of the operator's log may be about other namespaces.
const OPERATOR_TAIL: &str = "--tail=50000";

pub(super) fn save(cluster: &ClusterResource<'_>, folder: &Path, format: Format) -> anyhow::Result<()> {
    fs::create_dir(folder).with_context(|| format!("cannot create {}", folder.display()))?;
    let kubectl = cluster.kubectl;
    // A part that the user may not read must not prevent the others.
    let write = |file: &str, content: anyhow::Result<String>| {
        fs::write(folder.join(file), content.unwrap_or_else(|error| format!("{error:#}\n")))
            .with_context(|| format!("cannot write {file}"))
    };
    let objects = kubectl.get(&[KINDS, &cluster.selector()]);
    let pods = objects.iter().flatten().filter(|object| object["kind"] == "Pod").map(name);
    for pod in pods {
        let logs = |option| kubectl.run(&["logs", pod, "--container=broker", TAIL, option]);
        write(&format!("{pod}.log"), logs("--previous=false"))?;
        if let Ok(previous) = logs("--previous") {
            write(&format!("{pod}.previous.log"), Ok(previous))?;
        }
    }
    write("cluster.json", redacted(cluster.object.clone()))?;
    write("objects.json", objects.and_then(|objects| redacted(objects.into())))?;
    write("events.txt", kubectl.run(&["events"]))?;
    let namespace = text(&cluster.object["metadata"]["namespace"]);
    let operators = operators(cluster, &namespace);
    write("versions.txt", Ok(versions(cluster, &operators)))?;
    for pod in operators.iter().flatten() {
        let own = format!("--namespace={}", text(&pod["metadata"]["namespace"]));
        let log = kubectl.run(&["logs", name(pod), "--container=operator", OPERATOR_TAIL, &own]);
        write(&format!("{}.log", name(pod)), log.map(|log| lines_about(&namespace, &log)))?;
    }
    let sentence =
        format!("saved in {}; it has names of topics, users and nodes, but no Secrets", folder.display());
    print_done(format, &sentence, &json!({ "folder": folder }))
}

/// The pods of the operators that watch this namespace.
fn operators(cluster: &ClusterResource<'_>, namespace: &str) -> anyhow::Result<Vec<Value>> {
    let selector = "--selector=app.kubernetes.io/name=mainstay-operator";
    let mut pods = cluster.kubectl.get(&["pods", "--all-namespaces", selector])?;
    pods.retain(|pod| {
        let watched = named(&operator(pod)["env"], "MAINSTAY_WATCH_NAMESPACES")["value"].as_str();
        watched.is_none_or(|watched| watched.is_empty() || watched.split(',').any(|one| one == namespace))
    });
    Ok(pods)
}

fn operator(pod: &Value) -> &Value {
    named(&pod["spec"]["containers"], "operator")
}

/// The item with this name, or null.
fn named<'a>(list: &'a Value, name: &str) -> &'a Value {
    static MISSING: Value = Value::Null;
    items(list).find(|item| item["name"] == name).unwrap_or(&MISSING)
}

fn versions(cluster: &ClusterResource<'_>, operators: &anyhow::Result<Vec<Value>>) -> String {
    let mut lines = vec![format!("Mainstay plugin: {}", env!("CARGO_PKG_VERSION"))];
    match operators {
        Ok(pods) => lines.extend(pods.iter().map(|pod| {
            let version = text(&pod["metadata"]["labels"]["app.kubernetes.io/version"]);
            format!("Mainstay operator {}: {version}, image {}", name(pod), text(&operator(pod)["image"]))
        })),
        Err(error) => lines.push(format!("Mainstay operator: unknown: {error:#}")),
    }
    match cluster.groups() {
        Ok(groups) => {
            let members = groups.iter().flat_map(|group| items(&group["status"]["members"]));
            let line =
                |one: &Value| format!("Mainstay broker {}: {}", text(&one["pod"]), text(&one["version"]));
            lines.extend(members.map(line));
        }
        Err(error) => lines.push(format!("Mainstay brokers: unknown: {error:#}")),
    }
    lines.push(cluster.kubectl.run(&["version"]).unwrap_or_else(|error| format!("{error:#}\n")));
    lines.join("\n")
}

/// The lines of an operator's log, in text or JSON, that name this namespace or are about the operator's lease or a
/// watch of all namespaces. Other lines without a namespace are left out, because they may be about another one.
fn lines_about(namespace: &str, log: &str) -> String {
    let marks = [
        format!("namespace=\"{namespace}\""),
        format!("\"namespace\":\"{namespace}\""),
        "mainstay_operator::leader_election".to_owned(),
    ];
    let is_marked = |line: &str| marks.iter().any(|mark| line.contains(mark.as_str()));
    let is_failed_watch = |line: &str| line.contains("cannot watch") && !line.contains("namespace");
    log.split_inclusive('\n').filter(|line| is_marked(line) || is_failed_watch(line)).collect()
}

fn redacted(mut objects: Value) -> anyhow::Result<String> {
    redact(&mut objects);
    Ok(serde_json::to_string_pretty(&objects)?)
}

fn redact(value: &mut Value) {
    let hidden = || json!("(left out)");
    match value {
        Value::Array(items) => items.iter_mut().for_each(redact),
        Value::Object(fields) => {
            let variables = fields.get_mut("env").and_then(Value::as_array_mut).into_iter().flatten();
            variables.filter_map(|variable| variable.get_mut("value")).for_each(|value| *value = hidden());
            // One of the annotations holds a copy of the applied manifest.
            let annotations =
                fields.get_mut("annotations").and_then(Value::as_object_mut).into_iter().flatten();
            annotations
                .filter(|(key, _)| !key.starts_with("mainstay.dev/"))
                .for_each(|(_, value)| *value = hidden());
            fields.values_mut().for_each(redact);
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_of_the_operator_has_nothing_of_other_namespaces() {
        let own = r#"INFO cluster{namespace="shop" cluster="orders"}: applied
{"span":{"namespace":"shop"}}
WARN mainstay_operator::leader_election::elector: lease lost
WARN mainstay_operator::api_watch: cannot watch the objects kind=Topic error="forbidden"
"#;
        let foreign = r#"INFO cluster{namespace="shop-2" cluster="shop"}: applied
WARN mainstay_operator::group::pods: cannot watch pods namespace="bank" error="forbidden"
INFO deleted name="secret-plans"
"#;
        assert_eq!(lines_about("shop", &format!("{foreign}{own}{foreign}")), own);
    }
}
