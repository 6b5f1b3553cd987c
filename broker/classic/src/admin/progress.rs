//! The offsets of topics and the progress of consumer groups in this broker group, and resetting that progress.

use std::collections::BTreeSet;

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{GroupName, QueueId, QueueOffset, TopicKind, TopicName};
use mainstay_node::metrics::Flow;
use mainstay_proto::control::Audience;
use mainstay_record::Timestamp;
use mainstay_remoting::{Frame, request};
use mainstay_service::{QueuePosition, QueueReset, QueueTimes, Window, wall_clock};
use serde_json::{Value, json};

use crate::callbacks::client_call;
use crate::exchange::{Failure, Handled, Request, ok, ok_json};
use crate::{ClassicApi, callbacks, names, relay};

/// The offsets in one response for all consumer groups. With the longest names, they nearly fill a frame.
const MAX_OFFSETS: usize = 40_000;

pub(super) async fn topic_stats(api: &ClassicApi, request: &Request) -> Handled {
    let topic = names::permitted_topic(api, request, request.fields.text("topic")?).await?.name;
    let rate = api.service.statistics.rate(&Flow::Stored(topic.clone()), Window::Minute);
    let row = |end: QueuePosition| {
        (
            end.queue,
            json!({ "lastUpdateTimestamp": end.last_stored_at, "maxOffset": end.range.end.0, "minOffset": end.range.start.0 }),
        )
    };
    let mut ends = api.service.progress.ends(topic.clone()).await?;
    // Tools take an empty table for an error, and a retry topic has no queue before its first use.
    if ends.is_empty() && topic.retry_group().is_some() {
        let (queue, offset) = (TopicQueue { topic, id: QueueId(0) }, QueueOffset(0));
        ends.push(QueuePosition { queue, range: offset..offset, offset, last_stored_at: 0, in_flight: 0 });
    }
    let rows = ends.into_iter().map(row).collect();
    Ok(ok_json(format!(r#"{{"offsetTable":{},"topicPutTps":{rate:.2}}}"#, queue_table(api, rows))))
}

pub(super) async fn consume_stats(api: &ClassicApi, request: &Request) -> Handled {
    let group = existing_group(api, request, "consumerGroup").await?;
    let named = request.fields.get("topicList").or(request.fields.get("topic"));
    let named: Option<BTreeSet<TopicName>> =
        named.map(|names| names.split(';').filter_map(|name| name.parse().ok()).collect());
    let positions = api.service.progress.committed(group.clone(), named).await?;
    Ok(ok_json(consume_stats_of(api, &group, &positions)))
}

/// The progress of all consumer groups. The field `isOrder` restricts it to FIFO topics.
pub(super) async fn all_consume_stats(api: &ClassicApi, request: &Request) -> Handled {
    let (metadata, only_ordered) = (api.service.catalog.metadata(), request.fields.is_true("isOrder"));
    let is_fifo =
        |name: &TopicName| metadata.topic(name.as_str()).is_some_and(|topic| topic.kind == TopicKind::Fifo);
    let (mut groups, mut lag, mut in_flight) = (Vec::new(), 0, 0);
    for (group, mut topics) in api.service.progress.all_committed(MAX_OFFSETS).await? {
        topics.retain(|topic, _| !only_ordered || is_fifo(topic));
        for position in topics.values().flatten() {
            lag += position.range.end.0.saturating_sub(position.offset.0);
            in_flight += position.in_flight;
        }
        let stats: Vec<_> =
            topics.values().map(|positions| consume_stats_of(api, &group, positions)).collect();
        groups.push(format!("{{{}:[{}]}}", json!(group.as_str()), stats.join(",")));
    }
    let (address, groups) = (json!(request.ends.broker), groups.join(","));
    let totals = format!(r#""totalDiff":{lag},"totalInflightDiff":{in_flight}"#);
    relay::large_json(
        api,
        request,
        format!(r#"{{"brokerAddr":{address},"consumeStatsList":[{groups}],{totals}}}"#),
    )
    .await
}

fn consume_stats_of(api: &ClassicApi, group: &GroupName, positions: &[QueuePosition]) -> String {
    let topics: BTreeSet<_> = positions.iter().map(|position| &position.queue.topic).collect();
    let flows = topics.into_iter().map(|topic| Flow::Delivered(group.clone(), topic.clone()));
    let rate = flows.fold(0.0, |sum, flow| sum + api.service.statistics.rate(&flow, Window::Minute));
    let row = |QueuePosition { queue, range, offset, last_stored_at, in_flight }: &QueuePosition| {
        let row = json!({
            "brokerOffset": range.end.0,
            "consumerOffset": offset.0,
            "lastTimestamp": last_stored_at,
            // Tools show the difference from the consumer's offset as the messages in flight.
            "pullOffset": offset.0 + in_flight,
        });
        (queue.clone(), row)
    };
    let table = queue_table(api, positions.iter().map(row).collect());
    format!(r#"{{"consumeTps":{rate:.2},"offsetTable":{table}}}"#)
}

pub(super) async fn time_spans(api: &ClassicApi, request: &Request) -> Handled {
    let topic = names::permitted_topic(api, request, request.fields.text("topic")?).await?.name;
    let group = existing_group(api, request, "group").await?;
    let span = |times: QueueTimes| {
        let or_none = |time: Option<u64>| time.map_or(-1, u64::cast_signed);
        json!({
            "consumeTimeStamp": or_none(times.consumed.or(times.oldest)),
            "delayTime": times.unconsumed.map_or(0, |since| wall_clock().0.saturating_sub(since)),
            "maxTimeStamp": or_none(times.newest),
            "messageQueue": names::message_queue(api, &times.queue),
            "minTimeStamp": or_none(times.oldest),
        })
    };
    let spans: Value = api.service.progress.times(group, topic).await?.into_iter().map(span).collect();
    Ok(ok_json(json!({ "consumeTimeSpanSet": spans })))
}

async fn existing_group(
    api: &ClassicApi,
    request: &Request,
    field: &'static str,
) -> Result<GroupName, Failure> {
    Ok(api.service.catalog.existing_group(request.fields.text(field)?, request.deadline()).await?.name)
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
    let group = existing_group(api, request, "group").await?;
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

/// Resets a group to the offsets of another, in one topic or in all that the other one reads.
pub(super) async fn clone_offsets(api: &ClassicApi, request: &Request) -> Handled {
    let (service, source) = (&api.service, existing_group(api, request, "srcGroup").await?);
    let topics = match request.fields.get("topic").filter(|name| !name.is_empty()) {
        Some(name) => vec![names::permitted_topic(api, request, name).await?.name],
        None => {
            let all = service.progress.topics_of_group(source.clone()).await?;
            all.into_iter().filter(|topic| topic.retry_group().as_ref() != Some(&source)).collect()
        }
    };
    let group = names::group(api, request, request.fields.text("destGroup")?).await?.name;
    for topic in topics {
        let offsets = service.resets.copy_offsets(&source, &group, &topic, request.deadline()).await?;
        announce_offsets(api, &group, &topic, offsets).await;
    }
    Ok(ok().into())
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
