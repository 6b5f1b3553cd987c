//! The gRPC service of the client port: authorizes every call before it reaches [`ClientService`].
//!
//! Forwarded calls do not pass through here. The client-facing broker has already authorized them.

use std::sync::Arc;

use mainstay_proto::rocketmq::Status as WireStatus;
use mainstay_proto::rocketmq::messaging_service_server::MessagingService;
use mainstay_proto::rocketmq::*;
use tonic::{Request, Response, Status, Streaming};
use tracing::debug;

use super::{Authorized, Authorizer, RequiredRights, Session};
use crate::rocketmq::caller::{Caller, Origin};
use crate::rocketmq::service::ClientService;
use crate::rocketmq::{acknowledge, pull, receive, send};

/// The client API with authorization, unless the configuration has none.
#[derive(Debug, Clone)]
pub struct AuthorizingService {
    inner: ClientService,
    authorizer: Option<Arc<Authorizer>>,
}

type Answer<T> = Result<Response<T>, Status>;

impl AuthorizingService {
    pub(in crate::rocketmq) fn new(inner: ClientService, authorizer: Option<Arc<Authorizer>>) -> Self {
        Self { inner, authorizer }
    }

    /// Authorizes a call and stores its session in the request's extensions. Returns the status for a refused call.
    async fn refusal<T: RequiredRights>(&self, request: &mut Request<T>) -> Option<WireStatus> {
        match self.authorize(request).await {
            Ok(session) => {
                session.and_then(|session| request.extensions_mut().insert(session));
                None
            }
            Err(status) => Some(status),
        }
    }

    /// The session of an authorized call; `None` without authorization.
    ///
    /// # Errors
    /// The status for a refused call.
    async fn authorize<T: RequiredRights>(
        &self,
        request: &Request<T>,
    ) -> Result<Option<Session>, WireStatus> {
        let Some(authorizer) = &self.authorizer else { return Ok(None) };
        let refusal = match authorizer.authorize(request.metadata(), request.get_ref()) {
            Ok(Authorized { session, existing_topic: None }) => return Ok(Some(session)),
            Ok(Authorized { session, existing_topic: Some(topic) }) => {
                let caller = Caller::new(request.metadata().clone(), Origin::Client);
                match Box::pin(self.inner.require_existing_topic(&caller, topic, session.user())).await {
                    Ok(()) => return Ok(Some(session)),
                    Err(refusal) => refusal,
                }
            }
            Err(refusal) => refusal,
        };
        let caller = Caller::new(request.metadata().clone(), Origin::Client);
        debug!(client = caller.client_id(), %refusal, "call refused");
        Err(refusal.status(caller.dialect))
    }
}

#[tonic::async_trait]
impl MessagingService for AuthorizingService {
    type ReceiveMessageStream = <ClientService as MessagingService>::ReceiveMessageStream;
    type PullMessageStream = <ClientService as MessagingService>::PullMessageStream;
    type TelemetryStream = <ClientService as MessagingService>::TelemetryStream;

    async fn query_route(&self, mut request: Request<QueryRouteRequest>) -> Answer<QueryRouteResponse> {
        match self.refusal(&mut request).await {
            Some(status) => {
                Ok(Response::new(QueryRouteResponse { status: Some(status), message_queues: Vec::new() }))
            }
            None => self.inner.query_route(request).await,
        }
    }

