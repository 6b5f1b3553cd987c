//! `mainstay-clients`: runs the same scenarios with the official clients of several languages against a real broker.
//!
//! Then it kills the leader of three brokers while the clients send and receive, and checks their histories. It prints
//! its results as `cargo test` does, and as tables. If a library lacks a feature, the scenario is ignored with the
//! reason. All others must pass.

mod adapter;
mod admin;
mod broker;
mod checks;
mod classic;
mod cluster;
mod demo;
mod drive;
mod example;
mod launcher;
mod leader_kill;
mod libraries;
mod mqadmin;
mod one_broker;
mod proxy;
mod report;
mod scenarios;
mod selection;
mod steps;
mod table;
mod timings;
mod worker;
mod workloads;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use clap::{Parser, Subcommand, ValueEnum};
use futures::future::{FutureExt, OptionFuture, join, try_join_all};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::launcher::{Figures, Launcher, Outcome};
use crate::report::Report;
use crate::selection::Selection;
use crate::table::Results;

/// How long anything may take before it counts as hanging. A scenario gives up earlier, with a better reason.
pub(crate) const HANG_LIMIT: Duration = Duration::from_secs(240);

#[derive(Debug, Parser)]
#[command(name = "mainstay-clients", version, about = "Scenarios of the official RocketMQ clients")]
struct Arguments {
    /// Scenarios to run; by default all
    names: Vec<String>,
    /// Clients to use, by language; by default all
    #[arg(long = "language")]
    languages: Vec<String>,
    /// Path of the broker program; by default next to this program
    #[arg(long)]
    broker: Option<PathBuf>,
    /// Folder for data and logs
    #[arg(long, default_value = "target/clients")]
    folder: PathBuf,
    /// Run only the tests with or without a kill of the leader
    #[arg(long)]
    part: Option<Suite>,
    /// Run only what records timings for `cargo xtask bench pauses`, with less load
    #[arg(long)]
    timed: bool,
    /// Run the demo of `cargo xtask demo --local`, and no test
    #[arg(long)]
    demo: bool,
    /// List the scenarios and stop
    #[arg(long)]
    list: bool,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run producers and consumers that write histories, and no test
    Drive(drive::Arguments),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Suite {
    OneBroker,
    LeaderKill,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        Selection::everything().names().iter().for_each(|name| println!("{name}"));
        return ExitCode::SUCCESS;
    }
    let ended = match &arguments.command {
        Some(Command::Drive(arguments)) => drive::run(arguments).map(|()| ExitCode::SUCCESS),
        None => run(&arguments),
    };
    ended.unwrap_or_else(|error| {
        eprintln!("mainstay-clients: {error:#}");
        ExitCode::FAILURE
    })
}

#[tokio::main]
async fn run(arguments: &Arguments) -> Result<ExitCode> {
    if arguments.demo {
        demo::run(&program(arguments)?, &fresh(&arguments.folder)?).await?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let (began, report) = (Instant::now(), Report::default());
    tokio::select! {
        ended = Box::pin(all(arguments, &report)) => ended.unwrap_or_else(|error| report.fail("setup", &error)),
        _ = interrupt.recv() => return Ok(ExitCode::from(130)),
        _ = terminate.recv() => return Ok(ExitCode::from(143)),
    }
    println!("{}", report.summary(began.elapsed()));
    Ok(if report.has_passed() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

async fn all(arguments: &Arguments, report: &Report) -> Result<()> {
    let program = program(arguments)?;
    let selection = Selection::new(&arguments.languages, &arguments.names, arguments.timed)?;
    let folder = fresh(&arguments.folder)?;
    let launcher = Launcher::new(&folder)?;
    let mut programs = selection.by_protocol().concat();
    programs.extend(selection.has_example().then_some(example::NAME));
    let has_mqadmin = arguments.part != Some(Suite::LeaderKill) && selection.has_mqadmin();
    programs.extend(has_mqadmin.then_some(mqadmin::PROGRAM));
    // In parallel, because some are downloaded and others are compiled.
    try_join_all(programs.iter().map(|language| launcher.install(language))).await?;
    let has_scenarios = arguments.part != Some(Suite::LeaderKill) && !selection.scenario_names().is_empty();
    let scenarios = has_scenarios.then(|| one_broker::all(&program, &folder, &launcher, &selection, report));
    let commands = has_mqadmin.then_some(async {
        let name = format!("mqadmin/{}", mqadmin::NAME);
        match mqadmin::run(&program, &folder.join("mqadmin"), &launcher).await {
            Ok(text) => report.add(&name, &Outcome::Ok(Figures::default()), &text),
            Err(error) => report.fail(&name, &error),
        }
    });
    if let (Some(results), _) = join(OptionFuture::from(scenarios), OptionFuture::from(commands)).await {
        println!("\n{}\n", results?.render(&selection.languages, &selection.scenario_names()));
    }
    if arguments.part != Some(Suite::OneBroker) {
        with_a_leader_kill(&program, &folder, &launcher, &selection, report).await;
    }
    Ok(())
}

/// Runs all clients with all workloads while the leader is killed.
///
/// The classic clients and the example have their own brokers. They run while the gRPC consumers wait for last
/// messages, which leaves the processors idle.
async fn with_a_leader_kill(
    program: &Path,
    folder: &Path,
    launcher: &Launcher,
    selection: &Selection,
    report: &Report,
) {
    let began = Instant::now();
    let [grpc, classic] = selection.by_protocol();
    let [grpc_folder, classic_folder] = ["kill", "classic-kill"].map(|name| folder.join(name));
    let (busy, idle) = oneshot::channel::<()>();
    let grpc = leader_kill::all(program, &grpc_folder, launcher, &grpc, selection, report, busy);
    let classic = leader_kill::all(program, &classic_folder, launcher, &classic, selection, report, ());
    let example = OptionFuture::from(selection.has_example().then_some(async {
        let name = leader_kill::test_name(example::NAME);
        match example::run(program, &folder.join(example::NAME), launcher).await {
            Ok(text) => report.add(&name, &Outcome::Ok(Figures::default()), &text),
            Err(error) => report.fail(&name, &error),
        }
    }));
    let (grpc, (classic, _)) = join(grpc, idle.then(|_| join(classic, example))).await;
    let mut results = Results::default();
    for (protocol, run) in [("grpc", grpc), ("classic", classic)] {
        match run {
            Ok(verdicts) => verdicts.into_iter().for_each(|(language, own)| results.add(language, own)),
            Err(error) => report.fail(&leader_kill::test_name(protocol), &error),
        }
    }
    let rows = selection.workload_names();
    if !rows.is_empty() {
        println!("all clients with the leader killed took {:.0} s", began.elapsed().as_secs_f64());
        println!("\n{}\n", results.render(&selection.languages, &rows));
    }
}

/// Deletes and creates the folder, because brokers must not find old data.
fn fresh(folder: &Path) -> Result<PathBuf> {
    match std::fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            return Err(error).with_context(|| format!("remove {}", folder.display()));
        }
        _ => {}
    }
    std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
    Ok(folder.canonicalize()?)
}

fn program(arguments: &Arguments) -> Result<PathBuf> {
    let path = match &arguments.broker {
        Some(path) => path.clone(),
        None => std::env::current_exe()?.with_file_name("mainstay-broker"),
    };
    path.canonicalize().with_context(|| format!("there is no broker program at {}", path.display()))
}
