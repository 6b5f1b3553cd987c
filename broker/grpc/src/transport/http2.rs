//! One task for each gRPC connection, which also runs its small calls.
//!
//! So calls that arrive together reach the replica together, and their responses leave in one write. With a task for each
//! call, threads would wake each other and compete for the connection's lock.

use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use http::{Request, Response};
use hyper::body::Incoming;
use hyper::rt::Executor;
use hyper::server::conn::http2::Builder;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use mainstay_node::connection::{CONNECTION_WINDOW, Connection};
use mainstay_node::spans;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio_util::sync::CancellationToken;
use tonic::body::Body;
use tonic::transport::server::Connected;
use tracing::{Instrument, debug};

use super::wakeups::absorb_wakeups;

/// Bytes of one call that a client may send before the broker reads them.
pub(crate) const STREAM_WINDOW: u32 = 64 << 10;
/// Limit for calls that clients cancelled before the server accepted them. After a pause of the broker, a client
/// cancels all calls of its connection at once. The library's default of 20 would treat that as an attack and close the
/// connection.
pub const MAX_RESET_STREAMS: usize = 4096;
const MAX_STREAMS: u32 = 4096;
const MAX_FRAME: u32 = 64 << 10;
pub const MAX_HEADER_BYTES: u32 = 16 << 10;
const KEEPALIVE: Duration = Duration::from_secs(30);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(15);
/// A dead connection is closed within this time: a response under way, silence, and a ping without a response. Data that
/// was written longer ago to a connection that is still open has therefore arrived.
pub(crate) const DEAD_CONNECTION_TIMEOUT: Duration =
    Duration::from_secs(KEEPALIVE.as_secs() + 2 * KEEPALIVE_TIMEOUT.as_secs());

/// The future response to a call.
pub(crate) struct PendingResponse {
    pub(crate) response: BoxFuture<'static, Result<Response<Body>, Infallible>>,
    pub(crate) placement: Placement,
}

/// The task that runs a call.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) enum Placement {
    /// For calls that need only microseconds of a CPU.
    Connection,
    #[default]
    OwnTask,
}

type RunningCall = BoxFuture<'static, ()>;

/// The calls that the connection has accepted since they were last polled.
#[derive(Default)]
struct Accepted {
    calls: Vec<RunningCall>,
    /// Hyper executes each call right after the service has begun its response.
    next: Placement,
}

#[derive(Clone, Default)]
struct CallExecutor(Arc<Mutex<Accepted>>);

impl<F: Future<Output = ()> + Send + 'static> Executor<F> for CallExecutor {
    fn execute(&self, call: F) {
        let mut accepted = self.0.lock();
        match std::mem::take(&mut accepted.next) {
            // A panic resets only the stream of its call, as it does in a task.
            Placement::Connection => {
                accepted.calls.push(Box::pin(AssertUnwindSafe(call).catch_unwind().map(drop)))
            }
            Placement::OwnTask => drop(tokio::spawn(call)),
        }
    }
}

/// Serves until the client disconnects, or until its calls have ended after `stop`.
pub(crate) async fn serve(
    connection: Connection,
    answer: impl Fn(Request<Incoming>) -> PendingResponse,
    stop: CancellationToken,
) {
    let (peer, executor) = (connection.connect_info(), CallExecutor::default());
    let (client, accepted) = (peer.address, Arc::clone(&executor.0));
    let service = service_fn(move |mut request: Request<Incoming>| {
        let span = spans::of_call(&request);
        request.extensions_mut().insert(peer.clone());
        let PendingResponse { response, placement } = answer(request);
        accepted.lock().next = placement;
        response.instrument(span)
    });
    let mut connection = pin!(settings(executor.clone()).serve_connection(TokioIo::new(connection), service));
    let (mut stopped, mut is_stopping) = (pin!(stop.cancelled()), false);
    let mut calls = FuturesUnordered::new();
    let served = poll_fn(|context| {
        if !is_stopping && stopped.as_mut().poll(context).is_ready() {
            is_stopping = true;
            connection.as_mut().graceful_shutdown();
        }
        poll_calls(&mut calls, context);
        let served = connection.as_mut().poll(context);
        calls.extend(executor.0.lock().calls.drain(..));
        poll_calls(&mut calls, context);
        served
    });
    if let Err(error) = absorb_wakeups(served).await {
        debug!(%client, %error, "gRPC connection failed");
    }
}

/// Polls without tokio's cooperative budget, which would stop after a few calls and so split their batch.
fn poll_calls(calls: &mut FuturesUnordered<RunningCall>, context: &mut Context<'_>) {
    while let Poll::Ready(Some(())) = pin!(unconstrained(calls.next())).poll(context) {}
}

fn settings(executor: CallExecutor) -> Builder<CallExecutor> {
    let mut builder = Builder::new(executor);
    builder
        .timer(TokioTimer::new())
        .auto_date_header(false)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW)
        .max_concurrent_streams(MAX_STREAMS)
        .max_frame_size(MAX_FRAME)
        .max_header_list_size(MAX_HEADER_BYTES)
        .max_pending_accept_reset_streams(MAX_RESET_STREAMS)
        .max_local_error_reset_streams(None)
        .keep_alive_interval(KEEPALIVE)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT);
    builder
}
