//! `mainstay-clients`: runs the same scenarios with the official clients of several languages against a real broker.
//!
//! Then it kills the leader of three brokers while the clients send and receive, and checks their histories. It prints
//! a line for each result, and tables at the end. If a library lacks a feature, the scenario is skipped with the
//! reason. All others must pass.

mod admin;
mod broker;
mod checks;
mod classic;
mod cluster;
mod example;
mod lateness;
mod launcher;
mod leader_kill;
mod proxy;
mod scenarios;
mod selection;
mod table;
mod worker;
mod workloads;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, Result};
use clap::{Parser, ValueEnum};
use futures::future::{FutureExt, OptionFuture, join, try_join_all};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::oneshot;

use crate::admin::Admin;
use crate::broker::{Broker, address};
use crate::classic::is_classic;
use crate::launcher::{Access, Launcher, Outcome, Verdict};
use crate::scenarios::Scenario;
use crate::selection::Selection;
use crate::table::Results;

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
    part: Option<Part>,
    /// List the scenarios and stop
    #[arg(long)]
    list: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    OneBroker,
    LeaderKill,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if arguments.list {
        Selection::everything().names().iter().for_each(|name| println!("{name}"));
        return ExitCode::SUCCESS;
    }
    run(&arguments).unwrap_or_else(|error| {
        eprintln!("mainstay-clients: {error:#}");
        println!("0 passed, 1 failed");
        ExitCode::FAILURE
    })
}

#[tokio::main]
async fn run(arguments: &Arguments) -> Result<ExitCode> {
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    tokio::select! {
        passed = all(arguments) => Ok(if passed? { ExitCode::SUCCESS } else { ExitCode::FAILURE }),
        _ = interrupt.recv() => Ok(ExitCode::from(130)),
        _ = terminate.recv() => Ok(ExitCode::from(143)),
    }
}

async fn all(arguments: &Arguments) -> Result<bool> {
    let program = program(arguments)?;
    let selection = Selection::new(&arguments.languages, &arguments.names)?;
    let folder = fresh(&arguments.folder)?;
    let launcher = Launcher::new(&folder)?;
    let mut programs = selection.by_protocol().concat();
    programs.extend(selection.has_example().then_some(example::NAME));
    // In parallel, because some are downloaded and others are compiled.
    try_join_all(programs.iter().map(|language| launcher.install(language))).await?;
    let (mut passed, mut failed) = (0, 0);
    if arguments.part != Some(Part::LeaderKill) && !selection.scenario_names().is_empty() {
        let results = on_one_broker(&program, &folder, &launcher, &selection).await?;
        println!("\n{}\n", results.render(&selection.languages, &selection.scenario_names()));
        passed += results.passed();
        failed += results.failures();
    }
    if arguments.part != Some(Part::OneBroker) {
        let (more_passed, more_failed) =
            Box::pin(with_a_leader_kill(&program, &folder, &launcher, &selection)).await;
        passed += more_passed;
        failed += more_failed;
    }
    println!("{passed} passed, {failed} failed");
    Ok(failed == 0)
}

/// Runs all clients with all workloads while the leader is killed. Returns how many passed and how many failed.
///
/// The classic clients and the example have their own brokers. They run while the gRPC consumers wait for last
/// messages, which takes more than a minute and leaves the processors idle.
async fn with_a_leader_kill(
    program: &Path,
    folder: &Path,
    launcher: &Launcher,
    selection: &Selection,
) -> (usize, usize) {
    let began = Instant::now();
    let [grpc, classic] = selection.by_protocol();
    let [grpc_folder, classic_folder] = ["kill", "classic-kill"].map(|name| folder.join(name));
    let (busy, idle) = oneshot::channel::<()>();
    let grpc = leader_kill::all(program, &grpc_folder, launcher, &grpc, selection, busy);
    let classic = leader_kill::all(program, &classic_folder, launcher, &classic, selection, ());
    let example =
        OptionFuture::from(selection.has_example().then(|| example::test(program, folder, launcher)));
    let (grpc, (classic, example)) = join(grpc, idle.then(|_| join(classic, example))).await;
    let mut results = Results::default();
    let mut failed = usize::from(example == Some(false));
    for (name, run) in [("gRPC", grpc), ("classic", classic)] {
        match run {
            Ok(verdicts) => verdicts.into_iter().for_each(|(language, own)| results.add(language, own)),
            Err(error) => {
                println!("test scenario {name} with the leader killed ... FAILED\n    {error:#}");
                failed += 1;
            }
        }
    }
    let rows = selection.workload_names();
    if !rows.is_empty() {
        println!("all clients with the leader killed took {:.0} s", began.elapsed().as_secs_f64());
        println!("\n{}\n", results.render(&selection.languages, &rows));
    }
    (results.passed() + usize::from(example == Some(true)), results.failures() + failed)
}

