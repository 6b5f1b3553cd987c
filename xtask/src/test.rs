//! `cargo xtask test`: runs every test, also on a fresh machine, and ends with `N passed, N failed`.
//!
//! Everything is compiled first. Then the parts run in parallel, each in its own process of this program, because
//! most of them mostly wait. No part judges real time, and the seeds are fixed unless `--all` draws one.

mod debug_output;
mod freeze;
mod parallel;
mod sources;
mod systems;

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;
use clap::{Args, ValueEnum};
use mainstay_checker::timing;

use crate::cargo::{WORKSPACE, cargo};
use crate::tally::Tally;
use crate::{cluster, fuzz, images, mutants, test_programs};

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The parts to test; by default everything
    parts: Vec<Part>,
    /// Leave out Kubernetes and planted bugs
    #[arg(long, conflicts_with_all = ["all", "parts"])]
    fast: bool,
    /// Run everything at full length: fresh seeds, more rounds, doc tests, and fuzzing; takes hours
    #[arg(long)]
    all: bool,
    /// Stop all processes of the run for five seconds every minute; no test may fail because of that
    #[arg(long)]
    freeze: bool,
    /// Run the one part in this process and write its results to this file
    #[arg(long, hide = true)]
    report: Option<PathBuf>,
    #[command(flatten)]
    location: cluster::Location,
}

/// A part of the tests that can run alone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Part {
    /// Formatting, lints, licenses, the Helm chart
    Sources,
    /// `cargo test --workspace`: unit tests, integration tests, simulations, model checks
    Crates,
    /// Whether the tests notice planted bugs
    Bugs,
    /// The official clients against real brokers
    Clients,
    /// Real brokers that are killed, partitioned, or on failing disks
    Faults,
    /// Operator and brokers on a Kubernetes
    Kubernetes,
    /// Random inputs for the decoders; only with --all or by name
    Fuzzing,
}

/// The stages run in this order, and the parts of a stage begin in this order. Lints and fuzz targets need a compiler,
/// so they never run beside real brokers. The clients begin late, because they and Kubernetes would starve each other.
const STAGES: [&[Part]; 3] = [
    &[Part::Sources],
    &[Part::Kubernetes, Part::Faults, Part::Crates, Part::Clients, Part::Bugs],
    &[Part::Fuzzing],
];

/// Time for each fuzz target.
const FUZZING_SECONDS: u32 = 120;
/// How many tests of a crate run at the same time. Many of them wait for leases and elections.
const TEST_THREADS: &str = "--test-threads=6";
/// The variable with the first seed of simulations and fault scenarios.
const FIRST_SEED: &str = "MAINSTAY_BASE";
/// Amounts that are larger with `--all`: seeds of the simulation, seconds of each model check.
const FULL_LENGTH: [(&str, &str); 2] = [("MAINSTAY_SEEDS", "10000"), ("MAINSTAY_MODEL_SECONDS", "300")];

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut tally = Tally::default();
    if let (Some(report), [part]) = (&arguments.report, arguments.parts.as_slice()) {
        if let Err(error) = part.run(&mut tally, arguments) {
            tally.count(&format!("{part:?} did not finish"), Some(&format!("{error:#}")));
        }
        return Ok(std::fs::write(report, serde_json::to_vec(&tally)?)?);
    }
    if arguments.freeze {
        freeze::start()?;
    }
    let started = Instant::now();
    for part in Part::value_variants().iter().filter(|part| arguments.includes(**part)) {
        part.compile()?;
    }
    tally.add_time("compiling", started.elapsed());
    for parts in STAGES {
        parallel::run(parts, arguments, &mut tally);
    }
    tally.print_times();
    println!("\ntotal: {:.0} s", started.elapsed().as_secs_f64());
    tally.finish()
}

impl Arguments {
    fn includes(&self, part: Part) -> bool {
        if !self.parts.is_empty() {
            return self.parts.contains(&part);
        }
        match part {
            Part::Kubernetes | Part::Bugs => !self.fast,
            Part::Fuzzing => self.all,
            _ => true,
        }
    }
}

impl Part {
    /// The name on the command line.
    pub(crate) fn name(self) -> String {
        self.to_possible_value().map(|value| value.get_name().to_owned()).unwrap_or_default()
    }

    /// Compiles the programs that this part runs.
    fn compile(self) -> Result<()> {
        match self {
            Self::Sources | Self::Fuzzing => Ok(()),
            Self::Crates | Self::Bugs => test_programs::build_all().map(drop),
            Self::Kubernetes => images::build().map(drop),
            Self::Clients => systems::compile_clients(),
            Self::Faults => systems::compile_faults(),
        }
    }

    fn run(self, tally: &mut Tally, arguments: &Arguments) -> Result<()> {
        match self {
            Self::Sources => sources::check(tally),
            Self::Crates => crates(tally, arguments.all),
            Self::Clients => systems::official_clients(tally),
            Self::Faults => systems::faults(tally, arguments.all.then(fresh_seed)),
            Self::Kubernetes => systems::kubernetes(tally, &arguments.location.run_dir, arguments.all),
            Self::Bugs => {
                tally.check("planted bugs are noticed", || mutants::run(&mutants::Arguments::default()));
                Ok(())
            }
            Self::Fuzzing => {
                tally.check("fuzz targets", || fuzz::every_target(FUZZING_SECONDS));
                Ok(())
            }
        }
    }
}

fn crates(tally: &mut Tally, full_length: bool) -> Result<()> {
    let mut cargo = cargo();
    cargo.args(["test", "--no-fail-fast"]).args(WORKSPACE);
    if !full_length {
        // No library has examples in its documentation, and rustdoc compiles each of them again to find that out.
        cargo.arg("--tests");
    }
    cargo.arg("--");
    if timing::is_measured() {
        // The tests that record timings have this in their names.
        cargo.args(["in_time", "--test-threads=1"]);
    } else {
        cargo.arg(TEST_THREADS);
    }
    if full_length {
        let seed = fresh_seed();
        cargo.envs(FULL_LENGTH).env(FIRST_SEED, &seed).env("PROPTEST_RNG_SEED", &seed);
    }
    tally.run_slow_tests("cargo test", &mut cargo, if full_length { 15 } else { 1 })
}

/// Draws and prints a seed, unless the environment names one to repeat a run.
fn fresh_seed() -> String {
    let drawn = || (RandomState::new().hash_one(()) >> 32).to_string();
    let seed = std::env::var(FIRST_SEED).unwrap_or_else(|_| drawn());
    println!("to repeat this run, set {FIRST_SEED}={seed}");
    seed
}
