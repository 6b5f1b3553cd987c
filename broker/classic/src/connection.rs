//! One task for each connection. It reads frames, runs their requests side by side, and writes all responses that are
//! ready at once.
//!
//! Invariant: a request that was read completely is carried out even if the client disconnects, because one-way senders
//! do not wait.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use mainstay_node::connection::Connection;
use mainstay_node::memory::{Account, Basis, Held, Purpose};
use mainstay_port::PortRefusal;
use mainstay_remoting::{FrameKind, response};
use tokio::io::{AsyncWriteExt, BufReader, WriteHalf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;
use tonic::transport::server::Connected;
use tracing::debug;

use crate::exchange::{ConnectionEnds, Failure, Request, Response, reject};
use crate::frames::{BUFFER_BYTES, Incoming, REQUEST_OVERHEAD, SocketReader};
use crate::session::{Outgoing, Session};
use crate::{ClassicApi, dispatch, frames, members, relay, send, store_host};

/// Unanswered requests of one connection, without held pulls and sends under a quota. Further ones stay in the socket.
const MAX_IN_FLIGHT: usize = 256;

/// The time in which a client has to read `bytes`.
fn transfer_timeout(bytes: usize) -> Duration {
    Duration::from_secs(10) + Duration::from_micros(2 * bytes as u64)
}

/// The memory and the slot that a request holds until its response is written.
#[derive(Debug)]
pub(crate) struct Admission {
    pub(crate) _memory: Held,
    pub(crate) _slot: Option<OwnedSemaphorePermit>,
}

/// Serves a client until it disconnects or this broker stops.
pub(crate) async fn serve(api: &ClassicApi, connection: Connection) {
    let (peer, Ok(local)) = (connection.connect_info(), connection.local_addr()) else { return };
    // After an orderly close, the Java client 4 lets its open requests time out. After a reset, it retries at once.
    if connection.reset_on_close().is_err() {
        return;
    }
    let canonical = |address: SocketAddr| SocketAddr::new(address.ip().to_canonical(), address.port());
    let ends = ConnectionEnds { client: canonical(peer.address), broker: canonical(local) };
    let (session, outgoing) = Session::new(ends, peer);
    let (reader, writer) = tokio::io::split(connection);
    let done = CancellationToken::new();
    let reading = async {
        let ended = run_requests(api, &session, BufReader::with_capacity(BUFFER_BYTES, reader)).await;
        done.cancel();
        if let Err(error) = ended
            && error.kind() == io::ErrorKind::InvalidData
        {
            debug!(client = %ends.client, %error, "closing a classic connection after an invalid frame");
            session.peer.visitor.report(PortRefusal::Invalid);
        }
    };
    let writing = async {
        // After other errors, the socket may still have requests to read.
        if write_frames(writer, outgoing, &done)
            .await
            .is_err_and(|error| error.kind() == io::ErrorKind::TimedOut)
        {
            session.peer.visitor.turn_away(PortRefusal::SlowReader);
        }
    };
    tokio::join!(biased; reading, writing);
    api.sessions.remove(ends);
    if !api.service.stop.is_cancelled() {
        Box::pin(members::disconnected(api, &session)).await;
    }
}

async fn run_requests(api: &ClassicApi, session: &Arc<Session>, socket: SocketReader) -> io::Result<()> {
    let slots = &Arc::new(Semaphore::new(MAX_IN_FLIGHT));
    let (peer, newcomer) = (&session.peer, &frames::account_of_newcomer(api, &session.peer));
    let frames = futures::stream::unfold(socket, |mut socket| async move {
        Some((frames::read_frame(api, &mut socket, slots, peer, newcomer).await, socket))
    });
    let closing = CancellationToken::new();
    let mut running = FuturesUnordered::new();
    // The block drops a frame that is half read, with its claim to memory.
    let ended = {
        let (mut frames, mut stopped) = (pin!(frames), pin!(api.service.stop.cancelled()));
        let mut closed = pin!(peer.visitor.closing().cancelled());
        loop {
            tokio::select! {
                biased;
                Some(incoming) = frames.next() => match incoming {
                    Ok(incoming) => {
                        let account = peer.account().unwrap_or(newcomer);
                        running.push(run_request(api, session, account, incoming, &closing));
                    }
                    Err(error) => break Err(error),
                },
                Some(()) = running.next() => {}
                () = &mut stopped => break Ok(()),
                () = &mut closed => break Ok(()),
            }
        }
    };
    closing.cancel();
    running.count().await;
    ended
}

async fn run_request(
    api: &ClassicApi,
    session: &Arc<Session>,
    account: &Arc<Account>,
    incoming: Incoming,
    closing: &CancellationToken,
) {
    let Incoming { frame, bytes, mut admission } = incoming;
    if frame.kind == FrameKind::Response {
        return session.answered(frame);
    }
    // Slowed sends must not keep acknowledgements in the socket. But nothing else slows a one-way sender.
    if dispatch::is_send(frame.code) && frame.kind == FrameKind::Request && send::may_be_slowed(api, &frame) {
        admission._slot = None;
    }
    let mut request = Request {
        store_host: store_host::of(api, session),
        connection: Some(session.connection.clone()),
        account: Some(Arc::clone(account)),
        ..Request::new(frame, session.ends, None)
    };
    let handled = if !dispatch::may_be_held(request.code) {
        dispatch::handle(api, &mut request, session).await
    } else if let Some(memory) = account.try_reserve(Purpose::Poll, Basis::Arrived, bytes) {
        admission = Admission { _memory: memory, _slot: None };
        let Some(handled) =
            closing.run_until_cancelled(dispatch::handle(api, &mut request, session)).boxed().await
        else {
            return;
        };
        handled
    } else {
        session.peer.visitor.report(PortRefusal::NoMemory);
        Err(reject(response::SYSTEM_BUSY, "the broker's memory for held pulls is used up"))
    };
    let Response { frame, mut memory } = handled.unwrap_or_else(Failure::response);
    let mut pause = None;
    if frame.code != response::SUCCESS && dispatch::is_send(request.code) {
        send::count_failed_send(api, &request, frame.code);
        pause = send::rejection_pause(api, &request, frame.code);
    }
    if !frame.remark.is_empty() {
        debug!(client = %session.ends.client, request = request.code, code = frame.code, frame.remark, "classic request refused");
    }
    if !dispatch::is_answered(&request, &frame) {
        return;
    }
    if memory.is_none() && frame.body.len() > REQUEST_OVERHEAD {
        memory = Some(relay::reserve_answer(api, frame.body.len(), &request).boxed().await);
    }
    let response = Response { frame: frame.answering(&request), memory };
    if let Some(pause) = pause {
        drop(request);
        admission._memory = Held::default();
        closing.run_until_cancelled(pause.wait()).boxed().await;
    }
    session.send(Outgoing { response, _admission: admission });
}

/// Ends when `done` is cancelled and everything is written.
async fn write_frames(
    mut socket: WriteHalf<Connection>,
    mut outgoing: mpsc::UnboundedReceiver<Outgoing>,
    done: &CancellationToken,
) -> io::Result<()> {
    let (mut ready, mut buffer, mut done) = (Vec::new(), Vec::new(), pin!(done.cancelled()));
    loop {
        tokio::select! {
            biased;
            1.. = outgoing.recv_many(&mut ready, MAX_IN_FLIGHT) => {}
            () = &mut done => return Ok(()),
        }
        for next in ready.drain(..) {
            let frame = &next.response.frame;
            frame.encode_head(&mut buffer);
            if buffer.len() + frame.body.len() <= BUFFER_BYTES {
                buffer.extend_from_slice(&frame.body);
            } else {
                flush(&mut socket, &mut buffer, &frame.body).await?;
            }
        }
        flush(&mut socket, &mut buffer, &[]).await?;
    }
}

async fn flush(socket: &mut WriteHalf<Connection>, buffer: &mut Vec<u8>, body: &[u8]) -> io::Result<()> {
    let writing = async {
        socket.write_all_buf(&mut bytes::Buf::chain(&buffer[..], body)).await?;
        socket.flush().await
    };
    timeout(transfer_timeout(body.len()), writing).await??;
    buffer.clear();
    Ok(())
}
