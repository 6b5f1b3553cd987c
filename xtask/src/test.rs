//! `cargo xtask test`: runs every test, also on a fresh machine, and ends with `N passed, N failed`.
//!
//! Some parts mostly wait (clusters, brokers that fail), others need the processors (compilers, simulations). So they
//! run in parallel, each in its own process of this program. Parts that mostly wait have a higher priority.

mod parallel;
mod programs;
mod sources;
mod systems;

use std::path::PathBuf;
use std::time::Instant;

use anyhow::Result;
use clap::{Args, ValueEnum};

use crate::priority::Priority;
use crate::tally::Tally;
use crate::{cluster, compiled, fuzz};
use parallel::Lane;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The parts to test; by default everything
    parts: Vec<Part>,
    /// Leave out Kubernetes and planted bugs
    #[arg(long, conflicts_with_all = ["all", "parts"])]
    fast: bool,
    /// Run everything at full length: more seeds, more rounds, and fuzzing; takes hours
    #[arg(long)]
    all: bool,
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
    /// Unit tests, integration tests, simulations, model checks
    Programs,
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

/// Lanes run in parallel; the parts of a lane run in this order. Clients and Kubernetes each need most of the
/// processors for a while, so they run one after the other. Lints wait until the programs have run, because many tests
/// elect leaders, and a compiler beside them takes the time that a leader needs to renew its leases.
const LANES: [Lane; 3] = [
    &[Part::Clients, Part::Kubernetes],
    &[Part::Faults],
    &[Part::Programs, Part::Bugs, Part::Sources, Part::Fuzzing],
];

/// Time for each fuzz target.
const FUZZING_SECONDS: u32 = 120;

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    if let (Some(report), [part]) = (&arguments.report, arguments.parts.as_slice()) {
        let mut tally = Tally::default();
        if let Err(error) = part.run(&mut tally, arguments) {
            tally.count(&format!("{part:?} did not finish"), Some(&format!("{error:#}")));
        }
        return Ok(std::fs::write(report, serde_json::to_vec(&tally)?)?);
    }
    let started = Instant::now();
    let chosen = |part: Part| {
        if !arguments.parts.is_empty() {
            return arguments.parts.contains(&part);
        }
        match part {
            Part::Kubernetes | Part::Bugs => !arguments.fast,
            Part::Fuzzing => arguments.all,
            _ => true,
        }
    };
    // Without the cache, everything is compiled here, which only takes longer.
    if let Err(error) = compiled::restore() {
        println!("cannot restore compiled code: {error:#}");
    }
    let mut tally = parallel::run(&LANES, chosen, arguments)?;
    if let Err(error) = compiled::save() {
        println!("cannot save compiled code: {error:#}");
    }
    tally.print_times();
    println!("\ntotal: {:.0} s", started.elapsed().as_secs_f64());
    tally.finish()
}

impl Part {
    fn priority(self) -> Priority {
        match self {
            Self::Kubernetes | Self::Clients | Self::Faults | Self::Programs => Priority::High,
            Self::Bugs | Self::Sources | Self::Fuzzing => Priority::Low,
        }
    }

    fn run(self, tally: &mut Tally, arguments: &Arguments) -> Result<()> {
        match self {
            Self::Sources => sources::check(tally),
            Self::Programs => programs::run(tally, arguments.all),
            Self::Bugs => systems::planted_bugs(tally),
            Self::Clients => systems::official_clients(tally),
            Self::Faults => systems::faults(tally, arguments.all),
            Self::Fuzzing => {
                tally.check("fuzz targets", || fuzz::every_target(FUZZING_SECONDS));
                Ok(())
            }
            Self::Kubernetes => systems::kubernetes(tally, &arguments.location.run_dir, arguments.all),
        }
    }
}
