//! Finds messages by their offset id, their id or a key.
//!
//! There is no index by key, which every send would pay for. A search reads the topic's messages in the requested
//! time, and never reports "not found" before it has read all of them. Tools get a notice instead.

use std::collections::VecDeque;
use std::ops::Range;
use std::time::{Duration, Instant};

use mainstay_messaging::classic::{QueuedMessage, TopicQueue, record_at};
use mainstay_messaging::{Publish, QueueOffset, TopicName, UserAction};
use mainstay_node::metrics::Volume;
use mainstay_record::Timestamp;
use mainstay_remoting::message::{DeliveredMessage, push_property};
use mainstay_remoting::response;
use mainstay_replica::StoredMessage;
use mainstay_service::{Codecs, wall_clock};

use crate::exchange::{Failure, Handled, Request, Response, ok, reject};
use crate::message::{INNER_PRODUCER_GROUP, UNIQUE_KEY};
use crate::session::Session;
use crate::{ClassicApi, access, message, names, relay};

const MAX_FOUND: usize = 64;
const MAX_FOUND_BYTES: usize = 4 << 20;
/// Messages that are read from one queue before it is the turn of the next.
const STEP: u64 = 64;
/// A search that has found something ends this much earlier. Some tools take the first response of any broker group,
/// which must not be the notice of another group.
const FOUND_LEAD: Duration = Duration::from_secs(1);
/// Not a valid name or id, so that no tool can send the notice on.
const INCOMPLETE: &str = "SEARCH INCOMPLETE (not a message)";

pub(crate) async fn view_message(api: &ClassicApi, request: &Request) -> Handled {
    message_at(api, request, request.fields.required("offset")?).await
}

/// A message that is not in its queue is shown only to administrators: it may have been rolled back.
pub(super) async fn message_at(api: &ClassicApi, request: &Request, log_offset: u64) -> Handled {
    let record = record_at(log_offset);
    let (StoredMessage { publish, stored_at, .. }, memory) =
        message::load_named(api, request, record, UserAction::Subscribe, Codecs::CLASSIC).await?;
    let queue = TopicQueue { topic: publish.topic.clone(), id: publish.queue };
    let offset = api.service.lookup.offset_of(queue.clone(), record).await?;
    if offset.is_none() {
        access::require_admin(api, request)?;
    }
    admit_found(api, request, &publish).await?;
    let mut writer = message::message_writer(api, request.store_host);
    writer.push(
        &publish,
        offset.and(Some(&queue)),
        QueuedMessage { offset: offset.unwrap_or(QueueOffset(0)), record, stored_at },
    );
    Ok(writer.finish(ok(), memory))
}

/// On the broker that holds the connection. RocketMQ's tools show every error of a lookup as "no message", so they
/// get a notice in place of a message. Applications get the error, because they might act on the notice.
pub(crate) async fn look_up(api: &ClassicApi, request: &Request, session: &Session) -> Handled {
    let answer = relay::relay(api, api.service.config.group, request).await.unwrap_or_else(Failure::response);
    let is_incomplete = [response::SYSTEM_BUSY, response::SYSTEM_ERROR, response::SERVICE_NOT_AVAILABLE]
        .contains(&answer.frame.code);
    let is_tool = {
        let identity = session.identity.lock();
        identity.consumer_groups.is_empty()
            && identity.producer_groups.keys().all(|group| group == INNER_PRODUCER_GROUP)
    };
    if is_incomplete && is_tool { notice(request, &answer.frame.remark) } else { Ok(answer) }
}

