//! A consumer that receives in several sessions and acknowledges all messages.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::Moment;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::{
    AckMessageEntry, AckMessageRequest, Address, AddressScheme, Broker, Code, Endpoints, FilterExpression,
    FilterType, ForwardMessageToDeadLetterQueueRequest, Message, MessageQueue, QueryRouteRequest,
    ReceiveMessageRequest,
};
use serde_json::json;
use tokio::sync::watch;

use super::connect::{
    Brokers, Patience, is_route_host, outcome_of_error, outcome_of_status, resource, timed_out,
};
use super::history::{CallOutcome, Writer};
use super::produce::{Kind, Load, delivery_fields};
use super::progress::Progress;

/// The shortest allowed time, so that messages in a lost answer soon come again.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
const ACK_TRIES: usize = 3;
const BATCH: i32 = 32;

/// One consumer, shared by its sessions.
#[derive(Debug)]
pub(crate) struct Consumer {
    brokers: Brokers,
    pub(crate) history: Writer,
    progress: Arc<Progress>,
    topic: String,
    group: String,
    patience: Patience,
    pub(crate) visibility_timeout: Duration,
}

impl Consumer {
    /// A consumer of the messages in `load`, connected to these brokers. Its history goes to `folder`.
    pub(crate) fn new(
        brokers: &[usize],
        folder: &Path,
        load: &Load,
        group: &str,
        progress: &Arc<Progress>,
    ) -> Result<Self> {
        // Brokers create consumer groups with the order of the topic.
        let order = if load.kind == Kind::Fifo { "fifo" } else { "concurrent" };
        let role = json!({"topic": load.topic, "group": group, "kind": "simple", "order": order});
        Ok(Self {
            brokers: Brokers::new(brokers, group, load.patience)?,
            history: Writer::create(folder, group, role)?,
            progress: Arc::clone(progress),
            topic: load.topic.clone(),
            group: group.to_owned(),
            patience: load.patience,
            visibility_timeout: VISIBILITY_TIMEOUT,
        })
    }

