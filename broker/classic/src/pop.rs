//! POP: messages with a visibility timeout, as gRPC consumers receive them.
//!
//! Clients build their own receipt handles. The time of the delivery is part of them, and identifies it here.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use mainstay_messaging::classic::{QueuedMessage, TopicQueue};
use mainstay_messaging::{Ack, Delivery, QueueOffset, QueueSelection, Topic, UserAction};
use mainstay_record::Timestamp;
use mainstay_remoting::{Frame, WireError, body, request, response};
use mainstay_replica::{Seen, StoredMessage};
use mainstay_service::{
    Codecs, DeliveryPlace, DeliveryTarget, Loader, MessageFilter, ReceiveRequest, VisibilityChange,
    VisibilityLimits,
};

use crate::exchange::{Failure, Handled, Request, ok, reject};
use crate::members::expression;
use crate::{ClassicApi, access, message, names, pull};

/// Messages in one batch acknowledgement. The replica looks all of them up at once.
const MAX_BATCH_ACKS: usize = 4096;

/// Deliveries that are not in a response. They are given back on drop.
struct Unsent<'a> {
    loader: &'a Loader,
    target: DeliveryTarget,
    deliveries: VecDeque<Delivery>,
}

impl Drop for Unsent<'_> {
    fn drop(&mut self) {
        let handles = self.deliveries.iter().map(|delivery| delivery.handle).collect();
        self.loader.give_back(&self.target, handles, Seen::Never);
    }
}

pub(crate) async fn pop(api: &ClassicApi, request: &Request) -> Handled {
    let fields = &request.fields;
    let topic = names::topic(api, request, fields.text("topic")?, UserAction::Subscribe).await?;
    let filter = filter(api, request)?;
    let _memory = filter.reserve(&api.service.budget, request.account.as_deref())?;
    let group = names::group(api, request, fields.text("consumerGroup")?).await?;
    let visibility_timeout = visibility_timeout(request)?;
    let receive = ReceiveRequest {
        group: group.name.clone(),
        topic: topic.name.clone(),
        queues: selected_queues(api, request, &topic)?,
        max: fields.required("maxMsgNums")?,
        filter: &filter,
        visibility_timeout,
        attempt_id: None,
        by: request.ends.client.to_string(),
        user: request.user_name(),
    };
    let mut deliveries = api.service.deliveries.receive(receive, request.hold_end()).await?;
    sort_within_queues(&mut deliveries);
    let Some(first) = deliveries.first() else {
        return Ok(pop_response(response::POLLING_TIMEOUT, Timestamp(0), Duration::ZERO).into());
    };
    let frame = pop_response(response::SUCCESS, first.handle.made_at(), visibility_timeout);
    let target = DeliveryTarget { group: group.name, order: group.order, topic: topic.name };
    deliver(
        api,
        request,
        frame,
        Unsent { loader: &api.service.loader, target, deliveries: deliveries.into() },
    )
    .await
}

pub(crate) fn filter(api: &ClassicApi, request: &Request) -> Result<MessageFilter, Failure> {
    let field = |name| request.fields.get(name).unwrap_or_default();
    pull::parse_filter(api, &expression(field("expType"), field("exp")))
}

/// The queue in the field `queueId`, or all queues if that is negative.
pub(crate) fn selected_queues(
    api: &ClassicApi,
    request: &Request,
    topic: &Topic,
) -> Result<QueueSelection, Failure> {
    Ok(match u32::try_from(request.fields.required::<i32>("queueId")?) {
        Ok(id) => QueueSelection::Only(vec![names::queue_id(api, topic, id)?]),
        Err(_) => QueueSelection::All,
    })
}

/// In a batch acknowledgement, Java counts from the first message that it got of a queue, and fails on an earlier one.
fn sort_within_queues(deliveries: &mut [Delivery]) {
    let queues: Vec<_> = deliveries.iter().map(|delivery| delivery.queue).collect();
    deliveries
        .sort_by_key(|delivery| (queues.iter().position(|queue| *queue == delivery.queue), delivery.offset));
}