/// Searches from the newest message backwards.
pub(crate) async fn query_messages(api: &ClassicApi, request: &Request) -> Handled {
    let key = request.fields.text("key")?;
    let mut wanted = request.fields.required::<usize>("maxNum")?.clamp(1, MAX_FOUND);
    let (mut unread, mut writer) =
        (searched_offsets(api, request).await?, message::message_writer(api, request.store_host));
    while wanted > 0
        && writer.body.len() < MAX_FOUND_BYTES
        && Instant::now() + FOUND_LEAD * u32::from(!writer.body.is_empty()) < request.hold_end()
        && let Some((queue, mut offsets)) = unread.pop_front()
    {
        let step = STEP.min(offsets.end - offsets.start);
        let messages = api
            .service
            .lookup
            .messages_from(queue.clone(), QueueOffset(offsets.end - step), step as usize)
            .await?;
        let records: Vec<_> = messages.iter().rev().map(|message| message.record).collect();
        // Retention has deleted the rest of this queue.
        if records.is_empty() {
            continue;
        }
        let (loaded, _memory) = api.service.loader.load(&records, request.reading(Codecs::CLASSIC)).await?;
        for (StoredMessage { publish, .. }, at) in loaded.iter().zip(messages.iter().rev()) {
            offsets.end = at.offset.0;
            if wanted > 0 && has_key(publish, key) {
                admit_found(api, request, publish).await?;
                writer.push(publish, Some(&queue), *at);
                wanted -= 1;
            }
        }
        unread.extend((!offsets.is_empty()).then_some((queue, offsets)));
    }
    match (writer.body.is_empty(), unread.is_empty()) {
        (false, _) => Ok(found(writer.body)),
        (true, true) => {
            Err(reject(response::QUERY_NOT_FOUND, "can not find message, maybe time range not correct"))
        }
        (true, false) => {
            Err(reject(response::SYSTEM_BUSY, "too many messages to search: narrow the time range"))
        }
    }
}

fn has_key(message: &Publish, key: &str) -> bool {
    let mut keys = message.keys.iter().flat_map(|keys| keys.split(' ').chain([&**keys]));
    message.message_id == key || keys.any(|other| other == key)
}

/// An administrator can look at messages while consumers use up the quota of the topic.
async fn admit_found(api: &ClassicApi, request: &Request, message: &Publish) -> Result<(), Failure> {
    if access::require_admin(api, request).is_ok() {
        return Ok(());
    }
    let volume = Volume { messages: 1, bytes: message.body.len() as u64 };
    Ok(api.service.quotas.admit_shown(request.user_name(), &message.topic, volume).await?)
}

async fn searched_offsets(
    api: &ClassicApi,
    request: &Request,
) -> Result<VecDeque<(TopicQueue, Range<u64>)>, Failure> {
    let topic = names::topic(api, request, request.fields.text("topic")?, UserAction::Subscribe).await?.name;
    let time = |name| request.fields.required::<i64>(name).map(|millis| millis.max(0).unsigned_abs());
    let (begin, end) = (time("beginTimestamp")?, time("endTimestamp")? + 1);
    Ok(api.service.lookup.offsets_within(topic, Timestamp(begin)..Timestamp(end)).await?)
}

fn found(messages: Vec<u8>) -> Response {
    ok().with("indexLastUpdateTimestamp", wall_clock().0)
        .with("indexLastUpdatePhyoffset", 0)
        .with_body(messages)
        .into()
}

/// Says `why` a search is incomplete. Tools drop a message unless it has the wanted id, or the wanted key and topic.
fn notice(request: &Request, why: &str) -> Handled {
    let (key, text) = (request.fields.text("key")?, format!("{INCOMPLETE}: {why}"));
    let topic: TopicName = request.fields.required("topic")?;
    let (id, topic) = if request.fields.is_true("_UNIQUE_KEY_QUERY") {
        (key, INCOMPLETE)
    } else {
        (&*text, topic.as_str())
    };
    let mut properties = String::new();
    for (name, value) in [(UNIQUE_KEY, id), ("KEYS", key), ("TAGS", &*text)] {
        push_property(&mut properties, name, value);
    }
    let mut body = Vec::new();
    DeliveredMessage {
        queue: 0,
        flag: 0,
        queue_offset: 0,
        log_offset: u64::MAX,
        sys_flag: 0,
        born_at: wall_clock().0,
        born_host: request.store_host,
        stored_at: wall_clock().0,
        store_host: request.store_host,
        reconsume_times: 0,
        body: text.as_bytes(),
        topic,
        properties: &properties,
    }
    .encode(&mut body);
    Ok(found(body))
}
