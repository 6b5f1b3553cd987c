//! Runs scenarios, in parallel if possible, and saves diagnostics of failed ones.

use std::fs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use mainstay_checker::timing;

use crate::scenarios::{Scenario, Scope};
use crate::wait::timeout_option;
use crate::world::World;

/// How many scenarios run at the same time. Each has three brokers and two clients on this machine. On two CPUs, a
/// third one only makes all of them last longer, and their clients send all that time.
const MAX_PARALLEL: usize = 2;

/// How many lines of the operators' logs belong to a failure.
const MAX_PROBLEMS: usize = 8;

/// The result of one scenario.
#[derive(Debug)]
pub struct Outcome {
    pub name: &'static str,
    pub took: Duration,
    pub verdict: Verdict,
}

/// How a scenario has ended. The texts are the reasons.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verdict {
    Passed,
    Failed(String),
    /// The cluster lacks something that the scenario needs.
    Skipped(String),
}

/// Runs the scenarios `repeat` times. Scenarios that only affect their own namespace run in parallel, then the others
/// run one by one. While timings are measured, all run one by one.
pub fn run(world: &World, scenarios: &[Scenario], repeat: u32) -> Vec<Outcome> {
    let (parallel, sequential): (Vec<&Scenario>, Vec<&Scenario>) =
        scenarios.iter().partition(|scenario| scenario.scope == Scope::Namespace && !timing::is_measured());
    let mut outcomes = Vec::new();
    for _ in 0..repeat {
        outcomes.extend(run_all(world, MAX_PARALLEL, &parallel));
        outcomes.extend(run_all(world, 1, &sequential));
        let started = Instant::now();
        let verdict = world
            .wait_removed()
            .map_or_else(|error| Verdict::Failed(format!("{error:#}")), |()| Verdict::Passed);
        outcomes.push(Outcome { name: "everything_removed", took: started.elapsed(), verdict });
    }
    outcomes
}

fn run_all(world: &World, workers: usize, scenarios: &[&Scenario]) -> Vec<Outcome> {
    let (waiting, outcomes) = (Mutex::new(scenarios.iter()), Mutex::new(Vec::new()));
    let next = || lock(&waiting).next();
    let work = || {
        while let Some(scenario) = next() {
            let outcome = run_one(world, scenario);
            lock(&outcomes).push(outcome);
        }
    };
    thread::scope(|scope| (0..workers).for_each(|_| drop(scope.spawn(work))));
    outcomes.into_inner().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn lock<T>(mutex: &Mutex<T>) -> std::sync::MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|poisoned| poisoned.into_inner())
}

fn run_one(world: &World, scenario: &Scenario) -> Outcome {
    if let Some(why) = scenario.obstacle(world) {
        println!("test scenario {} ... skipped: {why}", scenario.name);
        return Outcome {
            name: scenario.name,
            took: Duration::ZERO,
            verdict: Verdict::Skipped(why.to_owned()),
        };
    }
    println!("=== {}: {}", scenario.name, scenario.description);
    let started = Instant::now();
    let result = thread::scope(|scope| {
        let run = || catch_unwind(AssertUnwindSafe(|| (scenario.run)(world)));
        let thread = thread::Builder::new().name(scenario.name.to_owned()).spawn_scoped(scope, run);
        thread.map(|thread| thread.join().and_then(|result| result))
    });
    let mut failure = match result {
        Ok(Ok(Ok(()))) => None,
        Ok(Ok(Err(error))) => Some(format!("{error:#}")),
        Ok(Err(_)) => Some("panicked".to_owned()),
        Err(error) => Some(format!("cannot start a thread: {error}")),
    };
    let took = started.elapsed();
    match &mut failure {
        None => println!("test scenario {} ... ok ({:.0} s)", scenario.name, took.as_secs_f64()),
        Some(why) => {
            println!("test scenario {} ... FAILED ({:.0} s)\n    {why}", scenario.name, took.as_secs_f64());
            let folder = world.results().join(format!("failed-{}", scenario.name));
            world.cluster().diagnose(&folder);
            why.extend(operator_problems(&folder.join("pods")).iter().map(|line| format!("\n    {line}")));
            clean_up(world, scenario);
        }
    }
    Outcome { name: scenario.name, took, verdict: failure.map_or(Verdict::Passed, Verdict::Failed) }
}

/// The last warnings and errors in the saved logs of the operators, since often nothing else is left of a run.
fn operator_problems(logs: &Path) -> Vec<String> {
    let is_operator = |path: &PathBuf| path.to_string_lossy().contains(".operator");
    let files = fs::read_dir(logs).into_iter().flatten().flatten().map(|entry| entry.path());
    let mut lines: Vec<String> = files
        .filter(is_operator)
        .filter_map(|path| fs::read_to_string(path).ok())
        .flat_map(|log| log.lines().map(str::to_owned).collect::<Vec<_>>())
        .filter(|line| [" WARN ", "ERROR "].iter().any(|level| line.contains(level)))
        .collect();
    lines.sort();
    lines.split_off(lines.len().saturating_sub(MAX_PROBLEMS))
}

/// Restores what other scenarios need, whatever state the failed one left.
fn clean_up(world: &World, scenario: &Scenario) {
    let cluster = world.cluster();
    if scenario.scope == Scope::Cluster {
        for node in cluster.nodes() {
            let _ = cluster.reconnect(node);
            let _ = cluster.kubectl(&["uncordon", node]);
        }
        let _ = world.scale_operator(2);
        let _ = world.set_version("dev");
    }
    let namespace = scenario.namespace();
    let _ = cluster.kubectl(&["delete", "namespace", &namespace, "--ignore-not-found", &timeout_option()]);
    if let Err(error) = cluster.recycle_volumes() {
        eprintln!("cannot recycle volumes: {error:#}");
    }
}
