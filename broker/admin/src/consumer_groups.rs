//! Consumer groups: create, list, describe, update, delete, reset, and skipping a message.

use futures::TryFutureExt;
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{DeleteGroup, QueueId, QueueOffset, Skip};
use mainstay_proto::control::{
    CreateConsumerGroupRequest, CreateConsumerGroupResponse, DeleteConsumerGroupRequest,
    DeleteConsumerGroupResponse, DescribeConsumerGroupRequest, DescribeConsumerGroupResponse,
    ListConsumerGroupsRequest, ListConsumerGroupsResponse, QueuePlace, ResetConsumerGroupRequest,
    ResetConsumerGroupResponse, SkipOneMessageRequest, SkipOneMessageResponse, UpdateConsumerGroupRequest,
    UpdateConsumerGroupResponse,
};
use mainstay_record::GroupId;
use mainstay_service::{RetryRule, wire};
use tonic::{Request, Response, Status};

use crate::leaders::{AdminCall, deadline, forward, known_group, status_of};
use crate::{AdminService, Answer, dead_letters};

pub(crate) async fn create(
    admin: &AdminService,
    request: Request<CreateConsumerGroupRequest>,
) -> Answer<CreateConsumerGroupResponse> {
    let call = AdminCall::new(admin, request);
    let group = call.message.group.as_ref().ok_or_else(|| Status::invalid_argument("group is not given"))?;
    let (create, definitions) = (wire::create_group(group).map_err(status_of)?, &call.service.definitions);
    let local = || async {
        let created = match call.message.by_use {
            true => definitions.create_group_by_use(create.clone(), deadline()).await?,
            false => definitions.create_group(create.clone(), deadline()).await?,
        };
        Ok(CreateConsumerGroupResponse { created })
    };
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(create_consumer_group)).await
}

pub(crate) async fn update(
    admin: &AdminService,
    request: Request<UpdateConsumerGroupRequest>,
) -> Answer<UpdateConsumerGroupResponse> {
    let call = AdminCall::new(admin, request);
    let (update, updates) = (wire::group_update(&call.message).map_err(status_of)?, &call.service.updates);
    if !call.is_forwarded() {
        return updates.group(&update, deadline()).await.map(Response::new).map_err(status_of);
    }
    let local = || updates.group_on_leader(&update, deadline());
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(update_consumer_group)).await
}

pub(crate) async fn delete(
    admin: &AdminService,
    request: Request<DeleteConsumerGroupRequest>,
) -> Answer<DeleteConsumerGroupResponse> {
    let call = AdminCall::new(admin, request);
    let name = wire::group_name(&call.message.name).map_err(status_of)?;
    let delete = DeleteGroup { name, with_dead_letters: call.message.with_dead_letters };
    // The state machine checks the dead letters of the metadata group only.
    if !delete.with_dead_letters && !call.is_forwarded() {
        dead_letters::require_none(admin, &delete.name).await?;
    }
    let local = || {
        call.service
            .definitions
            .delete_group(delete.clone(), deadline())
            .map_ok(|()| DeleteConsumerGroupResponse {})
    };
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(delete_consumer_group)).await
}

pub(crate) async fn list(
    admin: &AdminService,
    request: Request<ListConsumerGroupsRequest>,
) -> Answer<ListConsumerGroupsResponse> {
    let call = AdminCall::new(admin, request);
    let local = || async {
        Ok(ListConsumerGroupsResponse {
            groups: call.service.catalog.metadata().groups.iter().map(wire::group_to_wire).collect(),
        })
    };
    call.run(GroupId::METADATA, RetryRule::ReadOnly, local, forward!(list_consumer_groups)).await
}

pub(crate) async fn describe(
    admin: &AdminService,
    request: Request<DescribeConsumerGroupRequest>,
) -> Answer<DescribeConsumerGroupResponse> {
    let call = AdminCall::new(admin, request);
    let name = wire::group_name(&call.message.name).map_err(status_of)?;
    let mut joined = DescribeConsumerGroupResponse { unused_ms: u64::MAX, ..Default::default() };
    for group in call.groups() {
        let local = || call.service.progress.describe_group(name.clone());
        let part = call
            .run(group, RetryRule::ReadOnly, local, forward!(describe_consumer_group))
            .await?
            .into_inner();
        joined.group = joined.group.or(part.group);
        joined.queues.extend(part.queues);
        joined.unused_ms = joined.unused_ms.min(part.unused_ms);
    }
    Ok(Response::new(joined))
}

/// Each broker group has its own consumer progress, so each one resets it.
pub(crate) async fn reset(
    admin: &AdminService,
    request: Request<ResetConsumerGroupRequest>,
) -> Answer<ResetConsumerGroupResponse> {
    let call = AdminCall::new(admin, request);
    if let Some(place) = call.message.to_offset {
        return reset_offset(admin, &call, place).await;
    }
    let reset = wire::reset_group(&call.message).map_err(status_of)?;
    let local = || async {
        if let Some(offsets) = call.service.resets.reset_topic(reset.clone(), deadline()).await? {
            admin.clients.announce_reset(&reset.group, &reset.topic, offsets).await;
        }
        Ok(ResetConsumerGroupResponse {})
    };
    for group in call.groups() {
        let done = call.run(group, RetryRule::Never, local, forward!(reset_consumer_group)).await;
        done.map_err(|status| call.partly("reset", group, status))?;
    }
    Ok(Response::new(ResetConsumerGroupResponse {}))
}

async fn reset_offset(
    admin: &AdminService,
    call: &AdminCall<'_, ResetConsumerGroupRequest>,
    place: QueuePlace,
) -> Answer<ResetConsumerGroupResponse> {
    // An older leader would ignore the offset. Without the other fields, it rejects the request.
    if call.message.to != 0 || call.message.to_time_ms.is_some() {
        return Err(Status::invalid_argument("to_offset excludes to and to_time_ms"));
    }
    let (group, queue) =
        (wire::group_name(&call.message.group).map_err(status_of)?, queue(&call.message.topic, place)?);
    let local = || async {
        let resetting =
            call.service.resets.reset_offset(&group, &queue, QueueOffset(place.offset), deadline());
        if let Some(offsets) = resetting.await? {
            admin.clients.announce_reset(&group, &queue.topic, offsets).await;
        }
        Ok(ResetConsumerGroupResponse {})
    };
    call.run(known_group(call.service, place.group)?, RetryRule::Never, local, forward!(reset_consumer_group))
        .await
}

pub(crate) async fn skip(
    admin: &AdminService,
    request: Request<SkipOneMessageRequest>,
) -> Answer<SkipOneMessageResponse> {
    let call = AdminCall::new(admin, request);
    let place = call.message.place.ok_or_else(|| Status::invalid_argument("place is not given"))?;
    let skip = Skip {
        group: wire::group_name(&call.message.group).map_err(status_of)?,
        queue: queue(&call.message.topic, place)?,
        offset: QueueOffset(place.offset),
    };
    let local = || async {
        if let Some(offsets) = call.service.resets.skip(&skip, deadline()).await? {
            admin.clients.announce_reset(&skip.group, &skip.queue.topic, offsets).await;
        }
        Ok(SkipOneMessageResponse {})
    };
    call.run(known_group(call.service, place.group)?, RetryRule::Never, local, forward!(skip_one_message))
        .await
}

fn queue(topic: &str, place: QueuePlace) -> Result<TopicQueue, Status> {
    Ok(TopicQueue { topic: wire::topic_name(topic).map_err(status_of)?, id: QueueId(place.queue) })
}