    /// Receives until it is told to stop.
    pub(crate) async fn session(
        self: Arc<Self>,
        session: usize,
        mut stop: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut at = session;
        let mut route = None;
        loop {
            if *stop.borrow() {
                return Ok(());
            }
            let Some(broker) = &route else {
                route = self.route(at).await;
                at += 1;
                tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => return Ok(()),
                    () = tokio::time::sleep(PAUSE) => {}
                }
                continue;
            };
            // If the test ends during a long poll, the history gets no outcome for this call.
            let (outcome, messages) = tokio::select! {
                received = self.receive(broker, at) => received?,
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
            };
            if outcome != CallOutcome::Ok {
                at += 1;
                tokio::time::sleep(PAUSE).await;
            }
            if !messages.is_empty() {
                at = self.acknowledge_all(messages, at).await?;
            }
        }
    }

    /// The broker group that has the topic's queues. Any broker knows it.
    async fn route(&self, at: usize) -> Option<Broker> {
        let endpoints = Endpoints {
            scheme: AddressScheme::DomainName.into(),
            addresses: vec![Address { host: crate::broker::ROUTE_HOST.to_owned(), port: 8081 }],
        };
        let request = QueryRouteRequest { topic: Some(resource(&self.topic)), endpoints: Some(endpoints) };
        let mut client = self.brokers.client(at);
        let limit = self.patience.call_timeout();
        let answer = tokio::time::timeout(limit, client.query_route(self.brokers.request(request, limit)));
        let queues = answer.await.ok()?.ok()?.into_inner().message_queues;
        let broker = queues.into_iter().next()?.broker?;
        let host = &broker.endpoints.as_ref()?.addresses.first()?.host;
        is_route_host(host).then_some(broker)
    }

    /// Makes one call to receive messages.
    pub(crate) async fn receive_once(&self) -> Result<Vec<Message>> {
        let broker = self.route(0).await.context("the broker returns no route")?;
        let (outcome, messages) = self.receive(&broker, 0).await?;
        ensure!(outcome == CallOutcome::Ok, "{} cannot receive: {outcome:?}", self.group);
        Ok(messages)
    }

    /// Gives up a received message, which moves it to the dead-letter queue.
    pub(crate) async fn give_up(&self, message: &Message) -> Result<()> {
        let system = message.system_properties.clone().unwrap_or_default();
        let request = ForwardMessageToDeadLetterQueueRequest {
            group: Some(resource(&self.group)),
            topic: Some(resource(&self.topic)),
            receipt_handle: system.receipt_handle.unwrap_or_default(),
            message_id: system.message_id,
            ..ForwardMessageToDeadLetterQueueRequest::default()
        };
        let request = self.brokers.request(request, self.patience.call_timeout());
        let answer = self.brokers.client(0).forward_message_to_dead_letter_queue(request).await?;
        let outcome = outcome_of_status(&answer.into_inner().status.unwrap_or_default());
        ensure!(outcome == CallOutcome::Ok, "{} cannot give up a message: {outcome:?}", self.group);
        Ok(())
    }

    async fn receive(&self, broker: &Broker, at: usize) -> Result<(CallOutcome, Vec<Message>)> {
        let call = self.history.invoke("receive", json!({}))?;
        let mut messages = Vec::new();
        let (invoked, limit) = (Moment::now(), self.receive_timeout());
        let outcome = match tokio::time::timeout(limit, self.poll(broker, at, &mut messages)).await {
            Ok(outcome) => outcome,
            Err(_) => timed_out(),
        };
        for message in &messages {
            let (id, fields) = delivery_fields(message, self.visibility_timeout);
            self.history.message(call, fields)?;
            if let Some(id) = id {
                self.progress.received(&self.group, id);
            }
        }
        self.history.complete("receive", call, &outcome, json!({"count": messages.len()}))?;
        self.progress.receive_ended(&self.group, invoked, &outcome, messages.len());
        Ok((outcome, messages))
    }

    fn receive_timeout(&self) -> Duration {
        self.patience.long_poll() + self.patience.call_timeout()
    }

    async fn poll(&self, broker: &Broker, at: usize, messages: &mut Vec<Message>) -> CallOutcome {
        let request = ReceiveMessageRequest {
            group: Some(resource(&self.group)),
            message_queue: Some(MessageQueue {
                topic: Some(resource(&self.topic)),
                id: -1,
                broker: Some(broker.clone()),
                ..MessageQueue::default()
            }),
            filter_expression: Some(FilterExpression {
                r#type: FilterType::Tag.into(),
                expression: "*".to_owned(),
            }),
            batch_size: BATCH,
            invisible_duration: self.visibility_timeout.try_into().ok(),
            auto_renew: false,
            long_polling_timeout: self.patience.long_poll().try_into().ok(),
            attempt_id: None,
        };
        let mut client = self.brokers.client(at);
        let mut stream =
            match client.receive_message(self.brokers.request(request, self.receive_timeout())).await {
                Ok(stream) => stream.into_inner(),
                Err(status) => return outcome_of_error(&status),
            };
        let mut outcome = CallOutcome::Unknown("the stream ended without a status".to_owned());
        loop {
            match stream.message().await {
                Ok(Some(part)) => match part.content {
                    Some(Content::Status(status)) if status.code() == Code::MessageNotFound => {
                        outcome = CallOutcome::Ok
                    }
                    Some(Content::Status(status)) => outcome = outcome_of_status(&status),
                    Some(Content::Message(message)) => messages.push(message),
                    Some(Content::DeliveryTimestamp(_)) => return outcome,
                    None => {}
                },
                Ok(None) => return CallOutcome::Unknown("the stream broke off".to_owned()),
                Err(status) => return CallOutcome::Unknown(status.to_string()),
            }
        }
    }

    /// Acknowledges the messages, and repeats that if the outcome is unknown. Returns the broker to use for the next
    /// call.
    async fn acknowledge_all(&self, mut messages: Vec<Message>, mut at: usize) -> Result<usize> {
        for _ in 0..ACK_TRIES {
            messages = self.acknowledge(messages, at).await?;
            if messages.is_empty() {
                break;
            }
            at += 1;
            tokio::time::sleep(PAUSE).await;
        }
        Ok(at)
    }

    /// Returns the messages that must be acknowledged again.
    pub(crate) async fn acknowledge(&self, messages: Vec<Message>, at: usize) -> Result<Vec<Message>> {
        let mut calls = Vec::with_capacity(messages.len());
        let mut entries = Vec::with_capacity(messages.len());
        for message in &messages {
            let (_, fields) = delivery_fields(message, self.visibility_timeout);
            calls.push(self.history.invoke("ack", fields)?);
            let system = message.system_properties.clone().unwrap_or_default();
            entries.push(AckMessageEntry {
                message_id: system.message_id,
                receipt_handle: system.receipt_handle.unwrap_or_default(),
                lite_topic: None,
            });
        }
        let request = AckMessageRequest {
            group: Some(resource(&self.group)),
            topic: Some(resource(&self.topic)),
            entries,
        };
        let mut client = self.brokers.client(at);
        let limit = self.patience.call_timeout() + Duration::from_millis(200);
        let answer = tokio::time::timeout(
            limit,
            client.ack_message(self.brokers.request(request, self.patience.call_timeout())),
        );
        let outcomes: Vec<CallOutcome> = match answer.await {
            Err(_) => vec![timed_out(); messages.len()],
            Ok(Err(status)) => vec![outcome_of_error(&status); messages.len()],
            Ok(Ok(response)) => {
                let response = response.into_inner();
                let top = response.status.unwrap_or_default();
                let mut statuses = response.entries.into_iter().map(|entry| entry.status.unwrap_or_default());
                messages
                    .iter()
                    .map(|_| outcome_of_status(&statuses.next().unwrap_or_else(|| top.clone())))
                    .collect()
            }
        };
        let mut again = Vec::new();
        for ((message, call), outcome) in messages.into_iter().zip(calls).zip(outcomes) {
            self.history.complete("ack", call, &outcome, json!({}))?;
            match outcome {
                CallOutcome::Ok => self.progress.confirmed(),
                // An invalid receipt handle stays invalid. Other errors can be temporary.
                CallOutcome::Failed(why) if why.starts_with("InvalidReceiptHandle") => {}
                CallOutcome::Failed(_) => again.push(message),
                CallOutcome::Unknown(_) => {
                    self.progress.unconfirmed();
                    again.push(message);
                }
            }
        }
        Ok(again)
    }
}
