//! Receives and acknowledges messages, in several sessions or with a listener. A failed call does not end the consumer.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::Args;
use futures::future::try_join_all;
use mainstay_checker::writer::{checksum, id_in};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::sleep;

use super::history::{Recorder, number_in};
use super::{Driver, PAUSE_AFTER_FAILURE, Part};
use crate::adapter::{Callback, Client, Delivery, Settings, merged};
use crate::libraries::can_change_visibility;

const ACK_TRIES: u32 = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time for the last acknowledgements. A long poll may take longer; then the history does not contain its end.
const LAST_CALLS: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct ConsumeOptions {
    #[arg(long)]
    history: PathBuf,
    #[arg(long, default_value = "simple", value_parser = ["simple", "push"])]
    kind: String,
    /// End after this time without messages
    #[arg(long)]
    until_idle: Option<u64>,
    /// The idle time begins when this file exists
    #[arg(long)]
    idle_after: Option<PathBuf>,
    #[arg(long, default_value_t = 30)]
    invisible: u64,
    #[arg(long, default_value_t = 32)]
    batch: u32,
    #[arg(long, default_value = "*")]
    filter: String,
    #[arg(long)]
    sql: bool,
    /// The tags that an SQL filter matches, for the history
    #[arg(long)]
    wants: Option<String>,
    /// The order of the consumer group, for the history
    #[arg(long)]
    order: Option<String>,
    /// The maximum attempts of the consumer group, for the history
    #[arg(long)]
    max_attempts: Option<u32>,
    /// Every fifth message fails at its first attempts, and comes again after this time
    #[arg(long)]
    give_back: Option<u64>,
    #[arg(long, default_value_t = 1)]
    give_back_times: u32,
    /// A pause after a session's first receives with messages
    #[arg(long, default_value_t = 0.0)]
    rest: f64,
    #[arg(long, default_value_t = 1)]
    rest_times: u32,
}

struct Consumer<'a> {
    driver: &'a Driver<'a>,
    options: &'a ConsumeOptions,
    client: Client<'a>,
    history: Recorder,
    /// A busy session or an unreachable broker also restarts the idle time: neither shows that no messages are left.
    idle_since: Cell<Instant>,
    is_ending: Cell<bool>,
}

pub(super) async fn run(driver: &Driver<'_>, part: &Part, options: &ConsumeOptions) -> Result<()> {
    let group = Some(part.group.clone().context("consume needs --group")?);
    let (filter, sql) = (options.filter.clone(), options.sql);
    let role = json!({
        "group": group, "filter": options.wants.as_ref().unwrap_or(&filter), "sql": sql.then_some(&filter),
        "kind": options.kind, "order": options.order, "max_attempts": options.max_attempts,
    });
    let history = Recorder::create(&options.history, driver.language, part, role)?;
    let (sender, calls) = unbounded_channel();
    let (callbacks, sessions) =
        if options.kind == "push" { (Some(sender), 0) } else { (None, part.in_flight) };
    let client =
        driver.start(part, Settings { group, filter, sql, callbacks, ..Settings::default() }).await?;
    let (idle_since, is_ending) = (Cell::new(Instant::now()), Cell::new(false));
    let consumer = Consumer { driver, options, client, history, idle_since, is_ending };
    let sessions = (0..sessions).map(|number| consumer.session(format!("r{number}")));
    let reason = tokio::select! {
        reason = consumer.wait_for_end() => reason,
        Err(error) = try_join_all(sessions) => return Err(error),
        Err(error) = consumer.listen(calls) => return Err(error),
    };
    consumer.history.write("end", json!({"reason": reason}))?;
    consumer.client.close().await;
    Ok(())
}

