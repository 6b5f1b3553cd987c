//! `kubectl mainstay report`: the files for a bug report.
//!
//! Invariant: no Secret is read, and the values of environment variables and of foreign annotations are left out.

use std::fs;
use std::path::Path;

use anyhow::Context;
use serde_json::{Value, json};

use super::{Cluster, name};
use crate::output::{Format, print_done};

const KINDS: &str = "brokergroups.mainstay.dev,statefulsets,pods,services,configmaps,persistentvolumeclaims,pdb,networkpolicies";
const TAIL: &str = "--tail=5000";

pub(super) fn save(cluster: &Cluster<'_>, folder: &Path, format: Format) -> anyhow::Result<()> {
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
    write("versions.txt", kubectl.run(&["version"]))?;
    let operators =
        kubectl.get(&["pods", "--all-namespaces", "--selector=app.kubernetes.io/name=mainstay-operator"]);
    for pod in operators.iter().flatten() {
        let namespace = format!("--namespace={}", pod["metadata"]["namespace"].as_str().unwrap_or_default());
        write(&format!("{}.log", name(pod)), kubectl.run(&["logs", name(pod), TAIL, &namespace]))?;
    }
    let sentence =
        format!("saved in {}; it has names of topics, users and nodes, but no Secrets", folder.display());
    print_done(format, &sentence, &json!({ "folder": folder }))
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
