//! Tests of whole programs in release builds: official clients, faults, Kubernetes.

use std::path::Path;
use std::process::Command;
use std::thread;

use anyhow::{Result, anyhow};
use mainstay_e2e::Precision;

use crate::images::{self, Programs};
use crate::tally::{Execution, Tally};
use crate::{e2e, mutants, previous_version, registry};

/// Rounds with `--all`.
const ROUNDS: u32 = 5;

pub(super) fn planted_bugs(tally: &mut Tally) -> Result<()> {
    tally.check("planted bugs are noticed", || mutants::run(&mutants::Arguments::default()));
    Ok(())
}

/// Runs the scenarios of all official clients against real brokers, also with the leader killed.
pub(super) fn official_clients(tally: &mut Tally) -> Result<()> {
    let programs = images::build()?;
    tally.check("no release has a planted bug in it", || {
        mutants::release::is_clean([programs.path("mainstay-broker")?, programs.path("mainstay-operator")?])
    });
    let mut command = on_brokers(&programs, "mainstay-clients", "clients")?;
    tally.scenarios("official clients", Execution::Concurrent, &mut command)
}

/// Runs the fault scenarios on real brokers, and upgrades from the previous version. Fails on a machine that cannot run
/// them.
pub(super) fn faults(tally: &mut Tally, full_length: bool) -> Result<()> {
    let programs = images::build()?;
    mainstay_clusters::ensure_fault_packages()?;
    let command = |folder: &str| -> Result<Command> {
        let mut command = on_brokers(&programs, "mainstay-faults", folder)?;
        if full_length {
            command.args(["--repeat", &ROUNDS.to_string()]);
        }
        Ok(command)
    };
    let versions = [
        ("upgrades from the last landed version", "upgrades", previous_version::LAST_LANDED),
        ("upgrades from a lower feature level", "level-upgrades", previous_version::LOWER_FEATURE_LEVEL),
    ];
    // The scenarios mostly wait, so the previous versions are compiled meanwhile.
    let previous = thread::scope(|scope| {
        let previous = scope.spawn(|| versions.map(|(.., commit)| previous_version::programs(commit)));
        tally.scenarios("faults on real brokers", Execution::Sequential, &mut command("faults")?)?;
        previous.join().map_err(|_| anyhow!("building the previous versions panicked"))
    })?;
    for ((name, folder, _), previous) in versions.into_iter().zip(previous) {
        let Some(previous) = previous? else {
            tally.skip(name, "this clone does not have its commit; get it with `git fetch --unshallow`");
            continue;
        };
        let mut command = command(folder)?;
        command.arg("--upgrade-from").arg(previous.path("mainstay-broker")?);
        tally.scenarios(name, Execution::Sequential, &mut command)?;
    }
    Ok(())
}

/// A command for a program that starts brokers. Its files go to a folder of this name.
fn on_brokers(programs: &Programs, program: &str, folder: &str) -> Result<Command> {
    let mut command = Command::new(programs.path(program)?);
    command.arg("--broker").arg(programs.path("mainstay-broker")?);
    command.arg("--folder").arg(mainstay_clusters::work_folder().join(folder));
    Ok(command)
}

pub(super) fn kubernetes(tally: &mut Tally, run_dir: &Path, full_length: bool) -> Result<()> {
    let (scenarios, rounds, precision) = if full_length {
        (mainstay_e2e::all().to_vec(), ROUNDS, Precision::Exact)
    } else {
        (mainstay_e2e::short(), 1, Precision::Rough)
    };
    for outcome in e2e::on_cluster(run_dir, false, &scenarios, rounds, precision)? {
        tally.count(outcome.name, outcome.failure.as_deref());
        tally.add_time(outcome.name, outcome.took);
    }
    tally.check("images are pushed to a registry", || registry::fill_local(&images::build()?).map(drop));
    Ok(())
}
