//! `cargo xtask mutants`: plants one bug at a time and runs tests until one notices.
//!
//! The bugs are those of `broker/planted`. The component of a bug decides which test suites run first. If no test
//! notices a bug, the tests are too weak, and the command fails.

mod build;
pub(crate) mod release;
mod run;
mod seeds;
mod suites;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

use anyhow::{Result, bail, ensure};
use clap::Args;
use mainstay_planted::Fault;

use crate::workers;
use build::Binaries;
use run::Outcome;
use seeds::Seeds;
use suites::{Suite, SuiteKind};

/// How many test suites run at the same time. The tests of one suite run one by one.
const WORKERS: usize = 2;

#[derive(Debug, Default, Args)]
pub(crate) struct Arguments {
    /// The bugs to plant; by default all
    faults: Vec<String>,
    /// List the bugs and stop
    #[arg(long)]
    list: bool,
}

/// The result for one planted bug.
#[derive(Debug)]
struct Trial {
    fault: Fault,
    caught: Option<Caught>,
    /// Suites that gave no result, with the reason.
    inconclusive: Vec<String>,
    seconds: f64,
}

#[derive(Debug)]
struct Caught {
    /// For a simulation, with only the seed that failed.
    suite: Suite,
    test: String,
    why: String,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let faults = chosen(&arguments.faults)?;
    if arguments.list {
        for fault in faults {
            println!("{:24} {}", fault.name(), fault.description());
        }
        return Ok(());
    }
    let started = Instant::now();
    release::refuses_planted_bugs()?;
    let needed =
        |suite: &&Suite| faults.iter().any(|fault| suites::packages_for(*fault).contains(&suite.package));
    let suites: Vec<&Suite> = suites::ALL.iter().filter(needed).collect();
    ensure!(!suites.is_empty(), "there are no tests for these bugs");
    if suites.iter().any(|suite| suite.package == suites::PROCESSES) {
        mainstay_clusters::ensure_fault_packages()?;
    }
    println!("property tests begin with seed {}", run::PROPTEST_SEED);
    let seeds: BTreeSet<String> = suites.iter().filter_map(|suite| suite.seeds()).collect();
    seeds.iter().for_each(|seeds| println!("{seeds}"));
    let binaries = Binaries::build(&suites)?;
    println!("built in {:.0} s", started.elapsed().as_secs_f64());
    let mut noticed = Seeds::load();
    let trials = workers::map(WORKERS, &faults, |fault| {
        let trial = try_fault(*fault, noticed.of(*fault), &binaries);
        println!("{}", line(&trial));
        trial
    });
    for trial in &trials {
        trial.caught.iter().for_each(|caught| noticed.remember(trial.fault, &caught.why));
    }
    // Without the file, the next run only takes longer.
    if let Err(error) = noticed.save() {
        println!("cannot save the seeds: {error:#}");
    }
    check_without_fault(&trials, &binaries)?;
    report(&trials, started)
}

fn chosen(names: &[String]) -> Result<Vec<Fault>> {
    if names.is_empty() {
        return Ok(Fault::ALL.to_vec());
    }
    let mut faults = Vec::new();
    for name in names {
        match Fault::named(name) {
            Some(fault) => faults.push(fault),
            None => bail!("there is no bug {name}; see --list"),
        }
    }
    Ok(faults)
}

/// Checks that the tests that noticed a bug pass without one. Otherwise they would notice anything.
fn check_without_fault(trials: &[Trial], binaries: &Binaries) -> Result<()> {
    let caught = trials.iter().filter_map(|trial| trial.caught.as_ref());
    let suites: BTreeMap<String, &Suite> =
        caught.map(|caught| (format!("{:?}", caught.suite), &caught.suite)).collect();
    let suites: Vec<&Suite> = suites.into_values().collect();
    let failures = workers::map(WORKERS, &suites, |&suite| match run::run(suite, binaries, None) {
        Outcome::Passed => None,
        Outcome::Failed { test, why } => Some(format!("{suite}: {test} also fails without a bug: {why}")),
        Outcome::Inconclusive(what) => Some(format!("{suite}: {what}")),
    });
    let failures: Vec<_> = failures.into_iter().flatten().collect();
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    println!("all {} test suites that noticed a bug pass without one", suites.len());
    Ok(())
}

fn try_fault(fault: Fault, seed: Option<u64>, binaries: &Binaries) -> Trial {
    let started = Instant::now();
    let mut trial = Trial { fault, caught: None, inconclusive: Vec::new(), seconds: 0.0 };
    for suite in suites::suites_for(fault, seed) {
        match run::run(&suite, binaries, Some(fault)) {
            Outcome::Passed => {}
            Outcome::Failed { test, why } => {
                let suite = suite.narrowed_to(seeds::seed_in(&why));
                trial.caught = Some(Caught { suite, test, why });
                break;
            }
            Outcome::Inconclusive(what) => trial.inconclusive.push(format!("{suite}: {what}")),
        }
    }
    trial.seconds = started.elapsed().as_secs_f64();
    trial
}

fn line(trial: &Trial) -> String {
    let Trial { fault, caught, seconds, .. } = trial;
    match caught {
        Some(Caught { suite, test, why }) => {
            format!("{:24} {:8} {suite}: {test} ({seconds:.1} s)\n{:34}{why}", fault.name(), suite.kind, "")
        }
        None => format!("{:24} SURVIVED ({seconds:.1} s)", fault.name()),
    }
}

fn report(trials: &[Trial], started: Instant) -> Result<()> {
    let caught_by = |kind| {
        let by = |trial: &&Trial| trial.caught.as_ref().is_some_and(|caught| caught.suite.kind == kind);
        trials.iter().filter(by).count()
    };
    for trial in trials.iter().filter(|trial| trial.caught.is_none()) {
        println!("\nsurvived: {}: {}", trial.fault.name(), trial.fault.description());
        trial.inconclusive.iter().for_each(|what| println!("    {what}"));
    }
    let (property, unit) = (caught_by(SuiteKind::Property), caught_by(SuiteKind::Unit));
    let caught = property + unit;
    let (all, took) = (trials.len(), started.elapsed().as_secs_f64());
    println!(
        "\n{caught} of {all} bugs found, {property} by property tests, {unit} only by unit tests, in {took:.0} s"
    );
    ensure!(!trials.is_empty() && caught == trials.len(), "{} planted bugs survived", trials.len() - caught);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_surviving_bug_is_a_failure() {
        let trial =
            |caught| Trial { fault: Fault::SkipFsync, caught, inconclusive: Vec::new(), seconds: 0.1 };
        let caught = || {
            Some(Caught { suite: suites::ALL[0].clone(), test: "some".to_owned(), why: "because".to_owned() })
        };
        assert!(report(&[trial(caught())], Instant::now()).is_ok());
        assert!(report(&[trial(caught()), trial(None)], Instant::now()).is_err());
        assert!(report(&[], Instant::now()).is_err(), "a run without trials must fail");
    }

    #[test]
    fn unknown_names_are_refused() {
        assert!(chosen(&["SkipFsync".to_owned()]).is_ok());
        assert!(chosen(&["skip-fsync".to_owned()]).is_err());
    }
}
