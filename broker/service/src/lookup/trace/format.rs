//! Describes a message's events and status for people.

use jiff::Timestamp as Instant;
use mainstay_messaging::{
    DeliveryStatus, EventKind, MessageEvent, MessageStatus, PendingReason, QueueEntry, RequestKind,
};
use mainstay_proto::control::{TraceEvent, TracedMessage};
use mainstay_record::{GroupId, RecordId, Timestamp};

use super::PublishedMessage;

pub(super) fn traced_message(
    group: GroupId,
    found: &PublishedMessage,
    duplicates: &[PublishedMessage],
    events: Vec<MessageEvent>,
    status: &MessageStatus,
) -> TracedMessage {
    let publish = &found.publish;
    let kind = publish.kind.topic_kind().as_str();
    let detail = format!("{kind}, {} bytes, from {}", publish.body.len(), publish.born_host);
    let mut wire = vec![at_record(found.record, found.at, "STORED", &detail)];
    wire.extend(duplicates.iter().map(|sent| at_record(sent.record, sent.at, "SENT_AGAIN", "dropped")));
    wire.extend(status.entries.iter().map(|entry| queued_event(entry, found.record)));
    wire.extend(events.into_iter().map(event_to_wire));
    // Events of the same record: first stored, then queued, then the others.
    let rank = |what: &str| match what {
        "STORED" => 0,
        "QUEUED" | "DELIVERED" => 1,
        _ => 2,
    };
    wire.sort_by_key(|event| (event.index, event.slot, rank(&event.what)));
    TracedMessage {
        group: group.0,
        topic: publish.topic.as_str().to_owned(),
        message_id: publish.message_id.clone(),
        events: wire,
        standing: status_lines(status),
    }
}

/// The event that put a message into a queue.
fn queued_event(entry: &QueueEntry, published: RecordId) -> TraceEvent {
    let consumer_group = entry.topic.dead_letter_group();
    let what = match &consumer_group {
        Some(_) => "DEAD_LETTERED",
        None if entry.record == published => "QUEUED",
        None => "RELEASED",
    };
    TraceEvent {
        consumer_group: consumer_group.map(|group| group.to_string()).unwrap_or_default(),
        ..at_record(entry.record, entry.since, what, &position(entry))
    }
}

fn event_to_wire(event: MessageEvent) -> TraceEvent {
    let (what, detail) = match event.kind {
        EventKind::Delivered { until } => ("DELIVERED", format!("invisible until {}", time(until))),
        EventKind::Acknowledged => ("ACKNOWLEDGED", String::new()),
        EventKind::Renewed { times, until } => {
            ("HELD", format!("renewed {times} time{}, until {}", plural(times), time(until)))
        }
        EventKind::Postponed { failed, until } => {
            let why = if failed { "consumer failed; " } else { "" };
            ("PUT_OFF", format!("{why}next delivery from {}", time(until)))
        }
        EventKind::DeadLettered => ("GIVEN_UP", String::new()),
        EventKind::Committed => ("COMMITTED", String::new()),
        EventKind::RolledBack => ("ROLLED_BACK", String::new()),
        EventKind::Dropped => ("DROPPED", "neither committed nor rolled back in time".to_owned()),
        EventKind::Checked { asked: true } => ("CHECKED", "a producer was asked".to_owned()),
        EventKind::Checked { asked: false } => ("CHECKED", "no producer was connected".to_owned()),
        EventKind::Recalled => ("RECALLED", String::new()),
        EventKind::Repeated(request) => {
            ("REPEATED", format!("{}: already done, nothing changed", request_name(request)))
        }
        EventKind::Refused(request, why) => ("REFUSED", format!("{}: {why}", request_name(request))),
    };
    TraceEvent {
        consumer_group: event.group.map(|group| group.to_string()).unwrap_or_default(),
        by: event.by,
        ..at_record(event.record, event.at, what, &detail)
    }
}

const fn request_name(request: RequestKind) -> &'static str {
    match request {
        RequestKind::Acknowledge => "acknowledgement",
        RequestKind::ChangeInvisible => "change of the invisible time",
        RequestKind::DeadLetter => "forward to the dead-letter queue",
        RequestKind::Commit => "commit",
        RequestKind::Rollback => "rollback",
        RequestKind::Recall => "recall",
    }
}

fn status_lines(status: &MessageStatus) -> Vec<String> {
    let mut lines = Vec::new();
    match status.pending {
        Some(PendingReason::Delayed { deliver_at }) => {
            lines.push(format!("delayed until {}", time(deliver_at)))
        }
        Some(PendingReason::Half { checks, check_at }) => {
            lines.push(format!(
                "neither committed nor rolled back; producer asked {checks} time{}, next at {}",
                plural(checks),
                time(check_at)
            ));
        }
        None if status.entries.is_empty() => {
            lines.push("in no queue: rolled back, recalled, dropped, or deleted by retention".to_owned());
        }
        None => {}
    }
    for entry in &status.entries {
        let at = position(entry);
        if entry.groups.is_empty() {
            lines.push(format!("{at}: no consumer group has read this topic yet"));
        }
        for (group, progress) in &entry.groups {
            lines.push(match progress {
                DeliveryStatus::Undelivered => format!("{at}: not delivered to {group} yet"),
                DeliveryStatus::InFlight { attempt, until, .. } => {
                    format!("{at}: in flight to {group}, attempt {attempt}, until {}", time(*until))
                }
                DeliveryStatus::Settled => format!("{at}: settled for {group}"),
            });
        }
    }
    lines
}

fn position(entry: &QueueEntry) -> String {
    format!("{} queue {} offset {}", entry.topic, entry.queue.0, entry.offset.0)
}

const fn plural(number: u32) -> &'static str {
    if number == 1 { "" } else { "s" }
}

/// Formats a timestamp as a date, or as a plain number if it is out of range.
fn time(at: Timestamp) -> String {
    let instant = i64::try_from(at.0).ok().and_then(|ms| Instant::from_millisecond(ms).ok());
    instant.map_or_else(|| at.0.to_string(), |at| format!("{at:.3}"))
}

fn at_record(record: RecordId, at: Timestamp, what: &str, detail: &str) -> TraceEvent {
    TraceEvent {
        at_ms: at.0,
        index: record.index.0,
        slot: record.slot,
        what: what.to_owned(),
        detail: detail.to_owned(),
        ..TraceEvent::default()
    }
}
