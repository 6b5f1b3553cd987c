//! Reserves memory for the body of a gRPC request as it arrives. While a call waits for memory, HTTP/2 flow control
//! keeps the rest of its body at the client. The call is rejected at its deadline.
//!
//! Invariant: waiting calls leave at least half of their connection's flow-control window to calls that have memory,
//! which could not complete otherwise.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use http::HeaderMap;
use http::request::Parts;
use http_body::{Body as HttpBody, Frame};
use mainstay_node::connection::PeerInfo;
use mainstay_node::memory::{Account, Basis, Held, Purpose, SMALL, UNIT};
use mainstay_node::peers::clients::MAX_CALL_BYTES;
use mainstay_port::PortRefusal;
use parking_lot::Mutex;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::Sleep;
use tonic::Status;
use tonic::body::Body;

use super::framing::MessageFraming;
use super::requests::{CALL_BYTES, REFUSED};
use super::{Payer, RequestShape};
use crate::caller::unary_deadline;
use crate::transport::http2::STREAM_WINDOW;

/// Memory that a long poll needs in addition to its request.
const POLL_BYTES: usize = 8 << 10;
/// The decoder allocates the announced length without touching it. A request counts as this fraction of that length at
/// least, which bounds the address space.
const UNTOUCHED_FRACTION: usize = 1024;

type SharedReservation = Arc<Mutex<Option<Held>>>;

/// Decides which share a request uses and how long it keeps its memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CallKind {
    /// Keeps its memory until the call is answered.
    Unary,
    /// Like `Unary`, but from a separate share because it may wait for messages for a long time.
    Poll,
    /// Each message keeps its memory until the service reads the next one.
    Stream,
}

impl CallKind {
    pub(super) fn of(path: &str) -> Self {
        match path.rsplit('/').next() {
            Some("ReceiveMessage" | "PullMessage") => Self::Poll,
            Some("Telemetry") => Self::Stream,
            _ => Self::Unary,
        }
    }
}

type Reserving = Pin<Box<dyn Future<Output = Option<Held>> + Send>>;

pub(super) struct MemoryLimitedBody {
    body: Body,
    kind: CallKind,
    /// The memory of the call itself. The service drops the body when it has read the request.
    _open: Option<Held>,
    deadline: Instant,
    payer: Payer,
    peer: Option<PeerInfo>,
    /// Length of the message that is arriving, until all its memory is reserved.
    arriving: Option<usize>,
    /// Memory for the part of that message that has arrived.
    arrived: Held,
    /// The memory of the message, which the call keeps after the body is dropped.
    pub(super) reserved: SharedReservation,
    pub(super) refused: Arc<AtomicBool>,
    framing: MessageFraming,
    has_begun: bool,
    waiting: Option<Reserving>,
    /// The frame of a message whose memory is not reserved yet.
    pending_frame: Option<Frame<Bytes>>,
    /// Ends the call if the rest of its message does not arrive in time.
    deadline_timer: Option<Pin<Box<Sleep>>>,
}

/// Memory for bytes that have already arrived of a call that waits for its own reservation.
struct UnreadReservation {
    _memory: Held,
    _connection_window: Option<OwnedSemaphorePermit>,
}

impl MemoryLimitedBody {
    /// For a call that has come at `now`.
    pub(super) fn new(head: &Parts, body: Body, payer: Payer, open: Option<Held>, now: Instant) -> Self {
        let is_send = head.uri.path().ends_with("/SendMessage");
        Self {
            body,
            kind: CallKind::of(head.uri.path()),
            _open: open,
            deadline: unary_deadline(&head.headers, now),
            payer,
            peer: head.extensions.get::<PeerInfo>().cloned(),
            arriving: None,
            arrived: Held::default(),
            reserved: SharedReservation::default(),
            refused: Arc::default(),
            framing: MessageFraming::new(if is_send { RequestShape::Send } else { RequestShape::Other }),
            has_begun: false,
            waiting: None,
            pending_frame: None,
            deadline_timer: None,
        }
    }

    /// Reserves memory for the next bytes of the body, or starts to wait for it.
    fn receive(&mut self, data: &[u8]) -> Result<(), Status> {
        if let Some(length) = self.framing.read(data) {
            if self.kind == CallKind::Stream {
                self.deadline = unary_deadline(&HeaderMap::new(), Instant::now());
            } else if std::mem::replace(&mut self.has_begun, true) {
                // The service keeps the first message, so a second one must not replace its reservation.
                return Err(Status::invalid_argument("the request has more than one message"));
            }
            self.arriving = Some(self.arriving.unwrap_or(0) + length);
        }
        let (fields, is_complete) = (self.framing.field_bytes, self.framing.left == 0);
        let memory = match (&self.payer, self.arriving.take()) {
            (Payer::Client(account), _) if fields > account.limit(Purpose::LargeCall) => {
                return Err(Status::out_of_range("the request has too many fields for the broker's memory"));
            }
            (Payer::Client(account), Some(length)) => {
                let account = Arc::clone(account);
                self.reserve(account, length);
                return Ok(());
            }
            // The call holds its announced length. It must not wait for more, because others could do the same.
            (Payer::Client(account), None) if is_complete && fields > self.framing.length => {
                self.reserved.lock().take();
                account.try_reserve(Purpose::LargeCall, Basis::Arrived, self.framing.length + fields)
            }
            (Payer::Stranger { share, .. }, arriving) if arriving.is_some() || fields > 0 => {
                let bytes = arriving.unwrap_or(self.framing.length) + fields;
                (bytes <= SMALL).then(|| share.try_reserve(bytes)).flatten().map(Held::from)
            }
            _ => return Ok(()),
        };
        self.waiting = Some(Box::pin(std::future::ready(memory)));
        Ok(())
    }

