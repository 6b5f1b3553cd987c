//! SendMessage: takes each message to its broker group, and stores it there.
//!
//! The response always has one result for each message, in the same order.

use std::borrow::Cow;
use std::collections::BTreeSet;

use futures::future::BoxFuture;
use mainstay_messaging::{Fingerprint, Publish, PublishTarget};
use mainstay_node::metrics::Volume;
use mainstay_node::spans;
use mainstay_proto::rocketmq::{
    Code, Message, MessageType, SendMessageRequest, SendMessageResponse, SendResultEntry, Status,
    SystemProperties,
};
use mainstay_record::GroupId;
use mainstay_service::{
    Call, Error, Forwarding, MessageLimits, PendingSend, QueueChoice, Reason, Receipt, RejectionPause,
    RetryRule,
};
use prost::Message as _;

use crate::GrpcApi;
use crate::caller::{Caller, Dialect};
use crate::forward::peer_client;
use crate::message::sent_message;
use crate::message_fields::decode;
use crate::message_type::message_type;
use crate::names::full_name;
use crate::rejection::{CallError, Checked, Rejection, combined, ok};

/// Client id for messages that the broker sends again.
const REPUBLISH_CLIENT_ID: &str = "mainstay-republish";
/// Messages are proposed in batches of up to this many bytes of bodies.
const MAX_BATCH_BYTES: usize = 8 << 20;
/// Memory of a send besides its encoded request, in bytes: for the call, and for each decoded message.
const CALL_OVERHEAD: usize = 2 << 10;
const MESSAGE_OVERHEAD: usize = size_of::<Message>();

/// A send to one topic.
#[derive(Clone, Copy)]
struct SendCall<'a> {
    api: &'a GrpcApi,
    caller: &'a Caller,
    request: &'a SendMessageRequest,
    topic: &'a str,
}

pub(crate) async fn send(
    api: &GrpcApi,
    caller: &Caller,
    request: &SendMessageRequest,
) -> Result<SendMessageResponse, CallError> {
    let client = &caller.require_client()?;
    let topic = &*common_topic(&request.messages)?;
    let call = SendCall { api, caller, request, topic };
    if caller.hops > 0 {
        return Ok(call.to(api.service.config.group).await?);
    }
    if request.messages.iter().any(is_transactional) {
        // Clients that send half messages can be asked about them later.
        api.producers.record_topic(client, topic);
    }
    let placement = api.service.publisher.placement(topic, caller.user(), caller.deadline()).await?;
    let target = |message| placement.group_for(message_group(message));
    let first = target(&request.messages[0]);
    if request.messages.iter().all(|message| target(message) == first) {
        return Ok(call.to(first).await?);
    }
    Ok(Box::pin(call.to_each(request.messages.iter().map(target).collect())).await)
}

pub(crate) fn count_failed_send(api: &GrpcApi, request: &SendMessageRequest, response: &SendMessageResponse) {
    if let Some(code) = response.status.as_ref().map(Status::code).filter(|code| *code != Code::Ok) {
        let topic = full_name(request.messages.first().and_then(|message| message.topic.as_ref()));
        api.service.publisher.count_failure(&topic, code.as_str_name());
    }
}

/// The pause before the client gets this response, if a quota has rejected its send.
pub(crate) fn rejection_pause(
    api: &GrpcApi,
    caller: &Caller,
    request: &SendMessageRequest,
    response: &SendMessageResponse,
) -> Option<RejectionPause> {
    response.status.as_ref().filter(|status| status.code() == Code::TooManyRequests && caller.hops == 0)?;
    let topic = full_name(request.messages.first()?.topic.as_ref());
    let sizes = (request.encoded_len(), response.encoded_len());
    api.service.quotas.pause_rejection(caller.user(), &topic, sizes, (caller.received, caller.deadline()))
}

/// The leader is usually another broker, and a send is the only call by which every version of it takes a message.
pub(crate) async fn republish(api: &GrpcApi, messages: Vec<Publish>) -> Vec<Status> {
    let caller = Caller::on_behalf_of(REPUBLISH_CLIENT_ID);
    let request = SendMessageRequest { messages: messages.into_iter().map(republished_message).collect() };
    let response = send(api, &caller, &request).await.unwrap_or_else(|error| {
        let rejection = match error {
            CallError::Rejected(rejection) => rejection,
            CallError::NotLeader => Error::not_leader().into(),
        };
        rejected(&request, rejection.status(caller.dialect))
    });
    response.entries.into_iter().map(|entry| entry.status.unwrap_or_default()).collect()
}

