//! Message traces: what happened to a message, reconstructed from the log by the leader of each broker group.
//!
//! The log contains the requests and their callers. [`MessageTrace`] derives their results by the rules of the state
//! machine.

mod format;

use std::collections::BTreeMap;

use mainstay_messaging::{
    Command, DuplicateDetector, MessageEvent, MessageRecord, MessageStatus, MessageTrace, Publish,
    PublishResult, Receive,
};
use mainstay_node::host::GroupHandle;
use mainstay_proto::control::TraceMessageResponse;
use mainstay_record::{BatchKind, LogIndex, RecordId, Timestamp};

use crate::error::{Error, Reason, Result};

/// Maximum number of bytes in one read of the log.
const READ_BYTES: usize = 4 << 20;
/// Maximum number of messages with the same id in a response.
const MAX_MESSAGES: usize = 32;

pub(super) async fn trace(group: &GroupHandle, id: &str) -> Result<TraceMessageResponse> {
    let through = group.status().await.map_or(LogIndex(0), |status| status.applied);
    let (wanted, log) = (id.to_owned(), group.clone());
    let found = blocking(move || find(&log, through, &wanted)).await?;
    let mut stored: Vec<Traced> = Vec::new();
    for found in found {
        let PublishedMessage { record, newest, at, publish, .. } = &found;
        let (record, newest, at, publish) = (*record, *newest, *at, publish.clone());
        let trace = group.query(move |state| state.trace_message(record, newest, at, &publish)).await;
        let trace = trace?;
        let earlier =
            stored.iter_mut().rev().find(|earlier| may_repeat(&found.publish, &earlier.found.publish));
        match earlier {
            Some(earlier) if is_duplicate(&found, &trace, earlier) => earlier.duplicates.push(found),
            _ => stored.push(Traced { found, trace, duplicates: Vec::new() }),
        }
    }
    let mut messages = Vec::new();
    for Traced { found, trace, duplicates } in stored {
        let (log, record) = (group.clone(), found.record);
        let message_status = trace.message_status().clone();
        let events = blocking(move || read_events(&log, record, through, trace)).await?;
        messages.push(format::traced_message(
            group.view().group,
            &found,
            &duplicates,
            events,
            &message_status,
        ));
    }
    Ok(TraceMessageResponse { messages })
}

/// Whether the state machine takes two messages with the same id for one, if they are close enough in time.
fn may_repeat(later: &Publish, earlier: &Publish) -> bool {
    let is_classic = later.classic.is_some() || earlier.classic.is_some();
    !is_classic && later.topic == earlier.topic && later.fingerprint == earlier.fingerprint
}

/// Whether `found` was dropped as a duplicate of `earlier`.
///
/// A message that still exists was stored. If the earlier one went directly into its queue, the later one would have,
/// too. In all other cases, the deduplication window decides.
fn is_duplicate(found: &PublishedMessage, trace: &MessageTrace, earlier: &Traced) -> bool {
    let exists = |message_status: &MessageStatus| {
        message_status.pending.is_some() || !message_status.entries.is_empty()
    };
    if exists(trace.message_status()) {
        return false;
    }
    let queued_at_once = |found: &PublishedMessage, trace: &MessageTrace| {
        trace.message_status().entries.iter().any(|entry| entry.record == found.record)
    };
    queued_at_once(&earlier.found, &earlier.trace) || found.result == PublishResult::Duplicate
}

async fn blocking<T: Send + 'static>(work: impl FnOnce() -> Result<T> + Send + 'static) -> Result<T> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| Error::new(Reason::Internal, error.to_string()))?
}

/// A message with the requested id.
struct PublishedMessage {
    record: RecordId,
    /// The record of the latest copy, or `record` if there is none.
    newest: RecordId,
    at: Timestamp,
    publish: Publish,
    /// The result according to the deduplication window.
    result: PublishResult,
}

/// A message that was stored, with its duplicates.
struct Traced {
    found: PublishedMessage,
    trace: MessageTrace,
    /// Sent again, and dropped.
    duplicates: Vec<PublishedMessage>,
}

/// Finds the messages with this id in the log.
fn find(group: &GroupHandle, through: LogIndex, id: &str) -> Result<Vec<PublishedMessage>> {
    let mut found: Vec<PublishedMessage> = Vec::new();
    let mut messages = DuplicateDetector::default();
    for_each_record(group, LogIndex(0), through, |record, at, bytes| {
        match MessageRecord::read(bytes) {
            None => return,
            Some(other) if other.id != id && other.is_copy => return,
            Some(other) if other.id != id => return messages.observe_other(at),
            Some(_) => {}
        }
        let one = match Command::decode(bytes) {
            Ok(Command::Publish(publish)) => {
                let result = messages.observe(at, &publish.topic, publish.fingerprint);
                PublishedMessage { record, newest: record, at, publish, result }
            }
            Ok(Command::Resend(resend)) => {
                let (publish, result) = (resend.message, PublishResult::Stored);
                PublishedMessage { record, newest: record, at, publish, result }
            }
            Ok(Command::CopyForward(copy)) => {
                if let Some(earlier) = found.iter_mut().find(|earlier| earlier.record == copy.first) {
                    earlier.newest = record;
                    return;
                }
                // The log no longer has the first record.
                let (at, publish) = (copy.stored_at, copy.message);
                PublishedMessage {
                    record: copy.first,
                    newest: record,
                    at,
                    publish,
                    result: PublishResult::Stored,
                }
            }
            _ => return,
        };
        if found.len() < MAX_MESSAGES {
            found.push(one);
        }
    })?;
    Ok(found)
}

/// Reads what happened to a message after it was published.
fn read_events(
    group: &GroupHandle,
    published: RecordId,
    through: LogIndex,
    mut trace: MessageTrace,
) -> Result<Vec<MessageEvent>> {
    for_each_record(group, published.index, through, |record, at, bytes| {
        if MessageRecord::read(bytes).is_none()
            && let Ok(command) = Command::decode(bytes)
        {
            trace.observe(record, at, &command);
        }
    })?;
    let receives: BTreeMap<RecordId, (Timestamp, Receive)> = trace
        .receives()
        .into_iter()
        .filter_map(|record| Some((record, receive_at(group, record)?)))
        .collect();
    Ok(trace.into_events(&receives))
}

fn receive_at(group: &GroupHandle, record: RecordId) -> Option<(Timestamp, Receive)> {
    let batch = group.log().batch(record.index).ok()?;
    match Command::decode(&batch.record(record.slot)?) {
        Ok(Command::Receive(receive)) => Some((batch.header().timestamp, receive)),
        _ => None,
    }
}

/// Calls `visit` for every data record of the log from `from` to `through`.
fn for_each_record(
    group: &GroupHandle,
    from: LogIndex,
    through: LogIndex,
    mut visit: impl FnMut(RecordId, Timestamp, &bytes::Bytes),
) -> Result<()> {
    let log = group.log();
    let mut next = from.max(log.first());
    while next <= through {
        let batches = match log.read(next, through, READ_BYTES) {
            Ok(batches) if batches.is_empty() => break,
            Ok(batches) => batches,
            // The oldest batches may be deleted meanwhile.
            Err(_) if log.first() > next => {
                next = log.first();
                continue;
            }
            Err(error) => return Err(Error::new(Reason::Internal, error.to_string())),
        };
        for batch in batches {
            let header = batch.header();
            next = header.id.index.next();
            if header.kind == BatchKind::Data {
                for (slot, bytes) in (0..).zip(batch.records()) {
                    visit(RecordId { index: header.id.index, slot }, header.timestamp, &bytes);
                }
            }
        }
    }
    Ok(())
}