/// Runs all scenarios with all clients. The clients of one protocol run in parallel. Each scenario has its own topic.
async fn on_one_broker(
    program: &Path,
    folder: &Path,
    launcher: &Launcher,
    selection: &Selection,
) -> Result<Results> {
    let without_auth = TestBroker::new(Broker::dev(program, folder, "open", &[]).await?)?;
    let with_auth = TestBroker::new(Broker::dev(program, folder, "with-auth", &["--auth"]).await?)?;
    let (without_auth, with_auth) = (&without_auth, &with_auth);
    let run = |language: &'static str| async move {
        let (ready, mut verdicts) =
            prepare(without_auth, with_auth, language, &selection.scenarios(language)).await;
        let print_result = |scenario: &str, verdict: &Verdict| print_result(language, scenario, verdict);
        let access = Access {
            endpoint: with_auth.endpoint(language),
            user: language.to_owned(),
            secret: format!("secret-of-{language}"),
        };
        with_auth.admin.user(&access.user, &access.secret, &format!("{language}-access")).await?;
        if !ready.is_empty() {
            let endpoint = without_auth.endpoint(language);
            verdicts
                .extend(launcher.run_scenarios(language, &endpoint, &access, &ready, print_result).await?);
        }
        anyhow::Ok((language, verdicts))
    };
    let mut results = Results::default();
    for languages in selection.by_protocol().iter().filter(|languages| !languages.is_empty()) {
        let began = Instant::now();
        for (language, verdicts) in try_join_all(languages.iter().copied().map(run)).await? {
            results.add(language, verdicts);
        }
        println!("{} took {:.0} s", languages.join(", "), began.elapsed().as_secs_f64());
    }
    Ok(results)
}

/// A broker with a connection for administration.
struct TestBroker {
    broker: Broker,
    admin: Admin,
}

impl TestBroker {
    fn new(broker: Broker) -> Result<Self> {
        let admin = Admin::new(&address(broker.ports.internal))?;
        Ok(Self { broker, admin })
    }

    fn endpoint(&self, language: &str) -> String {
        let ports = self.broker.ports;
        address(if is_classic(language) { ports.classic } else { ports.client })
    }
}

/// Creates topics and consumer groups for the scenarios. Returns the scenarios that can run, and the results of those
/// that failed already.
async fn prepare(
    without_auth: &TestBroker,
    with_auth: &TestBroker,
    language: &str,
    scenarios: &[Scenario],
) -> (Vec<Scenario>, BTreeMap<String, Verdict>) {
    let (mut ready, mut failed) = (Vec::new(), BTreeMap::new());
    for scenario in scenarios {
        let broker = if scenario.needs_credentials { with_auth } else { without_auth };
        match broker.admin.prepare(language, scenario).await {
            Ok(()) => ready.push(*scenario),
            Err(error) => {
                let reason = format!("cannot prepare the scenario: {error:#}");
                let verdict = Verdict { outcome: Outcome::Failed { reason }, seconds: 0.0 };
                print_result(language, scenario.name, &verdict);
                failed.insert(scenario.name.to_owned(), verdict);
            }
        }
    }
    (ready, failed)
}

/// Prints one result. `cargo xtask test` reads these lines.
fn print_result(language: &str, scenario: &str, verdict: &Verdict) {
    let name = format!("test scenario {language}/{scenario}");
    let seconds = verdict.seconds;
    match &verdict.outcome {
        Outcome::Ok(figures) => println!("{name} ... ok ({seconds:.1} s) {}", figures.text()),
        Outcome::Unsupported { reason } => println!("{name} ... skipped: {reason}"),
        Outcome::Failed { reason } => println!("{name} ... FAILED ({seconds:.1} s)\n    {reason}"),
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