impl<'a> SendCall<'a> {
    async fn to(self, target: GroupId) -> Result<SendMessageResponse, Error> {
        let (Self { api, caller, request, .. }, deadline) = (self, self.caller.deadline());
        let local = || async move {
            if api.service.topology.is_leaving() { self.redirect().await } else { self.store().await }
        };
        let remote = |leader| async move {
            Ok(peer_client(leader)
                .send_message(caller.forwarded(request.clone(), deadline))
                .await?
                .into_inner())
        };
        let call = Call {
            target,
            hops: caller.hops,
            deadline,
            retry: RetryRule::Never,
            forwarding: Forwarding::Plain,
        };
        api.service.router.run(call, local, remote).await
    }

    /// Sends the messages to a broker group that stays. None of them has a message group, because those are never in a
    /// broker group that can leave.
    fn redirect(self) -> BoxFuture<'a, Result<SendMessageResponse, Error>> {
        Box::pin(async move {
            let topic = self
                .api
                .service
                .catalog
                .topic(self.topic, self.caller.user(), self.caller.deadline())
                .await?;
            self.to(self.api.service.publisher.next_initial_group(&topic)).await
        })
    }

    /// Sends each message to its own broker group. A failure concerns only the messages of that broker group.
    async fn to_each(self, targets: Vec<GroupId>) -> SendMessageResponse {
        let mut entries: Vec<_> = self.request.messages.iter().map(entry).collect();
        for target in BTreeSet::from_iter(targets.iter().copied()) {
            let indexes: Vec<usize> = (0..targets.len()).filter(|index| targets[*index] == target).collect();
            let part = SendMessageRequest {
                messages: indexes.iter().map(|index| self.request.messages[*index].clone()).collect(),
            };
            let sent = SendCall { request: &part, ..self }.to(target).await;
            let sent = sent.unwrap_or_else(|error| rejected(&part, self.status(error)));
            for (index, entry) in indexes.into_iter().zip(sent.entries) {
                entries[index] = entry;
            }
        }
        response(entries)
    }

    /// On the leader.
    async fn store(self) -> Result<SendMessageResponse, Error> {
        let (service, messages) = (&self.api.service, &self.request.messages);
        let topic = service.catalog.topic(self.topic, self.caller.user(), self.caller.deadline()).await?;
        let measure = || {
            let bytes = messages.iter().map(|message| message.body.len() as u64).sum();
            let memory = CALL_OVERHEAD + self.request.encoded_len() + messages.len() * MESSAGE_OVERHEAD;
            (Volume { messages: messages.len() as u64, bytes }, memory)
        };
        service.quotas.admit_send(self.caller.user(), &topic.name, measure, self.caller.deadline()).await?;
        let mut pending =
            service.publisher.begin(&topic, messages.len(), QueueChoice::ByBroker, &MessageLimits::GRPC)?;
        let (mut entries, mut has_proposed) = (Vec::with_capacity(messages.len()), false);
        for message in messages {
            if pending.body_bytes() + message.body.len() > MAX_BATCH_BYTES {
                self.propose(&mut pending, &mut entries, &mut has_proposed).await?;
            }
            let pushed = match decode(message, &topic.name, pending.now()) {
                Ok(mut publish) => {
                    spans::link(publish.trace_context.as_deref());
                    publish.fingerprint = Some(fingerprint(self.caller, message, &publish));
                    pending.push(publish).await.map_err(Rejection::from)
                }
                Err(rejection) => Err(rejection),
            };
            entries.push(SendResultEntry {
                status: pushed.err().map(|rejection| self.status(rejection)),
                ..entry(message)
            });
        }
        self.propose(&mut pending, &mut entries, &mut has_proposed).await?;
        Ok(response(entries))
    }

    /// Stores the pending messages, which are those of the entries without a status.
    async fn propose(
        self,
        pending: &mut PendingSend<'_>,
        entries: &mut [SendResultEntry],
        has_proposed: &mut bool,
    ) -> Result<(), Error> {
        if entries.iter().all(|entry| entry.status.is_some()) {
            return Ok(());
        }
        let stored = match pending.store(self.caller.deadline()).await {
            Err(error) if error.reason == Reason::NotLeader && !*has_proposed => return Err(error),
            // Forwarding the call would store the earlier batches a second time.
            Err(error) if error.reason == Reason::NotLeader => {
                Err(Error::new(Reason::Timeout, "the leader changed before this message; nothing was stored"))
            }
            stored => stored,
        };
        *has_proposed = true;
        let open = entries.iter_mut().filter(|entry| entry.status.is_none());
        match stored {
            Ok(receipts) => {
                open.zip(receipts.iter()).for_each(|(entry, receipt)| self.record(entry, receipt))
            }
            Err(error) => open.for_each(|entry| self.record(entry, Err(error.clone()))),
        }
        Ok(())
    }

    fn record(self, entry: &mut SendResultEntry, receipt: Result<Receipt, Error>) {
        let target = match receipt {
            Ok(receipt) => receipt.target,
            Err(error) => return entry.status = Some(self.status(error)),
        };
        entry.status = Some(ok());
        // RocketMQ clients expect the message id here if there is no transaction.
        entry.transaction_id.clone_from(&entry.message_id);
        match target {
            PublishTarget::Queue { offset, .. } => entry.offset = i64::try_from(offset.0).unwrap_or(i64::MAX),
            PublishTarget::Delayed(handle) => entry.recall_handle = handle.to_string(),
            PublishTarget::Half(transaction) => entry.transaction_id = transaction.to_string(),
        }
    }

    fn status(self, error: impl Into<Rejection>) -> Status {
        error.into().status(self.caller.dialect)
    }
}

