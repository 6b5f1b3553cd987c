//! A consumer that receives in several sessions and acknowledges all messages.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::writer::Writer;
use mainstay_checker::{Moment, Outcome};
use mainstay_client::{ensure_ok, request};
use mainstay_proto::rocketmq::{Broker, Message, MessageQueue};
use serde_json::json;
use tokio::sync::watch;

use super::connect::{Brokers, Patience, outcome_of, within};
use super::produce::{Kind, Load, delivery_fields};
use super::progress::Progress;
use crate::broker::{CLIENT_PORT, ROUTE_HOST};

/// The shortest allowed time, so that messages in a lost response soon come again.
const VISIBILITY_TIMEOUT: Duration = Duration::from_secs(10);
const PAUSE: Duration = Duration::from_millis(50);
const ACK_TRIES: usize = 3;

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
            history: Writer::create(folder.join(format!("{group}.jsonl")), group, role)?,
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
            if outcome != Outcome::Ok(()) {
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
        let route = self.brokers.client(at).route(request::route(&self.topic, ROUTE_HOST, CLIENT_PORT));
        let queues = within(self.patience.call_timeout(), route).await.ok()?;
        let broker = queues.into_iter().next()?.broker?;
        let host = &broker.endpoints.as_ref()?.addresses.first()?.host;
        (host == ROUTE_HOST).then_some(broker)
    }

    /// Makes one call to receive messages.
    pub(crate) async fn receive_once(&self) -> Result<Vec<Message>> {
        let broker = self.route(0).await.context("the broker returns no route")?;
        let (outcome, messages) = self.receive(&broker, 0).await?;
        ensure!(outcome == Outcome::Ok(()), "{} cannot receive: {outcome:?}", self.group);
        Ok(messages)
    }

    /// Gives up a received message, which moves it to the dead-letter queue.
    pub(crate) async fn give_up(&self, message: &Message) -> Result<()> {
        let system = message.system_properties.clone().unwrap_or_default();
        let client = self.brokers.client(0);
        let mut request = request::dead_letter(&self.group, &self.topic, system.receipt_handle());
        request.message_id = system.message_id;
        let response = client.grpc().forward_message_to_dead_letter_queue(client.request(request)?).await?;
        ensure_ok(response.get_ref().status.as_ref())
            .with_context(|| format!("{} cannot give up a message", self.group))
    }

    async fn receive(&self, broker: &Broker, at: usize) -> Result<(Outcome<()>, Vec<Message>)> {
        let queue = MessageQueue { broker: Some(broker.clone()), ..request::any_queue(&self.topic) };
        let request =
            request::receive(&self.group, queue, self.visibility_timeout, self.patience.long_poll());
        let timeout = self.patience.long_poll() + self.patience.call_timeout();
        let client = self.brokers.client(at).clone().with_timeout(timeout);
        let call = self.history.invoke("receive", json!({}))?;
        let (invoked, mut messages) = (Moment::now(), Vec::new());
        let outcome = outcome_of(&within(timeout, client.receive_into(request, &mut messages)).await);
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
        for message in &messages {
            let (_, fields) = delivery_fields(message, self.visibility_timeout);
            calls.push(self.history.invoke("ack", fields)?);
        }
        let request = request::acknowledge(&self.group, &self.topic, messages.clone());
        let acknowledge = self.brokers.client(at).acknowledge_each(request);
        let outcomes = match within(self.patience.call_timeout(), acknowledge).await {
            Ok(results) => results.iter().map(outcome_of).collect(),
            failed => vec![outcome_of(&failed); messages.len()],
        };
        let mut again = Vec::new();
        for ((message, call), outcome) in messages.into_iter().zip(calls).zip(outcomes) {
            self.history.complete("ack", call, &outcome, json!({}))?;
            match outcome {
                Outcome::Ok(()) => self.progress.confirmed(),
                // An invalid receipt handle stays invalid. Other errors can be temporary.
                Outcome::Failed(why) if why.starts_with("InvalidReceiptHandle") => {}
                Outcome::Failed(_) => again.push(message),
                Outcome::Unknown(_) => {
                    self.progress.unconfirmed();
                    again.push(message);
                }
            }
        }
        Ok(again)
    }
}
