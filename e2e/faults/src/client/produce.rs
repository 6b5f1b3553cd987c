//! A producer that sends numbered messages in several sessions. Each request is sent once.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use bytes::Bytes;
use mainstay_checker::writer::{Writer, checksum, id_in};
use mainstay_checker::{Moment, Outcome};
use mainstay_client::request;
use mainstay_proto::rocketmq::{Message, SystemProperties};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::connect::{Brokers, Patience, outcome_of, within};
use super::progress::Progress;

/// The pause after a failed send.
const PAUSE: Duration = Duration::from_millis(50);

/// The type of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    Normal,
    /// Each session is a message group.
    Fifo,
    /// Delivered after this delay.
    Delay(Duration),
}

/// The messages of the producer.
#[derive(Debug, Clone)]
pub(crate) struct Load {
    pub(crate) topic: String,
    pub(crate) kind: Kind,
    /// Number of sessions. Each has one call in flight.
    pub(crate) sessions: usize,
    /// Messages per second, in all sessions together.
    pub(crate) rate: u32,
    /// Size of a message body in bytes.
    pub(crate) size: usize,
    /// Records every message as acknowledged before it is sent. The history checker must notice.
    pub(crate) acknowledge_early: bool,
    /// Applies to the producer and to the consumers.
    pub(crate) patience: Patience,
}

impl Default for Load {
    fn default() -> Self {
        Self {
            topic: "orders".to_owned(),
            kind: Kind::Normal,
            sessions: 8,
            rate: 400,
            size: 300,
            acknowledge_early: false,
            patience: Patience::Short,
        }
    }
}

/// One producer, shared by its sessions.
#[derive(Debug)]
pub(crate) struct Producer {
    brokers: Brokers,
    pub(crate) history: Writer,
    progress: Arc<Progress>,
    pub(crate) load: Load,
    numbers: AtomicU64,
}

impl Producer {
    /// A producer that is connected to these brokers. Its history goes to `folder`.
    pub(crate) fn new(
        brokers: &[usize],
        folder: &Path,
        load: &Load,
        progress: &Arc<Progress>,
    ) -> Result<Self> {
        Ok(Self {
            brokers: Brokers::new(brokers, "producer", load.patience)?,
            history: Writer::create(folder.join("producer.jsonl"), "producer", json!({"topic": load.topic}))?,
            progress: Arc::clone(progress),
            load: load.clone(),
            numbers: AtomicU64::new(0),
        })
    }

    /// Sends until it is told to stop. It begins with the broker whose number is `session`.
    pub(crate) async fn session(
        self: Arc<Self>,
        session: usize,
        mut stop: watch::Receiver<bool>,
    ) -> Result<()> {
        let mut broker = session;
        let message_group = (self.load.kind == Kind::Fifo).then(|| format!("session-{session}"));
        let period = Duration::from_secs(1) * self.load.sessions as u32 / self.load.rate;
        let mut pace = tokio::time::interval(period);
        pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => return Ok(()),
                _ = pace.tick() => {}
            }
            if !self.send(&self.next_id(), broker, message_group.as_deref()).await? {
                broker += 1;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }

    pub(crate) fn next_id(&self) -> String {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        format!("{}-{number}", self.history.client())
    }

    /// Sends one message. Returns whether it was acknowledged.
    pub(crate) async fn send(&self, id: &str, broker: usize, message_group: Option<&str>) -> Result<bool> {
        let body = body(id, self.load.size);
        let invoked = Moment::now();
        let deliver_at = match self.load.kind {
            Kind::Delay(delay) => Some(SystemTime::now() + delay),
            Kind::Normal | Kind::Fifo => None,
        };
        let call = self.history.invoke(
            "send",
            json!({"id": id, "checksum": checksum(&body), "message_group": message_group,
                "deliver_at": deliver_at.map(milliseconds)}),
        )?;
        let early = self.load.acknowledge_early;
        if early {
            self.history.complete("send", call, &Outcome::Ok(()), json!({"message_id": id, "tries": 1}))?;
            self.progress.acknowledged(id, invoked);
        }
        let system = SystemProperties {
            delivery_timestamp: deliver_at.map(Into::into),
            message_group: message_group.map(str::to_owned),
            born_host: "faults".to_owned(),
            ..SystemProperties::default()
        };
        let message = request::message(&self.load.topic, id.to_owned(), body, system);
        let sent = within(self.load.patience.call_timeout(), self.brokers.client(broker).send(message)).await;
        if early {
            return Ok(sent.is_ok());
        }
        let receipt = match &sent {
            Ok(_) if deliver_at.is_some() => json!({"message_id": id, "tries": 1}),
            Ok(entry) => json!({"message_id": id, "offset": entry.offset, "tries": 1}),
            Err(_) => json!({"tries": 1, "broker": broker % 3}),
        };
        let outcome = outcome_of(&sent);
        self.history.complete("send", call, &outcome, receipt)?;
        match &outcome {
            Outcome::Ok(()) => self.progress.acknowledged(id, invoked),
            Outcome::Failed(why) => self.progress.refused(why),
            Outcome::Unknown(_) => self.progress.unknown(),
        }
        Ok(sent.is_ok())
    }
}

/// A body with the id, a line end, and filler that differs between messages.
fn body(id: &str, size: usize) -> Bytes {
    let mut body = format!("{id}\n").into_bytes();
    let seed = id.bytes().fold(7_u8, |sum, byte| sum.wrapping_mul(31).wrapping_add(byte));
    let filler = size.saturating_sub(body.len());
    body.extend((0..filler).map(|at| b' ' + (seed.wrapping_add(at as u8) % 95)));
    body.into()
}

fn milliseconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The id of a received message, and its fields for the history.
pub(super) fn delivery_fields(message: &Message, invisible: Duration) -> (Option<String>, Value) {
    let system = message.system_properties.clone().unwrap_or_default();
    let id = id_in(&message.body).map(str::to_owned);
    let fields = json!({
        "id": id,
        "checksum": checksum(&message.body),
        "message_id": system.message_id,
        "queue": format!("group/{}", system.queue_id),
        "offset": system.queue_offset,
        "attempt": system.delivery_attempt.unwrap_or(0),
        "invisible_ms": invisible.as_millis() as u64,
    });
    (id, fields)
}