fn response(entries: Vec<SendResultEntry>) -> SendMessageResponse {
    SendMessageResponse {
        status: Some(combined(entries.iter().filter_map(|entry| entry.status.as_ref()))),
        entries,
    }
}

/// The response to a call that was rejected as a whole. It still has one entry for each message.
pub(crate) fn rejected(request: &SendMessageRequest, status: Status) -> SendMessageResponse {
    let with_status = |message| SendResultEntry { status: Some(status.clone()), ..entry(message) };
    SendMessageResponse { entries: request.messages.iter().map(with_status).collect(), status: Some(status) }
}

fn entry(message: &Message) -> SendResultEntry {
    let id = message.system_properties.as_ref().map(|system| system.message_id.clone());
    SendResultEntry { message_id: id.unwrap_or_default(), ..SendResultEntry::default() }
}

fn fingerprint(caller: &Caller, message: &Message, publish: &Publish) -> Fingerprint {
    // Two containers of a pod have the same client id with this library, but none of its sends is a retry.
    if caller.dialect == Dialect::Rust500 {
        return Fingerprint(rand::random());
    }
    let (user, client) = (caller.user().unwrap_or_default(), caller.client_id().unwrap_or_default());
    let first = message.system_properties.as_ref().map_or("", SystemProperties::receipt_handle);
    Fingerprint::of(&[user, client, first], publish)
}

/// The broker sends the messages of all producers under one client id. So that equal messages of different producers
/// stay different, the first fingerprint travels in `receipt_handle`, which producers leave empty.
fn republished_message(stored: Publish) -> Message {
    let first = stored.fingerprint.map(|fingerprint| fingerprint.0.to_string());
    let mut message = sent_message(stored);
    if let Some(system) = &mut message.system_properties {
        system.receipt_handle = first;
    }
    message
}

fn message_group(message: &Message) -> Option<&str> {
    let system = message.system_properties.as_ref()?;
    system.message_group.as_deref().filter(|_| message_type(system) == MessageType::Fifo)
}

fn is_transactional(message: &Message) -> bool {
    message.system_properties.as_ref().is_some_and(|system| message_type(system) == MessageType::Transaction)
}

/// The full name of the topic that all messages have in common.
fn common_topic(messages: &[Message]) -> Checked<Cow<'_, str>> {
    let Some(first) = messages.first() else {
        return Err(Rejection::new(Code::MessageCorrupted, "messages is empty"));
    };
    MessageLimits::GRPC.check_batch(messages.len(), 0)?;
    if messages.iter().any(|message| message.topic != first.topic) {
        return Err(Rejection::new(Code::MessageCorrupted, "messages go to different topics"));
    }
    Ok(full_name(first.topic.as_ref()))
}
