//! Sends: single messages and batches, and the recall of delayed messages.
//!
//! A batch is stored completely or not at all, at consecutive offsets of one queue.

use std::sync::Arc;

use bytes::BytesMut;
use mainstay_messaging::classic::{MAX_CLIENT_BYTES, log_offset};
use mainstay_messaging::{
    Command, Encoding, MessageKind, Publish, PublishTarget, Recall, Resource, TopicName, UserAction,
};
use mainstay_node::metrics::Volume;
use mainstay_record::Timestamp;
use mainstay_remoting::message::{
    OffsetId, SentMessage, decode_batch, id_in_recall_handle, property, recall_handle,
};
use mainstay_remoting::{Frame, request, response, signature};
use mainstay_service::{MessageLimits, QueueChoice, Receipts, RejectionPause};

use crate::dispatch::REPUBLISH;
use crate::exchange::{ConnectionEnds, Failure, Handled, Request, ok, reject};
use crate::frames::REQUEST_OVERHEAD;
use crate::message::{Envelope, PRODUCER_GROUP, REGION, UNIQUE_KEY, decoded_bytes, illegal};
use crate::namespace::Namespace;
use crate::reply::REPLY_TO_CLIENT;
use crate::send_back::OwnRetries;
use crate::session::Session;
use crate::{ClassicApi, names, relay, reply, session};

/// The names of the fields of a send. Newer request codes use single letters.
pub(crate) struct SendFields {
    pub(crate) producer_group: &'static str,
    pub(crate) topic: &'static str,
    pub(crate) queue: &'static str,
    pub(crate) sys_flag: &'static str,
    pub(crate) born_at: &'static str,
    pub(crate) flag: &'static str,
    pub(crate) properties: &'static str,
    pub(crate) reconsume_times: &'static str,
    pub(crate) max_reconsume_times: &'static str,
    batch: &'static str,
}

impl SendFields {
    pub(crate) const LONG: Self = Self {
        producer_group: "producerGroup",
        topic: "topic",
        queue: "queueId",
        sys_flag: "sysFlag",
        born_at: "bornTimestamp",
        flag: "flag",
        properties: "properties",
        reconsume_times: "reconsumeTimes",
        max_reconsume_times: "maxReconsumeTimes",
        batch: "batch",
    };
    const SHORT: Self = Self {
        producer_group: "a",
        topic: "b",
        queue: "e",
        sys_flag: "f",
        born_at: "g",
        flag: "h",
        properties: "i",
        reconsume_times: "j",
        max_reconsume_times: "l",
        batch: "m",
    };

    pub(crate) const fn of(frame: &Frame) -> &'static Self {
        if matches!(frame.code, request::SEND_MESSAGE | request::SEND_REPLY_MESSAGE) {
            &Self::LONG
        } else {
            &Self::SHORT
        }
    }
}

pub(crate) fn sent_properties(frame: &Frame) -> &str {
    frame.fields.get(SendFields::of(frame).properties).unwrap_or_default()
}

/// Makes a producer reachable for transaction checks and replies. Its next heartbeat may be 30 s away.
pub(crate) fn note_producer(
    api: &ClassicApi,
    request: &Request,
    session: &Arc<Session>,
) -> Result<(), Failure> {
    let properties = sent_properties(request);
    if !properties.contains(PRODUCER_GROUP) && !properties.contains(REPLY_TO_CLIENT) {
        return Ok(());
    }
    let group = request.fields.text(SendFields::of(request).producer_group)?;
    let client = property(properties, REPLY_TO_CLIENT)
        .filter(|client| client.len() <= MAX_CLIENT_BYTES && session.identity.lock().client.is_empty());
    if client.is_none() && session.identity.lock().producer_groups.contains_key(group) {
        return Ok(());
    }
    session::identify(api, session, request, |identity| {
        identity.producer_groups.insert(group.to_owned(), request.user.clone());
        identity.client.extend(client);
    })
}

