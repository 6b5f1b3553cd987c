//! ReceiveMessage: a long poll at the leader, answered by a stream of a status, the messages, and the delivery
//! timestamp.

use std::pin::Pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures::Stream;
use mainstay_messaging::{Delivery, QueueSelection};
use mainstay_node::peers::PeerChannel;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::{Code, ReceiveMessageRequest, ReceiveMessageResponse, Status};
use mainstay_service::{
    Call, DeliveryTarget, Error, Forwarding, MessageFilter, NoResponse, ReceiveRequest, ReceiverPoll,
    RetryRule, SizedStream, size_in,
};
use tokio_util::sync::CancellationToken;
use tonic::{Response, Streaming};

use crate::GrpcApi;
use crate::auto_renewal::{Recipient, VISIBILITY_TIMEOUT};
use crate::caller::{Caller, Dialect};
use crate::clients::ClientKey;
use crate::delivery_stream::{AutoRenewal, ClientDelivery, DeliveryStream};
use crate::forward::peer_client;
use crate::forwarded_polls::{OpenPoll, PollId, until_ended};
use crate::message_loader::MessageLoader;
use crate::names::{full_name, parse_filter};
use crate::rejection::{CallError, Rejection};
use crate::relayed_delivery::RelayedDelivery;
use crate::route::named_group;
use crate::times::{lookup_end, poll_end, receive_visibility_timeout, relay_end, wire_duration};

/// How long delivered messages wait for memory. Shorter than any visibility timeout, so that no other consumer gets
/// them in the meantime.
const MEMORY_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a stopping broker waits for the responses to polls, if their leader does not respond when it is asked to.
const LAST_ANSWERS: Duration = Duration::from_secs(2);
const MAX_ATTEMPT_ID_BYTES: usize = 256;

pub(crate) type ReceiveStream =
    Pin<Box<dyn Stream<Item = Result<ReceiveMessageResponse, tonic::Status>> + Send>>;

enum ReceiveResponse {
    Local(DeliveryStream),
    Remote(Response<Streaming<ReceiveMessageResponse>>),
}

struct ReceiveCall<'a> {
    api: &'a GrpcApi,
    caller: &'a Caller,
    request: &'a ReceiveMessageRequest,
    poll_end: Instant,
    until: Instant,
    visibility_timeout: Duration,
    filter: MessageFilter,
    /// `None` on the client's own broker.
    forwarded: Option<OpenPoll<'a>>,
}

