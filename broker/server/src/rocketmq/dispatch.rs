//! Takes each gRPC call of a client to the service.
//!
//! Sends and acknowledgements come once for each message. They go there directly if they have arrived completely and
//! their memory is free. All other calls go through the memory limit and the generated server.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::Request;
use hyper::body::Incoming;
use mainstay_proto::rocketmq::messaging_service_server::{MessagingService, MessagingServiceServer};
use prost::Message;
use tonic::body::Body;
use tower::Service;

use super::caller::Origin;
use super::limits::MAX_CALL_BYTES;
use super::{ClientApi, ClientService, limited};
use crate::listen::unary::{self, RequestBody};
use crate::listen::{Answer, Placement};
use crate::memory::{CallShares, MemoryLimited, Reservation};

const SEND: &str = "/apache.rocketmq.v2.MessagingService/SendMessage";
const ACKNOWLEDGE: &str = "/apache.rocketmq.v2.MessagingService/AckMessage";

/// The gRPC service of the ports for clients.
#[derive(Debug)]
pub(crate) struct Dispatcher {
    service: Arc<ClientService>,
    memory: CallShares,
    generated: MemoryLimited<MessagingServiceServer<ClientService>>,
}

impl Dispatcher {
    pub(crate) fn new(api: &ClientApi) -> Self {
        let (service, budget) =
            (Arc::new(ClientService::new(api.clone(), Origin::Client)), &api.inner.budget);
        let server = limited(MessagingServiceServer::from_arc(Arc::clone(&service)));
        let server = server.max_decoding_message_size(MAX_CALL_BYTES.min(budget.requests.largest()));
        Self {
            service,
            memory: budget.requests.clone(),
            generated: MemoryLimited::new(server, budget.clone()),
        }
    }

    pub(crate) fn answer(&self, request: Request<Incoming>) -> Answer {
        let mut request = request.map(RequestBody::new);
        let admit = |length| self.memory.try_reserve_call(length);
        if request.uri().path() == SEND
            && let Some((message, memory)) = request.body_mut().try_message(admit)
        {
            let (service, request) = (Arc::clone(&self.service), request.map(|_| message));
            directly(async move { service.send_message(decoded(request)?).await }, memory)
        } else if request.uri().path() == ACKNOWLEDGE
            && let Some((message, memory)) = request.body_mut().try_message(admit)
        {
            let (service, request) = (Arc::clone(&self.service), request.map(|_| message));
            directly(async move { service.ack_message(decoded(request)?).await }, memory)
        } else {
            // The generated server is always ready.
            Answer {
                response: self.generated.clone().call(request.map(Body::new)),
                placement: Placement::OwnTask,
            }
        }
    }
}

/// Runs in the first poll of its call. A decoded request can be hundreds of times as large as its bytes, so a connection
/// must refuse one before it decodes the next.
fn decoded<M: Message + Default>(request: Request<Bytes>) -> tonic::Result<tonic::Request<M>> {
    let (head, message) = request.into_parts();
    Ok(tonic::Request::from_http(Request::from_parts(head, unary::decode(message)?)))
}

/// The request was a single frame, so the call is small.
fn directly<M: Message>(
    call: impl Future<Output = tonic::Result<tonic::Response<M>>> + Send + 'static,
    memory: Reservation,
) -> Answer {
    let response = call.map(move |answer| {
        drop(memory);
        Ok(answer.map_or_else(tonic::Status::into_http, |answer| unary::response(answer.get_ref())))
    });
    Answer { response: Box::pin(response), placement: Placement::Connection }
}
