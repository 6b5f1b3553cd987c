//! The front end for Mainstay's own APIs on the internal port: the admin API for the command line and other brokers,
//! and the control API for the operator.
//!
//! Any broker accepts any admin call. The leader of the metadata group changes metadata. A call about one broker group
//! is forwarded to its leader. Responses about topics and consumer groups combine those of all broker groups.

// The compiler needs this depth to prove that the future of a forwarded resend is `Send`.
#![recursion_limit = "256"]

mod backlog;
mod consumer_groups;
mod control;
mod dead_letters;
mod leaders;
mod members;
mod membership;
mod overview;
mod quarantine;
mod resend;
mod topics;
mod unused;
mod users;

use std::sync::Arc;

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, Publish, QueueOffset, TopicName};
use mainstay_node::host::GroupHandle;
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_proto::control::admin_server::{Admin, AdminServer};
use mainstay_proto::control::*;
use mainstay_service::{Service, admin_hops};
use tonic::{Request, Response, Status};

use self::leaders::status_of;

pub use self::control::ControlService;

type Answer<T> = Result<Response<T>, Status>;

/// What the admin API needs from the front ends for clients, which it does not know.
#[tonic::async_trait]
pub trait ClientFrontEnds: std::fmt::Debug + Send + Sync {
    /// Sends messages of one topic again, each in its producer's protocol. Returns RocketMQ's status for each, in
    /// order.
    async fn republish(&self, messages: Vec<Publish>) -> Vec<mainstay_proto::rocketmq::Status>;
    /// Tells the connected consumers of a group that this broker group has reset it to these offsets.
    async fn announce_reset(
        &self,
        group: &GroupName,
        topic: &TopicName,
        offsets: Vec<(TopicQueue, QueueOffset)>,
    );
    /// Responds at once to a poll that another broker has forwarded.
    fn end_poll(&self, id: u64);
    /// Passes transaction checks on to producers of this broker. Returns for each whether it was sent.
    fn ask_producers(&self, request: AskProducersRequest) -> Result<Vec<bool>, Status>;
}

/// Implements the admin API.
#[derive(Debug, Clone)]
pub struct AdminService {
    service: Arc<Service>,
    /// Only for changes of the membership, which are no commands.
    replica: GroupHandle,
    clients: Arc<dyn ClientFrontEnds>,
}

impl AdminService {
    pub const fn new(service: Arc<Service>, replica: GroupHandle, clients: Arc<dyn ClientFrontEnds>) -> Self {
        Self { service, replica, clients }
    }

    pub fn server(self) -> AdminServer<Self> {
        // Transaction checks contain half messages.
        AdminServer::new(self).max_decoding_message_size(MAX_CALL_BYTES)
    }

    /// Regularly deletes the automatically created consumer groups that nobody uses any more, and takes consumed
    /// retired queues out of the routes.
    pub async fn maintain_metadata(self) {
        tokio::join!(unused::run(&self), self.service.broker_groups.clone().retire_queues());
    }
}

#[tonic::async_trait]
impl Admin for AdminService {
    type RepublishQuarantineStream = quarantine::RepublishStream;
    type ResendDeadLettersStream = resend::ResendStream;

    async fn create_topic(&self, request: Request<CreateTopicRequest>) -> Answer<CreateTopicResponse> {
        topics::create(self, request).await
    }

    async fn list_topics(&self, request: Request<ListTopicsRequest>) -> Answer<ListTopicsResponse> {
        topics::list(self, request).await
    }

    async fn describe_topic(&self, request: Request<DescribeTopicRequest>) -> Answer<DescribeTopicResponse> {
        topics::describe(self, request).await
    }

    async fn delete_topic(&self, request: Request<DeleteTopicRequest>) -> Answer<DeleteTopicResponse> {
        topics::delete(self, request).await
    }

    async fn update_topic(&self, request: Request<UpdateTopicRequest>) -> Answer<UpdateTopicResponse> {
        topics::update(self, request).await
    }

    async fn purge_topic(&self, request: Request<PurgeTopicRequest>) -> Answer<PurgeTopicResponse> {
        topics::purge(self, request).await
    }

    async fn create_consumer_group(
        &self,
        request: Request<CreateConsumerGroupRequest>,
    ) -> Answer<CreateConsumerGroupResponse> {
        consumer_groups::create(self, request).await
    }

    async fn list_consumer_groups(
        &self,
        request: Request<ListConsumerGroupsRequest>,
    ) -> Answer<ListConsumerGroupsResponse> {
        consumer_groups::list(self, request).await
    }

    async fn describe_consumer_group(
        &self,
        request: Request<DescribeConsumerGroupRequest>,
    ) -> Answer<DescribeConsumerGroupResponse> {
        consumer_groups::describe(self, request).await
    }