impl ReceiveCall<'_> {
    /// Completes when this broker stops, or the one that has forwarded the call.
    async fn ending(&self) {
        self.api.service.stop.run_until_cancelled(until_ended(self.forwarded.as_ref())).await;
    }

    async fn forward(&self, leader: PeerChannel) -> Result<ReceiveResponse, NoResponse> {
        let long_polling_timeout =
            Some(wire_duration(self.poll_end.saturating_duration_since(Instant::now())));
        let mut request = self
            .caller
            .forwarded(ReceiveMessageRequest { long_polling_timeout, ..self.request.clone() }, self.until);
        self.caller.pass_address(request.metadata_mut());
        let (id, mut client) = (PollId::assign(request.metadata_mut()), peer_client(leader.clone()));
        let ending = async {
            self.ending().await;
            Box::pin(id.ask_to_end(leader)).await
        };
        tokio::select! {
            biased;
            response = client.receive_message(request) => Ok(ReceiveResponse::Remote(response?)),
            never = ending => never,
        }
    }

    /// On the leader.
    async fn poll(&self) -> Result<ReceiveResponse, Error> {
        let &Self { api, caller, request, poll_end, visibility_timeout, .. } = self;
        let topic_resource = request.message_queue.as_ref().and_then(|queue| queue.topic.as_ref());
        let (service, lookup_end) = (&api.service, lookup_end(poll_end));
        let topic = service.catalog.topic(&full_name(topic_resource), caller.user(), lookup_end).await?;
        let group = service
            .catalog
            .group(&full_name(request.group.as_ref()), &topic, caller.user(), lookup_end)
            .await?;
        let target = DeliveryTarget { group: group.name, order: group.order, topic: topic.name };
        let poll = ReceiverPoll {
            client: caller.client_id().unwrap_or_default(),
            language: caller.language(),
            address: caller.address(),
            topic: &target.topic,
            filter: request.filter_expression.as_ref().map_or("*", |filter| &filter.expression),
            is_sql: matches!(self.filter, MessageFilter::Sql(_)),
            end: poll_end,
        };
        service.members.note_receiver(&target.group, poll);
        let receive = ReceiveRequest {
            group: target.group.clone(),
            topic: target.topic.clone(),
            queues: QueueSelection::All,
            max: u32::try_from(request.batch_size).unwrap_or(0),
            filter: &self.filter,
            visibility_timeout,
            attempt_id: request.attempt_id.clone().filter(|id| !id.is_empty()),
            by: caller.client_name(),
            user: caller.user(),
        };
        let deliveries = tokio::select! {
            biased;
            received = service.deliveries.receive(receive, poll_end) => received?,
            () = until_ended(self.forwarded.as_ref()) => Vec::new(),
        };
        let is_renewed = request.auto_renew && caller.hops == 0;
        let loader = MessageLoader {
            log: service.loader.clone(),
            target,
            topic_resource: topic_resource.cloned().unwrap_or_default(),
            visibility_timeout,
            store_host: service.topology.store_host(),
            connection: caller.connection.clone(),
            user: caller.user().map(str::to_owned),
            visible_again: (!is_renewed).then(|| Instant::now() + visibility_timeout),
        };
        self.load(loader, deliveries).await.map(ReceiveResponse::Local)
    }

    async fn load(&self, loader: MessageLoader, deliveries: Vec<Delivery>) -> Result<DeliveryStream, Error> {
        let mut stream = DeliveryStream::new(loader.clone(), &deliveries);
        if deliveries.is_empty() {
            return Ok(stream.with_status(no_message()));
        }
        let until = Instant::now() + MEMORY_TIMEOUT;
        let until = self.caller.poll_deadline().map_or(until, |end| end.min(until));
        let part = match self.caller.hops {
            0 => loader.load_first(deliveries, until).await,
            _ => loader.load_all(deliveries, until).await,
        };
        let is_loaded = !part.reservations.is_empty();
        stream.set_part(part);
        match (stream.is_empty(), is_loaded) {
            (false, _) => Ok(stream),
            (true, false) => Err(Error::no_memory_for_messages()),
            (true, true) => Err(self.api.service.loader.nothing_readable()),
        }
    }
}

pub(crate) async fn receive(
    api: &Arc<GrpcApi>,
    caller: &Caller,
    request: &ReceiveMessageRequest,
) -> Result<SizedStream<ReceiveStream>, CallError> {
    let client = &caller.require_client()?;
    let poll_end =
        poll_end(caller, request.long_polling_timeout.as_ref(), api.clients.request_timeout(client))?;
    let visibility_timeout = if request.auto_renew {
        VISIBILITY_TIMEOUT
    } else {
        receive_visibility_timeout(request.invisible_duration.as_ref())?
    };
    if let Some(bytes) =
        request.attempt_id.as_ref().map(String::len).filter(|bytes| *bytes > MAX_ATTEMPT_ID_BYTES)
    {
        let text = format!("attempt_id has {bytes} bytes, at most {MAX_ATTEMPT_ID_BYTES} are allowed");
        return Err(Rejection::new(Code::BadRequest, text).into());
    }
    let filter = parse_filter(&api.service.filters, request.filter_expression.as_ref())?;
    let _memory = filter.reserve(&api.service.budget, caller.account.as_deref())?;
    let is_client_facing = caller.hops == 0;
    if is_client_facing {
        api.clients.record_receive(client, request.auto_renew, Instant::now());
        if let Some(attempt_id) = request.attempt_id.as_deref().filter(|id| !id.is_empty()) {
            api.renewals.begin_attempt(client, attempt_id);
        }
    }
    let until = relay_end(caller, poll_end);
    let broker = request.message_queue.as_ref().and_then(|queue| queue.broker.as_ref());
    let target = broker.and_then(|broker| named_group(api, &broker.name)).unwrap_or(api.service.config.group);
    let id = PollId::of(caller.metadata()).filter(|_| !is_client_facing);
    let forwarded = id.map(|id| api.forwarded_polls.open(id));
    let receive =
        ReceiveCall { api, caller, request, poll_end, until, visibility_timeout, filter, forwarded };
    let call = Call {
        target,
        hops: caller.hops,
        deadline: until,
        retry: RetryRule::Idempotent,
        forwarding: Forwarding::Messages,
    };
    let answer = api.service.router.run(call, || receive.poll(), |leader| receive.forward(leader));
    let Some(answer) = before_stop(&api.service.stop, answer).await else {
        // The client polls again, and reaches another broker.
        return Ok(SizedStream::empty(rejected(no_message())));
    };
    let answer = answer?;
    if !is_client_facing {
        return Ok(match answer {
            ReceiveResponse::Local(stream) => SizedStream { bytes: stream.bytes, stream: Box::pin(stream) },
            ReceiveResponse::Remote(response) => {
                SizedStream { bytes: size_in(response.metadata()), stream: Box::pin(response.into_inner()) }
            }
        });
    }
    let delivery = client_delivery(api, caller, client, request);
    let stream: ReceiveStream = match answer {
        ReceiveResponse::Local(stream) => Box::pin(stream.for_client(delivery)),
        ReceiveResponse::Remote(response) => match RelayedDelivery::read(response, delivery).await {
            Some(relayed) => Box::pin(relayed),
            None => return Err(Error::no_memory_for_messages().into()),
        },
    };
    if let Some(session) = &caller.session {
        // If the right was revoked during the poll, dropping the stream returns the messages.
        session.check(request)?;
    }
    // The client was connected during the whole poll.
    api.clients.record_receive(client, request.auto_renew, Instant::now());
    Ok(SizedStream::empty(stream))
}

