//! `mainstay-clients drive`: producers and consumers that work through an official library and write histories.
//!
//! The driver is a process of its own, so that the Kubernetes scenarios can start it in the network of a cluster.

mod consume;
mod history;
mod produce;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Parser, Subcommand};
use futures::future::join_all;
use tokio::signal::unix::{SignalKind, signal};
use tokio_util::sync::CancellationToken;

use crate::adapter::{Adapter, Client, Settings};
use crate::classic::is_classic;

/// Keeps a session from spinning, and a producer from using up its messages, while no broker can be reached.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The path of e2e/clients/run
    script: PathBuf,
    language: String,
    /// Command lines with + between them, which run at the same time
    #[arg(required = true, trailing_var_arg = true, allow_hyphen_values = true)]
    parts: Vec<String>,
}

/// One producer or consumer. Times are seconds, and a later option replaces an earlier one.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, args_override_self = true)]
struct Part {
    /// The unique name of the client in its history
    #[arg(long)]
    name: String,
    #[arg(long)]
    endpoints: String,
    #[arg(long)]
    topic: String,
    #[arg(long)]
    group: Option<String>,
    #[arg(long, requires = "secret_key")]
    access_key: Option<String>,
    #[arg(long)]
    secret_key: Option<String>,
    #[arg(long, default_value_t = 30)]
    start_timeout: u64,
    /// How often a producer prints its counts
    #[arg(long, global = true, default_value_t = 1.0)]
    progress: f64,
    /// The number of sessions, each with one call at a time
    #[arg(long, global = true, default_value_t = 8)]
    in_flight: u32,
    /// The time limit of a long poll
    #[arg(long, global = true, default_value_t = 5)]
    wait: u64,
    #[command(subcommand)]
    role: Role,
}

#[derive(Debug, Subcommand)]
enum Role {
    Produce(produce::ProduceOptions),
    Consume(consume::ConsumeOptions),
}

/// What the parts of one process share.
#[derive(Debug)]
struct Driver<'a> {
    adapter: Adapter,
    language: &'a str,
    /// After SIGTERM, the parts begin no new calls.
    stop: CancellationToken,
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(arguments: &Arguments) -> Result<()> {
    let mut command = std::process::Command::new(&arguments.script);
    command.arg(&arguments.language);
    if is_classic(&arguments.language) {
        // The classic programs read the same command lines, and drive their libraries themselves.
        return Err(command.args(&arguments.parts).exec()).context("start e2e/clients/run");
    }
    let parts: Vec<_> = arguments.parts.split(|word| word == "+").map(Part::parse_from).collect();
    let mut terminate = signal(SignalKind::terminate())?;
    let (adapter, stop) = (Adapter::start(command.into()).await?, CancellationToken::new());
    let driver = Driver { adapter, language: &arguments.language, stop: stop.clone() };
    tokio::spawn(async move { terminate.recv().await.inspect(|()| stop.cancel()) });
    let passed = tokio::select! {
        passed = join_all(parts.iter().map(|part| driver.run(part))) => passed,
        error = driver.adapter.ended() => return Err(error),
    };
    ensure!(!passed.contains(&false), "a client has failed");
    Ok(())
}

impl Driver<'_> {
    /// Returns whether the part ended without an error. The other parts continue in any case.
    async fn run(&self, part: &Part) -> bool {
        let ended = match &part.role {
            Role::Produce(options) => produce::run(self, part, options).await,
            Role::Consume(options) => consume::run(self, part, options).await,
        };
        ended.inspect_err(|error| eprintln!("{} failed: {error:#}", part.name)).is_ok()
    }

    /// Starts the client of a part. `role` has the settings in which producers and consumers differ.
    async fn start(&self, part: &Part, role: Settings) -> Result<Client<'_>> {
        let settings = Settings {
            endpoints: part.endpoints.clone(),
            topic: part.topic.clone(),
            access_key: part.access_key.clone(),
            secret_key: part.secret_key.clone(),
            wait: part.wait,
            ..role
        };
        Client::start(&self.adapter, &settings, Duration::from_secs(part.start_timeout)).await
    }
}
