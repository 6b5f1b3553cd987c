//! PullMessage: reads a queue from a given offset, without acknowledgements.
//!
//! For readers that keep their own offsets. Each reader gets all messages.

use std::pin::Pin;
use std::time::{Duration, Instant};

use futures::{Stream, TryFutureExt};
use mainstay_messaging::classic::{Pulled, QueuedMessage, TopicQueue};
use mainstay_messaging::{GroupName, QueueOffset};
use mainstay_node::memory::AnswerReservation;
use mainstay_proto::rocketmq::pull_message_response::Content;
use mainstay_proto::rocketmq::{Code, Message, PullMessageRequest, PullMessageResponse, Status};
use mainstay_service::{
    COPIES_PER_MESSAGE, Call, Codecs, Error, Forwarding, LoadOptions, MessageFilter, PullRequest, Reason,
    RetryRule, SizedStream, batch_size,
};
use prost::Message as _;
use tonic::{Response, Streaming};

use crate::GrpcApi;
use crate::caller::{Caller, Dialect};
use crate::forward::peer_client;
use crate::message::stored_message;
use crate::names::{full_name, parse_filter};
use crate::offsets::{find_queue, parse_offset, wire_offset};
use crate::rejection::{CallError, Rejection, ok};
use crate::relayed_response::RelayedResponse;
use crate::times::{lookup_end, poll_end, relay_end, wire_duration};

/// Pause at the end of a queue whose last messages the filter has rejected. Without it, every send to a busy queue
/// would cost a scan for each waiting pull.
const FILTERED_SCAN_PAUSE: Duration = Duration::from_millis(20);

pub(crate) type PullStream = Pin<Box<dyn Stream<Item = Result<PullMessageResponse, tonic::Status>> + Send>>;

enum PullResponse {
    Local(SizedStream<PullStream>),
    Remote(Box<Response<Streaming<PullMessageResponse>>>),
}

struct PullCall<'a> {
    api: &'a GrpcApi,
    caller: &'a Caller,
    request: &'a PullMessageRequest,
    group: GroupName,
    queue: TopicQueue,
    filter: MessageFilter,
    poll_end: Instant,
}

/// The result of one scan of a queue.
struct Scanned {
    messages: Vec<Message>,
    /// Offset of the next scan.
    pulled: Pulled,
    /// Bytes of `messages`.
    bytes: usize,
    reservation: Option<AnswerReservation>,
}

pub(crate) async fn pull(
    api: &GrpcApi,
    caller: &Caller,
    request: &PullMessageRequest,
) -> Result<SizedStream<PullStream>, CallError> {
    let (client, service) = (&caller.require_client()?, &api.service);
    let group = service.catalog.group_name(&full_name(request.group.as_ref()))?;
    let from = parse_offset(request.offset)?;
    let filter = parse_filter(&service.filters, request.filter_expression.as_ref())?;
    let _memory = filter.reserve(&service.budget, caller.account.as_deref())?;
    let poll_end =
        poll_end(caller, request.long_polling_timeout.as_ref(), api.clients.request_timeout(client))?;
    let deadline = relay_end(caller, poll_end);
    let (target, queue) = find_queue(api, request.message_queue.as_ref(), lookup_end(poll_end)).await?;
    let pull = PullCall { api, caller, request, group, queue, filter, poll_end };
    let remote = |leader| async move {
        let long_polling_timeout = Some(wire_duration(poll_end.saturating_duration_since(Instant::now())));
        let request =
            caller.forwarded(PullMessageRequest { long_polling_timeout, ..request.clone() }, deadline);
        Ok(PullResponse::Remote(Box::new(peer_client(leader).pull_message(request).await?)))
    };
    let call = Call {
        target,
        hops: caller.hops,
        deadline,
        retry: RetryRule::Idempotent,
        forwarding: Forwarding::Messages,
    };
    let pulled = tokio::select! {
        biased;
        pulled = service.router.run(call, || pull.wait_for_messages(from).map_ok(PullResponse::Local), remote) => pulled?,
        // The client polls again, and reaches another broker.
        () = service.stop.cancelled() => return Ok(no_message(from)),
    };
    if let Some(session) = &caller.session {
        // The right may have been revoked during the poll.
        session.check(request)?;
    }
    let mut relayed = match pulled {
        PullResponse::Local(stream) => return Ok(stream),
        PullResponse::Remote(response) => RelayedResponse::new(*response),
    };
    if relayed.read(&service.budget.answers, caller.connection.as_ref()).await {
        Ok(SizedStream { bytes: relayed.bytes, stream: Box::pin(relayed) })
    } else {
        Err(Error::no_memory_for_messages().into())
    }
}

