//! Topics: create, list, describe, update, purge, delete.

use futures::TryFutureExt;
use mainstay_proto::control::{
    CreateTopicRequest, CreateTopicResponse, DeleteTopicRequest, DeleteTopicResponse, DescribeTopicRequest,
    DescribeTopicResponse, ListTopicsRequest, ListTopicsResponse, PurgeTopicRequest, PurgeTopicResponse,
    UpdateTopicRequest, UpdateTopicResponse,
};
use mainstay_record::GroupId;
use mainstay_service::{RetryRule, wire};
use tonic::{Request, Response, Status};

use crate::leaders::{AdminCall, deadline, forward, status_of};
use crate::{AdminService, Answer};

pub(crate) async fn create(
    admin: &AdminService,
    request: Request<CreateTopicRequest>,
) -> Answer<CreateTopicResponse> {
    let call = AdminCall::new(admin, request);
    let topic = call.message.topic.as_ref().ok_or_else(|| Status::invalid_argument("topic is not given"))?;
    let create = wire::create_topic(topic).map_err(status_of)?;
    let local = || {
        call.service
            .definitions
            .create_topic(create.clone(), deadline())
            .map_ok(|created| CreateTopicResponse { created })
    };
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(create_topic)).await
}

pub(crate) async fn update(
    admin: &AdminService,
    request: Request<UpdateTopicRequest>,
) -> Answer<UpdateTopicResponse> {
    let call = AdminCall::new(admin, request);
    let (update, updates) = (wire::topic_update(&call.message).map_err(status_of)?, &call.service.updates);
    if !call.is_forwarded() {
        return updates.topic(&update, deadline()).await.map(Response::new).map_err(status_of);
    }
    let local = || updates.topic_on_leader(&update, deadline());
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(update_topic)).await
}

pub(crate) async fn purge(
    admin: &AdminService,
    request: Request<PurgeTopicRequest>,
) -> Answer<PurgeTopicResponse> {
    let call = AdminCall::new(admin, request);
    let name = wire::topic_name(&call.message.name).map_err(status_of)?;
    let local = || {
        call.service.resets.purge(name.clone(), deadline()).map_ok(|messages| PurgeTopicResponse { messages })
    };
    let mut joined = PurgeTopicResponse::default();
    for group in call.groups() {
        let purged = call.run(group, RetryRule::Never, local, forward!(purge_topic)).await;
        joined.messages += purged.map_err(|status| call.partly("purged", group, status))?.get_ref().messages;
    }
    Ok(Response::new(joined))
}

pub(crate) async fn delete(
    admin: &AdminService,
    request: Request<DeleteTopicRequest>,
) -> Answer<DeleteTopicResponse> {
    let call = AdminCall::new(admin, request);
    let name = wire::topic_name(&call.message.name).map_err(status_of)?;
    let local = || {
        call.service.definitions.delete_topic(name.clone(), deadline()).map_ok(|()| DeleteTopicResponse {})
    };
    call.run(GroupId::METADATA, RetryRule::Never, local, forward!(delete_topic)).await
}

pub(crate) async fn list(
    admin: &AdminService,
    request: Request<ListTopicsRequest>,
) -> Answer<ListTopicsResponse> {
    let call = AdminCall::new(admin, request);
    let local = || async {
        Ok(ListTopicsResponse {
            topics: call.service.catalog.metadata().topics.iter().map(wire::topic_to_wire).collect(),
        })
    };
    call.run(GroupId::METADATA, RetryRule::ReadOnly, local, forward!(list_topics)).await
}

pub(crate) async fn describe(
    admin: &AdminService,
    request: Request<DescribeTopicRequest>,
) -> Answer<DescribeTopicResponse> {
    let call = AdminCall::new(admin, request);
    let name = wire::topic_name(&call.message.name).map_err(status_of)?;
    let mut joined = DescribeTopicResponse::default();
    for group in call.groups() {
        let local = || call.service.progress.describe_topic(name.clone());
        let part = call.run(group, RetryRule::ReadOnly, local, forward!(describe_topic)).await?.into_inner();
        joined.topic = joined.topic.or(part.topic);
        joined.queues.extend(part.queues);
    }
    Ok(Response::new(joined))
}
