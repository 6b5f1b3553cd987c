//! The offsets of topics and the progress of consumer groups in this broker group, and resetting that progress.

use std::collections::BTreeSet;

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, QueueOffset, TopicName};
use mainstay_proto::control::Audience;
use mainstay_record::Timestamp;
use mainstay_remoting::{Frame, request};
use mainstay_service::{QueuePosition, QueueReset};
use serde_json::{Value, json};

use crate::callbacks::client_call;
use crate::exchange::{Handled, Request, ok_json};
use crate::{ClassicApi, callbacks, names};

pub(super) async fn topic_stats(api: &ClassicApi, request: &Request) -> Handled {
    let topic = names::permitted_topic(api, request, request.fields.text("topic")?).await?.name;
    let rate = api.rates.of_topic(&topic);
    let row = |end: QueuePosition| {
        (
            end.queue,
            json!({ "lastUpdateTimestamp": end.last_stored_at, "maxOffset": end.range.end.0, "minOffset": end.range.start.0 }),
        )
    };
    let rows = api.service.progress.ends(topic).await?.into_iter().map(row).collect();
    Ok(ok_json(format!(r#"{{"offsetTable":{},"topicPutTps":{rate:.2}}}"#, queue_table(api, rows))))
}

pub(super) async fn consume_stats(api: &ClassicApi, request: &Request) -> Handled {
    let group: GroupName = request.fields.required("consumerGroup")?;
    let named = request.fields.get("topicList").or(request.fields.get("topic"));
    let named: Option<BTreeSet<TopicName>> =
        named.map(|names| names.split(';').filter_map(|name| name.parse().ok()).collect());
    let rate = api.rates.of_group(&group);
    let row = |QueuePosition { queue, range, offset, last_stored_at }| {
        let row = json!({
            "brokerOffset": range.end.0,
            "consumerOffset": offset.0,
            "lastTimestamp": last_stored_at,
            "pullOffset": offset.0,
        });
        (queue, row)
    };
    let rows = api.service.progress.committed(group, named).await?.into_iter().map(row).collect();
    Ok(ok_json(format!(r#"{{"consumeTps":{rate:.2},"offsetTable":{}}}"#, queue_table(api, rows))))
}

pub(super) async fn groups_of_topic(api: &ClassicApi, request: &Request) -> Handled {
    let groups = api.service.progress.groups_of_topic(request.fields.required("topic")?).await?;
    Ok(ok_json(json!({ "groupList": groups.iter().map(GroupName::as_str).collect::<Value>() })))
}

pub(super) async fn topics_of_group(api: &ClassicApi, request: &Request) -> Handled {
    let group = request.fields.required("group")?;
    let topics = api.service.progress.topics_of_group(group).await?;
    Ok(ok_json(json!({ "topicList": topics.iter().map(TopicName::as_str).collect::<Value>() })))
}

pub(super) async fn reset_offsets(api: &ClassicApi, request: &Request) -> Handled {
    let fields = &request.fields;
    let topic = names::permitted_topic(api, request, fields.text("topic")?).await?.name;
    let group = api.service.catalog.group_or(fields.text("group")?, None, request.deadline()).await?.name;
    // Negative numbers stand for all queues, no offset, and the end of the queues.
    let unsigned = |name| fields.optional::<i64>(name).map(|number| u64::try_from(number?).ok());
    let only = unsigned("queueId")?;
    let (offset, time) = (
        only.and(unsigned("offset")?).map(QueueOffset),
        Timestamp(fields.required::<i64>("timestamp")?.cast_unsigned()),
    );
    let to = QueueReset { only, offset, time, may_skip: fields.is_true("isForce") || offset.is_some() };
    let offsets = api.service.resets.reset_queues(&group, &topic, to, request.deadline()).await?;
    Ok(ok_json(announce_offsets(api, &group, &topic, offsets).await))
}

/// Makes push consumers drop the messages that they hold, and moves broadcasting ones. Other members of the group
/// learn the offsets with their next pull. Returns the body of the notice.
pub(crate) async fn announce_offsets(
    api: &ClassicApi,
    group: &GroupName,
    topic: &TopicName,
    offsets: Vec<(TopicQueue, QueueOffset)>,
) -> String {
    let rows = offsets.into_iter().map(|(queue, offset)| (queue, offset.0.into())).collect();
    let body = format!(r#"{{"offsetTable":{}}}"#, queue_table(api, rows));
    let notice = Frame::one_way(request::RESET_CONSUMER_CLIENT_OFFSET)
        .with("topic", topic)
        .with("group", group)
        .with("timestamp", 0)
        .with("isForce", true)
        .with_body(body.clone());
    callbacks::call_all(api, client_call(Audience::Consumers, group.as_str(), Some(&notice))).await;
    body
}

/// A map with queues as keys. This is not JSON, but the only form that every version of fastjson reads.
fn queue_table(api: &ClassicApi, rows: Vec<(TopicQueue, Value)>) -> String {
    let rows: Vec<_> = rows
        .into_iter()
        .map(|(queue, row)| format!("{}:{row}", json!(names::message_queue(api, &queue))))
        .collect();
    format!("{{{}}}", rows.join(","))
}