pub(crate) async fn send(api: &ClassicApi, request: &Request) -> Handled {
    let name = request.fields.text(SendFields::of(request).topic)?;
    let is_derived = matches!(Resource::Topic(name).owner(), Resource::Group(_));
    // Consumers send to the retry topic of their group, which needs the right to subscribe.
    let is_retry = is_derived && TopicName::new(name).is_ok_and(|name| name.retry_group().is_some());
    let topic =
        names::topic(api, request, name, if is_retry { UserAction::Subscribe } else { UserAction::Publish })
            .await?;
    if !is_derived && api.service.topology.is_leaving() {
        return Err(reject(
            response::SERVICE_NOT_AVAILABLE,
            "this broker group leaves the cluster; nothing was stored",
        ));
    }
    let (names, fields, publisher) = (SendFields::of(request), &request.fields, &api.service.publisher);
    let chosen =
        u32::try_from(fields.required::<i32>(names.queue)?).unwrap_or_else(|_| publisher.next_queue(&topic));
    let queue = names::queue_id(api, &topic, if topic.name.is_derived() { 0 } else { chosen })?;
    let queue = api.service.topology.writable_queue(&topic, queue);
    let limits =
        if topic.name.is_derived() { &MessageLimits::CLASSIC_RETRY } else { &MessageLimits::CLASSIC };
    let sent = sent_messages(request)?;
    let measure = || {
        let bytes = sent.iter().map(|sent| sent.body.len() as u64).sum();
        let memory = REQUEST_OVERHEAD + fields.text_bytes() + request.body.len() + size_of_val(&*sent);
        (Volume { messages: sent.len() as u64, bytes }, memory)
    };
    api.service.quotas.admit_send(request.user_name(), &topic.name, measure, request.deadline()).await?;
    let mut pending = publisher.begin(&topic, sent.len(), QueueChoice::ByClient, limits)?;
    let envelope = Envelope {
        topic: &topic,
        queue,
        sys_flag: fields.required(names.sys_flag)?,
        born_at: Timestamp(fields.required(names.born_at)?),
        born_host: request.ends.client,
        reconsume_times: fields.optional(names.reconsume_times)?.unwrap_or(0),
        now: pending.now(),
        limits,
    };
    pending.reserve(decoded_bytes(&sent)?, request.deadline()).await?;
    let (mut retries, mut reply_user) = (None, None);
    if let Some(group) = topic.name.retry_group() {
        retries = Some(Box::pin(OwnRetries::of(api, request, group)).await?);
    } else if sent.iter().any(|sent| sent.properties.contains(REPLY_TO_CLIENT)) {
        reply_user = Box::pin(reply::reply_user(api, request)).await?;
    }
    for sent in sent {
        let mut message = decode(request, &envelope, sent)?;
        if let Some(retries) = &retries {
            retries.adjust(api, request, &mut message);
        } else if let Some(user) = reply_user {
            reply::address_replies(&mut message, user);
        }
        pending.push(message).await?;
    }
    send_response(api, request, &envelope, &pending.store(request.deadline()).await?)
}

pub(crate) fn count_failed_send(api: &ClassicApi, request: &Request, code: i32) {
    let name = match code {
        response::SYSTEM_BUSY => "SYSTEM_BUSY",
        response::MESSAGE_ILLEGAL => "MESSAGE_ILLEGAL",
        response::SERVICE_NOT_AVAILABLE => "SERVICE_NOT_AVAILABLE",
        response::NO_PERMISSION => "NO_PERMISSION",
        response::TOPIC_NOT_EXIST => "TOPIC_NOT_EXIST",
        response::INVALID_PARAMETER => "INVALID_PARAMETER",
        _ => "SYSTEM_ERROR",
    };
    api.service.publisher.count_failure(named_topic(request), name);
}

fn named_topic(frame: &Frame) -> &str {
    frame.fields.get(SendFields::of(frame).topic).unwrap_or_default()
}

/// Whether a quota applies to a send, according to its own claims.
pub(crate) fn may_be_slowed(api: &ClassicApi, frame: &Frame) -> bool {
    let namespace = Namespace::of(frame).ok().flatten();
    let full = namespace.map(|namespace| namespace.full(named_topic(frame), &api.service.config.cluster));
    let topic = full.as_deref().unwrap_or_else(|| named_topic(frame));
    api.service.quotas.limits_sends(frame.fields.get(signature::ACCESS_KEY), topic)
}

/// The pause before the client gets `code`, if a quota has rejected its send.
pub(crate) fn rejection_pause(api: &ClassicApi, request: &Request, code: i32) -> Option<RejectionPause> {
    let (sizes, times) = ((request.body.len(), 0), (request.received, request.deadline()));
    (code == response::SYSTEM_BUSY).then(|| {
        api.service.quotas.pause_rejection(request.user_name(), named_topic(request), sizes, times)
    })?
}

