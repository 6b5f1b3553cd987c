//! The demo without Kubernetes: three brokers on loopback, an official client, and a killed leader.
//!
//! It needs no root, and no other language than Rust. `cargo xtask demo` checks the histories that it leaves.

use std::path::Path;
use std::time::Instant;

use anyhow::Result;

use crate::HANG_LIMIT;
use crate::admin::Admin;
use crate::cluster::{Cluster, Policy, name};
use crate::launcher::Launcher;
use crate::scenarios::{PLAIN, Scenario};
use crate::worker::{Worker, WorkerPart};

const LANGUAGE: &str = "rust";
const SCENARIO: Scenario = Scenario { name: "orders", queues: 8, ..PLAIN };
/// The topic and the consumer group that [`Admin::prepare`] creates for [`SCENARIO`].
const TOPIC: &str = "demo-orders";
const MESSAGES: u64 = 10_000;
/// The consumer is idle for longer than the visibility timeout, so messages in lost responses come again before it ends.
const CONSUME: &str = "consume --batch 32 --invisible 10 --wait 1 --until-idle 12 --in-flight 8";

/// Runs the demo, and leaves `producer.jsonl` and `consumer.jsonl` in `folder`.
pub(crate) async fn run(program: &Path, folder: &Path) -> Result<()> {
    let launcher = Launcher::new(folder)?;
    launcher.install(LANGUAGE).await?;
    let mut cluster = Cluster::start(program, folder, Policy::Open).await?;
    let leader = cluster.leader(HANG_LIMIT).await?;
    println!(
        "\nThree brokers in mode Raft run behind {}. The leader is {}.",
        cluster.endpoint(),
        name(leader)
    );
    Admin::new(&cluster.internal(leader))?.prepare("demo", &SCENARIO).await?;

    println!("The official Rust client sends {MESSAGES} messages, another receives and acknowledges them.");
    let (endpoint, producer_ended) = (cluster.endpoint(), folder.join("producer-ended"));
    let start = |role: &str, options: &str, more: &[&str]| {
        let common = ["--endpoints", &endpoint, "--topic", TOPIC, "--group", TOPIC];
        let words = common.into_iter().chain(options.split(' ')).chain(more.iter().copied());
        let part = WorkerPart { name: role.to_owned(), arguments: words.map(str::to_owned).collect() };
        Worker::start(launcher.driver(LANGUAGE), folder, role, &[part])
    };
    let mut consumer = start("consumer", CONSUME, &["--idle-after", &producer_ended.to_string_lossy()])?;
    let mut producer =
        start("producer", "produce --in-flight 16 --rate 1000", &["--count", &MESSAGES.to_string()])?;
    let acknowledged = async |count: u64| {
        producer.wait_counts("producer", "acknowledgements", |now| now.acknowledged >= count).await
    };
    acknowledged(MESSAGES * 2 / 5).await?;

    let old = cluster.leader(HANG_LIMIT).await?;
    println!("{} messages are acknowledged.", producer.counts("producer").acknowledged);
    println!("\nKilling the leader {} with SIGKILL.", name(old));
    let killed = Instant::now();
    cluster.kill(old).await?;
    let new = cluster.leader(HANG_LIMIT).await?;
    println!("The new leader is {}, after {:.2} s.", name(new), killed.elapsed().as_secs_f64());
    acknowledged(producer.counts("producer").acknowledged + 1_000).await?;
    println!("It acknowledges messages. Starting {} again, and receiving the rest.", name(old));
    cluster.start_missing().await?;

    producer.wait_exit().await?;
    std::fs::write(&producer_ended, "")?;
    consumer.wait_exit().await
}
