//! Resolves the topics, consumer groups and queues that a request names, and checks its user's right to them.
//!
//! Invariant: a question creates nothing. Consumer groups, retry topics and the trace topic are created by the first
//! producer or consumer that uses them.

use mainstay_messaging::classic::{MAX_CLIENT_BYTES, TopicQueue};
use mainstay_messaging::{
    ConsumerGroup, DeliveryOrder, GroupName, QueueId, Resource, Topic, TopicKind, TopicName, UserAction,
};
use mainstay_remoting::WireError;
use mainstay_remoting::body::MessageQueue;
use mainstay_remoting::request::*;
use mainstay_service::{Error, Reason};

use crate::exchange::{Failure, Request};
use crate::{ClassicApi, access, dispatch};

/// RocketMQ's tools read messages under this name. It needs no consumer group, because they keep no offsets.
pub(crate) const TOOLS_GROUP: &str = "TOOLS_CONSUMER";

pub(crate) async fn topic(
    api: &ClassicApi,
    request: &Request,
    name: &str,
    action: UserAction,
) -> Result<Topic, Failure> {
    access::require(api, request, action, Resource::Topic(name))?;
    permitted_topic(api, request, name).await
}

/// As [`topic`], if the caller has checked the right.
pub(crate) async fn permitted_topic(
    api: &ClassicApi,
    request: &Request,
    name: &str,
) -> Result<Topic, Failure> {
    let known = api.service.catalog.metadata().topic(name).cloned();
    match known {
        Some(topic) => Ok(topic),
        None => Box::pin(missing_topic(api, request, name)).await,
    }
}

async fn missing_topic(api: &ClassicApi, request: &Request, name: &str) -> Result<Topic, Failure> {
    let (config, is_used) = (&api.service.config, uses_topic(request));
    match TopicName::new(name).ok().and_then(|name| name.retry_group()) {
        Some(owner) if is_used => drop(group(api, request, owner.as_str()).await?),
        Some(owner) => return unused_retry_topic(api, request, &owner).await,
        None => {}
    }
    let is_created_by_send = dispatch::is_send(request.code)
        && access::require(api, request, UserAction::Manage, Resource::Topic(name)).is_ok();
    let new = |name: &TopicName| {
        if is_used && (name.retry_group().is_some() || name.is_trace()) {
            return Some((TopicKind::Mixed, config.initial_groups()));
        }
        api.service.catalog.new_by_use(name, TopicKind::Mixed).filter(|_| is_created_by_send)
    };
    Ok(api.service.catalog.topic_for(request.user_name(), name, new, request.deadline()).await?)
}

/// Whether a producer or a consumer sends this request in order to work with a topic.
fn uses_topic(request: &Request) -> bool {
    match request.code {
        HEART_BEAT | CONSUMER_SEND_MSG_BACK | QUERY_CONSUMER_OFFSET | UPDATE_CONSUMER_OFFSET => true,
        code => dispatch::is_send(code) || (dispatch::may_be_held(code) && !is_from_tool(request)),
    }
}

fn is_from_tool(request: &Request) -> bool {
    request.fields.get("consumerGroup") == Some(TOOLS_GROUP)
}

/// The retry topic as it will be once it is used. Tools find a consumer group by this topic, also one of gRPC
/// consumers, which never use it. It has the queues of the group's dead-letter topic.
async fn unused_retry_topic(
    api: &ClassicApi,
    request: &Request,
    owner: &GroupName,
) -> Result<Topic, Failure> {
    let dead_letters = TopicName::dead_letter_queue_of(owner);
    let topic = api.service.catalog.existing_topic(dead_letters.as_str(), request.deadline()).await;
    let topic = topic.map_err(|error| match error.reason {
        Reason::TopicNotFound => Error::new(error.reason, format!("consumer group '{owner}' does not exist")),
        _ => error,
    })?;
    Ok(Topic { name: TopicName::retry_topic_of(owner), kind: TopicKind::Mixed, ..topic })
}

/// Whether `name` is the retry topic of a group that this user's consumer would create.
pub(crate) fn is_future_retry_topic(api: &ClassicApi, request: &Request, name: &str) -> bool {
    let owner = TopicName::new(name).ok().and_then(|name| name.retry_group());
    api.service.config.consumer_groups.auto_create
        && owner.is_some_and(|owner| group_name(api, request, owner.as_str()).is_ok())
}

/// The name of a consumer group, whether or not it exists.
pub(crate) fn group_name(api: &ClassicApi, request: &Request, name: &str) -> Result<GroupName, Failure> {
    access::require(api, request, UserAction::Subscribe, Resource::Group(name))?;
    Ok(api.service.catalog.group_name(name)?)
}

/// The group of a pull.
pub(crate) async fn pulling_group(api: &ClassicApi, request: &Request) -> Result<GroupName, Failure> {
    if is_from_tool(request) {
        group_name(api, request, TOOLS_GROUP)
    } else {
        consumer_group(api, request).await
    }
}

/// A missing group is created, if the configuration allows it.
pub(crate) async fn group(api: &ClassicApi, request: &Request, name: &str) -> Result<ConsumerGroup, Failure> {
    access::require(api, request, UserAction::Subscribe, Resource::Group(name))?;
    if let Some(group) = api.service.catalog.metadata().group(name) {
        return Ok(group.clone());
    }
    Ok(Box::pin(api.service.catalog.group_for(
        request.user_name(),
        name,
        DeliveryOrder::Concurrent,
        request.deadline(),
    ))
    .await?)
}

/// The group in the field `consumerGroup`.
pub(crate) async fn consumer_group(api: &ClassicApi, request: &Request) -> Result<GroupName, Failure> {
    Ok(group(api, request, request.fields.text("consumerGroup")?).await?.name)
}

/// The queue in the fields `topic` and `queueId`, for reading.
pub(crate) async fn queue(api: &ClassicApi, request: &Request) -> Result<TopicQueue, Failure> {
    let topic = topic(api, request, request.fields.text("topic")?, UserAction::Subscribe).await?;
    Ok(TopicQueue { id: queue_id(api, &topic, request.fields.required("queueId")?)?, topic: topic.name })
}

pub(crate) fn queue_id(api: &ClassicApi, topic: &Topic, id: u32) -> Result<QueueId, Failure> {
    Ok(api.service.topology.queue(topic, api.service.config.group, "queueId", id.into())?)
}

pub(crate) fn message_queue(api: &ClassicApi, queue: &TopicQueue) -> MessageQueue {
    MessageQueue {
        broker_name: api.service.topology.own_broker_name(),
        queue_id: queue.id.0.cast_signed(),
        topic: queue.topic.to_string(),
    }
}

pub(crate) fn client_id(id: &str) -> Result<String, WireError> {
    match id.len() {
        0 => Err(WireError::Missing("client id")),
        1..=MAX_CLIENT_BYTES => Ok(id.to_owned()),
        found => Err(WireError::TooLarge { field: "length of the client id", found, max: MAX_CLIENT_BYTES }),
    }
}
