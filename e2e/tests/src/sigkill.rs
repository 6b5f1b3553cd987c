//! Kills the program in a pod with SIGKILL. Deleting the pod would not do: even without a grace period, the program can
//! still shut down cleanly.
//!
//! With both cluster providers, containers are processes of this machine. The control group of such a process contains
//! the uid of the pod.

use std::fs;

use anyhow::{Context, Result, ensure};
use mainstay_checker::Moment;
use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

/// Kills all processes with the name `program` in the pod with this uid. Returns the time just after, so
/// that they cannot have acknowledged a send that began later.
///
/// # Errors
/// If there is no such process.
pub(crate) fn kill(uid: &str, program: &str) -> Result<Moment> {
    for pid in processes(uid, program)? {
        signal::kill(Pid::from_raw(pid.parse()?), Signal::SIGKILL)
            .with_context(|| format!("kill process {pid}"))?;
    }
    Ok(Moment::now())
}

/// The ids of the processes with the name `program` in the pod with this uid. There is at least one.
pub(crate) fn processes(uid: &str, program: &str) -> Result<Vec<String>> {
    // With the systemd driver, the uid has underscores.
    let names = [uid.to_owned(), uid.replace('-', "_")];
    let mut found = Vec::new();
    for entry in fs::read_dir("/proc").context("read /proc")? {
        let pid = entry?.file_name().to_string_lossy().into_owned();
        if !pid.bytes().all(|digit| digit.is_ascii_digit()) {
            continue;
        }
        // The process may have ended already.
        let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).unwrap_or_default();
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        // The kernel cuts names after 15 characters.
        let short: String = program.chars().take(15).collect();
        if name.trim_end() == short && names.iter().any(|uid| groups.contains(uid)) {
            found.push(pid);
        }
    }
    ensure!(!found.is_empty(), "there is no process {program} of pod {uid} on this machine");
    Ok(found)
}
