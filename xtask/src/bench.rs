//! `cargo xtask bench`: measures release builds with `mainstay-bench`, or the pauses of clients.

mod pauses;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mainstay_clusters::{Step, output};

use crate::{e2e, images};

const COPY_JARS: &str = "org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy-dependencies";

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// `pauses`, or a command of `mainstay-bench`
    #[arg(default_value = "send", value_parser = ["send", "classic", "kinds", "restart", "flat", "quota", "compare", "pauses"])]
    what: String,
    /// The parts of `pauses`: kubernetes, faults, clients, crates; by default all
    parts: Vec<String>,
    /// Compare with another broker instead. Needs a JDK with Maven, `ip`, and 20 GB of disk space
    #[arg(long, value_parser = ["rocketmq"], conflicts_with = "what")]
    versus: Option<String>,
    /// Its options, after `--`
    #[arg(last = true)]
    options: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    if arguments.what == "pauses" {
        ensure!(arguments.options.is_empty(), "`bench pauses` has no options");
        return pauses::run(&arguments.parts);
    }
    ensure!(arguments.parts.is_empty(), "only `bench pauses` has parts; options come after `--`");
    let directory = mainstay_clusters::work_folder();
    fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let jars = arguments.versus.as_ref().map(|_| fetch_rocketmq(&directory)).transpose()?;
    let programs = images::build_for_bench()?;
    let bench = programs.path("mainstay-bench")?;
    let mut command = if jars.is_some() { with_loopback_only(bench) } else { Command::new(bench) };
    match jars {
        Some(jars) => command.args(["versus", "--jars"]).arg(jars),
        None => command.arg(&arguments.what),
    };
    command.arg("--broker").arg(programs.path("mainstay-broker")?).arg("--directory").arg(directory);
    let status = command.args(&arguments.options).status().context("start mainstay-bench")?;
    ensure!(status.success(), "mainstay-bench failed ({status})");
    Ok(())
}

/// Returns the directory with the jars. Maven keeps its downloads.
fn fetch_rocketmq(directory: &Path) -> Result<PathBuf> {
    let (step, jars) = (Step::start("fetching RocketMQ with Maven", ""), directory.join("rocketmq-jars"));
    let _ = fs::remove_dir_all(&jars);
    let mut maven = Command::new("mvn");
    maven.args(["--batch-mode", "--quiet", COPY_JARS, "-DincludeScope=runtime", "--file"]);
    maven.arg(e2e::repository().join("e2e/bench/rocketmq/pom.xml"));
    output(maven.arg(format!("-DoutputDirectory={}", jars.display())))?;
    step.done();
    Ok(jars)
}

/// RocketMQ listens on all interfaces without access control, so it gets a network of its own.
fn with_loopback_only(program: &Path) -> Command {
    let mut command = Command::new("unshare");
    let script = r#"PATH="$PATH:/usr/sbin:/sbin" ip link set lo up && exec "$@""#;
    // In a user namespace, root could not sample the kernel.
    command.args(mainstay_clusters::require_root().is_err().then_some("--map-root-user"));
    command.args(["--net", "sh", "-c", script, "sh"]).arg(program);
    command
}
