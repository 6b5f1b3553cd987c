//! Runs parts of the tests in parallel and adds up their results.
//!
//! Every line that a part prints is shown at once, after the name of the part.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};

use super::{Arguments, Part};
use crate::process;
use crate::tally::Tally;

/// Parts that run one after the other, in parallel with those of other lanes.
pub(super) type Lane = &'static [Part];

/// Runs the chosen parts of all lanes.
pub(super) fn run(lanes: &[Lane], arguments: &Arguments, all: &mut Tally) -> Result<()> {
    let run_lane = |lane: Lane| -> Vec<_> {
        let parts = lane.iter().filter(|part| arguments.includes(**part));
        parts.map(|part| (part.name(), run_part(*part, arguments))).collect()
    };
    thread::scope(|scope| {
        let threads: Vec<_> = lanes.iter().map(|lane| scope.spawn(|| run_lane(lane))).collect();
        for thread in threads {
            for (name, result) in thread.join().map_err(|_| anyhow!("the results of a part are lost"))? {
                match result {
                    Ok(tally) => all.add(&name, tally),
                    Err(error) => all.count(&name, Some(&format!("{error:#}"))),
                }
            }
        }
        Ok(())
    })
}

fn run_part(part: Part, arguments: &Arguments) -> Result<Tally> {
    let (name, started, report) = (part.name(), Instant::now(), tempfile::NamedTempFile::new()?);
    let mut command = Command::new(process::THIS_PROGRAM);
    command.args(["test", &name, "--report"]).arg(report.path());
    command.arg("--run-dir").arg(&arguments.location.run_dir).args(arguments.all.then_some("--all"));
    let status = process::follow(&mut command, Duration::MAX, |line| println!("{name:<10} | {line}"))?;
    ensure!(status.success(), "the part {name} ended without results ({status})");
    let mut tally: Tally = serde_json::from_slice(&std::fs::read(report.path())?)?;
    ensure!(!tally.is_empty(), "no test was run");
    tally.add_time("total", started.elapsed());
    Ok(tally)
}
