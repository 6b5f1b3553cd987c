//! How much memory a broker needs for topics and messages, and how late it delivers delayed messages while many wait.

use std::path::Path;

use mainstay_proto::control::TopicType;

use crate::client::{BrokerClient, SMALL_BODY};
use crate::config::Flush;
use crate::kinds::Kind;
use crate::load::QUEUES;
use crate::process::BrokerProcess;

/// Enough queues to receive all messages without acknowledging any: a queue allows 10,000 unacknowledged messages.
const UNACKNOWLEDGED_QUEUES: u32 = 128;
/// Number of delayed messages whose lateness is measured.
const TIMED: u32 = 1000;

/// Prints the resident memory of a new broker for each case, before and after it gets the topics or messages.
pub(crate) async fn measure(program: &Path, directory: &Path, thousands: usize) -> anyhow::Result<()> {
    println!("\nresident memory, bodies of 16 bytes");
    let messages = thousands * 1000;
    for (what, count) in [
        ("topics of one queue", 10_000),
        ("stored", messages),
        ("delayed", messages),
        ("unacknowledged", messages),
    ] {
        let broker = BrokerProcess::start(program, directory, Flush::Async).await?;
        let client = BrokerClient::connect(&broker).await?;
        match what {
            "topics of one queue" => client.create_topics(count).await?,
            "delayed" => {
                client.create_topic(Kind::Delay.topic().0, TopicType::Delay, QUEUES).await?;
                client.store(Kind::Delay, count, SMALL_BODY).await?;
            }
            _ => {
                client.create_topic(Kind::Normal.topic().0, TopicType::Normal, UNACKNOWLEDGED_QUEUES).await?;
                client.store(Kind::Normal, count, SMALL_BODY).await?;
                if what == "unacknowledged" {
                    client.receive_without_ack(count).await?;
                }
            }
        }
        let (idle, now) = (broker.idle_kib() as f64 / 1024.0, broker.resident_kib()? as f64 / 1024.0);
        let each = (now - idle) * 1024.0 * 1024.0 / count as f64;
        println!(
            "{count:>9} {what:<22} {idle:>7.1} MiB idle, {now:>7.1} MiB with them, {each:>6.0} bytes each"
        );
        if what == "delayed" {
            let late = client.measure_lateness(TIMED).await?;
            println!(
                "{TIMED:>9} more delayed messages, one due every 2 ms: late by {:.0?} (median), {:.0?} (p99)",
                late.p50, late.p99
            );
        }
    }
    Ok(())
}
