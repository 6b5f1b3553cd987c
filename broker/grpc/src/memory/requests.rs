//! The service that makes gRPC calls pay for their memory. The call of a stranger never waits for it.
//!
//! A call pays for its headers until its message comes, then for the message as it is decoded, and for a large response
//! until the client has read it.

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::time::Instant;

use http::{Request, Response};
use mainstay_node::connection::PeerInfo;
use mainstay_node::memory::{Account, Basis, Held, Purpose, Share};
use mainstay_port::PortRefusal;
use mainstay_proto::rocketmq::{Code, SendMessageResponse, Status as WireStatus};
use mainstay_service::RejectionPause;
use tonic::Status;
use tonic::body::Body;
use tower::Service;

use super::request_body::{CallKind, MemoryLimitedBody};
use super::responses::{keep_until_read, pay_for_response};
use super::{DecodedSize, RequestShape};
use crate::caller::ReceivedAt;
use crate::transport::unary;

/// Memory that a call needs in addition to its message.
pub(super) const CALL_BYTES: usize = 2 << 10;
/// Memory of a call that waits for a message, besides its headers: a task, and the decoder's buffer.
const OPEN_BYTES: usize = 8 << 10;
pub(super) const REFUSED: &str =
    "the broker's memory for requests is in use; nothing was done, try again later";

/// Reserves the memory of a unary call whose message has arrived, without waiting.
pub(crate) fn try_reserve_call(account: &Account, kind: RequestShape, message: &[u8]) -> Option<Held> {
    let bytes = message.len() + DecodedSize::of(kind, message);
    let fits = bytes <= account.limit(Purpose::LargeCall);
    fits.then(|| account.try_reserve(Purpose::of_call(bytes), Basis::Arrived, CALL_BYTES + bytes))?
}

/// Whose memory a call takes.
#[derive(Debug, Clone)]
pub(crate) enum Payer {
    Client(Arc<Account>),
    /// The call has no valid credentials. If it does not fit into the share, it gets the rejection without being read.
    Stranger {
        share: Share,
        rejection: WireStatus,
    },
}

/// A service that reserves the memory of its requests from the budget.
#[derive(Debug)]
pub(crate) struct MemoryLimited<S> {
    inner: S,
    payer: Payer,
}

impl<S> MemoryLimited<S> {
    pub(crate) const fn new(inner: S, payer: Payer) -> Self {
        Self { inner, payer }
    }
}

impl<S> Service<Request<Body>> for MemoryLimited<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible>,
    S::Future: Send + 'static,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = Pin<Box<dyn Future<Output = Result<S::Response, S::Error>> + Send>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (mut parts, body) = request.into_parts();
        let now = Instant::now();
        let keeps_handle = keeps_handle(parts.uri.path());
        parts.extensions.insert(ReceivedAt(now));
        let peer = parts.extensions.get::<PeerInfo>();
        let headers = parts.headers.iter().map(|(name, value)| name.as_str().len() + value.len());
        let head_bytes = OPEN_BYTES + headers.sum::<usize>();
        let (head, own_refusal) = match &self.payer {
            Payer::Client(account) => (account.try_reserve(Purpose::Open, Basis::Arrived, head_bytes), None),
            Payer::Stranger { share, rejection } => {
                (share.try_reserve(head_bytes).map(Held::from), Some(rejection.clone()))
            }
        };
        let Some(head) = head else {
            match (peer, own_refusal) {
                // Until the broker knows its users, the stranger may be one of them.
                (Some(peer), Some(rejection)) if rejection.code() != Code::TooManyRequests => {
                    peer.visitor.turn_away(PortRefusal::NoMemory);
                }
                (Some(peer), _) => peer.visitor.report(PortRefusal::NoMemory),
                (None, _) => {}
            }
            return Box::pin(async { Ok(Status::resource_exhausted(REFUSED).into_http()) });
        };
        let is_stranger = own_refusal.is_some();
        let (open, stranger_head) = if is_stranger { (None, Some(head)) } else { (Some(head), None) };
        let kind = CallKind::of(parts.uri.path());
        if let (CallKind::Poll, Payer::Client(account)) = (kind, &self.payer) {
            parts.extensions.insert(Arc::clone(account));
        }
        let limited = MemoryLimitedBody::new(&parts, body, self.payer.clone(), open, now);
        let (reserved, refused) = (Arc::clone(&limited.reserved), Arc::clone(&limited.refused));
        let response = self.inner.call(Request::from_parts(parts, Body::new(limited)));
        Box::pin(async move {
            let Ok(mut answer) = response.await;
            let memory = if kind == CallKind::Stream { None } else { reserved.lock().take() };
            if let Some(pause) = answer.extensions_mut().remove::<Arc<RejectionPause>>() {
                drop(memory);
                pause.wait().await;
                return Ok(keep_until_read(answer, pause, CALL_BYTES));
            }
            // RocketMQ clients back off before a retry only after this code.
            let is_refused = refused.load(Ordering::Relaxed) && !keeps_handle;
            let response = if is_refused { refusal_response(own_refusal) } else { answer };
            Ok(match memory {
                // A broker that has just started accepts the stream once it knows the user. A rejection has only
                // headers.
                _ if kind == CallKind::Stream => response,
                _ if is_stranger => keep_until_read(response, (stranger_head, memory), 0),
                // The messages in the response to a poll have a share of their own.
                Some(memory) if kind == CallKind::Unary => pay_for_response(response, memory),
                _ => response,
            })
        })
    }
}

