//! The generated gRPC service: authorizes each call, runs its handler, and turns a rejection into a response.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_proto::rocketmq::messaging_service_server::MessagingService;
use mainstay_proto::rocketmq::*;
use mainstay_service::SizedStream;
use tonic::{Request, Response, Status, Streaming};

use crate::auth::call::{open_call, open_stream};
use crate::caller::Origin;
use crate::pull::PullStream;
use crate::receive::ReceiveStream;
use crate::rejection::{Rejection, ok};
use crate::telemetry::TelemetryStream;
use crate::{
    GrpcApi, acknowledge, change_visibility, dead_letter, end_transaction, heartbeat, offsets, pull, recall,
    receive, route, send, telemetry,
};

/// How long a new Telemetry stream waits for a broker that has just started.
const STREAM_OPEN_TIMEOUT: Duration = Duration::from_secs(3);

/// The service for one port.
#[derive(Debug, Clone)]
pub struct ClientService {
    api: Arc<GrpcApi>,
    origin: Origin,
}

type RpcResult<T> = Result<Response<T>, Status>;

impl ClientService {
    pub(crate) fn new(api: Arc<GrpcApi>, origin: Origin) -> Self {
        Self { api, origin }
    }
}

#[tonic::async_trait]
impl MessagingService for ClientService {
    type ReceiveMessageStream = ReceiveStream;
    type PullMessageStream = PullStream;
    type TelemetryStream = TelemetryStream;

