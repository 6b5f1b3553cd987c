//! Runs the scenarios one by one as tests, and keeps the files of failed scenarios.

use std::panic::AssertUnwindSafe;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};
use futures::FutureExt;
use libtest_mimic::{Arguments, Failed, Trial};
use parking_lot::Mutex;

use crate::group::MEMBERS;
use crate::log::Log;
use crate::network::Network;
use crate::scenarios::Scenario;
use crate::wait::{HANG_LIMIT, eventually};
use crate::world::{Programs, World};

/// The scenarios to run, and how.
#[derive(Debug)]
pub(crate) struct Plan {
    pub(crate) programs: Programs,
    pub(crate) folder: PathBuf,
    pub(crate) scenarios: Vec<Scenario>,
    pub(crate) repeat: u32,
    pub(crate) seed: u64,
    pub(crate) min_time: Duration,
    /// Whether the events of a scenario are shown while it runs.
    pub(crate) echo: bool,
}

/// Runs all scenarios, and prints the results as `cargo test` does.
pub(crate) fn run(plan: Plan) -> Result<ExitCode> {
    let network = Arc::new(Mutex::new(Network::create(MEMBERS)?));
    let plan = Arc::new(plan);
    let mut trials = Vec::new();
    for seed in (0..plan.repeat).map(|round| plan.seed.wrapping_add(round.into())) {
        for &scenario in &plan.scenarios {
            let suffix = if plan.repeat > 1 { format!("::seed_{seed}") } else { String::new() };
            let (plan, network) = (Arc::clone(&plan), Arc::clone(&network));
            let test = move || test(&plan, &scenario, seed, &mut network.lock());
            trials.push(Trial::test(format!("{}{suffix}", scenario.name), test));
        }
    }
    // All scenarios use the same network.
    let arguments = Arguments { test_threads: Some(1), ..Arguments::default() };
    Ok(libtest_mimic::run(&arguments, trials).exit_code())
}

fn test(plan: &Plan, scenario: &Scenario, seed: u64, network: &mut Network) -> Result<(), Failed> {
    let (log, folder) = (Log::start(plan.echo), plan.folder.join(scenario.name));
    let result = tokio::runtime::Runtime::new()?.block_on(async {
        let world = World::new(network, &log, &plan.programs, folder.clone(), seed, plan.min_time)?;
        let result = run_in(world, scenario).await;
        // Brokers and disks were dropped with the scenario.
        network.unblock_all()?;
        let ended = wait_for_processes().await;
        result.and(ended)
    });
    result.map_err(|error| {
        let kept = keep_files(&folder, seed);
        format!("{error:#}\n\n{}\nseed {seed}; files in {}", log.text(), kept.display()).into()
    })
}

async fn run_in(mut world: World<'_>, scenario: &Scenario) -> Result<()> {
    let limit = HANG_LIMIT * 4 + world.min_time * 2;
    let run = AssertUnwindSafe((scenario.run)(&mut world)).catch_unwind();
    match tokio::time::timeout(limit, run).await {
        Ok(Ok(result)) => result,
        Ok(Err(_)) => Err(anyhow!("panicked")),
        Err(_) => Err(anyhow!("not finished after {limit:?}")),
    }
}

/// Waits until no other process is left in this namespace.
async fn wait_for_processes() -> Result<()> {
    eventually("all processes to end", async || {
        let processes = std::fs::read_dir("/proc")?.flatten().filter_map(|entry| {
            let id: u32 = entry.file_name().to_str()?.parse().ok()?;
            (id != std::process::id()).then_some(id)
        });
        let left: Vec<u32> = processes.collect();
        ensure!(left.is_empty(), "{left:?} are left");
        Ok(())
    })
    .await
}

/// Renames the folder of a failed scenario, so that the next run does not delete it.
fn keep_files(folder: &Path, seed: u64) -> PathBuf {
    let kept = folder.with_extension(format!("failed-{seed}"));
    let _ = std::fs::remove_dir_all(&kept);
    match std::fs::rename(folder, &kept) {
        Ok(()) => kept,
        Err(_) => folder.to_owned(),
    }
}
