//! Consumer groups: create, list, describe, delete, reset.

use futures::TryFutureExt;
use mainstay_messaging::DeleteGroup;
use mainstay_proto::control::{
    CreateConsumerGroupRequest, CreateConsumerGroupResponse, DeleteConsumerGroupRequest,
    DeleteConsumerGroupResponse, DescribeConsumerGroupRequest, DescribeConsumerGroupResponse,
    ListConsumerGroupsRequest, ListConsumerGroupsResponse, ResetConsumerGroupRequest,
    ResetConsumerGroupResponse,
};
use mainstay_record::GroupId;
use mainstay_service::{RetryRule, wire};
use tonic::{Request, Response, Status};

use crate::leaders::{AdminCall, deadline, forward, status_of};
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
    let reset = wire::reset_group(&call.message).map_err(status_of)?;
    let local = || async {
        if let Some(offsets) = call.service.resets.reset_topic(reset.clone(), deadline()).await? {
            admin.clients.announce_reset(&reset.group, &reset.topic, offsets).await;
        }
        Ok(ResetConsumerGroupResponse {})
    };
    for group in call.groups() {
        call.run(group, RetryRule::Never, local, forward!(reset_consumer_group)).await.map_err(|status| {
            if call.is_forwarded() || group == GroupId::METADATA {
                return status;
            }
            Status::new(
                status.code(),
                format!("reset in the broker groups before {group}; then: {}", status.message()),
            )
        })?;
    }
    Ok(Response::new(ResetConsumerGroupResponse {}))
}
