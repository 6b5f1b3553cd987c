//! Lists the connected consumers of both protocols, and the classic producers.

use std::collections::BTreeMap;

use futures::future::join_all;
use mainstay_messaging::classic::{ClassicGroup, Expression, MessageModel};
use mainstay_messaging::{GroupName, StartPosition, TopicName};
use mainstay_proto::control::Audience;
use mainstay_record::GroupId;
use mainstay_remoting::response;
use mainstay_service::Receiver;
use serde_json::{Value, json};

use crate::callbacks::{ALL_PRODUCERS, call_all, client_call};
use crate::dispatch::VERSION_5;
use crate::exchange::{Failure, Handled, Request, ok_json, reject};
use crate::{ClassicApi, relay};

/// On the broker that holds the connection. Tools ask one broker group, but a gRPC consumer may be polling any other.
pub(crate) async fn consumers_in_cluster(api: &ClassicApi, request: &Request) -> Handled {
    let asking = api.service.topology.groups().map(|group| relay::relay(api, group, request));
    let answers = join_all(asking).await.into_iter().map(|answer| answer.unwrap_or_else(Failure::response));
    let (found, others): (Vec<_>, Vec<_>) =
        answers.partition(|answer| answer.frame.code == response::SUCCESS);
    let mut lists =
        found.iter().filter_map(|answer| serde_json::from_slice::<Value>(&answer.frame.body).ok());
    let Some(mut merged) = lists.next().filter(Value::is_object) else {
        // The group is offline only if every broker group says so.
        let answer =
            others.into_iter().min_by_key(|answer| answer.frame.code == response::CONSUMER_NOT_ONLINE);
        return answer.ok_or_else(|| reject(response::SYSTEM_ERROR, "no broker group has answered"));
    };
    let (mut connections, mut subscriptions) = (BTreeMap::new(), serde_json::Map::new());
    for list in lists.chain([merged.clone()]) {
        let listed = list["connectionSet"].as_array().into_iter().flatten();
        connections.extend(listed.map(|one| (one["clientId"].to_string(), one.clone())));
        subscriptions.extend(list["subscriptionTable"].as_object().cloned().unwrap_or_default());
    }
    merged["connectionSet"] = connections.into_values().collect();
    merged["subscriptionTable"] = subscriptions.into();
    relay::large_json(api, request, merged.to_string()).await
}

/// On a leader: its gRPC consumers. The metadata group, which has the list that counts, also names classic members.
pub(super) async fn consumers(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.required("consumerGroup")?;
    let group = api.service.members.of(&name).await?;
    let list = match group.members.is_empty() {
        true => grpc_consumers(api, &name),
        false => (api.service.config.group == GroupId::METADATA).then(|| classic_members(&group)),
    };
    let offline = || reject(response::CONSUMER_NOT_ONLINE, format!("the consumer group[{name}] not online"));
    relay::large_json(api, request, list.ok_or_else(offline)?.to_string()).await
}

fn classic_members(group: &ClassicGroup) -> Value {
    let members = group.members.values();
    let connections: Value = parsed(members.clone().map(|member| &member.description)).collect();
    let subscriptions: Value = members
        .clone()
        .flat_map(|member| &member.subscriptions)
        .map(|(topic, selector)| subscription(topic, &selector.expression, selector.version))
        .collect();
    let is_clustering = members.take(1).all(|first| first.model == MessageModel::Clustering);
    json!({
        "connectionSet": connections,
        "consumeFromWhere": connections[0]["consumeFromWhere"],
        "consumeType": connections[0]["consumeType"],
        "messageModel": if is_clustering { "CLUSTERING" } else { "BROADCASTING" },
        "subscriptionTable": subscriptions,
    })
}

fn grpc_consumers(api: &ClassicApi, group: &GroupName) -> Option<Value> {
    let receivers = Some(api.service.members.receivers(group)).filter(|receivers| !receivers.is_empty())?;
    let start = match api.service.catalog.metadata().group(group.as_str())?.start {
        StartPosition::Earliest => "CONSUME_FROM_FIRST_OFFSET",
        StartPosition::Latest => "CONSUME_FROM_LAST_OFFSET",
    };
    let subscriptions = receivers.iter().map(|receiver| subscription(&receiver.topic, &receiver.filter, 0));
    Some(json!({
        "connectionSet": receivers.iter().map(grpc_connection).collect::<Value>(),
        "consumeFromWhere": start,
        // Only for this type do tools look up whether a message was consumed.
        "consumeType": "CONSUME_PASSIVELY",
        "messageModel": "CLUSTERING",
        "subscriptionTable": subscriptions.collect::<Value>(),
    }))
}

fn grpc_connection(receiver: &Receiver) -> Value {
    let language = match receiver.language.to_ascii_uppercase().as_str() {
        "GOLANG" => "GO".to_owned(),
        "DOT_NET" => "DOTNET".to_owned(),
        same @ ("JAVA" | "CPP" | "DOTNET" | "GO" | "NODE_JS" | "PHP" | "PYTHON" | "RUBY" | "RUST") => {
            same.to_owned()
        }
        _ => "OTHER".to_owned(),
    };
    json!({
        "clientAddr": receiver.address.map(|address| address.to_string()).unwrap_or_default(),
        "clientId": receiver.client,
        "language": language,
        // The version that has brought this protocol. Those of the gRPC libraries have no number here.
        "version": VERSION_5,
    })
}

fn subscription<'a>(topic: &'a TopicName, expression: &Expression, version: u64) -> (&'a str, Value) {
    let (kind, tags) = match expression {
        Expression::Tags(text) => {
            ("TAG", text.split("||").map(str::trim).filter(|tag| !["", "*"].contains(tag)).collect())
        }
        Expression::Sql(_) => ("SQL92", Vec::new()),
    };
    let data = json!({
        "expressionType": kind,
        "subString": expression.text(),
        "subVersion": version,
        "tagsSet": tags,
        "topic": topic.as_str(),
    });
    (topic.as_str(), data)
}

pub(super) async fn producers(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.text("producerGroup")?;
    let producers = call_all(api, client_call(Audience::Producer, name, None)).await;
    if producers.is_empty() {
        return Err(reject(response::SYSTEM_ERROR, format!("the producer group[{name}] not exist")));
    }
    Ok(ok_json(json!({ "connectionSet": parsed(producers.iter()).collect::<Value>() })))
}

pub(super) async fn all_producers(api: &ClassicApi, request: &Request) -> Handled {
    let producers = call_all(api, client_call(Audience::Producer, ALL_PRODUCERS, None)).await;
    let mut groups = BTreeMap::<String, Vec<Value>>::new();
    for producer in parsed(producers.iter()) {
        let Some(group) = producer["producerGroup"].as_str() else { continue };
        groups.entry(group.to_owned()).or_default().push(json!({
            "clientId": producer["clientId"],
            "language": producer["language"],
            "lastUpdateTimestamp": 0,
            "remoteIP": producer["clientAddr"],
            "version": producer["version"],
        }));
    }
    relay::large_json(api, request, json!({ "data": groups }).to_string()).await
}

fn parsed<'a>(descriptions: impl Iterator<Item = &'a String>) -> impl Iterator<Item = Value> {
    descriptions.filter_map(|text| text.parse().ok())
}
