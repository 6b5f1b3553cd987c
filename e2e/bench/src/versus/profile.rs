//! Where a broker spends its CPU time under a load, sampled with `perf`.
//!
//! Each sample counts for the function in which it was taken. Inlined code counts for its caller.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Output;

use anyhow::{Context, ensure};
use tokio::process::Command;

use crate::cost::{Server, settle};
use crate::load::{self, Operation, Workload};

const SAMPLES_PER_SECOND: &str = "2000";
const FUNCTIONS_SHOWN: usize = 8;

/// Parts of the kernel, and words in the names of their functions. The first match counts.
const KERNEL: [(&str, &str); 4] = [
    (
        "kernel: new pages",
        "clear_page init_pages page_fault user_addr_fault alloc rmqueue freelist memcg mem_cgroup anonymous",
    ),
    (
        "kernel: waking and switching threads",
        "sched task_switch wake futex unlock_irq epoll ep_ eventfd ipi _msr hrtimer",
    ),
    ("kernel: copying", "copy_ rep_movs memcpy"),
    ("kernel: other", ""),
];
/// The same for the program.
const PROGRAM: [(&str, &str); 8] = [
    ("checksums", "md5 crc_fast"),
    ("Mainstay", "mainstay_"),
    ("allocator", "mi_ malloc"),
    ("HTTP/2", "h2:: hyper http:: tonic"),
    ("protobuf", "prost"),
    ("runtime", "tokio futures parking_lot"),
    ("copying", "memmove memcpy memset"),
    ("other", ""),
];

/// Runs the load, and returns a paragraph about the server's functions.
pub(super) async fn describe(
    server: &Server,
    workload: &Workload,
    operation: impl Operation,
    directory: &Path,
) -> anyhow::Result<String> {
    let scratch = tempfile::tempdir_in(directory)?;
    let samples = scratch.path().join("samples");
    settle().await?;
    let record = async {
        tokio::time::sleep(workload.warm_up()).await;
        let processes: Vec<String> = server.processes().iter().map(u32::to_string).collect();
        let mut perf = Command::new("perf");
        perf.args(["record", "--freq", SAMPLES_PER_SECOND, "--pid", &processes.join(","), "--output"]);
        run(perf.arg(&samples).args(["--", "sleep", &workload.duration.as_secs_f64().to_string()])).await
    };
    tokio::try_join!(load::repeat(&server.address, workload, operation), record)?;
    let mut perf = Command::new("perf");
    Ok(summary(&run(perf.args(["report", "--stdio", "--sort", "symbol", "--input"]).arg(&samples)).await?))
}

async fn run(perf: &mut Command) -> anyhow::Result<String> {
    let Output { status, stdout, stderr } = perf.output().await.context("cannot start perf")?;
    ensure!(status.success(), "perf failed: {}", String::from_utf8_lossy(&stderr));
    Ok(String::from_utf8_lossy(&stdout).into_owned())
}

/// `report` has lines such as `3.20%  [k] clear_page_erms`, the largest first.
fn summary(report: &str) -> String {
    let (mut parts, mut functions) = (BTreeMap::<&str, f64>::new(), Vec::new());
    for (percent, rest) in report.lines().filter_map(|line| line.split_once('%')) {
        let (Ok(percent), Some((mode, name))) = (percent.trim().parse::<f64>(), rest.trim().split_once(' '))
        else {
            continue;
        };
        // Further columns may follow.
        let name = name.split("  ").next().unwrap_or(name);
        *parts.entry(part(if mode == "[k]" { &KERNEL } else { &PROGRAM }, name)).or_default() += percent;
        functions.push(format!("`{name}` {percent:.1}"));
    }
    let mut parts: Vec<_> = parts.into_iter().collect();
    parts.sort_by(|a, b| b.1.total_cmp(&a.1));
    let parts: Vec<_> = parts.iter().map(|(part, percent)| format!("{part} {percent:.0}")).collect();
    functions.truncate(FUNCTIONS_SHOWN);
    format!("{}. Functions: {}", parts.join(", "), functions.join(", "))
}

fn part(parts: &[(&'static str, &str)], function: &str) -> &'static str {
    let matches = |words: &str| words.split(' ').any(|word| function.contains(word));
    parts.iter().find(|(_, words)| matches(words)).map_or("", |(part, _)| part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn functions_are_added_up_by_their_part() {
        let report = "# Overhead  Symbol\n 40.00%  [k] clear_page_erms   -   -\n 35.00%  [.] h2::codec::poll\n \
                      20.00%  [.] hyper::serve\n 5.00%  [k] unknown\n";
        let expected =
            "HTTP/2 55, kernel: new pages 40, kernel: other 5. Functions: `clear_page_erms` 40.0, ";
        assert!(summary(report).starts_with(expected), "{}", summary(report));
    }
}
