//! Read-only calls: the status of all brokers, and messages and transactions without consuming them.

use std::time::Duration;

use mainstay_node::config::MemberConfig;
use mainstay_node::peers::clients;
use mainstay_proto::control::{
    BrokerStatus, ClusterStatusResponse, ListTransactionsRequest, ListTransactionsResponse,
    PeekMessagesRequest, PeekMessagesResponse, StatusRequest, TraceMessageRequest, TraceMessageResponse,
};
use mainstay_record::GroupId;
use mainstay_service::{RetryRule, Transactions, wire};
use tonic::{Request, Response, Status};

use crate::leaders::{AdminCall, forward, known_group, status_of};
use crate::{AdminService, Answer};

/// Timeout for the status of one broker.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Asks all brokers at once.
pub(crate) async fn cluster_status(admin: &AdminService) -> Answer<ClusterStatusResponse> {
    let addresses = admin.service.cluster.addresses();
    let requests = addresses
        .groups
        .iter()
        .flat_map(|group| group.members.iter().map(move |member| broker_status(admin, group.id, member)));
    let brokers = futures::future::join_all(requests).await;
    Ok(Response::new(ClusterStatusResponse { brokers }))
}

async fn broker_status(admin: &AdminService, group: GroupId, member: &MemberConfig) -> BrokerStatus {
    let mut broker = BrokerStatus {
        group: group.0,
        member: member.name.clone(),
        address: member.address.clone(),
        ..BrokerStatus::default()
    };
    let Some(channel) = admin.service.cluster.member(&member.name) else { return broker };
    let mut client = clients::control(channel);
    match tokio::time::timeout(STATUS_TIMEOUT, client.status(StatusRequest {})).await {
        Ok(Ok(status)) => broker.status = Some(status.into_inner()),
        Ok(Err(status)) => broker.error = status.message().to_owned(),
        Err(_) => broker.error = format!("no answer within {} s", STATUS_TIMEOUT.as_secs()),
    }
    broker
}

pub(crate) async fn peek(
    admin: &AdminService,
    request: Request<PeekMessagesRequest>,
) -> Answer<PeekMessagesResponse> {
    let call = AdminCall::new(admin, request);
    wire::topic_name(&call.message.topic).map_err(status_of)?;
    let group = known_group(call.service, call.message.group)?;
    call.run(group, RetryRule::ReadOnly, || call.service.lookup.peek(&call.message), forward!(peek_messages))
        .await
}

pub(crate) async fn trace(
    admin: &AdminService,
    request: Request<TraceMessageRequest>,
) -> Answer<TraceMessageResponse> {
    let call = AdminCall::new(admin, request);
    if call.message.message_id.is_empty() {
        return Err(Status::invalid_argument("message_id is empty"));
    }
    let mut joined = TraceMessageResponse::default();
    for group in call.groups() {
        let local = || call.service.lookup.trace(&call.message.message_id);
        joined.messages.extend(
            call.run(group, RetryRule::ReadOnly, local, forward!(trace_message)).await?.into_inner().messages,
        );
    }
    Ok(Response::new(joined))
}

/// The oldest transactions come first.
pub(crate) async fn list_transactions(
    admin: &AdminService,
    request: Request<ListTransactionsRequest>,
) -> Answer<ListTransactionsResponse> {
    let call = AdminCall::new(admin, request);
    let topic = wire::topic_name(&call.message.topic).map_err(status_of)?;
    let mut joined = ListTransactionsResponse::default();
    for group in call.groups() {
        let local = || call.service.transactions.list(topic.clone(), call.message.limit);
        let part =
            call.run(group, RetryRule::ReadOnly, local, forward!(list_transactions)).await?.into_inner();
        joined.transactions.extend(part.transactions);
        joined.total += part.total;
    }
    joined.transactions.sort_by_key(|pending| std::cmp::Reverse(pending.age_ms));
    joined.transactions.truncate(call.message.limit.min(Transactions::MAX_LISTED) as usize);
    Ok(Response::new(joined))
}