    async fn delete_consumer_group(
        &self,
        request: Request<DeleteConsumerGroupRequest>,
    ) -> Answer<DeleteConsumerGroupResponse> {
        consumer_groups::delete(self, request).await
    }

    async fn reset_consumer_group(
        &self,
        request: Request<ResetConsumerGroupRequest>,
    ) -> Answer<ResetConsumerGroupResponse> {
        consumer_groups::reset(self, request).await
    }

    async fn update_consumer_group(
        &self,
        request: Request<UpdateConsumerGroupRequest>,
    ) -> Answer<UpdateConsumerGroupResponse> {
        consumer_groups::update(self, request).await
    }

    async fn skip_one_message(
        &self,
        request: Request<SkipOneMessageRequest>,
    ) -> Answer<SkipOneMessageResponse> {
        consumer_groups::skip(self, request).await
    }

    async fn create_user(&self, request: Request<CreateUserRequest>) -> Answer<CreateUserResponse> {
        users::create(self, request).await
    }

    async fn list_users(&self, request: Request<ListUsersRequest>) -> Answer<ListUsersResponse> {
        users::list(self, request).await
    }

    async fn describe_user(&self, request: Request<DescribeUserRequest>) -> Answer<DescribeUserResponse> {
        users::describe(self, request).await
    }

    async fn change_user(&self, request: Request<ChangeUserRequest>) -> Answer<ChangeUserResponse> {
        users::change(self, request).await
    }

    async fn delete_user(&self, request: Request<DeleteUserRequest>) -> Answer<DeleteUserResponse> {
        users::delete(self, request).await
    }

    async fn cluster_status(&self, _: Request<ClusterStatusRequest>) -> Answer<ClusterStatusResponse> {
        overview::cluster_status(self).await
    }

    async fn peek_messages(&self, request: Request<PeekMessagesRequest>) -> Answer<PeekMessagesResponse> {
        overview::peek(self, request).await
    }

    async fn trace_message(&self, request: Request<TraceMessageRequest>) -> Answer<TraceMessageResponse> {
        overview::trace(self, request).await
    }

    async fn list_dead_letters(
        &self,
        request: Request<ListDeadLettersRequest>,
    ) -> Answer<ListDeadLettersResponse> {
        dead_letters::list(self, request).await
    }

    async fn resend_dead_letters(
        &self,
        request: Request<ResendDeadLettersRequest>,
    ) -> Answer<Self::ResendDeadLettersStream> {
        resend::all(self, request).await
    }

    async fn resend_next_dead_letter(
        &self,
        request: Request<ResendNextDeadLetterRequest>,
    ) -> Answer<ResendNextDeadLetterResponse> {
        let next =
            resend::next(self, self.service.config.group, admin_hops(request.metadata()), request.get_ref())
                .await;
        next.map(Response::new)
    }

    async fn list_transactions(
        &self,
        request: Request<ListTransactionsRequest>,
    ) -> Answer<ListTransactionsResponse> {
        overview::list_transactions(self, request).await
    }

    async fn end_poll(&self, request: Request<EndPollRequest>) -> Answer<EndPollResponse> {
        self.clients.end_poll(request.get_ref().id);
        Ok(Response::new(EndPollResponse {}))
    }

    async fn ask_producers(&self, request: Request<AskProducersRequest>) -> Answer<AskProducersResponse> {
        Ok(Response::new(AskProducersResponse { asked: self.clients.ask_producers(request.into_inner())? }))
    }

    async fn show_quarantine(
        &self,
        request: Request<ShowQuarantineRequest>,
    ) -> Answer<ShowQuarantineResponse> {
        quarantine::show(self, request).await
    }

    async fn republish_quarantine(
        &self,
        request: Request<RepublishQuarantineRequest>,
    ) -> Answer<Self::RepublishQuarantineStream> {
        quarantine::republish(self, request).await
    }

    async fn change_members(&self, request: Request<ChangeMembersRequest>) -> Answer<OrderResponse> {
        members::change(self, request).await
    }

    async fn abandon_member_change(
        &self,
        request: Request<AbandonMemberChangeRequest>,
    ) -> Answer<OrderResponse> {
        members::abandon(self, request).await
    }

    async fn report_metadata(
        &self,
        request: Request<ReportMetadataRequest>,
    ) -> Answer<ReportMetadataResponse> {
        self.service
            .broker_groups
            .own_report(request.into_inner())
            .await
            .map(Response::new)
            .map_err(status_of)
    }

    async fn watch_metadata(&self, request: Request<WatchMetadataRequest>) -> Answer<WatchMetadataResponse> {
        self.service.catalog.watch(request.into_inner()).await.map(Response::new).map_err(status_of)
    }
}
