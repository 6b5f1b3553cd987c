//! Creates, shows and deletes topics and consumer groups.
//!
//! Tools repeat each change for every broker group, so repeating one succeeds. Settings that cannot take effect are
//! rejected.

use mainstay_messaging::{
    ConsumerGroup, CreateGroup, DeliveryOrder, GroupName, QueueCount, Resource, RetryPolicy, StartPosition,
    Topic, TopicKind, TopicName, UserAction,
};
use mainstay_record::GroupId;
use mainstay_remoting::{WireError, body, request, response};
use serde_json::{Value, json};

use crate::exchange::{Failure, Handled, Request, Response, ok, ok_json, reject};
use crate::route::READ_WRITE;
use crate::{ClassicApi, access, names};

const KINDS: [TopicKind; 6] = [
    TopicKind::Normal,
    TopicKind::Fifo,
    TopicKind::Delay,
    TopicKind::Transaction,
    TopicKind::Priority,
    TopicKind::Mixed,
];

pub(crate) async fn create_topic(api: &ClassicApi, request: &Request) -> Handled {
    let (fields, name) = (&request.fields, request.fields.text("topic")?);
    access::require(api, request, UserAction::Manage, Resource::Topic(name))?;
    let per_group: u32 = fields.required("writeQueueNums")?;
    if fields.required::<u32>("readQueueNums")? != per_group
        || fields.required::<u8>("perm")? & READ_WRITE != READ_WRITE
    {
        return Err(impossible(
            "all queues are readable and writable: readQueueNums must equal writeQueueNums, and perm be 6",
        ));
    }
    let queues = QueueCount::new(per_group.saturating_mul(api.service.config.initial_groups()))
        .map_err(|error| reject(response::INVALID_PARAMETER, error))?;
    let kind = requested_kind(fields.get("attributes").unwrap_or_default())?;
    let new =
        |name: &TopicName| (!name.is_derived()).then_some((kind.unwrap_or(TopicKind::Mixed), queues.get()));
    let topic = api.service.catalog.topic_or(name, new, request.deadline()).await?;
    let (own, own_kind) = (api.service.topology.own_queues(&topic), topic.kind.as_str());
    if (topic.queues != queues && own != per_group) || kind.is_some_and(|kind| kind != topic.kind) {
        return Err(impossible(format!(
            "topic '{name}' has type {own_kind} and {own} queues on this broker, which cannot change"
        )));
    }
    Ok(ok().into())
}

pub(super) async fn delete_topic(api: &ClassicApi, request: &Request) -> Handled {
    let name: TopicName = request.fields.required("topic")?;
    // A topic exists in all broker groups or in none. Tools that mean all of them tell the name server next.
    if request.code == request::DELETE_TOPIC_IN_BROKER && api.service.cluster.addresses().groups.len() > 1 {
        return Ok(ok().into());
    }
    if let Some(group) = name.retry_group().or_else(|| name.dead_letter_group()) {
        return match api.service.catalog.group_or(group.as_str(), None, request.deadline()).await {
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

pub(super) async fn one_topic_config(api: &ClassicApi, request: &Request) -> Handled {
    Ok(ok_json(topic_config(
        api,
        &names::permitted_topic(api, request, request.fields.text("topic")?).await?,
    )))
}

pub(super) fn all_topic_configs(api: &ClassicApi) -> Response {
    let metadata = api.service.catalog.metadata();
    let table: Value =
        metadata.topics.iter().map(|topic| (topic.name.as_str(), topic_config(api, topic))).collect();
    ok_json(json!({ "dataVersion": { "counter": metadata.version.0 }, "topicConfigTable": table }))
}

fn topic_config(api: &ClassicApi, topic: &Topic) -> Value {
    json!({
        "attributes": { "message.type": topic.kind.as_str() },
        "order": topic.kind == TopicKind::Fifo,
        "perm": READ_WRITE,
        "readQueueNums": api.service.topology.own_queues(topic),
        "topicFilterType": "SINGLE_TAG",
        "topicName": topic.name.as_str(),
        "topicSysFlag": 0,
        "writeQueueNums": api.service.topology.own_queues(topic),
    })
}

pub(super) async fn create_group(api: &ClassicApi, request: &Request) -> Handled {
    let asked: body::GroupConfig = body::decode(&request.body)?;
    if asked.consume_enable == Some(false) {
        return Err(impossible("consumeEnable must be true: take the right to subscribe away instead"));
    }
    let name =
        GroupName::new(&asked.group_name).map_err(|error| reject(response::INVALID_PARAMETER, error))?;
    let order = if asked.consume_message_orderly { DeliveryOrder::Fifo } else { DeliveryOrder::Concurrent };
    let max_attempts = asked
        .retry_max_times
        .map_or(api.service.config.consumer_groups.max_attempts, |retries| retries.saturating_add(1));
    let create = CreateGroup {
        name,
        start: StartPosition::Earliest,
        order,
        max_attempts,
        retry: RetryPolicy::default(),
        owner: None,
        settings: Default::default(),
    };
    let group = api.service.catalog.ensure_group(create, request.deadline()).await?;
    if (group.order, group.max_attempts) != (order, max_attempts) {
        return Err(impossible(format!(
            "retryMaxTimes and consumeMessageOrderly of '{}' cannot change",
            group.name
        )));
    }
    Ok(ok().into())
}

/// `mqadmin` deletes the dead-letter queue right afterwards, so dead letters do not prevent this.
pub(super) async fn delete_group(api: &ClassicApi, request: &Request) -> Handled {
    api.service
        .definitions
        .delete_group_from_any_broker(request.fields.required("groupName")?, request.deadline())
        .await?;
    Ok(ok().into())
}

pub(super) async fn one_group_config(api: &ClassicApi, request: &Request) -> Handled {
    Ok(ok_json(group_config(
        &api.service.catalog.group_or(request.fields.text("group")?, None, request.deadline()).await?,
    )))
}

pub(super) fn all_group_configs(api: &ClassicApi) -> Response {
    let metadata = api.service.catalog.metadata();
    let table: Value =
        metadata.groups.iter().map(|group| (group.name.as_str(), group_config(group))).collect();
    let version = json!({ "counter": metadata.version.0 });
    ok_json(json!({ "dataVersion": version, "forbiddenTable": {}, "subscriptionGroupTable": table }))
}

fn group_config(group: &ConsumerGroup) -> Value {
    json!({
        "brokerId": 0,
        "consumeBroadcastEnable": true,
        "consumeEnable": true,
        "consumeFromMinEnable": true,
        "consumeMessageOrderly": group.order == DeliveryOrder::Fifo,
        "groupName": group.name.as_str(),
        "notifyConsumerIdsChangedEnable": true,
        "retryMaxTimes": group.max_attempts.saturating_sub(1).min(i32::MAX.unsigned_abs()),
        "retryQueueNums": 1,
    })
}

fn requested_kind(attributes: &str) -> Result<Option<TopicKind>, WireError> {
    let named = attributes
        .split(',')
        .find_map(|attribute| attribute.strip_prefix("+message.type="))
        .filter(|name| *name != "UNSPECIFIED");
    named
        .map(|name| {
            KINDS.into_iter().find(|kind| kind.as_str() == name).ok_or(WireError::Invalid("message.type"))
        })
        .transpose()
}

fn impossible(why: impl ToString) -> Failure {
    reject(response::ILLEGAL_OPERATION, why)
}
