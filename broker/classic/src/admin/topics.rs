//! Lists, shows and deletes topics. `topic_changes` creates and changes them.

use mainstay_messaging::{Resource, Topic, TopicKind, TopicName, UserAction};
use mainstay_record::GroupId;
use mainstay_remoting::{request, response};
use mainstay_service::{Reason, broker_name};
use serde_json::{Map, Value, json};

use super::changes::impossible;
use crate::exchange::{Handled, Request, Response, ok, ok_json, reject};
use crate::{ClassicApi, access, names, refused, route};

pub(super) const MESSAGE_TYPE: &str = "message.type";
/// The retention time in hours.
pub(super) const RESERVE_TIME: &str = "reserve.time";
pub(super) const HOUR_MS: u64 = 3_600_000;
/// The part of the name server's key-value store that has the queues of ordered topics.
const ORDER_NAMESPACE: &str = "ORDER_TOPIC_CONFIG";

pub(super) fn topic_list(api: &ClassicApi, is_listed: fn(&TopicName) -> bool) -> Response {
    let metadata = api.service.catalog.metadata();
    // Tools find consumer groups by their retry topics, so those are listed before their first use.
    let retries: Vec<_> =
        metadata.groups.iter().map(|group| TopicName::retry_topic_of(&group.name)).collect();
    let all = metadata.topics.iter().map(|topic| &topic.name).chain(&retries);
    let names: std::collections::BTreeSet<_> =
        all.filter(|name| is_listed(name)).map(TopicName::as_str).collect();
    ok_json(json!({ "topicList": names }))
}

pub(super) async fn one_config(api: &ClassicApi, request: &Request) -> Handled {
    Ok(ok_json(config(api, &names::permitted_topic(api, request, request.fields.text("topic")?).await?)))
}

pub(super) fn all_configs(api: &ClassicApi) -> Response {
    let metadata = api.service.catalog.metadata();
    let table: Value =
        metadata.topics.iter().map(|topic| (topic.name.as_str(), config(api, topic))).collect();
    ok_json(json!({ "dataVersion": { "counter": metadata.version.0 }, "topicConfigTable": table }))
}

fn config(api: &ClassicApi, topic: &Topic) -> Value {
    let mut attributes = Map::new();
    // The dashboard lists a topic without a type, but none of the type MIXED.
    if topic.kind != TopicKind::Mixed {
        attributes.insert(MESSAGE_TYPE.to_owned(), topic.kind.as_str().into());
    }
    if let Some(hours) = reserve_hours(topic) {
        attributes.insert(RESERVE_TIME.to_owned(), hours.to_string().into());
    }
    let config = &api.service.config;
    json!({
        "attributes": attributes,
        "order": topic.kind == TopicKind::Fifo,
        "perm": route::perm(topic.settings.permission),
        "readQueueNums": topic.readable_queues_in(config.group, config.initial_groups()),
        "topicFilterType": "SINGLE_TAG",
        "topicName": topic.name.as_str(),
        "topicSysFlag": 0,
        "writeQueueNums": api.service.topology.own_queues(topic),
    })
}

/// Rounded up, so that a copy of the topic deletes nothing earlier.
pub(super) fn reserve_hours(topic: &Topic) -> Option<u64> {
    topic.settings.retention.max_age_ms.map(|ms| ms.div_ceil(HOUR_MS))
}

/// Reads or confirms the queues of an ordered topic. RocketMQ stores them so that routes keep the queues of a broker
/// that is down. Mainstay's routes always do, so it stores nothing.
pub(crate) async fn order_config(api: &ClassicApi, request: &Request) -> Handled {
    if request.fields.get("namespace") != Some(ORDER_NAMESPACE) {
        return Err(refused::unsupported(request.code));
    }
    let name = request.fields.text("key")?;
    access::require(api, request, UserAction::Manage, Resource::Topic(name))?;
    let (topic, config) = (names::permitted_topic(api, request, name).await?, &api.service.config);
    let share = |group| topic.queues_in(group, config.initial_groups());
    let entries = api.service.topology.groups().filter(|group| share(*group) > 0);
    let entries: Vec<_> =
        entries.map(|group| format!("{}:{}", broker_name(config, group), share(group))).collect();
    let in_force = entries.join(";");
    if request.code == request::GET_KV_CONFIG {
        return Ok(ok().with("value", in_force).into());
    }
    let is_share = |count: u32| api.service.topology.groups().any(|group| share(group) == count);
    let is_in_force =
        |entry: &str| entry.rsplit_once(':').and_then(|(_, count)| count.parse().ok()).is_some_and(is_share);
    if request.fields.text("value")?.split(';').all(is_in_force) {
        return Ok(ok().into());
    }
    let why = format!("the queues of topic '{name}' are {in_force}, and only updateTopic changes them");
    Err(reject(response::ILLEGAL_OPERATION, why))
}

pub(super) async fn delete(api: &ClassicApi, request: &Request) -> Handled {
    let name: TopicName = request.fields.required("topic")?;
    let is_for_broker = request.code == request::DELETE_TOPIC_IN_BROKER;
    // A dead-letter queue stays as long as its consumer group. Tools ask each broker group to empty its part.
    if name.dead_letter_group().is_some() {
        if is_for_broker
            && api.service.catalog.metadata().topic(name.as_str()).is_some()
            && let Err(error) = api.service.resets.purge(name, request.deadline()).await
            && error.reason != Reason::TopicNotFound
        {
            return Err(error.into());
        }
        return Ok(ok().into());
    }
    // A topic exists in all broker groups or in none. Tools that mean all of them tell the name server next.
    if is_for_broker && api.service.cluster.addresses().groups.len() > 1 {
        return Ok(ok().into());
    }
    if let Some(group) = name.retry_group() {
        return match api.service.catalog.existing_group(group.as_str(), request.deadline()).await {
            Ok(_) if api.service.config.group == GroupId::METADATA => {
                Err(impossible(format!("topic '{name}' is deleted with its consumer group")))
            }
            // Other broker groups learn of a deletion a moment later.
            _ => Ok(ok().into()),
        };
    }
    api.service.definitions.delete_topic_from_any_broker(name, request.deadline()).await?;
    Ok(ok().into())
}
