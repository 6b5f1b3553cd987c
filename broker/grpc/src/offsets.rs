//! QueryOffset, GetOffset and UpdateOffset: queue offsets for readers that keep track of them.
//!
//! Each call concerns exactly the queue and the broker that it names.

use std::time::Instant;

use futures::TryFutureExt;
use mainstay_messaging::QueueOffset;
use mainstay_messaging::classic::TopicQueue;
use mainstay_proto::rocketmq::{
    Code, GetOffsetRequest, MessageQueue, QueryOffsetPolicy, QueryOffsetRequest, UpdateOffsetRequest,
};
use mainstay_record::GroupId;
use mainstay_service::{Position, RetryRule};

use crate::GrpcApi;
use crate::caller::Caller;
use crate::forward::{PeerClient, on_leader};
use crate::names::full_name;
use crate::rejection::{CallError, Checked, Rejection, check_remote};
use crate::route::named_group;
use crate::times::timestamp;

pub(crate) async fn query_offset(
    api: &GrpcApi,
    caller: &Caller,
    request: &QueryOffsetRequest,
) -> Result<i64, CallError> {
    caller.require_client_id()?;
    let (target, queue) = find_queue(api, request.message_queue.as_ref(), caller.deadline()).await?;
    let bad = |text: String| Err(Rejection::new(Code::BadRequest, text).into());
    let position = match (QueryOffsetPolicy::try_from(request.query_offset_policy), &request.timestamp) {
        (Ok(QueryOffsetPolicy::Beginning), _) => Position::Start,
        (Ok(QueryOffsetPolicy::End), _) => Position::End,
        (Ok(QueryOffsetPolicy::Timestamp), Some(since)) => Position::Since(timestamp(since)),
        (Ok(QueryOffsetPolicy::Timestamp), None) => return bad("timestamp is missing".to_owned()),
        (Err(unknown), _) => return bad(format!("query_offset_policy: {unknown}")),
    };
    let local = || api.service.offsets.position(queue.clone(), position).map_ok(wire_offset);
    let remote = |mut leader: PeerClient| async move {
        let response =
            leader.query_offset(caller.forwarded(request.clone(), caller.deadline())).await?.into_inner();
        Ok(check_remote(response.status).map(|()| response.offset))
    };
    on_leader(api, caller, target, RetryRule::ReadOnly, local, remote).await
}

pub(crate) async fn get_offset(
    api: &GrpcApi,
    caller: &Caller,
    request: &GetOffsetRequest,
) -> Result<i64, CallError> {
    let group = api.service.catalog.group_name(&full_name(request.group.as_ref()))?;
    caller.require_client_id()?;
    let (target, queue) = find_queue(api, request.message_queue.as_ref(), caller.deadline()).await?;
    let local = || api.service.offsets.stored(&group, &queue).map_ok(wire_offset);
    let remote = |mut leader: PeerClient| async move {
        let response =
            leader.get_offset(caller.forwarded(request.clone(), caller.deadline())).await?.into_inner();
        Ok(check_remote(response.status).map(|()| response.offset))
    };
    on_leader(api, caller, target, RetryRule::ReadOnly, local, remote).await
}

pub(crate) async fn update_offset(
    api: &GrpcApi,
    caller: &Caller,
    request: &UpdateOffsetRequest,
) -> Result<(), CallError> {
    let (catalog, deadline) = (&api.service.catalog, caller.deadline());
    let topic = request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref());
    let topic = catalog.topic(&full_name(topic), caller.user(), deadline).await?;
    let group =
        catalog.group(&full_name(request.group.as_ref()), &topic, caller.user(), deadline).await?.name;
    let (offset, reader) = (parse_offset(request.offset)?, caller.require_client_id()?);
    let (target, queue) = find_queue(api, request.message_queue.as_ref(), deadline).await?;
    let local = || api.service.offsets.store(&reader, &group, &queue, offset, deadline);
    let remote = |mut leader: PeerClient| async move {
        Ok(check_remote(
            leader.update_offset(caller.forwarded(request.clone(), deadline)).await?.into_inner().status,
        ))
    };
    on_leader(api, caller, target, RetryRule::Idempotent, local, remote).await
}

/// The queue that a call names, and its broker group. A missing topic is not created.
///
/// # Errors
/// `BAD_REQUEST` if the queue is missing or does not exist.
pub(crate) async fn find_queue(
    api: &GrpcApi,
    queue: Option<&MessageQueue>,
    deadline: Instant,
) -> Checked<(GroupId, TopicQueue)> {
    let queue = queue.ok_or_else(|| Rejection::new(Code::BadRequest, "message_queue is missing"))?;
    let topic = api.service.catalog.existing_topic(&full_name(queue.topic.as_ref()), deadline).await?;
    let broker = queue.broker.as_ref().map(|broker| broker.name.as_str()).unwrap_or_default();
    let target = match broker {
        "" => Some(api.service.config.group),
        name => named_group(api, name),
    };
    let target = target.ok_or_else(|| {
        Rejection::new(Code::BadRequest, format!("message_queue.broker: broker '{broker}' does not exist"))
    })?;
    let id = api.service.topology.queue(&topic, target, "message_queue.id", queue.id.into())?;
    Ok((target, TopicQueue { topic: topic.name, id }))
}

/// # Errors
/// `ILLEGAL_OFFSET` if it is negative.
pub(crate) fn parse_offset(offset: i64) -> Checked<QueueOffset> {
    u64::try_from(offset).map(QueueOffset).map_err(|_| {
        Rejection::new(Code::IllegalOffset, format!("offset is {offset}, it must not be negative"))
    })
}

pub(crate) fn wire_offset(offset: QueueOffset) -> i64 {
    i64::try_from(offset.0).unwrap_or(i64::MAX)
}