impl PullCall<'_> {
    /// On the leader.
    async fn wait_for_messages(&self, start: QueueOffset) -> Result<SizedStream<PullStream>, Error> {
        let (offsets, reader) = (&self.api.service.offsets, self.caller.client_id().unwrap_or_default());
        offsets.record_use(&self.group);
        let mut from = start;
        loop {
            let request = PullRequest {
                group: &self.group,
                queue: &self.queue,
                from,
                filter: &self.filter,
                max: batch_size(usize::try_from(self.request.batch_size).unwrap_or(0)),
                user: self.caller.user(),
                until: self.poll_end,
            };
            let scanned = self.scan(&request).await;
            let next = scanned.as_ref().ok().map(|scanned| scanned.pulled.next);
            if let Some(earlier) = offsets.judge_scan(&reader, &request, next).await? {
                return Ok(no_message(earlier));
            }
            let Scanned { messages, pulled, bytes, reservation } = scanned?;
            let next = pulled.next;
            if !messages.is_empty() {
                return Ok(SizedStream { bytes, stream: stream(ok(), messages, next, reservation) });
            }
            if Instant::now() >= self.poll_end {
                return Ok(no_message(next));
            }
            if std::mem::replace(&mut from, next) == next {
                drop(reservation);
                if from != start {
                    tokio::time::sleep_until(self.poll_end.min(Instant::now() + FILTERED_SCAN_PAUSE).into())
                        .await;
                }
                offsets.wait_for_messages(&self.queue, &pulled, self.poll_end).await;
            }
        }
    }

    /// Reads the next messages that match the filter.
    async fn scan(&self, request: &PullRequest<'_>) -> Result<Scanned, Error> {
        let service = &self.api.service;
        let mut pulled = service.offsets.scan(request).await?;
        let Some(&first) = pulled.messages.first() else {
            return Ok(Scanned { messages: Vec::new(), pulled, bytes: 0, reservation: None });
        };
        let reading = LoadOptions {
            connection: self.caller.connection.as_ref(),
            user: request.user,
            codecs: Codecs::GRPC,
            until: lookup_end(self.poll_end),
        };
        let topic =
            self.request.message_queue.as_ref().and_then(|queue| queue.topic.clone()).unwrap_or_default();
        let (mut messages, host) = (Vec::new(), service.topology.store_host());
        let convert = |queued: QueuedMessage, stored| {
            messages.push(stored_message(stored, topic.clone(), (self.queue.id, queued.offset), &host));
        };
        let loading = service.loader.load_pulled(request, &mut pulled, reading, convert);
        let mut reservation = loading.await.map_err(|error| match error.reason {
            Reason::Internal => Error::new(
                error.reason,
                format!("{error}; to skip this message, pull from offset {}", first.offset.0 + 1),
            ),
            _ => error,
        })?;
        let bytes = messages.iter().map(Message::encoded_len).sum();
        reservation.shrink(COPIES_PER_MESSAGE * bytes);
        Ok(Scanned { messages, pulled, bytes, reservation: Some(reservation) })
    }
}

/// The response to a call that gets no messages.
pub(crate) fn rejected(status: Status) -> PullStream {
    let content = Some(Content::Status(status));
    Box::pin(futures::stream::iter([Ok(PullMessageResponse { content })]))
}

fn no_message(next: QueueOffset) -> SizedStream<PullStream> {
    let rejection = Rejection::new(Code::MessageNotFound, "no message within the polling time");
    SizedStream::empty(stream(rejection.status(Dialect::Current), Vec::new(), next, None))
}

/// The response stream, which keeps the memory of its messages reserved until it ends.
fn stream(
    status: Status,
    messages: Vec<Message>,
    next: QueueOffset,
    reservation: Option<AnswerReservation>,
) -> PullStream {
    let next = Content::NextOffset(wire_offset(next));
    let contents = std::iter::once(Content::Status(status))
        .chain(messages.into_iter().map(Content::Message))
        .chain(std::iter::once(next));
    Box::pin(futures::stream::iter(contents.map(move |content| {
        let _ = &reservation;
        Ok(PullMessageResponse { content: Some(content) })
    })))
}
