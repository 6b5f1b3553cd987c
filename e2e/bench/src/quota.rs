//! Measures how well a quota protects a quiet sender from a loud one.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::ensure;
use bytes::Bytes;
use mainstay_proto::control::{RateLimits, TopicType};
use mainstay_proto::rocketmq::Code;
use tokio::time::MissedTickBehavior;

use crate::client::BrokerClient;
use crate::config::Flush;
use crate::load::{self, Outcome, QUEUES, Sending, TOPIC, Workload};
use crate::process::BrokerProcess;
use crate::report::median;
use crate::stats::{Latencies, Stats};

const QUIET_TOPIC: &str = "quiet";
/// Without a pace, most of the quiet sends would fall into the gaps between the loud ones.
const QUIET_INTERVAL: Duration = Duration::from_millis(10);
const LOUD_SENDERS: usize = 16;
const LOUD_MIB: usize = 4;
const QUOTA_MIB: u64 = 20;
/// The goals: the quiet median beside the quota, and the part of the quota that the loud senders get.
const MAX_SLOWDOWN: f64 = 5.0;
const MIN_USE: f64 = 0.9;

/// The figures of one case in each round.
#[derive(Default)]
struct Case {
    p50_ms: Vec<f64>,
    p99_ms: Vec<f64>,
    loud_mib: Vec<f64>,
    rejected: Vec<f64>,
}

impl Case {
    fn add(&mut self, quiet: Stats, loud: Option<Outcome>) {
        self.p50_ms.push(quiet.p50.as_secs_f64() * 1000.0);
        self.p99_ms.push(quiet.p99.as_secs_f64() * 1000.0);
        self.loud_mib.push(loud.as_ref().map_or(0.0, |loud| loud.stats.per_second * LOUD_MIB as f64));
        self.rejected.push(loud.map_or(0.0, |loud| loud.refusals.len() as f64));
    }

    fn print(&self, name: &str) {
        let [p50, p99, mib, rejected] =
            [&self.p50_ms, &self.p99_ms, &self.loud_mib, &self.rejected].map(|values| median(values));
        println!("{name:<22} {p50:>12.2} {p99:>12.2} {mib:>11.1} {rejected:>15.0}");
    }
}

/// Each round has a new broker with flush Sync. The loud senders repeat a rejected send at once.
pub(crate) async fn measure(
    program: &Path,
    directory: &Path,
    duration: Duration,
    rounds: usize,
) -> anyhow::Result<()> {
    let [mut alone, mut unlimited, mut limited]: [Case; 3] = Default::default();
    for round in 1..=rounds {
        eprintln!("round {round} of {rounds}");
        let broker = BrokerProcess::start(program, directory, Flush::Sync).await?;
        let client = BrokerClient::connect(&broker).await?;
        for topic in [TOPIC, QUIET_TOPIC] {
            client.create_topic(topic, TopicType::Normal, QUEUES).await?;
        }
        // Only the quota's rate needs a long measurement, and unlimited senders would fill the disk.
        let short = duration / 4;
        alone.add(send_quietly(&client, short / 4, short).await?, None);

        client.set_quota(TOPIC, RateLimits { bytes_in: QUOTA_MIB << 20, ..RateLimits::default() }).await?;
        let (quiet, loud) = send_both(&broker, &client, duration).await?;
        let unexpected = loud.refusals.iter().find(|status| status.code() != Code::TooManyRequests);
        ensure!(unexpected.is_none(), "a loud send has failed: {unexpected:?}");
        limited.add(quiet, Some(loud));

        client.set_quota(TOPIC, RateLimits::default()).await?;
        let (quiet, loud) = send_both(&broker, &client, short).await?;
        unlimited.add(quiet, Some(loud));
    }
    println!(
        "a quiet sender of 1 KiB, and {LOUD_SENDERS} loud ones of {LOUD_MIB} MiB; medians of {rounds} rounds"
    );
    println!(
        "{:<22} {:>12} {:>12} {:>11} {:>15}",
        "", "quiet p50 ms", "quiet p99 ms", "loud MiB/s", "loud rejections"
    );
    alone.print("alone");
    unlimited.print("without a quota");
    limited.print(&format!("quota of {QUOTA_MIB} MiB/s"));
    let slowdown = median(&limited.p50_ms) / median(&alone.p50_ms);
    let used = median(&limited.loud_mib) / QUOTA_MIB as f64;
    println!(
        "\nbeside the quota, the quiet median is {slowdown:.2} times as long (goal: at most {MAX_SLOWDOWN})"
    );
    println!(
        "the loud senders get {:.0} % of their quota (goal: at least {:.0} %)",
        used * 100.0,
        MIN_USE * 100.0
    );
    ensure!(slowdown <= MAX_SLOWDOWN && used >= MIN_USE, "a goal was missed");
    Ok(())
}

async fn send_both(
    broker: &BrokerProcess,
    client: &BrokerClient,
    duration: Duration,
) -> anyhow::Result<(Stats, Outcome)> {
    let (address, size) = (broker.address(), LOUD_MIB << 20);
    let loud = Workload { in_flight: LOUD_SENDERS, connections: LOUD_SENDERS, size, batch: 1, duration };
    let sending = Sending::new(&loud);
    tokio::try_join!(send_quietly(client, loud.warm_up(), duration), load::repeat(&address, &loud, sending))
}

async fn send_quietly(client: &BrokerClient, warm_up: Duration, duration: Duration) -> anyhow::Result<Stats> {
    let (from, body) = (Instant::now() + warm_up, Bytes::from(vec![0x5a; 1024]));
    let (mut latencies, mut pace) = (Latencies::new()?, tokio::time::interval(QUIET_INTERVAL));
    pace.set_missed_tick_behavior(MissedTickBehavior::Skip);
    loop {
        pace.tick().await;
        let began = Instant::now();
        client.messaging.send(load::message(QUIET_TOPIC, &body)).await?;
        if began >= from {
            latencies.record(began.elapsed())?;
        }
        if began >= from + duration {
            return Ok(latencies.stats(1, duration));
        }
    }
}
