//! A producer or consumer that lives in an adapter. Each method is one call of the library.

use std::time::{Duration, Instant};

use anyhow::Result;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{Adapter, Delivery, Failure, Message, Receipt, Settings, merged};

const START_PAUSE: Duration = Duration::from_millis(500);
/// Without a limit, a library would wait for its long polls or for an unreachable broker.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Clone)]
pub(crate) struct Client<'a> {
    adapter: &'a Adapter,
    id: u64,
    topic: String,
}

impl<'a> Client<'a> {
    /// Retries for `limit`, because the broker may still be starting. Besides, the start of a Python push consumer
    /// fails after ten seconds if a response comes too fast.
    pub(crate) async fn start(adapter: &'a Adapter, settings: &Settings, limit: Duration) -> Result<Self> {
        let began = Instant::now();
        loop {
            let id = adapter.new_id();
            adapter.waiting.lock().callbacks.extend(settings.callbacks.clone().map(|sender| (id, sender)));
            let fields = merged(json!(settings), json!({"callbacks": settings.callbacks.is_some()}));
            match adapter.call::<Value>(id, "start", fields).await {
                Err(error)
                    if error.is::<Failure>() && !settings.expects_rejection && began.elapsed() < limit =>
                {
                    tokio::time::sleep(START_PAUSE).await;
                }
                started => return started.map(|_| Self { adapter, id, topic: settings.topic.clone() }),
            }
        }
    }

    pub(crate) async fn send(&self, message: Message) -> Result<Receipt> {
        self.call("send", json!(message)).await
    }

    pub(crate) async fn decide(&self, half: &Receipt, commit: bool) -> Result<()> {
        self.call::<Value>(if commit { "commit" } else { "rollback" }, json!({"send": half.id}))
            .await
            .map(drop)
    }

    pub(crate) async fn recall(&self, delayed: &Receipt) -> Result<Receipt> {
        self.call("recall", json!({"recall_handle": delayed.recall_handle})).await
    }

    /// `invisible` is the visibility timeout in seconds.
    pub(crate) async fn receive(&self, batch: u32, invisible: u64) -> Result<Vec<Delivery>> {
        let mut response: Value =
            self.call("receive", json!({"batch": batch, "invisible": invisible})).await?;
        Ok(serde_json::from_value(response["messages"].take())?)
    }

    pub(crate) async fn ack(&self, delivery: &Delivery) -> Result<()> {
        self.call::<Value>("ack", json!({"delivery": delivery.name})).await.map(drop)
    }

    /// Changes the visibility timeout to `invisible` seconds.
    pub(crate) async fn change(&self, delivery: &Delivery, invisible: u64) -> Result<()> {
        self.call::<Value>("change", json!({"delivery": delivery.name, "invisible": invisible}))
            .await
            .map(drop)
    }

    pub(crate) async fn close(self) {
        let _ = tokio::time::timeout(CLOSE_TIMEOUT, self.call::<Value>("close", json!({}))).await;
    }

    async fn call<T: DeserializeOwned>(&self, op: &str, fields: Value) -> Result<T> {
        let fields = merged(fields, json!({"client": self.id, "topic": self.topic}));
        self.adapter.call(self.adapter.new_id(), op, fields).await
    }
}
