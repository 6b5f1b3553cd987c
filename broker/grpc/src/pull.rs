//! PullMessage: reads a queue from a given offset, without acknowledgements.
//!
//! For readers that keep their own offsets. Each reader gets all messages.

use std::pin::Pin;
use std::time::Instant;

use futures::{Stream, TryFutureExt};
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, QueueOffset};
use mainstay_node::memory::AnswerReservation;
use mainstay_node::metrics::Volume;
use mainstay_proto::rocketmq::pull_message_response::Content;
use mainstay_proto::rocketmq::{Code, Message, PullMessageRequest, PullMessageResponse, Status};
use mainstay_service::{
    COPIES_PER_MESSAGE, Call, Codecs, Error, LoadOptions, MAX_RECEIVE_BATCH, MessageFilter, PullRequest,
    Reason, RetryRule, SizedStream,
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

/// Messages that one scan reads at most, including those that the filter rejects.
const MAX_SCANNED: usize = 256;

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
    next: QueueOffset,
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
    let call =
        Call { target, hops: caller.hops, deadline, retry: RetryRule::Idempotent, returns_messages: true };
    let pulled = tokio::select! {
        biased;
        pulled = service.router.run(call, || pull.wait_for_messages(from).map_ok(PullResponse::Local), remote) => pulled?,
        // The client polls again, and reaches another broker.
        () = service.stop.cancelled() => return Ok(no_message(from)),
    };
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
    async fn wait_for_messages(&self, mut from: QueueOffset) -> Result<SizedStream<PullStream>, Error> {
        let (offsets, reader) = (&self.api.service.offsets, self.caller.client_id().unwrap_or_default());
        offsets.record_use(&self.group);
        loop {
            let request = PullRequest {
                group: &self.group,
                queue: &self.queue,
                from,
                filter: &MessageFilter::ALL,
                max: MAX_SCANNED,
            };
            let scanned = self.scan(&request).await;
            let next = scanned.as_ref().ok().map(|scanned| scanned.next);
            if let Some(earlier) = offsets.judge_scan(&reader, &request, next).await? {
                return Ok(no_message(earlier));
            }
            let Scanned { messages, next, bytes, reservation } = scanned?;
            if !messages.is_empty() {
                return Ok(SizedStream { bytes, stream: stream(ok(), messages, next, reservation) });
            }
            if Instant::now() >= self.poll_end {
                return Ok(no_message(next));
            }
            if std::mem::replace(&mut from, next) == next {
                drop(reservation);
                offsets.wait_for_messages(&self.queue, from, self.poll_end).await;
            }
        }
    }

    /// Reads the next messages that match the filter.
    async fn scan(&self, request: &PullRequest<'_>) -> Result<Scanned, Error> {
        let service = &self.api.service;
        let pulled = service.offsets.scan(request).await?;
        let Some(first) = pulled.messages.first() else {
            return Ok(Scanned { messages: Vec::new(), next: pulled.next, bytes: 0, reservation: None });
        };
        let records: Vec<_> = pulled.messages.iter().map(|queued| queued.record).collect();
        let reading = LoadOptions {
            connection: self.caller.connection.as_ref(),
            codecs: Codecs::GRPC,
            until: lookup_end(self.poll_end),
        };
        let (loaded, mut reservation) =
            service.loader.load(&records, reading).await.map_err(|error| match error.reason {
                Reason::Internal => Error::new(
                    error.reason,
                    format!("{error}; to skip this message, pull from offset {}", first.offset.0 + 1),
                ),
                _ => error,
            })?;
        let max = u32::try_from(self.request.batch_size).unwrap_or(0).clamp(1, MAX_RECEIVE_BATCH) as usize;
        let topic =
            self.request.message_queue.as_ref().and_then(|queue| queue.topic.clone()).unwrap_or_default();
        let (mut messages, mut next, mut volume, host) =
            (Vec::new(), first.offset, Volume::default(), service.topology.store_host());
        for (queued, stored) in pulled.messages.iter().zip(loaded) {
            next = QueueOffset(queued.offset.0 + 1);
            if self.filter.accepts(&stored.publish) {
                volume.add(&stored.publish);
                messages.push(stored_message(stored, topic.clone(), (self.queue.id, queued.offset), &host));
            }
            if messages.len() == max {
                break;
            }
        }
        service.loader.count_delivered(&self.group, &self.queue.topic, volume);
        let bytes = messages.iter().map(Message::encoded_len).sum();
        reservation.shrink(COPIES_PER_MESSAGE * bytes);
        Ok(Scanned { messages, next, bytes, reservation: Some(reservation) })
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
