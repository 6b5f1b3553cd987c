//! The response to a receive call: a stream of messages from this broker's log.
//!
//! Messages count as received once the transport has sent all of them and the delivery timestamp, because a client may
//! stop reading at any point before. If the stream breaks earlier, the client's call has failed, and all messages are
//! returned to the replica for redelivery.
//!
//! The transport polls for the next frame while it still buffers the last one. Returning `Pending` once makes it flush
//! the buffer, so the next poll shows that everything except the last frame was sent.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Instant, SystemTime};

use futures::Stream;
use mainstay_messaging::{Delivery, ReceiptHandle};
use mainstay_node::memory::AnswerReservation;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::{Message, ReceiveMessageResponse, Status};
use mainstay_replica::Seen;
use prost::Message as _;

use crate::GrpcApi;
use crate::auto_renewal::Recipient;
use crate::message_loader::{LoadedPart, MessageLoader};
use crate::rejection::ok;

/// The transport sends small messages together once it has buffered this many bytes.
const FRAME_BYTES: usize = 32 << 10;

/// The recipient of a response, as the client-facing broker knows it.
#[derive(Clone)]
pub(crate) struct ClientDelivery {
    pub(crate) api: Arc<GrpcApi>,
    pub(crate) recipient: Arc<Recipient>,
    pub(crate) auto_renewal: AutoRenewal,
}

/// Whether the broker renews the visibility timeout of the messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AutoRenewal {
    On,
    Off,
}

impl ClientDelivery {
    pub(crate) fn start_renewal(&self, handles: impl Iterator<Item = ReceiptHandle>) {
        if self.auto_renewal == AutoRenewal::On {
            self.api.renewals.add(&self.recipient, handles, Instant::now());
        }
    }

    /// Stops the renewal and returns the current handles of the messages that are not settled yet.
    pub(crate) fn stop_renewal(&self, mut handles: Vec<ReceiptHandle>) -> Vec<ReceiptHandle> {
        if self.auto_renewal == AutoRenewal::On {
            let remove = |handle| self.api.renewals.remove(&self.recipient.client, handle);
            handles = handles.into_iter().filter_map(remove).collect();
        }
        handles
    }
}

/// How much of a response the transport has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SendProgress {
    /// No message was requested yet.
    NotStarted,
    Streaming,
    /// The transport has the delivery timestamp, which ends the response.
    TimestampQueued,
    /// The transport was made to flush its buffer.
    Flushing,
    /// The client has received all messages.
    Complete,
}

impl SendProgress {
    /// Whether the client may have received messages of a response that stopped here.
    pub(crate) fn seen(self) -> Seen {
        if self == Self::NotStarted { Seen::Never } else { Seen::Maybe }
    }

    /// Whether the client has received all messages of a response of `bytes` that stopped here. It may cancel the
    /// call as soon as it has the delivery timestamp, before the transport polls again. A small response is sent
    /// together with its timestamp.
    pub(crate) fn is_received(self, bytes: usize) -> bool {
        self == Self::Complete || (self == Self::Flushing && bytes <= FRAME_BYTES)
    }

    /// Called after the delivery timestamp: ends the stream once everything is sent.
    pub(crate) fn finish<T>(&mut self, context: &Context<'_>) -> Poll<Option<T>> {
        if *self == Self::TimestampQueued {
            *self = Self::Flushing;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        *self = Self::Complete;
        Poll::Ready(None)
    }
}

/// Streams the messages of deliveries and loads them from the log while the client reads.
pub(crate) struct DeliveryStream {
    status: Option<Status>,
    messages: std::vec::IntoIter<(ReceiptHandle, Message)>,
    /// Bytes of the messages in the current part.
    pub(crate) bytes: usize,
    /// Memory of the current part.
    reservations: Vec<AnswerReservation>,
    /// Memory of the last frame of the previous part, which the transport may not have sent yet.
    last_frame: Option<AnswerReservation>,
    /// Bytes of the last message in the current part.
    last_message: usize,
    /// The transport has sent the current part, except the last frame.
    flushed: bool,
    /// Deliveries whose messages are not loaded yet.
    remaining: VecDeque<Delivery>,
    loader: MessageLoader,
    loading: Option<Pin<Box<dyn Future<Output = LoadedPart> + Send>>>,
    progress: SendProgress,
    /// `None` if another broker relays the messages to the client.
    client: Option<ClientDelivery>,