fn send_response(
    api: &ClassicApi,
    request: &Request,
    envelope: &Envelope<'_>,
    receipts: &Receipts,
) -> Handled {
    receipts.iter().try_for_each(|receipt| receipt.map(drop))?;
    let target = receipts.iter().flatten().next().ok_or_else(|| illegal("the batch has no message"))?.target;
    let offset = if let PublishTarget::Queue { offset, .. } = target { offset.0 } else { 0 };
    let ids = std::fmt::from_fn(|f| {
        for (number, record) in receipts.iter().flatten().filter_map(|receipt| receipt.record).enumerate() {
            let id = OffsetId { store_host: request.store_host, log_offset: log_offset(record) };
            write!(f, "{}{id}", if number == 0 { "" } else { "," })?;
        }
        Ok(())
    });
    let mut frame = ok()
        .with("msgId", ids)
        .with("queueId", envelope.queue.0)
        .with("queueOffset", offset)
        .with(REGION.0, REGION.1)
        .with("TRACE_ON", true);
    if let Some(id) = property(sent_properties(request), UNIQUE_KEY) {
        frame.fields.push("transactionId", id);
    }
    if let PublishTarget::Delayed(handle) = target {
        frame.fields.push(
            "recallHandle",
            recall_handle(
                envelope.topic.name.as_str(),
                &api.service.topology.own_broker_name(),
                handle.deliver_at().0,
                handle,
            ),
        );
    }
    Ok(frame.into())
}

pub(crate) async fn recall(api: &ClassicApi, request: &Request) -> Handled {
    let topic = names::topic(api, request, request.fields.text("topic")?, UserAction::Publish).await?.name;
    let handle = id_in_recall_handle(request.fields.text("recallHandle")?).and_then(|id| id.parse().ok());
    let handle = handle.ok_or_else(|| reject(response::ILLEGAL_OPERATION, "recallHandle is invalid"))?;
    let recall = Recall { topic, handle, by: request.ends.client.to_string() };
    Ok(ok().with("msgId", api.service.publisher.recall(recall, request.deadline()).await?).into())
}

fn is_batch(request: &Request) -> bool {
    request.code == request::SEND_BATCH_MESSAGE || request.fields.is_true(SendFields::of(request).batch)
}

fn sent_messages(request: &Request) -> Result<Vec<SentMessage<'_>>, Failure> {
    if !is_batch(request) {
        return Ok(vec![SentMessage {
            flag: request.fields.required(SendFields::of(request).flag)?,
            body: request.body.clone(),
            properties: sent_properties(request),
        }]);
    }
    if request.body.is_empty() {
        return Err(illegal("the batch has no message"));
    }
    MessageLimits::check_payload("the batch", request.body.len())?;
    decode_batch(&request.body).map_err(illegal)
}

fn decode(request: &Request, envelope: &Envelope<'_>, sent: SentMessage<'_>) -> Result<Publish, Failure> {
    match envelope.publish(sent)? {
        Publish { kind: MessageKind::Delay { .. } | MessageKind::Transaction { .. }, .. }
            if is_batch(request) =>
        {
            Err(illegal("a batch cannot contain delayed or transactional messages"))
        }
        message if message.encoding != Encoding::Identity && is_batch(request) => {
            Err(illegal("sysFlag: a batch cannot be compressed"))
        }
        message => Ok(message),
    }
}

/// Takes a message from quarantine to the leader, as the body of a [`REPUBLISH`].
pub(crate) async fn republish_on_leader(api: &ClassicApi, message: Publish) -> Result<(), String> {
    let mut record = BytesMut::new();
    Command::Publish(message).encode(&mut record);
    let request = Request::new(Frame::new(REPUBLISH).with_body(record), ConnectionEnds::NONE, None);
    let frame =
        relay::relay(api, api.service.config.group, &request).await.unwrap_or_else(Failure::response).frame;
    if frame.code == response::SUCCESS { Ok(()) } else { Err(frame.remark) }
}

pub(crate) async fn republish(api: &ClassicApi, request: &Request) -> Handled {
    let Ok(Command::Publish(message)) = Command::decode(&request.body) else {
        return Err(illegal("the body is not a message"));
    };
    api.service.publisher.store_again(message, request.deadline()).await?;
    Ok(ok().into())
}