impl Consumer<'_> {
    /// Returns why the consumer ends.
    async fn wait_for_end(&self) -> &'static str {
        let reason = loop {
            if self.driver.stop.is_cancelled() {
                break "signal";
            } else if self.options.idle_after.as_ref().is_some_and(|file| !file.exists()) {
                self.idle_since.set(Instant::now());
            } else if self
                .options
                .until_idle
                .is_some_and(|limit| self.idle_since.get().elapsed().as_secs() >= limit)
            {
                break "idle";
            }
            sleep(POLL_INTERVAL).await;
        };
        self.is_ending.set(true);
        sleep(LAST_CALLS).await;
        reason
    }

    async fn listen(&self, mut calls: UnboundedReceiver<Callback>) -> Result<()> {
        while let Some(call) = calls.recv().await {
            self.record(&call.message, json!({}))?;
            let succeeds = !self.fails(&call.message);
            if succeeds {
                self.history.unreported("ack", identify(&call.message))?;
            }
            call.answer(succeeds);
        }
        Ok(())
    }

    async fn session(&self, session: String) -> Result<()> {
        let mut rests = 0..self.options.rest_times;
        while !self.is_ending.get() {
            let messages = self.receive(&session).await?;
            for message in &messages {
                self.settle(&session, message).await?;
                self.idle_since.set(Instant::now());
            }
            if !messages.is_empty() && rests.next().is_some() {
                sleep(Duration::from_secs_f64(self.options.rest)).await;
            }
        }
        Ok(())
    }

    async fn receive(&self, session: &str) -> Result<Vec<Delivery>> {
        let describe = |call, messages: &Vec<Delivery>| {
            for message in messages {
                let invisible = self.new_timeout(message).unwrap_or(self.options.invisible);
                self.record(message, json!({"call": call, "invisible_ms": invisible * 1000}))?;
            }
            Ok(json!({"count": messages.len()}))
        };
        let receive = self.client.receive(self.options.batch, self.options.invisible);
        let received =
            self.history.call_with("receive", json!({"session": session}), receive, describe).await?;
        if received.is_err() {
            self.idle_since.set(Instant::now());
            sleep(PAUSE_AFTER_FAILURE).await;
        }
        Ok(received.unwrap_or_default())
    }

    /// Acknowledges a message, or gives it back.
    async fn settle(&self, session: &str, message: &Delivery) -> Result<()> {
        let fields = merged(identify(message), json!({"session": session}));
        if let Some(invisible) = self.new_timeout(message) {
            let fields = merged(fields, json!({"invisible_ms": invisible * 1000}));
            return self
                .history
                .call("change", fields, self.client.change(message, invisible))
                .await
                .map(drop);
        }
        if !self.fails(message) {
            for _ in 0..ACK_TRIES {
                match self.history.call("ack", fields.clone(), self.client.ack(message)).await? {
                    Err(failure) if !failure.is_certain() => sleep(PAUSE_AFTER_FAILURE).await,
                    _ => break,
                }
            }
        }
        Ok(())
    }

    /// Whether the consumer must fail for this message, so that the message comes again.
    fn fails(&self, message: &Delivery) -> bool {
        self.options.give_back.is_some()
            && message.attempt <= self.options.give_back_times
            && number_in(&message.body).is_some_and(|number| number.is_multiple_of(5))
    }

    /// The visibility timeout with which the consumer gives this message back, if it does.
    fn new_timeout(&self, message: &Delivery) -> Option<u64> {
        self.options.give_back.filter(|_| self.fails(message) && can_change_visibility(self.driver.language))
    }

    fn record(&self, message: &Delivery, more: Value) -> Result<()> {
        self.idle_since.set(Instant::now());
        let content = json!({
            "checksum": checksum(message.body.as_bytes()), "tag": message.tag, "corrupted": message.corrupted,
            "message_group": message.message_group, "deliver_at": message.deliver_at,
        });
        self.history.write("message", merged(merged(identify(message), content), more))
    }
}

/// The fields that identify a delivery in the history.
fn identify(message: &Delivery) -> Value {
    json!({
        "id": id_in(message.body.as_bytes()), "message_id": message.message_id,
        "queue": message.queue, "offset": message.offset, "attempt": message.attempt,
    })
}
