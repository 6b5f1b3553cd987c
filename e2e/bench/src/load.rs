//! Closed-loop load: a fixed number of calls is in flight, and each response is followed by the next call.

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::{Context, bail, ensure};
use bytes::Bytes;
use futures::future::try_join_all;
use futures::stream::{FuturesUnordered, TryStreamExt};
use mainstay_client::request;
use mainstay_proto::rocketmq::{
    Code, Message, SendMessageRequest, SendMessageResponse, Status, SystemProperties,
};
use tokio::task::JoinHandle;

use crate::connection::Connection;
use crate::stats::{Latencies, Stats};

pub(crate) const TOPIC: &str = "bench";
pub(crate) const QUEUES: u32 = 8;

/// The load: the kind of messages, and how many at a time.
#[derive(Debug, Clone)]
pub(crate) struct Workload {
    pub(crate) in_flight: usize,
    pub(crate) connections: usize,
    /// Size of a message body in bytes.
    pub(crate) size: usize,
    /// Messages in one call.
    pub(crate) batch: usize,
    pub(crate) duration: Duration,
}

impl Workload {
    /// Single messages of 1 KiB, 64 in flight on one connection.
    pub(crate) const fn usual(seconds: u64) -> Self {
        Self { in_flight: 64, connections: 1, size: 1024, batch: 1, duration: Duration::from_secs(seconds) }
    }

    /// The time before the measurement.
    pub(crate) fn warm_up(&self) -> Duration {
        self.duration / 4
    }
}

/// The calls that each of the loops repeats.
pub(crate) trait Operation: Clone + Send + 'static {
    /// Returns how many messages it has moved, or the status with which the broker has refused.
    async fn run(&self, connection: &Connection) -> anyhow::Result<Result<usize, Status>>;
}

/// The result of a load that brokers may refuse in part.
#[derive(Debug)]
pub(crate) struct Outcome {
    pub(crate) stats: Stats,
    pub(crate) refusals: Vec<Status>,
}

/// Measures sending for the workload's duration, after a warm-up. A refused message is an error.
pub(crate) async fn send(address: &str, workload: &Workload) -> anyhow::Result<Stats> {
    let Outcome { stats, refusals } = repeat(address, workload, Sending::new(workload)).await?;
    match refusals.first() {
        Some(status) => bail!("refused: {} {}", status.code, status.message),
        None => Ok(stats),
    }
}

/// Each connection has a thread of its own.
pub(crate) async fn repeat(
    address: &str,
    workload: &Workload,
    operation: impl Operation,
) -> anyhow::Result<Outcome> {
    let from = Instant::now() + workload.warm_up();
    let until = from + workload.duration;
    let threads = (0..workload.connections).map(|first| {
        let (address, operation) = (address.to_owned(), operation.clone());
        let loops = (first..workload.in_flight).step_by(workload.connections).count();
        tokio::task::spawn_blocking(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
            runtime.block_on(tokio::task::coop::unconstrained(on_connection(
                &address, loops, &operation, from, until,
            )))
        })
    });
    sum(threads, workload.duration).await
}

/// Repeats `operation` in `tasks` tasks of this runtime, for loads that use [`mainstay_client::Client`]. The operation
/// returns how many messages it has moved.
pub(crate) async fn repeat_in_tasks<F: Future<Output = anyhow::Result<usize>> + Send>(
    tasks: usize,
    warm_up: Duration,
    duration: Duration,
    operation: impl Fn() -> F + Send + Sync + 'static,
) -> anyhow::Result<Stats> {
    let (from, operation) = (Instant::now() + warm_up, Arc::new(operation));
    let until = from + duration;
    let tasks = std::iter::repeat_n(operation, tasks).map(|operation| {
        tokio::spawn(async move {
            let (mut tally, mut before) = (Tally::new()?, Instant::now());
            while before < until {
                let messages = operation().await?;
                let now = Instant::now();
                if before >= from && now <= until {
                    tally.latencies.record(now - before)?;
                    tally.messages += messages;
                }
                before = now;
            }
            Ok(tally)
        })
    });
    let stats = sum(tasks, duration).await?.stats;
    ensure!(stats.per_second > 0.0, "the broker responded to no call in time");
    Ok(stats)
}