async fn deliver(api: &ClassicApi, request: &Request, frame: Frame, mut unsent: Unsent<'_>) -> Handled {
    let Unsent { loader, target, deliveries } = &mut unsent;
    access::require_again(api, request, &target.group, &target.topic)?;
    let mut writer = message::message_writer(api, request.store_host);
    let write = |delivery: &Delivery, mut stored: StoredMessage| {
        let Delivery { queue, offset, record, stored_at, attempt, .. } = *delivery;
        stored.publish.classic.get_or_insert_default().reconsume_times = attempt.saturating_sub(1);
        let queue = TopicQueue { topic: target.topic.clone(), id: queue };
        writer.push(&stored.publish, Some(&queue), QueuedMessage { offset, record, stored_at });
    };
    let (withheld, memory) =
        Box::pin(loader.load_deliveries(target, deliveries, request.reading(Codecs::CLASSIC), write)).await?;
    withheld.into_handles().for_each(|(handles, seen)| loader.give_back(target, handles, seen));
    if writer.body.is_empty() {
        return Err(loader.nothing_readable().into());
    }
    Ok(writer.finish(frame, memory))
}

/// Acknowledges a message, or changes its visibility timeout.
pub(crate) async fn settle(api: &ClassicApi, request: &Request) -> Handled {
    let (group, queue) = (names::consumer_group(api, request).await?, names::queue(api, request).await?);
    let (topic, by, deliveries) =
        (queue.topic.clone(), request.ends.client.to_string(), &api.service.deliveries);
    let offset = QueueOffset(request.fields.required("offset")?);
    let popped_at = request.fields.text("extraInfo")?.split(' ').nth(1).and_then(|time| time.parse().ok());
    let popped_at = Timestamp(popped_at.ok_or(WireError::Invalid("extraInfo"))?);
    let place = DeliveryPlace { queue: queue.id, offset, made_at: popped_at };
    let handle = deliveries.handles_of(group.clone(), topic.clone(), vec![place]).await?.pop();
    let handle = handle.ok_or_else(not_in_flight)?;
    if request.code == request::ACK_MESSAGE {
        let results = deliveries
            .acknowledge(Ack { group, topic, handles: vec![handle], by }, request.deadline())
            .await?;
        return if results == [Ok(())] { Ok(ok().into()) } else { Err(not_in_flight()) };
    }
    let timeout = visibility_timeout(request)?;
    let changed = deliveries.change_visibility(
        (group, topic),
        handle,
        VisibilityChange::Set(timeout),
        by,
        request.deadline(),
    );
    Ok(pop_response(response::SUCCESS, changed.await?.made_at(), timeout).into())
}

/// Acknowledges all deliveries that have not ended. Success means that none had.
pub(crate) async fn acknowledge_batch(api: &ClassicApi, request: &Request) -> Handled {
    let (mut by_subscription, mut listed) = (BTreeMap::<_, BTreeSet<_>>::new(), 0);
    for ack in body::decode::<body::BatchAck>(&request.body)?.acks {
        let topic = names::topic(api, request, &ack.topic, UserAction::Subscribe).await?;
        let group = names::group(api, request, &ack.consumer_group).await?.name;
        let (queue, made_at) = (names::queue_id(api, &topic, ack.queue_id)?, Timestamp(ack.pop_time));
        let places = by_subscription.entry((group, topic.name)).or_default();
        for offset in ack.offsets()?.map(QueueOffset) {
            listed += 1;
            if listed > MAX_BATCH_ACKS {
                let why = format!("a batch acknowledges at most {MAX_BATCH_ACKS} messages");
                return Err(reject(response::INVALID_PARAMETER, why));
            }
            places.insert(DeliveryPlace { queue, offset, made_at });
        }
    }
    let (deliveries, mut ended) = (&api.service.deliveries, 0);
    for ((group, topic), places) in by_subscription {
        ended += places.len();
        let handles = deliveries.handles_of(group.clone(), topic.clone(), Vec::from_iter(places)).await?;
        if !handles.is_empty() {
            let ack = Ack { group, topic, handles, by: request.ends.client.to_string() };
            ended -= deliveries.acknowledge(ack, request.deadline()).await?.iter().flatten().count();
        }
    }
    if ended > 0 {
        let why = format!("{ended} of these deliveries had ended; the others are acknowledged");
        return Err(reject(response::NO_MESSAGE, why));
    }
    Ok(ok().into())
}

fn visibility_timeout(request: &Request) -> Result<Duration, Failure> {
    Ok(VisibilityLimits::CLASSIC
        .check(Some(Duration::from_millis(request.fields.required("invisibleTime")?)))?)
}

fn not_in_flight() -> Failure {
    reject(response::NO_MESSAGE, "this delivery of the message has ended")
}

fn pop_response(code: i32, popped_at: Timestamp, visibility_timeout: Duration) -> Frame {
    Frame::new(code)
        .with("popTime", popped_at.0)
        .with("invisibleTime", visibility_timeout.as_millis())
        .with("reviveQid", 0)
        .with("restNum", 0)
}
