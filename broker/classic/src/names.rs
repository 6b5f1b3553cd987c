//! Resolves the topics, consumer groups and queues that a request names, and checks its user's right to them.
//!
//! Consumer groups and retry topics are created when they are first named, the trace topic when it is first used.

use mainstay_messaging::classic::{MAX_CLIENT_BYTES, TopicQueue};
use mainstay_messaging::{
    ConsumerGroup, DeliveryOrder, GroupName, QueueId, Resource, Topic, TopicKind, TopicName, UserAction,
};
use mainstay_remoting::WireError;
use mainstay_remoting::body::MessageQueue;
use mainstay_remoting::request::GET_ROUTEINFO_BY_TOPIC;

use crate::exchange::{Failure, Request};
use crate::{ClassicApi, access};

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
    let config = &api.service.config;
    if let Some(owner) = TopicName::new(name).ok().and_then(|name| name.retry_group()) {
        group(api, request, owner.as_str()).await?;
    }
    let is_created_by_send = super::dispatch::is_send(request.code)
        && access::require(api, request, UserAction::Manage, Resource::Topic(name)).is_ok();
    let new = |name: &TopicName| {
        // Anybody may ask for a route, so that must not create the trace topic.
        if name.retry_group().is_some() || (name.is_trace() && request.code != GET_ROUTEINFO_BY_TOPIC) {
            return Some((TopicKind::Mixed, config.initial_groups()));
        }
        api.service.catalog.new_by_use(name, TopicKind::Mixed).filter(|_| is_created_by_send)
    };
    Ok(api.service.catalog.topic_or(name, new, request.deadline()).await?)
}

pub(crate) async fn group(api: &ClassicApi, request: &Request, name: &str) -> Result<ConsumerGroup, Failure> {
    access::require(api, request, UserAction::Subscribe, Resource::Group(name))?;
    if let Some(group) = api.service.catalog.metadata().group(name) {
        return Ok(group.clone());
    }
    Ok(Box::pin(api.service.catalog.group_or(name, Some(DeliveryOrder::Concurrent), request.deadline()))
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