fn client_delivery(
    api: &Arc<GrpcApi>,
    caller: &Caller,
    client: &ClientKey<'_>,
    request: &ReceiveMessageRequest,
) -> ClientDelivery {
    let topic = request.message_queue.as_ref().and_then(|queue| queue.topic.clone());
    let recipient = Recipient {
        client: client.to_owned(),
        group: request.group.clone().unwrap_or_default(),
        topic: topic.unwrap_or_default(),
        attempt_id: request.attempt_id.clone(),
        connection: caller.connection.clone(),
        session: caller.session.clone(),
    };
    let auto_renewal = if request.auto_renew { AutoRenewal::On } else { AutoRenewal::Off };
    ClientDelivery { api: api.clone(), recipient: Arc::new(recipient), auto_renewal }
}

/// The result of a poll, or `None` if this broker stops. A poll that has begun gets [`LAST_ANSWERS`] to end: its leader
/// may have delivered messages already, and if the response were lost, they would stay invisible for a while.
async fn before_stop<T, E>(
    stop: &CancellationToken,
    poll: impl Future<Output = Result<T, E>>,
) -> Option<Result<T, E>> {
    if stop.is_cancelled() {
        return None;
    }
    let stopped = async {
        stop.cancelled().await;
        tokio::time::sleep(LAST_ANSWERS).await;
    };
    tokio::select! {
        biased;
        result = poll => Some(result).filter(|result| result.is_ok() || !stop.is_cancelled()),
        () = stopped => None,
    }
}

/// The response to a call that gets no messages.
pub(crate) fn rejected(status: Status) -> ReceiveStream {
    let items = [Content::Status(status), Content::DeliveryTimestamp(SystemTime::now().into())];
    let response = |content| Ok(ReceiveMessageResponse { content: Some(content) });
    Box::pin(futures::stream::iter(items.map(response)))
}

fn no_message() -> Status {
    Rejection::new(Code::MessageNotFound, "no message within the polling time").status(Dialect::Current)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_stopping_broker_waits_for_answers_that_may_contain_messages() {
        let stop = CancellationToken::new();
        // Each response arrives after the stop.
        let stopped = &stop;
        let after_stop = |result: Result<u8, u8>| async move {
            stopped.cancelled().await;
            tokio::task::yield_now().await;
            result
        };
        let (delivered, failed, unanswered, ()) = tokio::join!(
            before_stop(&stop, after_stop(Ok(1))),
            before_stop(&stop, after_stop(Err(1))),
            before_stop(&stop, std::future::pending::<Result<u8, u8>>()),
            async { stop.cancel() },
        );
        assert_eq!((delivered, failed, unanswered), (Some(Ok(1)), None, None));
        assert_eq!(before_stop(&stop, after_stop(Ok(1))).await, None, "no new polls begin");
    }
}
