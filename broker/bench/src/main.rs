//! `mainstay-bench`: measures how fast a broker is, compared with the limits of the machine.
//!
//! Absolute numbers say little on shared machines. So each run also measures ceilings: fdatasync on a pre-written file,
//! and a gRPC server that answers the same calls without doing anything. Each round measures everything once, and the
//! medians of all rounds are printed.

mod ceiling;
mod classic;
mod client;
mod config;
mod consume;
mod disk;
mod group;
mod kinds;
mod load;
mod log;
mod memory;
mod network;
mod process;
mod report;
mod restart;
mod stats;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context;
use clap::{Args, Parser, Subcommand};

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
    /// The gRPC server without a broker. `send` and `kinds` start it as a process of its own.
    #[command(hide = true)]
    CeilingServer,
}

#[derive(Debug, Args)]
struct Send {
    /// The broker program. By default, `mainstay-broker` in the folder of this program.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Folder for the data of brokers and of the fdatasync measurement. Must be on a real disk.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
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
    /// The broker program. By default, `mainstay-broker` in the folder of this program.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Folder for the data of brokers. Must be on a real disk.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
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
    /// The broker program. By default, `mainstay-broker` in the folder of this program.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Folder for the data of the broker.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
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
    /// The broker program. By default, `mainstay-broker` in the folder of this program.
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Folder for the data of the broker. Must be on a real disk.
    #[arg(long, default_value = ".")]
    directory: PathBuf,
    /// Duration of one measurement in seconds.
    #[arg(long, default_value_t = 3)]
    seconds: u64,
    #[arg(long, default_value_t = 5)]
    rounds: usize,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    match Cli::parse().command {
        Command::CeilingServer => ceiling::serve().await,
        Command::Send(send) => run_send(send).await,
        Command::Classic(Classic { broker, directory, seconds, rounds }) => {
            let workload = Workload {
                in_flight: 64,
                connections: 1,
                size: 1024,
                batch: 1,
                duration: Duration::from_secs(seconds),
            };
            classic::measure(&broker_program(broker)?, &directory, &workload, rounds).await
        }
        Command::Kinds(kinds) => {
            let workload = Workload {
                in_flight: kinds.in_flight,
                connections: 1,
                size: kinds.size,
                batch: 1,
                duration: Duration::from_secs(kinds.seconds),
            };
            let broker = broker_program(kinds.broker)?;
            kinds::measure(&broker, &kinds.directory, &workload, kinds.rounds, kinds.thousands).await
        }
        Command::Restart(restart) => {
            let Restart { broker, directory, gib, size, rounds } = restart;
            restart::measure(&broker_program(broker)?, &directory, gib, size, rounds).await
        }
    }
}

fn broker_program(given: Option<PathBuf>) -> anyhow::Result<PathBuf> {
    match given {
        Some(path) => Ok(path),
        None => Ok(std::env::current_exe()
            .context("cannot find the folder of this program")?
            .with_file_name("mainstay-broker")),
    }
}

async fn run_send(send: Send) -> anyhow::Result<()> {
    let broker = broker_program(send.broker.clone())?;
    let workload = Workload {
        in_flight: send.in_flight,
        connections: send.connections,
        size: send.size,
        batch: send.batch,
        duration: Duration::from_secs(send.seconds),
    };
    let ceiling = process::start_ceiling().await?;
    let sync = BrokerProcess::start(&broker, &send.directory, Flush::Sync).await?;
    let r#async = BrokerProcess::start(&broker, &send.directory, Flush::Async).await?;
    let group = BrokerGroup::start(&broker, &send.directory).await?;
    let single = Workload { in_flight: 1, connections: 1, batch: 1, ..workload.clone() };
    let mut report = Report::new(&workload, &[&sync, &r#async]);
    for round in 1..=send.rounds {
        eprintln!("round {round} of {}", send.rounds);
        for (what, stats) in measure_ceilings(&send, workload.duration).await? {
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
async fn measure_ceilings(send: &Send, duration: Duration) -> anyhow::Result<[(Measurement, Stats); 4]> {
    let (directory, in_flight, size) = (send.directory.clone(), send.in_flight, send.size);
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
