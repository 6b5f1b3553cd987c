//! Sums and rates of the last minute, hour and day: of the broker group, a topic, or a consumer group in a topic.

use mainstay_messaging::Metadata;
use mainstay_node::metrics::{Flow, FlowCount};
use mainstay_remoting::response;
use mainstay_service::Window;
use serde_json::{Value, json};

use crate::ClassicApi;
use crate::exchange::{Handled, Request, ok_json, reject};

/// Chooses one of the counters.
type Measure = fn(FlowCount) -> u64;

const MESSAGES: Measure = |count| count.messages;
const BYTES: Measure = |count| count.bytes;
const FAILURES: Measure = |count| count.failures;

/// A figure that is not counted gets code 1, as in RocketMQ. Tools leave it out without a complaint.
pub(super) fn stats_data(api: &ClassicApi, request: &Request) -> Handled {
    let (name, key) = (request.fields.text("statsName")?, request.fields.text("statsKey")?);
    let missing = || reject(response::SYSTEM_ERROR, format!("The stats <{name}> <{key}> not exist"));
    let (flow, measure) = figure(&api.service.catalog.metadata(), name, key).ok_or_else(missing)?;
    let item = |(field, window)| {
        let throughput = api.service.statistics.throughput(&flow, window)?;
        let sum = measure(throughput.count);
        // RocketMQ's average is that of one request, and requests are not counted.
        Some((field, json!({ "avgpt": 0.0, "sum": sum, "tps": throughput.per_second(sum) })))
    };
    let windows = [("statsMinute", Window::Minute), ("statsHour", Window::Hour), ("statsDay", Window::Day)];
    Ok(ok_json(windows.into_iter().map(item).collect::<Option<Value>>().ok_or_else(missing)?))
}

fn figure(metadata: &Metadata, name: &str, key: &str) -> Option<(Flow, Measure)> {
    // Retries and dead letters count as failures of their group, not as messages of producers.
    let stored =
        || Some(Flow::Stored(metadata.topic(key).filter(|topic| !topic.name.is_derived())?.name.clone()));
    let delivered = || {
        let (topic, group) = key.split_once('@')?;
        Some(Flow::Delivered(metadata.group(group)?.name.clone(), metadata.topic(topic)?.name.clone()))
    };
    Some(match name {
        "BROKER_PUT_NUMS" => (Flow::AllStored, MESSAGES),
        "BROKER_GET_NUMS" => (Flow::AllDelivered, MESSAGES),
        "TOPIC_PUT_NUMS" => (stored()?, MESSAGES),
        "TOPIC_PUT_SIZE" => (stored()?, BYTES),
        "GROUP_GET_NUMS" => (delivered()?, MESSAGES),
        "GROUP_GET_SIZE" => (delivered()?, BYTES),
        "SNDBCK_PUT_NUMS" => (delivered()?, FAILURES),
        _ => return None,
    })
}
