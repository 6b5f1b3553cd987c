//! Takes a request to the leader of a broker group. Between brokers, frames travel unchanged inside gRPC calls.

use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, StreamExt};
use mainstay_messaging::UserName;
use mainstay_node::memory::AnswerReservation;
use mainstay_node::peers::PeerChannel;
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_proto::control::classic_client::ClassicClient;
use mainstay_proto::control::classic_server::Classic;
use mainstay_proto::control::{ClassicFrame, ClientCall, ClientCallResult, ForwardedRequest};
use mainstay_record::GroupId;
use mainstay_remoting::{Frame, WireError, response};
use mainstay_service::{
    Call, Error, Forwarding, NoResponse, RetryRule, SizedStream, hops_of, next_hop, not_leader, size_in,
};
use tonic::Status;

use crate::exchange::{ConnectionEnds, Failure, Handled, Request, Response, ok, reject};
use crate::{ClassicApi, callbacks, dispatch, refused};

/// Smaller responses are covered by the memory of their requests.
const SMALL_RESPONSE_BYTES: usize = 1 << 10;
/// Java clients close their connection after a frame of 16 MiB.
pub(crate) const MAX_JSON_BYTES: usize = 15 << 20;

pub(crate) fn peer_client(channel: PeerChannel) -> ClassicClient<PeerChannel> {
    ClassicClient::new(channel).max_decoding_message_size(MAX_CALL_BYTES)
}

/// `hops` says how often the request was forwarded.
async fn on_leader(api: &ClassicApi, target: GroupId, request: &Request, hops: u32) -> Handled {
    let local = || async {
        let handled = match dispatch::handler(api, request) {
            Some(handling) => handling.await,
            None => Err(refused::unsupported(request.code)),
        };
        match handled {
            Err(Failure::NotLeader) => Err(Error::not_leader()),
            handled => Ok(handled.unwrap_or_else(Failure::response)),
        }
    };
    let retry = match request.code {
        code if dispatch::runs_once(code) => RetryRule::Never,
        code if dispatch::ends_something(code) => {
            RetryRule::UnlessRejected(|response: &Response| response.frame.code != response::SUCCESS)
        }
        _ => RetryRule::Idempotent,
    };
    let call = Call {
        target,
        hops,
        deadline: request.deadline(),
        retry,
        forwarding: if dispatch::runs_once(request.code) { Forwarding::Plain } else { Forwarding::Messages },
    };
    Ok(api.service.router.run(call, local, |leader| forward_to(api, leader, request, hops)).await?)
}

async fn forward_to(
    api: &ClassicApi,
    leader: PeerChannel,
    request: &Request,
    hops: u32,
) -> Result<Response, NoResponse> {
    let response = peer_client(leader).forward(next_hop(to_wire(request), hops, request.deadline())).await?;
    let memory = match size_in(response.metadata()) {
        ..=SMALL_RESPONSE_BYTES => None,
        bytes => Some(reserve_answer(api, bytes, request).await),
    };
    let mut stream = response.into_inner();
    let frame = stream.message().await?.unwrap_or_default().frame;
    // Dropping the stream before its end would reset it, which the leader limits.
    let _ = stream.trailers().await;
    Ok(Response {
        frame: Frame::decode(&frame).map_err(|error| Status::internal(error.to_string()))?,
        memory,
    })
}

pub(crate) async fn reserve_answer(api: &ClassicApi, bytes: usize, request: &Request) -> AnswerReservation {
    let mut memory = api.service.budget.answers.of(bytes).reserve(bytes).await;
    memory.held_by(request.connection.as_ref());
    memory
}

/// A response whose body grows with the topics, groups or clients, and so counts against the memory budget.
pub(crate) async fn large_json(api: &ClassicApi, request: &Request, body: String) -> Handled {
    if body.len() > MAX_JSON_BYTES {
        return Err(reject(response::SYSTEM_ERROR, "the response does not fit into a frame: ask for less"));
    }
    let memory = reserve_answer(api, body.len(), request).await;
    Ok(Response { frame: ok().with_body(body), memory: Some(memory) })
}

/// The leader's response, which may be a rejection.
pub(crate) fn relay<'a>(
    api: &'a ClassicApi,
    target: GroupId,
    request: &'a Request,
) -> BoxFuture<'a, Handled> {
    on_leader(api, target, request, 0).boxed()
}

#[tonic::async_trait]
impl Classic for ClassicApi {
    type ForwardStream = BoxStream<'static, Result<ClassicFrame, Status>>;

    async fn forward(
        &self,
        call: tonic::Request<ForwardedRequest>,
    ) -> Result<tonic::Response<Self::ForwardStream>, Status> {
        let (metadata, _, forwarded) = call.into_parts();
        let request = from_wire(&forwarded).map_err(|error| Status::invalid_argument(error.to_string()))?;

        // The leader checks the rights of classic requests. The other broker tries again until it can.
        self.service.access.until_users_known(Instant::now()).await.map_err(|_| not_leader())?;
        let Response { frame, memory } =
            match on_leader(self, self.service.config.group, &request, hops_of(&metadata)).await {
                Err(Failure::NotLeader) => return Err(not_leader()),
                handled => handled.unwrap_or_else(Failure::response),
            };
        let stream = futures::stream::iter([frame.encode()]).map(move |frame| {
            let _ = &memory;
            Ok(ClassicFrame { frame })
        });
        Ok(SizedStream { bytes: frame.body.len(), stream: stream.boxed() }.response())
    }

    async fn call_clients(
        &self,
        call: tonic::Request<ClientCall>,
    ) -> Result<tonic::Response<ClientCallResult>, Status> {
        Ok(tonic::Response::new(callbacks::call_own(self, call.get_ref()).await))
    }
}

fn to_wire(request: &Request) -> ForwardedRequest {
    ForwardedRequest {
        frame: request.encode(),
        client_address: request.ends.client.to_string(),
        broker_address: request.ends.broker.to_string(),
        store_host: request.store_host.to_string(),
        user: request.user.as_ref().map(UserName::to_string).unwrap_or_default(),
        age_ms: request.received.elapsed().as_millis() as u64,
    }
}

fn from_wire(forwarded: &ForwardedRequest) -> Result<Request, WireError> {
    let address = |text: &str| text.parse().map_err(|_| WireError::Invalid("address"));
    let ends = ConnectionEnds {
        client: address(&forwarded.client_address)?,
        broker: address(&forwarded.broker_address)?,
    };
    let request = Request::new(Frame::decode(&forwarded.frame)?, ends, forwarded.user.parse().ok());
    let received = request.received.checked_sub(Duration::from_millis(forwarded.age_ms));
    Ok(Request {
        received: received.ok_or(WireError::Invalid("age_ms"))?,
        // Older brokers send none.
        store_host: address(&forwarded.store_host).unwrap_or(ends.broker),
        ..request
    })
}
