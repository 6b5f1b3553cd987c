//! `mainstay-bench`: measures how fast a broker is, compared with the limits of the machine.
//!
//! Absolute numbers say little on shared machines. So each run also measures ceilings: fdatasync on a pre-written file,
//! and a gRPC server that answers the same calls without doing anything. Each round measures everything once, and the
//! medians of all rounds are printed.

mod ceiling;
mod classic;
mod client;
mod compare;
mod config;
mod connection;
mod consume;
mod cost;
mod disk;
mod flat;
mod group;
mod kinds;
mod load;
mod log;
mod memory;
mod network;
mod process;
mod quota;
mod report;
mod restart;
mod simple_consumer;
mod stats;
mod versus;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Parser, Subcommand};

use crate::ceiling::Stack;
use crate::config::Flush;
use crate::group::BrokerGroup;
use crate::load::Workload;
use crate::process::BrokerProcess;
use crate::report::{Measurement, Report};
use crate::stats::Stats;

#[derive(Debug, Parser)]
#[command(
    name = "mainstay-bench",
    version,
    about = "Measures brokers, compared with the limits of the machine"
)]
struct Cli {
    /// The broker program. By default, `mainstay-broker` in the directory of this program.
    #[arg(long, global = true)]
    broker: Option<PathBuf>,
    /// Directory for the data of brokers and of the fdatasync measurement. Must be on a real disk.
    #[arg(long, global = true, default_value = ".")]
    directory: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Measure messages per second over gRPC with flush Sync and Async, and the limits of the machine.
    Send(Send),
    /// Measure sends over the classic protocol beside gRPC, with flush Sync, 64 in flight and 1 KiB.
    Classic(Classic),
    /// Measure messages per second of each kind, and the memory that the broker needs for them.
    Kinds(Kinds),
    /// Measure how long a killed broker with a large log takes to serve again.
    Restart(Restart),
    /// Measure sends beside many topics, connections, timers and stored messages.
    Flat(Flat),
    /// Measure a quiet sender beside 16 senders of 4 MiB, with and without a quota for those.
    Quota(Quota),
    /// Measure this build of the broker beside another one.
    Compare(Compare),
    /// Measure Mainstay beside Apache RocketMQ. Its gRPC port listens on all interfaces.
    Versus(versus::Versus),
    /// A gRPC server without a broker. The other commands start it as a process of its own.
    #[command(hide = true)]
    CeilingServer { stack: Stack },
}

