//! Resends dead letters of a consumer group to their original topics.
//!
//! The broker reads the dead-letter topic with its own consumer group, [`RESEND_GROUP`], so the next run continues
//! where the last one stopped, on any broker. A dead letter is acknowledged after the message is stored. If a run fails
//! in between, the next one sends it again with the same new message id, which is derived from its position, and
//! deduplication discards the second copy. The visibility timeout is therefore shorter than the deduplication window.

use std::collections::HashMap;
use std::fmt::Write;
use std::time::{Duration, Instant};

use futures::StreamExt;
use mainstay_messaging::{
    CreateGroup, DEDUPLICATION_WINDOW_MS, DeliveryOrder, GroupName, RetryPolicy, StartPosition, TopicName,
};
use mainstay_proto::control::resend_dead_letters_response::Content;
use mainstay_proto::control::{ResendDeadLettersResponse, ResendSummary, ResentMessage};
use mainstay_proto::rocketmq::receive_message_response::Content as Part;
use mainstay_proto::rocketmq::{
    AckMessageEntry, AckMessageRequest, Broker, ChangeInvisibleDurationRequest, Code, EndTransactionRequest,
    Message, MessageQueue, MessageType, ReceiveMessageRequest, Resource, SendMessageRequest, SendResultEntry,
    Status, SystemProperties, TransactionResolution,
};
use md5::{Digest as _, Md5};
use tokio::sync::mpsc;

use super::ClientApi;
use super::caller::{Caller, Dialect};
use super::forward::CallError;
use super::names::resource;
use super::refusal::{Checked, Refusal};
use super::route::broker_name;
use super::times::wire_duration;

/// Consumer group that reads dead letters for resending.
pub(crate) const RESEND_GROUP: &str = "mainstay-dlq-resend";
/// Client id of the resent messages.
const CLIENT_ID: &str = "mainstay-dlq-resend";
/// Dead letters that are received together.
const BATCH_SIZE: u64 = 16;
/// Dead letters of a failed run are redelivered within the deduplication window.
const VISIBILITY_TIMEOUT: Duration = Duration::from_millis(DEDUPLICATION_WINDOW_MS / 3);
/// The visibility timeout is renewed before sending if a dead letter was received longer ago than this.
const RENEW_AFTER: Duration = Duration::from_millis(VISIBILITY_TIMEOUT.as_millis() as u64 / 4);
/// Visibility timeout of a refused dead letter, so that the same run does not receive it again. The run releases it at
/// its end.
const REFUSED_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_TIMEOUT: Duration = Duration::from_millis(300);
const LOOKUP_TIME: Duration = Duration::from_secs(5);

type Results = mpsc::Sender<Result<ResendDeadLettersResponse, tonic::Status>>;

/// A received dead letter.
struct DeadLetter {
    message: Message,
    handle: String,
    /// Time of the receive call, so its visibility timeout started at this time or later.
    received_at: Instant,
}

/// The decision about a received dead letter.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextStep {
    Send,
    RenewAndSend,
    /// The message was already refused in this run.
    Skip,
}

/// One run of resending.
struct Run<'a> {
    api: &'a ClientApi,
    dead_letter_topic: Resource,
    results: &'a Results,
    summary: ResendSummary,
    /// Number of dead letters that this run may still send.
    remaining: u64,
    /// Receipt handles of refused dead letters by their new message id.
    refused: HashMap<String, String>,
}