    async fn query_route(&self, request: Request<QueryRouteRequest>) -> RpcResult<QueryRouteResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let route = call.run(|caller, request| route::query_route(&self.api, caller, request)).await;
        call.answer(route, |status| QueryRouteResponse { status: Some(status), message_queues: Vec::new() })
    }

    async fn heartbeat(&self, request: Request<HeartbeatRequest>) -> RpcResult<HeartbeatResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let noted = call.run_now(|caller, request| heartbeat::heartbeat(&self.api, caller, request));
        let response = |status| HeartbeatResponse { status: Some(status) };
        call.answer(noted.map(|()| response(ok())), response)
    }

    async fn send_message(&self, request: Request<SendMessageRequest>) -> RpcResult<SendMessageResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let sent = call.run(|caller, request| send::send(&self.api, caller, request)).await;
        let mut response = call.answer(sent, |status| send::rejected(&call.request, status))?;
        if self.origin == Origin::Client {
            send::count_failed_send(&self.api, &call.request, response.get_ref());
        }
        let pause = |caller: &_, request: &_| {
            Ok(send::rejection_pause(&self.api, caller, request, response.get_ref()))
        };
        if let Ok(Some(pause)) = call.run_now(pause) {
            // The memory of the request can only be released further out.
            response.extensions_mut().insert(Arc::new(pause));
        }
        Ok(response)
    }

    async fn query_assignment(
        &self,
        request: Request<QueryAssignmentRequest>,
    ) -> RpcResult<QueryAssignmentResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let found = call.run(|caller, request| route::query_assignment(&self.api, caller, request)).await;
        call.answer(found, |status| QueryAssignmentResponse { status: Some(status), assignments: Vec::new() })
    }

    async fn receive_message(&self, request: Request<ReceiveMessageRequest>) -> RpcResult<ReceiveStream> {
        let call = open_call(&self.api, request, self.origin).await;
        let received = call.run(|caller, request| receive::receive(&self.api, caller, request)).await;
        let received = call.answer(received, |status| SizedStream::empty(receive::rejected(status)))?;
        Ok(received.into_inner().response())
    }

    async fn ack_message(&self, request: Request<AckMessageRequest>) -> RpcResult<AckMessageResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let acknowledged =
            call.run(|caller, request| acknowledge::acknowledge(&self.api, caller, request)).await;
        call.answer(acknowledged, |status| acknowledge::rejected(&call.request, status))
    }

    async fn change_invisible_duration(
        &self,
        request: Request<ChangeInvisibleDurationRequest>,
    ) -> RpcResult<ChangeInvisibleDurationResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let changed = call
            .run(|caller, request| change_visibility::change_visibility(&self.api, caller, request))
            .await;
        let changed = changed.map(|handle| ChangeInvisibleDurationResponse {
            status: Some(ok()),
            receipt_handle: handle.to_string(),
        });
        // Clients take the handle from the response, whatever its code.
        call.answer(changed, |status| ChangeInvisibleDurationResponse {
            status: Some(status),
            receipt_handle: call.request.receipt_handle.clone(),
        })
    }

    async fn telemetry(&self, request: Request<Streaming<TelemetryCommand>>) -> RpcResult<TelemetryStream> {
        let known = self.api.service.access.until_users_known(Instant::now() + STREAM_OPEN_TIMEOUT).await;
        known.map_err(|rejection| Status::unavailable(rejection.to_string()))?;
        let opened = open_stream(&self.api, request, self.origin);
        let (caller, commands) =
            opened.map_err(|rejection| Status::unauthenticated(rejection.to_string()))?;
        let stream = telemetry::telemetry(&self.api, &caller, commands);
        stream.map(Response::new).map_err(|rejection| Status::invalid_argument(rejection.to_string()))
    }

    async fn notify_client_termination(
        &self,
        request: Request<NotifyClientTerminationRequest>,
    ) -> RpcResult<NotifyClientTerminationResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let noted = call.run_now(|caller, _| heartbeat::terminate(&self.api, caller));
        let response = |status| NotifyClientTerminationResponse { status: Some(status) };
        call.answer(noted.map(|()| response(ok())), response)
    }

    async fn forward_message_to_dead_letter_queue(
        &self,
        request: Request<ForwardMessageToDeadLetterQueueRequest>,
    ) -> RpcResult<ForwardMessageToDeadLetterQueueResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let moved = call
            .run(|caller, request| dead_letter::forward_to_dead_letter_queue(&self.api, caller, request))
            .await;
        let response = |status| ForwardMessageToDeadLetterQueueResponse { status: Some(status) };
        call.answer(moved.map(|()| response(ok())), response)
    }

    async fn end_transaction(
        &self,
        request: Request<EndTransactionRequest>,
    ) -> RpcResult<EndTransactionResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let ended =
            call.run(|caller, request| end_transaction::end_transaction(&self.api, caller, request)).await;
        let response = |status| EndTransactionResponse { status: Some(status) };
        call.answer(ended.map(|()| response(ok())), response)
    }

    async fn recall_message(
        &self,
        request: Request<RecallMessageRequest>,
    ) -> RpcResult<RecallMessageResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let recalled = call.run(|caller, request| recall::recall(&self.api, caller, request)).await;
        let recalled = recalled.map(|message_id| RecallMessageResponse { status: Some(ok()), message_id });
        call.answer(recalled, |status| RecallMessageResponse {
            status: Some(status),
            message_id: String::new(),
        })
    }

    async fn sync_lite_subscription(
        &self,
        request: Request<SyncLiteSubscriptionRequest>,
    ) -> RpcResult<SyncLiteSubscriptionResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let rejection = Rejection::new(Code::Unsupported, "lite topics are not supported by this broker");
        call.answer(call.run_now(|_, _| Err(rejection)), |status| SyncLiteSubscriptionResponse {
            status: Some(status),
        })
    }

    async fn pull_message(&self, request: Request<PullMessageRequest>) -> RpcResult<Self::PullMessageStream> {
        let call = open_call(&self.api, request, self.origin).await;
        let pulled = call.run(|caller, request| pull::pull(&self.api, caller, request)).await;
        let pulled = call.answer(pulled, |status| SizedStream::empty(pull::rejected(status)))?;
        Ok(pulled.into_inner().response())
    }

    async fn update_offset(&self, request: Request<UpdateOffsetRequest>) -> RpcResult<UpdateOffsetResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let updated = call.run(|caller, request| offsets::update_offset(&self.api, caller, request)).await;
        let response = |status| UpdateOffsetResponse { status: Some(status) };
        call.answer(updated.map(|()| response(ok())), response)
    }

    async fn get_offset(&self, request: Request<GetOffsetRequest>) -> RpcResult<GetOffsetResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let found = call.run(|caller, request| offsets::get_offset(&self.api, caller, request)).await;
        let found = found.map(|offset| GetOffsetResponse { status: Some(ok()), offset });
        call.answer(found, |status| GetOffsetResponse { status: Some(status), offset: 0 })
    }

    async fn query_offset(&self, request: Request<QueryOffsetRequest>) -> RpcResult<QueryOffsetResponse> {
        let call = open_call(&self.api, request, self.origin).await;
        let found = call.run(|caller, request| offsets::query_offset(&self.api, caller, request)).await;
        let found = found.map(|offset| QueryOffsetResponse { status: Some(ok()), offset });
        call.answer(found, |status| QueryOffsetResponse { status: Some(status), offset: 0 })
    }
}
