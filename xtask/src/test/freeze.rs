//! Imitates a machine that freezes: stops every process that this one has started, while the clocks go on.
//!
//! The nodes of a kind cluster belong to the Docker engine, so they keep running.

use std::collections::HashMap;
use std::time::Duration;
use std::{fs, thread};

use anyhow::{Context, Result};
use nix::sys::prctl;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

const FROZEN: Duration = Duration::from_secs(5);
const RUNNING: Duration = Duration::from_secs(55);

/// Freezes the descendants once a minute until this process ends.
pub(super) fn start() -> Result<()> {
    // Daemons that detach become children of this process, and are found.
    prctl::set_child_subreaper(true).context("adopt orphaned processes")?;
    thread::spawn(|| {
        loop {
            thread::sleep(RUNNING);
            freeze();
        }
    });
    Ok(())
}

/// Parents stop first and continue last, so a test never signals a child that is stopped here. Signals to processes
/// that have ended meanwhile fail, which does not matter.
fn freeze() {
    let mut stopped = Vec::new();
    // The second pass finds the processes that were started during the first.
    for _ in 0..2 {
        for pid in running_descendants() {
            if !stopped.contains(&pid) && kill(pid, Signal::SIGSTOP).is_ok() {
                stopped.push(pid);
            }
        }
    }
    println!("{:<10} | {} processes are stopped for {FROZEN:?}", "freeze", stopped.len());
    thread::sleep(FROZEN);
    for pid in stopped.into_iter().rev() {
        let _ = kill(pid, Signal::SIGCONT);
    }
}

/// Parents come before their children. A process that a test has stopped is left out, because it must stay stopped.
fn running_descendants() -> Vec<Pid> {
    let mut children: HashMap<Pid, Vec<Process>> = HashMap::new();
    for entry in fs::read_dir("/proc").into_iter().flatten().flatten() {
        let stat = fs::read_to_string(entry.path().join("stat")).unwrap_or_default();
        if let Some(process) = Process::parse(&stat) {
            children.entry(process.parent).or_default().push(process);
        }
    }
    let (mut running, mut parents) = (Vec::new(), vec![Pid::this()]);
    while let Some(parent) = parents.pop() {
        for process in children.remove(&parent).unwrap_or_default() {
            parents.push(process.pid);
            running.extend(process.is_running.then_some(process.pid));
        }
    }
    running
}

#[derive(Debug, PartialEq, Eq)]
struct Process {
    pid: Pid,
    parent: Pid,
    is_running: bool,
}

impl Process {
    /// Reads `/proc/PID/stat`: `PID (NAME) STATE PARENT …`. The name can contain spaces and brackets.
    fn parse(stat: &str) -> Option<Self> {
        let pid = |text: &str| text.parse().ok().map(Pid::from_raw);
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        let is_running = !matches!(fields.next()?, "T" | "t" | "Z");
        Some(Self { pid: pid(stat.split(' ').next()?)?, parent: pid(fields.next()?)?, is_running })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stopped_process_with_an_odd_name_is_recognised() {
        let expected = Process { pid: Pid::from_raw(7), parent: Pid::from_raw(3), is_running: false };
        assert_eq!(Process::parse("7 (a) S 1 (b) T 3 7 7"), Some(expected));
    }
}