impl ClientApi {
    /// Resends up to `limit` dead letters of `group` and reports each to `results`.
    ///
    /// # Errors
    /// If dead letters cannot be received or acknowledged. Earlier reports are still valid.
    pub(crate) async fn resend_dead_letters(
        &self,
        group: &GroupName,
        limit: u64,
        results: &Results,
    ) -> Checked<ResendSummary> {
        self.inner.catalog.ensure_group(resend_group()?, Instant::now() + LOOKUP_TIME).await?;
        let dead_letter_topic = resource(TopicName::dead_letter_queue_of(group).as_str());
        let summary = ResendSummary::default();
        let mut run =
            Run { api: self, dead_letter_topic, results, summary, remaining: limit, refused: HashMap::new() };
        let mut result = Ok(());
        for broker_group in &self.inner.cluster.addresses().groups {
            result = run.resend_from(&broker_name(&self.inner.config, broker_group.id)).await;
            if result.is_err() {
                break;
            }
        }
        run.release_refused().await;
        let ResendSummary { resent, refused } = run.summary;
        tracing::info!(%group, resent, refused, "resent dead letters");
        result.map(|()| run.summary)
    }
}

/// Attempts are unlimited, because refused dead letters stay in the topic for the next run.
fn resend_group() -> Checked<CreateGroup> {
    Ok(CreateGroup {
        name: super::names::group(Some(&resource(RESEND_GROUP)))?,
        start: StartPosition::Earliest,
        order: DeliveryOrder::Concurrent,
        max_attempts: u32::MAX,
        retry: RetryPolicy::default(),
    })
}

