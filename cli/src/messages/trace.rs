//! `mainstay message trace`: what happened to a message, read from the log.

use mainstay_proto::control::{TraceEvent, TraceMessageRequest, TracedMessage};
use serde::Serialize;

use crate::connect::{Target, rpc_error};
use crate::output::{Format, Row, print_json, print_line, print_rows};

#[derive(Debug, Serialize)]
struct EventRow {
    at: String,
    what: String,
    consumer_group: String,
    /// Client id.
    by: String,
    detail: String,
    /// The record of the log that shows the event, as `index/slot`.
    record: String,
}

#[derive(Debug, Serialize)]
struct TracedRow {
    broker_group: u32,
    topic: String,
    message_id: String,
    events: Vec<EventRow>,
    /// A sentence for each queue and consumer group: where the message is now.
    standing: Vec<String>,
}

impl Row for EventRow {
    const COLUMNS: &'static [&'static str] =
        &["time", "event", "consumer group", "client", "detail", "record"];

    fn cells(&self) -> Vec<String> {
        [&self.at, &self.what, &self.consumer_group, &self.by, &self.detail, &self.record]
            .into_iter()
            .cloned()
            .collect()
    }
}

impl EventRow {
    fn new(event: TraceEvent) -> Self {
        Self {
            at: format_time(event.at_ms),
            what: event.what.to_lowercase().replace('_', " "),
            consumer_group: event.consumer_group,
            by: event.by,
            detail: event.detail,
            record: format!("{}/{}", event.index, event.slot),
        }
    }
}

impl TracedRow {
    fn new(message: TracedMessage) -> Self {
        Self {
            broker_group: message.group,
            topic: message.topic,
            message_id: message.message_id,
            events: message.events.into_iter().map(EventRow::new).collect(),
            standing: message.standing,
        }
    }
}

fn format_time(millis: u64) -> String {
    let at = i64::try_from(millis).ok().and_then(|millis| jiff::Timestamp::from_millisecond(millis).ok());
    at.map_or_else(|| millis.to_string(), |at| format!("{at:.3}"))
}

/// # Errors
/// No log has a message with this id.
pub(super) async fn run(message_id: String, target: &Target, format: Format) -> anyhow::Result<()> {
    let request = TraceMessageRequest { message_id: message_id.clone() };
    let answer = target.admin().await?.trace_message(request).await.map_err(|s| rpc_error(&s))?.into_inner();
    let rows: Vec<TracedRow> = answer.messages.into_iter().map(TracedRow::new).collect();
    if rows.is_empty() {
        anyhow::bail!("no message with the id {message_id} is in the logs");
    }
    if format == Format::Json {
        return print_json(&rows);
    }
    for row in rows {
        let TracedRow { message_id, topic, broker_group, .. } = &row;
        print_line(&format!("message {message_id} in topic {topic}, broker group {broker_group}"))?;
        print_rows(format, &row.events)?;
        row.standing.iter().try_for_each(|line| print_line(&format!("now: {line}")))?;
    }
    Ok(())
}