/// Clients take the receipt handle from this call's response whatever its code, and the generic response has none.
fn keeps_handle(path: &str) -> bool {
    path.ends_with("/ChangeInvisibleDuration")
}

/// Rejects any call without reading it.
pub(crate) fn reject_unread(path: &str, status: WireStatus) -> Response<Body> {
    if keeps_handle(path) {
        return Status::resource_exhausted(status.message).into_http();
    }
    refusal_response(Some(status))
}

/// A response for any call, by default `TOO_MANY_REQUESTS`: every response message has its status in the first field.
fn refusal_response(status: Option<WireStatus>) -> Response<Body> {
    let status = status
        .unwrap_or_else(|| WireStatus { code: Code::TooManyRequests.into(), message: REFUSED.to_owned() });
    unary::response(&SendMessageResponse { status: Some(status), ..SendMessageResponse::default() })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use futures::FutureExt;
    use http::HeaderValue;
    use http_body::{Body as HttpBody, Frame};
    use http_body_util::BodyExt;
    use prost::Message as _;

    use super::*;
    use crate::transport::unary::PREFIX_LEN;
    use mainstay_node::memory::{Budget, MIN_BUDGET};

    /// Sends these bytes, then stalls without ending the body.
    struct Stalled(Option<Bytes>);

    impl HttpBody for Stalled {
        type Data = Bytes;
        type Error = Status;

        fn poll_frame(
            mut self: Pin<&mut Self>,
            _context: &mut Context<'_>,
        ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
            self.0.take().map_or(Poll::Pending, |bytes| Poll::Ready(Some(Ok(Frame::data(bytes)))))
        }
    }

    /// A service that responds after reading the complete request.
    async fn reads_all(request: Request<Body>) -> Result<Response<Body>, Infallible> {
        let mut body = request.into_body();
        while let Some(Ok(_)) = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
        {
        }
        Ok(Response::new(Body::default()))
    }

    fn client(budget: &Budget) -> Payer {
        Payer::Client(budget.accounts.of_connection())
    }

    #[tokio::test]
    async fn a_request_takes_what_has_arrived_and_not_what_it_announces() {
        let budget = Budget::new(MIN_BUDGET);
        let mut service = MemoryLimited::new(tower::service_fn(reads_all), client(&budget));
        let beginning = Bytes::from(message(4 << 20)).slice(..PREFIX_LEN + (100 << 10));
        let mut request = Request::new(Body::new(Stalled(Some(beginning))));
        request.headers_mut().insert("grpc-timeout", HeaderValue::from_static("30S"));
        let mut response = service.call(request);
        assert!((&mut response).now_or_never().is_none());
        let used: usize = budget.shares().iter().map(|(_, share)| share.used()).sum();
        assert_eq!(used - budget.open_calls.used(), CALL_BYTES + (100 << 10));
    }

    #[tokio::test]
    async fn a_request_that_stalls_releases_its_memory_at_its_deadline() {
        let budget = Budget::new(MIN_BUDGET);
        let mut service = MemoryLimited::new(tower::service_fn(reads_all), client(&budget));
        let beginning = Bytes::from(message(4 << 20)).slice(..100);
        let mut request = Request::new(Body::new(Stalled(Some(beginning))));
        request.headers_mut().insert("grpc-timeout", HeaderValue::from_static("50m"));
        let response = service.call(request);
        let is_over = tokio::time::timeout(Duration::from_secs(10), response).await;
        assert!(is_over.is_ok_and(|answer| answer.is_ok()), "the call never ends");
        assert_eq!(budget.arriving.used(), 0);
    }

    #[tokio::test]
    async fn a_request_without_end_of_stream_releases_its_memory_at_its_deadline() {
        let budget = Budget::new(MIN_BUDGET);
        let mut service = MemoryLimited::new(tower::service_fn(reads_all), client(&budget));
        let mut request = Request::new(Body::new(Stalled(Some(Bytes::from(message(4 << 20))))));
        request.headers_mut().insert("grpc-timeout", HeaderValue::from_static("50m"));
        let response = service.call(request);
        let is_over = tokio::time::timeout(Duration::from_secs(10), response).await;
        assert!(is_over.is_ok_and(|answer| answer.is_ok()), "the call never ends");
        assert_eq!(budget.requests.of(4 << 20).used(), 0);
    }

    #[tokio::test]
    async fn a_call_without_memory_is_answered_with_too_many_requests() {
        let budget = Budget::new(MIN_BUDGET);
        let _all = budget.requests.of(4 << 20).try_reserve(usize::MAX).unwrap();
        let mut service = MemoryLimited::new(tower::service_fn(reads_all), client(&budget));
        let mut request = Request::new(Body::new(Stalled(Some(Bytes::from(message(4 << 20))))));
        request.headers_mut().insert("grpc-timeout", HeaderValue::from_static("50m"));
        let mut answer = service.call(request).await.unwrap().into_body();
        let frame = std::future::poll_fn(|context| Pin::new(&mut answer).poll_frame(context)).await;
        let bytes = frame.unwrap().unwrap().into_data().unwrap();
        let response = SendMessageResponse::decode(&bytes[PREFIX_LEN..]).unwrap();
        assert_eq!(response.status.unwrap().code(), Code::TooManyRequests);
    }

    fn stalled(bytes: Vec<u8>) -> Request<Body> {
        let mut request = Request::new(Body::new(Stalled(Some(bytes.into()))));
        request.headers_mut().insert("grpc-timeout", HeaderValue::from_static("30S"));
        request
    }

    #[tokio::test]
    async fn empty_entries_take_their_decoded_size_or_are_refused() {
        for (entries, is_read) in [(4000_u32, true), (1 << 20, false)] {
            let budget = Budget::new(MIN_BUDGET);
            let mut service = MemoryLimited::new(tower::service_fn(reads_all), client(&budget));
            let body = [&[0][..], &(2 * entries).to_be_bytes(), &b"\x0A\0".repeat(entries as usize)].concat();
            let mut response = service.call(stalled(body));
            assert_eq!((&mut response).now_or_never().is_none(), is_read);
            assert_eq!(budget.requests.of(usize::MAX).used() > 2 << 20, is_read);
        }
    }

    #[tokio::test]
    async fn calls_without_a_message_are_bounded() {
        let budget = Budget::new(MIN_BUDGET);
        let mut service = MemoryLimited::new(tower::service_fn(reads_all), client(&budget));
        let mut calls: Vec<_> = (0..4096).map(|_| service.call(stalled(Vec::new()))).collect();
        calls.retain_mut(|call| call.now_or_never().is_none());
        assert!((1000..2000).contains(&calls.len()), "{}", calls.len());
    }

    #[tokio::test]
    async fn a_stranger_pays_for_a_response_until_it_is_read() {
        let share = Budget::new(MIN_BUDGET).unsigned_calls;
        let payer = Payer::Stranger { share: share.clone(), rejection: WireStatus::default() };
        let mut service = MemoryLimited::new(tower::service_fn(reads_all), payer);
        let mut body = service.call(stalled(message(1 << 20))).await.unwrap().into_body();
        let unread = body.frame().await;
        drop(body);
        assert!(share.used() >= OPEN_BYTES);
        drop(unread);
        assert_eq!(share.used(), 0);
    }

    fn message(length: u32) -> Vec<u8> {
        let mut bytes = vec![0];
        bytes.extend(length.to_be_bytes());
        bytes.extend(vec![7; length as usize]);
        bytes
    }
}