    /// Deliveries to return if the stream ends early.
    handles: Vec<ReceiptHandle>,
}

impl DeliveryStream {
    pub(crate) fn new(loader: MessageLoader, deliveries: &[Delivery]) -> Self {
        Self {
            status: Some(ok()),
            messages: Vec::new().into_iter(),
            bytes: 0,
            reservations: Vec::new(),
            last_frame: None,
            last_message: 0,
            flushed: false,
            remaining: VecDeque::new(),
            loading: None,
            progress: SendProgress::NotStarted,
            client: None,

            handles: deliveries.iter().map(|delivery| delivery.handle).collect(),
            loader,
        }
    }

    /// Continues with the next part. Deliveries without a loaded message are returned for redelivery.
    pub(crate) fn set_part(&mut self, part: LoadedPart) {
        let LoadedPart { messages, withheld, remaining, bytes, reservations } = part;
        for (handles, seen) in withheld.into_handles() {
            self.handles.retain(|handle| !handles.contains(handle));
            self.give_back(handles, seen);
        }
        self.last_message = messages.last().map_or(0, |(_, message)| message.encoded_len());
        (self.messages, self.remaining) = (messages.into_iter(), remaining);
        (self.bytes, self.reservations) = (bytes, reservations);
    }

    pub(crate) fn with_status(mut self, status: Status) -> Self {
        self.status = Some(status);
        self
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    /// Sends the stream to a client that is connected to this broker.
    pub(crate) fn for_client(mut self, client: ClientDelivery) -> Self {
        if !self.is_empty() {
            client.start_renewal(self.handles.iter().copied());
        }
        self.client = Some(client);
        self
    }

    fn next_message(&mut self, context: &mut Context<'_>) -> Poll<Option<Message>> {
        loop {
            if let Some((_, message)) = self.messages.next() {
                return Poll::Ready(Some(message));
            }
            if let Some(loading) = &mut self.loading {
                let part = ready!(loading.as_mut().poll(context));
                self.loading = None;
                self.set_part(part);
            } else if self.remaining.is_empty()
                || self.loader.visible_again.is_some_and(|at| at <= Instant::now())
            {
                // Once the remaining messages are visible again, other consumers may already have them.
                return Poll::Ready(None);
            } else if !std::mem::replace(&mut self.flushed, true) {
                context.waker().wake_by_ref();
                return Poll::Pending;
            } else {
                self.flushed = false;
                self.last_frame = std::mem::take(&mut self.reservations).pop();
                if let Some(reservation) = &mut self.last_frame {
                    reservation.keep_only(self.last_message + FRAME_BYTES);
                }
                if self.loader.log.would_wait() {
                    // Otherwise the response would wait for memory that it holds itself.
                    self.last_frame = None;
                }
                let remaining = std::mem::take(&mut self.remaining);
                self.loading = Some(Box::pin(self.loader.clone().load_next(remaining)));
            }
        }
    }

    fn give_back(&self, handles: Vec<ReceiptHandle>, seen: Seen) {
        let handles = match &self.client {
            Some(client) => client.stop_renewal(handles),
            None => handles,
        };
        self.loader.log.give_back(&self.loader.target, handles, seen);
    }
}

impl Stream for DeliveryStream {
    type Item = Result<ReceiveMessageResponse, tonic::Status>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let content = match this.progress {
            SendProgress::NotStarted if this.status.is_some() => {
                Content::Status(this.status.take().unwrap_or_default())
            }
            SendProgress::NotStarted | SendProgress::Streaming => {
                this.progress = SendProgress::Streaming;
                match ready!(this.next_message(context)) {
                    Some(message) => Content::Message(message),
                    None => {
                        this.progress = SendProgress::TimestampQueued;
                        Content::DeliveryTimestamp(SystemTime::now().into())
                    }
                }
            }
            SendProgress::TimestampQueued | SendProgress::Flushing | SendProgress::Complete => {
                return this.progress.finish(context);
            }
        };
        Poll::Ready(Some(Ok(ReceiveMessageResponse { content: Some(content) })))
    }
}

impl Drop for DeliveryStream {
    fn drop(&mut self) {
        if !self.progress.is_received(self.bytes) {
            let handles = std::mem::take(&mut self.handles);
            self.give_back(handles, self.progress.seen());
        }
    }
}
