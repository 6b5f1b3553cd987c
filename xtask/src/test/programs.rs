//! Builds and runs every test program of the workspace, several at a time.

use std::io::{Read, Seek};
use std::process::{ExitStatus, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::priority::Priority;
use crate::tally::Tally;
use crate::test_programs::{self, Program};

/// How many programs run at the same time.
const WORKERS: usize = 3;
/// How many tests of one program run at the same time. Many of them wait for leases and elections.
const THREADS: &str = "4";
/// Their tests run real brokers, whose leases expire if they cannot run for a while. All others have a low priority.
const REAL_TIME_PACKAGES: [&str; 3] = ["mainstay-broker", "mainstay", "mainstay-fuzz"];
/// A program that runs longer counts as hung and is killed.
const TIMEOUT: Duration = Duration::from_secs(900);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The slowest programs start first, so that none of them runs alone at the end.
const SLOWEST: [&str; 4] = ["broker", "simulation", "guarantees", "model"];
/// Amounts that are larger with `--all`: seeds of the simulations, seconds of each model check.
const FULL_LENGTH: [(&str, &str); 3] =
    [("MAINSTAY_SEEDS", "10000"), ("MAINSTAY_RUNS", "100000"), ("MAINSTAY_MODEL_SECONDS", "300")];

pub(super) fn run(tally: &mut Tally, full_length: bool) -> Result<()> {
    let started = Instant::now();
    let mut programs = test_programs::build(&["--tests"])?;
    println!("built in {:.0} s", started.elapsed().as_secs_f64());
    tally.add_time("building", started.elapsed());
    programs.retain(|program| program.is_test);
    let order = |program: &Program| SLOWEST.iter().position(|name| *name == program.target);
    programs.sort_by_key(|program| order(program).unwrap_or(SLOWEST.len()));
    let next = AtomicUsize::new(0);
    let counted = Mutex::new(tally);
    thread::scope(|scope| {
        for _ in 0..WORKERS {
            scope.spawn(|| {
                while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
                    let finished = run_one(program, full_length);
                    let mut tally = counted.lock().unwrap_or_else(|poisoned| poisoned.into_inner());
                    count(&mut tally, program, finished);
                }
            });
        }
    });
    Ok(())
}

/// The output and result of a test program.
struct Finished {
    printed: String,
    status: ExitStatus,
    took: Duration,
}

fn run_one(program: &Program, full_length: bool) -> Result<Finished> {
    let started = Instant::now();
    // A file, not a pipe: a process that a test has started may outlive it and keep a pipe open.
    let mut output = tempfile::tempfile()?;
    let is_real_time = REAL_TIME_PACKAGES.contains(&program.package.as_str());
    let priority = if is_real_time { Priority::High } else { Priority::Low };
    let mut command = priority.command(&program.path);
    command
        .current_dir(&program.folder)
        .env("CARGO_MANIFEST_DIR", &program.folder)
        .env("RUST_TEST_THREADS", THREADS)
        .stdin(Stdio::null())
        .stdout(output.try_clone()?)
        .stderr(output.try_clone()?);
    if full_length {
        command.envs(FULL_LENGTH);
    }
    let mut child = command.spawn().with_context(|| format!("start {}", program.path.display()))?;
    let timeout = if full_length { TIMEOUT * 20 } else { TIMEOUT };
    let status = loop {
        match child.try_wait()? {
            Some(status) => break status,
            None if started.elapsed() > timeout => {
                child.kill()?;
                break child.wait()?;
            }
            None => thread::sleep(POLL_INTERVAL),
        }
    };
    let mut printed = Vec::new();
    output.rewind()?;
    output.read_to_end(&mut printed)?;
    Ok(Finished { printed: String::from_utf8_lossy(&printed).into_owned(), status, took: started.elapsed() })
}

fn count(tally: &mut Tally, program: &Program, finished: Result<Finished>) {
    let name = format!("{}/{}", program.package.trim_start_matches("mainstay-"), program.target);
    match finished {
        Ok(Finished { printed, status, took }) => {
            println!("\n--- {name} ({:.1} s)\n{}", took.as_secs_f64(), printed.trim());
            tally.test_program(&name, &printed, status);
            tally.add_time(name, took);
        }
        Err(error) => tally.count(&name, Some(&format!("{error:#}"))),
    }
}
