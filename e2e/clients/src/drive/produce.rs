//! Sends numbered messages in several sessions. A failed send does not end the producer.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::{Args, ValueEnum};
use futures::future::try_join_all;
use mainstay_checker::writer::{checksum, id_in};
use serde_json::{Value, json};
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::time::{Instant, sleep, sleep_until};
use tokio_util::sync::CancellationToken;

use super::history::{Recorder, number_in};
use super::{Driver, PAUSE_AFTER_FAILURE, Part};
use crate::adapter::{Callback, Client, Message, Receipt, Settings, in_seconds, merged};
use crate::worker::Counts;

/// The time for calls in flight at the end: three requests of three seconds each.
const LAST_CALLS: Duration = Duration::from_secs(10);
const BODY_BYTES: usize = 256;

#[derive(Debug, Args)]
pub(super) struct ProduceOptions {
    #[arg(long)]
    history: PathBuf,
    /// With 0, the producer sends until it is stopped
    #[arg(long, default_value_t = 0)]
    count: u64,
    /// Messages per second; by default as many as possible
    #[arg(long)]
    rate: Option<u32>,
    #[arg(long = "type", default_value = "normal")]
    kind: Kind,
    #[arg(long, default_value_t = 2)]
    delay: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Kind {
    Normal,
    /// Each session is a message group
    Fifo,
    Delay,
    /// Delayed, and every third message is recalled at once
    Recall,
    /// Every fourth message is rolled back. Of the others, every third waits for the transaction check
    Transaction,
    Priority,
}

struct Producer<'a> {
    part: &'a Part,
    options: &'a ProduceOptions,
    client: Client<'a>,
    history: Recorder,
    counts: RefCell<Counts>,
    next_number: Cell<u64>,
    began: Instant,
}

pub(super) async fn run(driver: &Driver<'_>, part: &Part, options: &ProduceOptions) -> Result<()> {
    let history = Recorder::create(&options.history, driver.language, part, json!({}))?;
    let (sender, checks) = unbounded_channel();
    let callbacks = (options.kind == Kind::Transaction).then_some(sender);
    let client = driver.start(part, Settings { callbacks, ..Settings::default() }).await?;
    let (counts, next_number) = Default::default();
    let producer = Producer { part, options, client, history, counts, next_number, began: Instant::now() };
    let sessions = (0..part.in_flight).map(|number| producer.session(format!("s{number}"), &driver.stop));
    tokio::select! {
        ended = try_join_all(sessions) => drop(ended?),
        Err(error) = producer.answer_checks(checks) => return Err(error),
        never = producer.print_regularly() => match never {},
        () = async { driver.stop.cancelled().await; sleep(LAST_CALLS).await } => {}
    }
    let reason = if driver.stop.is_cancelled() { "signal" } else { "count" };
    producer.history.write("end", json!({"reason": reason}))?;
    producer.print_counts();
    producer.client.close().await;
    Ok(())
}

impl Producer<'_> {
    async fn session(&self, session: String, stop: &CancellationToken) -> Result<()> {
        loop {
            let number = self.next_number.replace(self.next_number.get() + 1);
            if (1..=number).contains(&self.options.count) {
                return Ok(());
            }
            if let Some(rate) = self.options.rate {
                stop.run_until_cancelled(sleep_until(self.began + Duration::from_secs(number) / rate)).await;
            }
            if stop.is_cancelled() {
                return Ok(());
            }
            self.send(&session, number).await?;
        }
    }

    fn message(&self, session: &str, id: &str, number: u64) -> Message {
        let (kind, filler) =
            (self.options.kind, id.chars().cycle().take(BODY_BYTES.saturating_sub(id.len() + 1)));
        let message = Message {
            tag: number.is_multiple_of(2).then_some("even"),
            key: number.is_multiple_of(3).then(|| format!("key-{number}")),
            message_group: (kind == Kind::Fifo).then(|| session.to_owned()),
            deliver_at: matches!(kind, Kind::Delay | Kind::Recall).then(|| in_seconds(self.options.delay)),
            priority: (kind == Kind::Priority).then_some(number % 10),
            transaction: kind == Kind::Transaction,
            ..Message::new(format!("{id}\n{}", String::from_iter(filler)))
                .with_property("quarter", number % 4)
        };
        if number.is_multiple_of(5) { message.with_property("number", number) } else { message }
    }

    async fn send(&self, session: &str, number: u64) -> Result<()> {
        let id = format!("{}-{number}", self.part.name);
        let message = self.message(session, &id, number);
        let fields = json!({
            "session": session, "id": id, "checksum": checksum(message.body.as_bytes()), "tag": message.tag,
            "message_group": message.message_group, "deliver_at": message.deliver_at,
            "priority": message.priority, "transaction": message.transaction.then_some(true),
        });
        let is_in_a_queue = message.deliver_at.is_none() && !message.transaction;
        let describe = |_, receipt: &Receipt| {
            let offset = receipt.offset.filter(|_| is_in_a_queue);
            Ok(json!({"message_id": receipt.message_id, "offset": offset, "tries": receipt.tries}))
        };
        let receipt =
            match self.history.call_with("send", fields, self.client.send(message), describe).await? {
                Ok(receipt) => receipt,
                Err(failure) => {
                    self.counts.borrow_mut().failed += u64::from(failure.is_certain());
                    sleep(PAUSE_AFTER_FAILURE).await;
                    return Ok(());
                }
            };
        self.counts.borrow_mut().acknowledged += 1;
        let (commit, fields) = decision(&id, number);
        match self.options.kind {
            Kind::Recall if number.is_multiple_of(3) => {
                self.history.call("recall", json!({"id": id}), self.client.recall(&receipt)).await.map(drop)
            }
            Kind::Transaction if !(commit && number.is_multiple_of(3)) => {
                self.history.call("decide", fields, self.client.decide(&receipt, commit)).await.map(drop)
            }
            _ => Ok(()),
        }
    }

    async fn answer_checks(&self, mut checks: UnboundedReceiver<Callback>) -> Result<()> {
        while let Some(check) = checks.recv().await {
            let body = &check.message.body;
            let (id, number) =
                id_in(body.as_bytes()).zip(number_in(body)).context("a check names a foreign message")?;
            let (commit, fields) = decision(id, number);
            self.history.unreported("decide", fields)?;
            self.counts.borrow_mut().asked += 1;
            check.answer(commit);
        }
        Ok(())
    }

    async fn print_regularly(&self) -> Infallible {
        loop {
            sleep(Duration::from_secs_f64(self.part.progress)).await;
            self.print_counts();
        }
    }

    fn print_counts(&self) {
        println!("{}", merged(json!(self.counts), json!({"client": self.part.name})));
    }
}

/// Whether to commit a half message, and the fields of this decision in the history.
fn decision(id: &str, number: u64) -> (bool, Value) {
    let commit = !number.is_multiple_of(4);
    (commit, json!({"id": id, "verdict": if commit { "commit" } else { "rollback" }}))
}
