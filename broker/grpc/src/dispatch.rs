//! Takes each gRPC call of a client to the service.
//!
//! Sends and acknowledgements come once for each message. They go there directly if they have arrived completely and
//! their memory is free. All other calls go through the memory limit and the generated server.

use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt;
use http::Request;
use hyper::body::Incoming;
use mainstay_node::connection::{Connection, PeerInfo};
use mainstay_node::memory::Held;
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_proto::rocketmq::messaging_service_server::{MessagingService, MessagingServiceServer};
use mainstay_proto::rocketmq::{Code, Status as WireStatus};
use mainstay_service::Error;
use prost::Message;
use tonic::body::Body;
use tonic::metadata::MetadataMap;
use tower::Service;

use crate::caller::Origin;
use crate::memory::{MemoryLimited, Payer, RequestShape, pay_for_response, reject_unread, try_reserve_call};
use crate::transport::http2::{PendingResponse, Placement};
use crate::transport::unary::RequestBody;
use crate::transport::{http2, unary};
use crate::{ClientService, GrpcApi, limited};

const SEND: &str = "/apache.rocketmq.v2.MessagingService/SendMessage";
const ACKNOWLEDGE: &str = "/apache.rocketmq.v2.MessagingService/AckMessage";
const NOT_READY: &str = "this broker has just started and does not know the users yet; nothing was done";

/// The gRPC service of the ports for clients.
#[derive(Debug)]
pub struct Dispatcher {
    service: Arc<ClientService>,
    api: Arc<GrpcApi>,
    generated: MessagingServiceServer<ClientService>,
}

impl Dispatcher {
    pub fn new(api: Arc<GrpcApi>) -> Self {
        let service = Arc::new(ClientService::new(Arc::clone(&api), Origin::Client));
        let server = limited(MessagingServiceServer::from_arc(Arc::clone(&service)));
        let generated =
            server.max_decoding_message_size(MAX_CALL_BYTES.min(api.service.budget.requests.largest()));
        Self { service, api, generated }
    }

    /// Serves a connection until its client disconnects, or until its calls have ended after the broker's stop.
    pub async fn serve(self: Arc<Self>, connection: Connection) {
        http2::serve(connection, |request| self.answer(request), self.api.service.stop.clone()).await;
    }

    /// The first call with a valid signature gives its connection an account. This grants no right: the service judges
    /// every call. A connection that never has one ends with the port's patience.
    ///
    /// # Errors
    /// The user has as many connections as its quota allows.
    fn payer(&self, request: &Request<Incoming>) -> Result<Payer, Error> {
        let (peer, service) = (request.extensions().get::<PeerInfo>(), &self.api.service);
        if let Some(account) = peer.and_then(PeerInfo::account) {
            return Ok(Payer::Client(Arc::clone(account)));
        }
        let account = match &self.api.authorizer {
            None => service.budget.accounts.of_connection(),
            Some(authorizer) => {
                let knows_users = service.access.knows_users();
                match authorizer.authenticate_stream(&MetadataMap::from_headers(request.headers().clone())) {
                    Ok(session) => {
                        if let Some(peer) = peer {
                            service.quotas.admit_connection(session.user(), peer.connection())?;
                        }
                        service.budget.accounts.of_user(session.user())
                    }
                    Err(rejection) => {
                        let (code, message) = if knows_users {
                            (rejection.code, rejection.message.into_owned())
                        } else {
                            (Code::TooManyRequests, NOT_READY.to_owned())
                        };
                        let rejection = WireStatus { code: code.into(), message };
                        return Ok(Payer::Stranger {
                            share: service.budget.unsigned_calls.clone(),
                            rejection,
                        });
                    }
                }
            }
        };
        Ok(Payer::Client(match peer {
            Some(peer) => Arc::clone(peer.admit(account)),
            None => account,
        }))
    }

    fn answer(&self, request: Request<Incoming>) -> PendingResponse {
        let payer = match self.payer(&request) {
            Ok(payer) => payer,
            Err(error) => {
                let status = WireStatus { code: Code::TooManyRequests.into(), message: error.to_string() };
                let response = std::future::ready(Ok(reject_unread(request.uri().path(), status)));
                return PendingResponse { response: Box::pin(response), placement: Placement::Connection };
            }
        };
        let mut request = request.map(RequestBody::new);
        let admit = |kind, message: &[u8]| match &payer {
            Payer::Client(account) => try_reserve_call(account, kind, message),
            Payer::Stranger { .. } => None,
        };
        if request.uri().path() == SEND
            && let Some((message, memory)) =
                request.body_mut().try_message(|message| admit(RequestShape::Send, message))
        {
            let (service, request) = (Arc::clone(&self.service), request.map(|_| message));
            directly(async move { service.send_message(decoded(request)?).await }, memory)
        } else if request.uri().path() == ACKNOWLEDGE
            && let Some((message, memory)) =
                request.body_mut().try_message(|message| admit(RequestShape::Other, message))
        {
            let (service, request) = (Arc::clone(&self.service), request.map(|_| message));
            directly(async move { service.ack_message(decoded(request)?).await }, memory)
        } else {
            // The generated server is always ready.
            PendingResponse {
                response: MemoryLimited::new(self.generated.clone(), payer).call(request.map(Body::new)),
                placement: Placement::OwnTask,
            }
        }
    }
}

fn decoded<M: Message + Default>(request: Request<Bytes>) -> tonic::Result<tonic::Request<M>> {
    let (head, message) = request.into_parts();
    Ok(tonic::Request::from_http(Request::from_parts(head, unary::decode(message)?)))
}

/// The request was a single frame, so the call is small.
fn directly<M: Message>(
    call: impl Future<Output = tonic::Result<tonic::Response<M>>> + Send + 'static,
    memory: Held,
) -> PendingResponse {
    let response = call.map(move |answer| {
        let response =
            answer.map_or_else(tonic::Status::into_http, |answer| unary::response(answer.get_ref()));
        Ok(pay_for_response(response, memory))
    });
    PendingResponse { response: Box::pin(response), placement: Placement::Connection }
}
