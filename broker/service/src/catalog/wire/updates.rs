//! Converts the updates of topics and consumer groups. A field that a request leaves out stays as it is.

use mainstay_messaging::{UpdateGroup, UpdateTopic};
use mainstay_proto::control::{
    DeliveryOrder, StartPosition, TopicType, UpdateConsumerGroupRequest, UpdateTopicRequest,
};

use super::settings::{limit, permission, permission_to_wire, rates, rates_to_wire, unless_default};
use super::{
    group_name, kind, kind_to_wire, max_attempts, order, order_to_wire, queue_count, retry, retry_to_wire,
    start, start_to_wire, topic_name,
};
use crate::error::Result;

pub fn topic_update(request: &UpdateTopicRequest) -> Result<UpdateTopic> {
    Ok(UpdateTopic {
        name: topic_name(&request.name)?,
        kind: unless_default::<TopicType>(&request.r#type()).copied().map(kind).transpose()?,
        queues: request.queues.map(queue_count).transpose()?,
        permission: permission(request.permission()),
        max_age_ms: request.retention_ms.map(limit),
        max_bytes: request.retention_bytes.map(limit),
        quota: request.quota.as_ref().map(rates),
    })
}

pub(in crate::catalog) fn topic_update_request(update: &UpdateTopic) -> UpdateTopicRequest {
    UpdateTopicRequest {
        name: update.name.to_string(),
        r#type: update.kind.map(kind_to_wire).unwrap_or_default().into(),
        queues: update.queues.map(|queues| queues.get()),
        permission: update.permission.map(permission_to_wire).unwrap_or_default().into(),
        retention_ms: update.max_age_ms.map(Option::unwrap_or_default),
        retention_bytes: update.max_bytes.map(Option::unwrap_or_default),
        quota: update.quota.as_ref().map(rates_to_wire),
    }
}

pub fn group_update(request: &UpdateConsumerGroupRequest) -> Result<UpdateGroup> {
    Ok(UpdateGroup {
        name: group_name(&request.name)?,
        start: unless_default::<StartPosition>(&request.start())
            .map(|given| start(*given, "start"))
            .transpose()?,
        order: unless_default::<DeliveryOrder>(&request.order()).copied().map(order),
        max_attempts: request.max_attempts.map(max_attempts).transpose()?,
        retry: request.retry.as_ref().map(|given| retry(Some(given))).transpose()?,
        is_paused: request.paused,
        rejects_broadcasting: request.rejects_broadcasting,
        enforces_start: request.enforces_start,
    })
}

pub(in crate::catalog) fn group_update_request(update: &UpdateGroup) -> UpdateConsumerGroupRequest {
    UpdateConsumerGroupRequest {
        name: update.name.to_string(),
        start: update.start.map(start_to_wire).unwrap_or_default().into(),
        order: update.order.map(order_to_wire).unwrap_or_default().into(),
        max_attempts: update.max_attempts,
        retry: update.retry.as_ref().map(retry_to_wire),
        paused: update.is_paused,
        rejects_broadcasting: update.rejects_broadcasting,
        enforces_start: update.enforces_start,
    }
}
