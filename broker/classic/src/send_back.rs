//! Messages that a consumer has failed to process. It sends them back, or else sends them to its retry topic itself.
//!
//! Invariant: success is reported only when the copy is committed, because the consumer then moves its offset on.

use mainstay_messaging::classic::{RETRY_TOPIC, Retry, TopicQueue, record_at};
use mainstay_messaging::{ConsumerGroup, GroupName, MessageKind, Publish, Resource, TopicName, UserAction};
use mainstay_record::RecordId;
use mainstay_remoting::message::OffsetId;
use mainstay_remoting::response;
use mainstay_service::Codecs;

use crate::exchange::{Failure, Handled, Request, ok, reject};
use crate::send::SendFields;
use crate::{ClassicApi, access, message, names};

pub(crate) async fn send_back(api: &ClassicApi, request: &Request) -> Handled {
    let fields = &request.fields;
    let group = names::group(api, request, fields.text("group")?).await?;
    names::permitted_topic(api, request, TopicName::retry_topic_of(&group.name).as_str()).await?;
    let offset = fields.required("offset")?;
    let (stored, _memory) =
        message::load_named(api, request, record_at(offset), UserAction::Subscribe, Codecs::ALL).await?;
    // After a forced promotion, the log may have another message in this place.
    let is_meant = |id| id == stored.publish.message_id || OffsetId::log_offset_in(id) == Some(offset);
    if !fields.get("originMsgId").is_none_or(is_meant) {
        return Err(reject(response::SYSTEM_ERROR, "the message at offset does not have the id originMsgId"));
    }
    require_delivered(api, request, &stored.publish, record_at(offset)).await?;
    let retry = Retry {
        delay_level: fields.required("delayLevel")?,
        max_reconsume_times: max_retries(fields.optional("maxReconsumeTimes")?, &group),
    };
    let copy = retry.copy(stored.publish, &group.name, &group.retry, api.service.publisher.time_of_day());
    api.service.publisher.store_again(copy, request.deadline()).await?;
    Ok(ok().into())
}

/// Keeps a consumer from reading a message that was rolled back or recalled, or is not due yet.
async fn require_delivered(
    api: &ClassicApi,
    request: &Request,
    message: &Publish,
    record: RecordId,
) -> Result<(), Failure> {
    let may_be_hidden = matches!(message.kind, MessageKind::Transaction { .. } | MessageKind::Delay { .. })
        && !message.topic.is_derived();
    if !may_be_hidden || access::require_admin(api, request).is_ok() {
        return Ok(());
    }
    let queue = TopicQueue { topic: message.topic.clone(), id: message.queue };
    let offset = api.service.lookup.offset_of(queue, record).await?;
    offset
        .map(drop)
        .ok_or_else(|| reject(response::NO_PERMISSION, "the message at offset is not in its queue"))
}

/// A consumer that sends to its retry topic names the message's original topic. The message keeps that origin only
/// if the user may read the topic. It is stored in any case, because it may be the only copy that the group gets.
fn check_origin(api: &ClassicApi, request: &Request, group: &GroupName, message: &mut Publish) {
    let Some(claimed) = message.property(RETRY_TOPIC).map(str::to_owned) else { return };
    message.properties.retain(|(name, _)| name != RETRY_TOPIC);
    // An orderly consumer names the topic without the namespace of its group.
    let in_namespace = group.as_str().split_once('%').map(|(namespace, _)| format!("{namespace}%{claimed}"));
    let may_read = |topic: &String| {
        TopicName::new(topic).is_ok()
            && access::require(api, request, UserAction::Subscribe, Resource::Topic(topic)).is_ok()
    };
    let origin = std::iter::once(claimed).chain(in_namespace).find(may_read);
    message.properties.extend(origin.map(|topic| (RETRY_TOPIC.to_owned(), topic)));
}

/// What happens to the messages that a consumer sends to its retry topic itself.
pub(crate) struct OwnRetries {
    group: GroupName,
    max: u32,
    /// An orderly consumer retries in place, and sends a message only when it has given up.
    is_orderly: bool,
}

impl OwnRetries {
    pub(crate) async fn of(api: &ClassicApi, request: &Request, group: GroupName) -> Result<Self, Failure> {
        let requested = request.fields.optional(SendFields::of(request).max_reconsume_times)?;
        let max = max_retries(requested, &names::group(api, request, group.as_str()).await?);
        Ok(Self { is_orderly: api.service.members.hold_locks(&group).await?, group, max })
    }

    /// Makes a dead letter of a message that has no retry left.
    pub(crate) fn adjust(&self, api: &ClassicApi, request: &Request, message: &mut Publish) {
        check_origin(api, request, &self.group, message);
        if self.is_orderly || message.classic.is_some_and(|classic| classic.reconsume_times > self.max) {
            (message.topic, message.kind) =
                (TopicName::dead_letter_queue_of(&self.group), MessageKind::Normal);
        }
    }
}

fn max_retries(requested: Option<i32>, group: &ConsumerGroup) -> u32 {
    group.classic_retries(requested.and_then(|max| u32::try_from(max).ok()))
}
