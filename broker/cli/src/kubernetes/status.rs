//! `kubectl mainstay status`. It reads only what the operator has written, so it also works while no broker answers.

use serde::Serialize;
use serde_json::{Value, json};

use super::{Cluster, items, name};
use crate::output::{Format, Row, print_done, print_line, print_rows};

#[derive(Serialize)]
struct ConditionRow<'a>(&'a Value);

impl Row for ConditionRow<'_> {
    const COLUMNS: &'static [&'static str] = &["condition", "status", "reason", "message"];

    fn cells(&self) -> Vec<String> {
        ["type", "status", "reason", "message"].map(|field| text(&self.0[field])).into()
    }
}

#[derive(Serialize)]
struct BrokerRow<'a>(&'a Value);

impl Row for BrokerRow<'_> {
    const COLUMNS: &'static [&'static str] = &["pod", "role", "ready", "epoch", "lag", "problem"];

    fn cells(&self) -> Vec<String> {
        Self::COLUMNS.iter().map(|field| text(&self.0[field])).collect()
    }
}

pub(super) fn print(cluster: &Cluster<'_>, format: Format) -> anyhow::Result<()> {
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
    print_done(format, &heading, &json!({ "cluster": status, "groups": statuses }))?;
    if format == Format::Json {
        return Ok(());
    }
    print_rows(format, &items(&status["conditions"]).map(ConditionRow).collect::<Vec<_>>())?;
    print_line("")?;
    let brokers = statuses.iter().flat_map(|group| items(&group["members"]));
    print_rows(format, &brokers.map(BrokerRow).collect::<Vec<_>>())?;
    for group in groups.iter().filter(|group| group["status"]["lastFailover"].is_object()) {
        let [at, to, why] = ["at", "to", "reason"].map(|field| text(&group["status"]["lastFailover"][field]));
        print_line(&format!("\nLast failover of {}: at {at} to {to} ({why})", name(group)))?;
    }
    Ok(())
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