#[derive(Debug, Args)]
struct Send {
    /// Number of calls in flight.
    #[arg(long, default_value_t = 64)]
    in_flight: usize,
    #[arg(long, default_value_t = 1)]
    connections: usize,
    /// Size of a message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Number of messages in one call.
    #[arg(long, default_value_t = 1)]
    batch: usize,
    /// Duration of one measurement in seconds. The warm-up before it takes a quarter of that.
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Print JSON instead of a table.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct Kinds {
    /// Number of calls in flight.
    #[arg(long, default_value_t = 64)]
    in_flight: usize,
    /// Size of a message body in bytes.
    #[arg(long, default_value_t = 1024)]
    size: usize,
    /// Duration of one measurement in seconds. The warm-up before it takes a quarter of that.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
    /// Number of messages, in thousands, for the memory measurement.
    #[arg(long, default_value_t = 1000)]
    thousands: usize,
}

#[derive(Debug, Args)]
struct Restart {
    /// Size of the log in GiB.
    #[arg(long, default_value_t = 10)]
    gib: u64,
    /// Size of a message body in bytes.
    #[arg(long, default_value_t = 16_384)]
    size: usize,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

#[derive(Debug, Args)]
struct Classic {
    /// Duration of one measurement in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

#[derive(Debug, Args)]
struct Flat {
    /// Number of stored messages in millions. Each million takes about 200 MB of the disk.
    #[arg(long, default_value_t = 100)]
    millions: usize,
    /// Duration of one measurement in seconds.
    #[arg(long, default_value_t = 2)]
    seconds: u64,
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

#[derive(Debug, Args)]
struct Quota {
    /// Duration of the measurement with the quota in seconds. The others take a quarter of that.
    #[arg(long, default_value_t = 10)]
    seconds: u64,
    #[arg(long, default_value_t = 3)]
    rounds: usize,
}

#[derive(Debug, Args)]
struct Compare {
    /// The other broker program.
    #[arg(long)]
    with: PathBuf,
    /// Duration of one measurement in seconds.
    #[arg(long, default_value_t = 1)]
    seconds: u64,
    #[arg(long, default_value_t = 7)]
    rounds: usize,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let Cli { broker, directory, command } = Cli::parse();
    let (broker, directory) = (&broker_program(broker)?, &directory);
    match command {
        Command::CeilingServer { stack } => ceiling::serve(stack).await,
        Command::Send(send) => run_send(broker, directory, send).await,
        Command::Classic(Classic { seconds, rounds }) => {
            classic::measure(broker, directory, &Workload::usual(seconds), rounds).await
        }
        Command::Kinds(Kinds { in_flight, size, seconds, rounds, thousands }) => {
            let workload = Workload { in_flight, size, ..Workload::usual(seconds) };
            kinds::measure(broker, directory, &workload, rounds, thousands).await
        }
        Command::Restart(Restart { gib, size, rounds }) => {
            restart::measure(broker, directory, gib, size, rounds).await
        }
        Command::Flat(Flat { millions, seconds, rounds }) => {
            flat::measure(broker, directory, &Workload::usual(seconds), rounds, millions).await
        }
        Command::Quota(Quota { seconds, rounds }) => {
            quota::measure(broker, directory, Duration::from_secs(seconds), rounds).await
        }
        Command::Compare(Compare { with, seconds, rounds }) => {
            compare::measure([broker, &with], directory, &Workload::usual(seconds), rounds).await
        }
        Command::Versus(options) => versus::measure(broker, directory, &options).await,
    }
}

fn broker_program(given: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    match given {
        Some(path) => Ok(path),
        None => Ok(std::env::current_exe()
            .context("cannot find the directory of this program")?
            .with_file_name("mainstay-broker")),
    }
}

async fn run_send(broker: &Path, directory: &Path, send: Send) -> anyhow::Result<()> {
    let workload = Workload {
        in_flight: send.in_flight,
        connections: send.connections,
        size: send.size,
        batch: send.batch,
        duration: Duration::from_secs(send.seconds),
    };
    let ceiling = process::start_ceiling(Stack::Tonic).await?;
    let sync = BrokerProcess::start(broker, directory, Flush::Sync).await?;
    let r#async = BrokerProcess::start(broker, directory, Flush::Async).await?;
    let group = BrokerGroup::start(broker, directory).await?;
    let single = Workload { in_flight: 1, connections: 1, batch: 1, ..workload.clone() };
    let mut report = Report::new(&workload, &[&sync, &r#async]);
    for round in 1..=send.rounds {
        eprintln!("round {round} of {}", send.rounds);
        for (what, stats) in measure_ceilings(directory, &send, workload.duration).await? {
            report.add(what, stats);
        }
        report.add(Measurement::Echo, load::send(ceiling.address(), &workload).await?);
        report.add(Measurement::BrokerAsync, load::send(&r#async.address(), &workload).await?);
        report.add(Measurement::BrokerSync, load::send(&sync.address(), &workload).await?);
        report.add(Measurement::Group, load::send(group.leader(), &workload).await?);
        report.add(Measurement::GroupConsumers, consume::one_by_one(group.leader(), &workload).await?);
        report.add(Measurement::BrokerSyncAlone, load::send(&sync.address(), &single).await?);
    }
    report.finish(&[&sync, &r#async]);
    if send.json { report.print_json() } else { report.print_table() }
}

/// Measures the disk, the network and the log without a broker.
async fn measure_ceilings(
    directory: &Path,
    send: &Send,
    duration: Duration,
) -> anyhow::Result<[(Measurement, Stats); 4]> {
    let (directory, in_flight, size) = (directory.to_owned(), send.in_flight, send.size);
    let measure = move || -> anyhow::Result<_> {
        Ok([
            (Measurement::Disk, disk::probe(&directory, disk::SMALL_WRITE, duration)?),
            (Measurement::DiskGroup, disk::probe(&directory, disk::GROUP_COMMIT, duration)?),
            (Measurement::Loopback, network::probe(duration)?),
            (Measurement::Log, log::append(&directory, in_flight, size, duration)?),
        ])
    };
    tokio::task::spawn_blocking(measure).await?
}