impl Run<'_> {
    /// Resends the dead letters of one broker group.
    async fn resend_from(&mut self, broker: &str) -> Checked<()> {
        while self.remaining > 0 && !self.results.is_closed() {
            let received = self.receive(broker).await?;
            if received.is_empty() {
                return Ok(());
            }
            for dead_letter in received {
                self.resend(dead_letter).await?;
            }
        }
        Ok(())
    }

    /// Resends a dead letter, unless it was already refused in this run.
    async fn resend(&mut self, dead_letter: DeadLetter) -> Checked<()> {
        let id = dead_letter
            .message
            .system_properties
            .as_ref()
            .map(|system| new_id(&self.dead_letter_topic.name, system));
        let id = id.unwrap_or_default();
        let handle = match next_step(&self.refused, &id, dead_letter.received_at.elapsed()) {
            NextStep::Skip => {
                let handle = self
                    .change_visibility(&dead_letter.handle, REFUSED_TIMEOUT)
                    .await
                    .unwrap_or(dead_letter.handle);
                self.refused.insert(id, handle);
                return Ok(());
            }
            NextStep::Send => dead_letter.handle,
            NextStep::RenewAndSend => {
                match self.change_visibility(&dead_letter.handle, VISIBILITY_TIMEOUT).await {
                    Ok(handle) => handle,
                    // The visibility timeout has expired: the dead letter will be received again.
                    Err(_) => return Ok(()),
                }
            }
        };
        self.remaining = self.remaining.saturating_sub(1);
        self.send(DeadLetter { handle, ..dead_letter }).await
    }

    async fn receive(&self, broker: &str) -> Checked<Vec<DeadLetter>> {
        let received_at = Instant::now();
        let queue = MessageQueue {
            topic: Some(self.dead_letter_topic.clone()),
            id: -1,
            broker: Some(Broker { name: broker.to_owned(), ..Broker::default() }),
            ..MessageQueue::default()
        };
        let request = ReceiveMessageRequest {
            group: Some(resource(RESEND_GROUP)),
            message_queue: Some(queue),
            batch_size: i32::try_from(self.remaining.min(BATCH_SIZE)).unwrap_or(1),
            invisible_duration: Some(wire_duration(VISIBILITY_TIMEOUT)),
            long_polling_timeout: Some(wire_duration(POLL_TIMEOUT)),
            ..ReceiveMessageRequest::default()
        };
        let mut answer = self.api.receive(&caller(), &request).await.map_err(to_refusal)?;
        let mut dead_letters = Vec::new();
        while let Some(part) = answer.stream.next().await {
            let part = part.map_err(|status| {
                Refusal::new(Code::ProxyTimeout, format!("reading dead letters: {}", status.message()))
            })?;
            match part.content {
                Some(Part::Message(message)) => {
                    let system = message.system_properties.as_ref();
                    let handle = system.map(|system| system.receipt_handle().to_owned()).unwrap_or_default();
                    dead_letters.push(DeadLetter { message, handle, received_at });
                }
                Some(Part::Status(status)) if ![Code::Ok, Code::MessageNotFound].contains(&status.code()) => {
                    return Err(Refusal::new(status.code(), status.message));
                }
                _ => {}
            }
        }
        Ok(dead_letters)
    }

    /// Sends the message and acknowledges the dead letter once it is stored.
    async fn send(&mut self, dead_letter: DeadLetter) -> Checked<()> {
        let (report, message) = self.prepare(dead_letter.message);
        let status = self.api.send_and_commit(message).await;
        if status.code == Code::Ok as i32 {
            self.acknowledge(&report.original_message_id, &dead_letter.handle).await?;
            self.summary.resent += 1;
        } else {
            let handle = self
                .change_visibility(&dead_letter.handle, REFUSED_TIMEOUT)
                .await
                .unwrap_or(dead_letter.handle);
            self.refused.insert(report.message_id.clone(), handle);
            self.summary.refused += 1;
        }
        let report = ResentMessage { code: status.code, reason: status.message, ..report };
        // If the caller has disconnected, the run ends before the next batch.
        let _ = self
            .results
            .send(Ok(ResendDeadLettersResponse { content: Some(Content::Message(report)) }))
            .await;
        Ok(())
    }

    /// The message to send, and the report about it.
    fn prepare(&self, dead_letter: Message) -> (ResentMessage, Message) {
        let system = dead_letter.system_properties.unwrap_or_default();
        let message_id = new_id(&self.dead_letter_topic.name, &system);
        let topic = system.dead_letter_queue.clone().unwrap_or_default().topic;
        let report = ResentMessage {
            topic: topic.clone(),
            original_message_id: system.message_id.clone(),
            message_id: message_id.clone(),
            ..ResentMessage::default()
        };
        let system = SystemProperties {
            message_id,
            body_digest: None,
            receipt_handle: None,
            dead_letter_queue: None,
            invisible_duration: None,
            delivery_attempt: None,
            ..system
        };
        let message =
            Message { topic: Some(resource(&topic)), system_properties: Some(system), ..dead_letter };
        (report, message)
    }

    async fn acknowledge(&self, message_id: &str, handle: &str) -> Checked<()> {
        let entry = AckMessageEntry {
            message_id: message_id.to_owned(),
            receipt_handle: handle.to_owned(),
            lite_topic: None,
        };
        let request = AckMessageRequest {
            group: Some(resource(RESEND_GROUP)),
            topic: Some(self.dead_letter_topic.clone()),
            entries: vec![entry],
        };
        let answer = self.api.acknowledge(&caller(), &request).await.map_err(to_refusal)?;
        let status = answer.status.unwrap_or_default();
        if status.code == Code::Ok as i32 { Ok(()) } else { Err(Refusal::new(status.code(), status.message)) }
    }

    async fn release_refused(&mut self) {
        for handle in std::mem::take(&mut self.refused).into_values() {
            // If this fails, the dead letter becomes visible after its timeout.
            let _ = self.change_visibility(&handle, Duration::ZERO).await;
        }
    }

    /// Changes the visibility timeout of a dead letter. Returns its new handle.
    async fn change_visibility(&self, handle: &str, timeout: Duration) -> Result<String, CallError> {
        let request = ChangeInvisibleDurationRequest {
            group: Some(resource(RESEND_GROUP)),
            topic: Some(self.dead_letter_topic.clone()),
            receipt_handle: handle.to_owned(),
            invisible_duration: Some(wire_duration(timeout)),
            ..ChangeInvisibleDurationRequest::default()
        };
        Ok(self.api.change_visibility(&caller(), &request).await?.to_string())
    }
}