    fn reserve(&mut self, account: Arc<Account>, length: usize) {
        let missing = self.framing.left;
        if self.framing.length > MAX_CALL_BYTES.min(account.limit(Purpose::LargeCall)) {
            // The service rejects such a message before reading it.
            return;
        }
        let counted = CALL_BYTES + (length - missing).max(length / UNTOUCHED_FRACTION);
        if missing > 0 && account.try_grow(&mut self.arrived, counted) {
            self.arriving = Some(length);
            return;
        }
        let basis = if missing > 0 { Basis::Announced } else { Basis::Arrived };
        let decoded = length + self.framing.field_bytes;
        let (purpose, bytes) = match self.kind {
            CallKind::Poll => (Purpose::Poll, POLL_BYTES + decoded),
            CallKind::Unary | CallKind::Stream => (Purpose::of_call(decoded), CALL_BYTES + decoded),
        };
        let arrived = std::mem::take(&mut self.arrived);
        if let Some(reservation) = account.try_reserve(purpose, basis, bytes) {
            self.reserved.lock().replace(reservation);
            return;
        }
        let (deadline, unread) = (self.deadline.into(), self.reserve_unread(&account, length));
        self.waiting = Some(Box::pin(async move {
            let _kept = (unread?, arrived);
            tokio::time::timeout_at(deadline, account.reserve(purpose, basis, bytes)).await.ok()
        }));
    }

    /// `None` if too many unread bytes are already waiting on this connection, account or broker.
    fn reserve_unread(&self, account: &Account, length: usize) -> Option<UnreadReservation> {
        let bytes = length.min(STREAM_WINDOW as usize);
        let reservation = account.try_reserve(Purpose::Unread, Basis::Arrived, bytes)?;
        let connection_window = match &self.peer {
            Some(peer) => {
                let units = u32::try_from(bytes.div_ceil(UNIT)).unwrap_or(u32::MAX);
                Some(peer.window().try_acquire_many_owned(units).ok()?)
            }
            None => None,
        };
        Some(UnreadReservation { _memory: reservation, _connection_window: connection_window })
    }

    fn report(&self, reason: PortRefusal) {
        if let Some(peer) = &self.peer {
            peer.visitor.report(reason);
        }
    }

    fn refuse_without_memory(&self) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        self.report(PortRefusal::NoMemory);
        self.refused.store(self.kind != CallKind::Stream, Ordering::Relaxed);
        Poll::Ready(Some(Err(Status::resource_exhausted(REFUSED))))
    }

    /// Ends a call at its deadline if the client has not finished the request, so that its memory is released.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        if self.kind == CallKind::Stream && self.framing.is_between_messages() {
            return Poll::Pending;
        }
        let deadline = self.deadline.into();
        let deadline_timer =
            self.deadline_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
        ready!(deadline_timer.as_mut().poll(context));
        self.report(PortRefusal::SlowRequest);
        self.arrived = Held::default();
        self.reserved.lock().take();
        Poll::Ready(Some(Err(Status::deadline_exceeded("the request did not arrive in time"))))
    }
}

impl HttpBody for MemoryLimitedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        loop {
            if let Some(waiting) = &mut this.waiting {
                let reservation = ready!(waiting.as_mut().poll(context));
                this.waiting = None;
                let Some(reservation) = reservation else { return this.refuse_without_memory() };
                this.reserved.lock().replace(reservation);
            }
            if let Some(frame) = this.pending_frame.take() {
                return Poll::Ready(Some(Ok(frame)));
            }
            if this.kind == CallKind::Stream && this.framing.is_between_messages() {
                this.deadline_timer = None;
                this.reserved.lock().take();
            }
            let Poll::Ready(next) = Pin::new(&mut this.body).poll_frame(context) else {
                return this.poll_deadline(context);
            };
            match next {
                Some(Ok(frame)) => {
                    if let Some(data) = frame.data_ref() {
                        this.receive(data)?;
                    }
                    this.pending_frame = Some(frame);
                }
                end => return Poll::Ready(end),
            }
        }
    }
}