    async fn heartbeat(&self, mut request: Request<HeartbeatRequest>) -> Answer<HeartbeatResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(HeartbeatResponse { status: Some(status) })),
            None => self.inner.heartbeat(request).await,
        }
    }

    async fn send_message(&self, mut request: Request<SendMessageRequest>) -> Answer<SendMessageResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(send::refused(request.get_ref(), status))),
            None => self.inner.send_message(request).await,
        }
    }

    async fn query_assignment(
        &self,
        mut request: Request<QueryAssignmentRequest>,
    ) -> Answer<QueryAssignmentResponse> {
        match self.refusal(&mut request).await {
            Some(status) => {
                Ok(Response::new(QueryAssignmentResponse { status: Some(status), assignments: Vec::new() }))
            }
            None => self.inner.query_assignment(request).await,
        }
    }

    async fn receive_message(
        &self,
        mut request: Request<ReceiveMessageRequest>,
    ) -> Answer<Self::ReceiveMessageStream> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(receive::refused(status))),
            None => self.inner.receive_message(request).await,
        }
    }

    async fn ack_message(&self, mut request: Request<AckMessageRequest>) -> Answer<AckMessageResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(acknowledge::refused(request.get_ref(), status))),
            None => self.inner.ack_message(request).await,
        }
    }

    async fn change_invisible_duration(
        &self,
        mut request: Request<ChangeInvisibleDurationRequest>,
    ) -> Answer<ChangeInvisibleDurationResponse> {
        match self.refusal(&mut request).await {
            // Clients take the handle from the response, whatever its code.
            Some(status) => Ok(Response::new(ChangeInvisibleDurationResponse {
                status: Some(status),
                receipt_handle: request.into_inner().receipt_handle,
            })),
            None => self.inner.change_invisible_duration(request).await,
        }
    }

    async fn telemetry(
        &self,
        mut request: Request<Streaming<TelemetryCommand>>,
    ) -> Answer<Self::TelemetryStream> {
        if let Some(authorizer) = &self.authorizer {
            match authorizer.authenticate_stream(request.metadata()) {
                Ok(session) => drop(request.extensions_mut().insert(session)),
                Err(refusal) => {
                    debug!(%refusal, "telemetry stream refused");
                    return Err(Status::unauthenticated(refusal.to_string()));
                }
            }
        }
        self.inner.telemetry(request).await
    }

    async fn notify_client_termination(
        &self,
        mut request: Request<NotifyClientTerminationRequest>,
    ) -> Answer<NotifyClientTerminationResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(NotifyClientTerminationResponse { status: Some(status) })),
            None => self.inner.notify_client_termination(request).await,
        }
    }

    async fn forward_message_to_dead_letter_queue(
        &self,
        mut request: Request<ForwardMessageToDeadLetterQueueRequest>,
    ) -> Answer<ForwardMessageToDeadLetterQueueResponse> {
        match self.refusal(&mut request).await {
            Some(status) => {
                Ok(Response::new(ForwardMessageToDeadLetterQueueResponse { status: Some(status) }))
            }
            None => self.inner.forward_message_to_dead_letter_queue(request).await,
        }
    }

    async fn end_transaction(
        &self,
        mut request: Request<EndTransactionRequest>,
    ) -> Answer<EndTransactionResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(EndTransactionResponse { status: Some(status) })),
            None => self.inner.end_transaction(request).await,
        }
    }

    async fn recall_message(
        &self,
        mut request: Request<RecallMessageRequest>,
    ) -> Answer<RecallMessageResponse> {
        match self.refusal(&mut request).await {
            Some(status) => {
                Ok(Response::new(RecallMessageResponse { status: Some(status), message_id: String::new() }))
            }
            None => self.inner.recall_message(request).await,
        }
    }

    async fn sync_lite_subscription(
        &self,
        mut request: Request<SyncLiteSubscriptionRequest>,
    ) -> Answer<SyncLiteSubscriptionResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(SyncLiteSubscriptionResponse { status: Some(status) })),
            None => self.inner.sync_lite_subscription(request).await,
        }
    }

    async fn pull_message(
        &self,
        mut request: Request<PullMessageRequest>,
    ) -> Answer<Self::PullMessageStream> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(pull::refused(status))),
            None => self.inner.pull_message(request).await,
        }
    }

    async fn update_offset(&self, mut request: Request<UpdateOffsetRequest>) -> Answer<UpdateOffsetResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(UpdateOffsetResponse { status: Some(status) })),
            None => self.inner.update_offset(request).await,
        }
    }

    async fn get_offset(&self, mut request: Request<GetOffsetRequest>) -> Answer<GetOffsetResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(GetOffsetResponse { status: Some(status), offset: 0 })),
            None => self.inner.get_offset(request).await,
        }
    }

    async fn query_offset(&self, mut request: Request<QueryOffsetRequest>) -> Answer<QueryOffsetResponse> {
        match self.refusal(&mut request).await {
            Some(status) => Ok(Response::new(QueryOffsetResponse { status: Some(status), offset: 0 })),
            None => self.inner.query_offset(request).await,
        }
    }
}