async fn sum(
    tasks: impl Iterator<Item = JoinHandle<anyhow::Result<Tally>>>,
    duration: Duration,
) -> anyhow::Result<Outcome> {
    let mut all = Tally::new()?;
    for tally in try_join_all(tasks).await? {
        let Tally { latencies, messages, refusals } = tally?;
        all.latencies.add(&latencies)?;
        all.messages += messages;
        all.refusals.extend(refusals);
    }
    let per_second = all.messages as f64 / duration.as_secs_f64();
    Ok(Outcome { stats: Stats { per_second, ..all.latencies.stats(1, duration) }, refusals: all.refusals })
}

struct Tally {
    latencies: Latencies,
    messages: usize,
    refusals: Vec<Status>,
}

impl Tally {
    fn new() -> anyhow::Result<Self> {
        Ok(Self { latencies: Latencies::new()?, messages: 0, refusals: Vec::new() })
    }
}

/// Counts the operations that end between `from` and `until`.
async fn on_connection(
    address: &str,
    loops: usize,
    operation: &impl Operation,
    from: Instant,
    until: Instant,
) -> anyhow::Result<Tally> {
    let (connection, tally) = (Connection::open(address).await?, RefCell::new(Tally::new()?));
    let run = async || {
        let mut before = Instant::now();
        while before < until {
            let outcome = operation.run(&connection).await?;
            let (now, mut tally) = (Instant::now(), tally.borrow_mut());
            match outcome {
                Ok(messages) if (from..until).contains(&now) => {
                    tally.latencies.record(now - before)?;
                    tally.messages += messages;
                }
                Ok(_) => {}
                Err(status) => tally.refusals.push(status),
            }
            before = now;
        }
        anyhow::Ok(())
    };
    (0..loops).map(|_| run()).collect::<FuturesUnordered<_>>().try_collect::<()>().await?;
    Ok(tally.into_inner())
}

/// Sends messages to a random queue.
#[derive(Debug, Clone)]
pub(crate) struct Sending {
    body: Bytes,
    batch: usize,
    /// Sends to a random one of so many numbered topics, in place of [`TOPIC`].
    pub(crate) topics: Option<u32>,
}

impl Sending {
    pub(crate) fn new(workload: &Workload) -> Self {
        let body = std::iter::repeat_with(rand::random::<u8>).take(workload.size).collect();
        Self { body, batch: workload.batch, topics: None }
    }
}

impl Operation for Sending {
    async fn run(&self, connection: &Connection) -> anyhow::Result<Result<usize, Status>> {
        let random = rand::random::<u32>();
        let next = |_| {
            let mut message = message(TOPIC, &self.body);
            message.system_properties.get_or_insert_default().queue_id = (random % QUEUES) as i32;
            if let Some(topics) = self.topics {
                message.topic.get_or_insert_default().name = numbered_topic(random % topics);
            }
            message
        };
        let request = SendMessageRequest { messages: (0..self.batch).map(next).collect() };
        let response: Option<SendMessageResponse> = connection.call("SendMessage", &request).await?.pop();
        let status = response.and_then(|response| response.status).context("a send has no status")?;
        Ok(if status.code() == Code::Ok { Ok(self.batch) } else { Err(status) })
    }
}

pub(crate) fn numbered_topic(number: u32) -> String {
    format!("topic-{number}")
}

pub(crate) fn message(topic: &str, body: &Bytes) -> Message {
    let system = SystemProperties { born_host: "bench".into(), ..SystemProperties::default() };
    request::message(topic, request::random_message_id(), body.clone(), system)
}