impl ClientApi {
    /// Sends a message. A half message is also committed.
    async fn send_and_commit(&self, message: Message) -> Status {
        let topic = message.topic.clone();
        let is_transactional = message
            .system_properties
            .as_ref()
            .is_some_and(|system| system.message_type == MessageType::Transaction as i32);
        let sent = self.send(&caller(), &SendMessageRequest { messages: vec![message] }).await;
        let entry = match sent {
            Ok(answer) => answer.entries.into_iter().next().unwrap_or_default(),
            Err(failure) => return to_refusal(failure).status(Dialect::Current),
        };
        let SendResultEntry { status, transaction_id, message_id, .. } = entry;
        let status = status.unwrap_or_default();
        if !is_transactional || status.code != Code::Ok as i32 {
            return status;
        }
        let commit = EndTransactionRequest {
            topic,
            message_id,
            transaction_id,
            resolution: TransactionResolution::Commit as i32,
            ..EndTransactionRequest::default()
        };
        match self.end_transaction(&caller(), &commit).await {
            Ok(()) => status,
            Err(failure) => to_refusal(failure).status(Dialect::Current),
        }
    }
}

/// `elapsed` is the time since the dead letter was received.
fn next_step(refused: &HashMap<String, String>, id: &str, elapsed: Duration) -> NextStep {
    match elapsed < RENEW_AFTER {
        _ if refused.contains_key(id) => NextStep::Skip,
        true => NextStep::Send,
        false => NextStep::RenewAndSend,
    }
}

/// A new caller for each call, because its deadline starts now.
fn caller() -> Caller {
    Caller::on_behalf_of(CLIENT_ID)
}

fn to_refusal(failure: CallError) -> Refusal {
    match failure {
        CallError::Refused(refusal) => refusal,
        CallError::NotLeader => Refusal::new(Code::ProxyTimeout, "no leader was found; nothing was done"),
    }
}

/// The new message id, in the format of the official clients. It is always the same for the same dead letter.
fn new_id(dead_letter_topic: &str, system: &SystemProperties) -> String {
    let stored_at = system.store_timestamp.unwrap_or_default();
    let position = format!(
        "{dead_letter_topic} {} {} {} {} {}.{}",
        system.message_id,
        system.store_host,
        system.queue_id,
        system.queue_offset(),
        stored_at.seconds,
        stored_at.nanos
    );
    let mut id = "01".to_owned();
    for byte in Md5::digest(position.as_bytes()) {
        // Writing to a String does not fail.
        let _ = write!(id, "{byte:02X}");
    }
    id
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_skips_refused_dead_letters_and_renews_old_ones() {
        let refused = HashMap::from([("1".to_owned(), "handle".to_owned())]);
        assert_eq!(next_step(&refused, "1", Duration::ZERO), NextStep::Skip);
        assert_eq!(next_step(&refused, "1", VISIBILITY_TIMEOUT), NextStep::Skip);
        assert_eq!(next_step(&refused, "2", Duration::ZERO), NextStep::Send);
        assert_eq!(next_step(&refused, "2", VISIBILITY_TIMEOUT / 2), NextStep::RenewAndSend);
    }

    #[test]
    fn dead_letters_of_a_failed_run_are_redelivered_within_the_deduplication_window() {
        // A dead letter may be renewed once before it is sent, and the next run needs time to receive it.
        assert!(VISIBILITY_TIMEOUT * 2 < Duration::from_millis(DEDUPLICATION_WINDOW_MS));
    }

    #[test]
    fn each_dead_letter_has_its_own_stable_new_id() {
        let dead_letter = SystemProperties {
            message_id: "1".to_owned(),
            queue_offset: Some(7),
            ..SystemProperties::default()
        };
        let id = new_id("%DLQ%g", &dead_letter);
        assert_eq!((id.len(), &id[..2]), (34, "01"));
        assert_eq!(new_id("%DLQ%g", &dead_letter), id);
        assert_ne!(new_id("%DLQ%h", &dead_letter), id);
        assert_ne!(new_id("%DLQ%g", &SystemProperties { queue_offset: Some(8), ..dead_letter }), id);
    }
}
