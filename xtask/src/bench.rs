//! `cargo xtask bench`: measures release builds. Arguments go to `mainstay-bench send`.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Args;

use crate::images;

#[derive(Debug, Args)]
pub(crate) struct Arguments {
    /// The command of `mainstay-bench`
    #[arg(default_value = "send", value_parser = ["send", "classic", "kinds", "restart"])]
    what: String,
    /// Its options, after `--`
    #[arg(last = true)]
    options: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let programs = images::build_with("mainstay-bench")?;
    let directory = mainstay_clusters::work_folder();
    std::fs::create_dir_all(&directory).with_context(|| format!("create {}", directory.display()))?;
    let status = Command::new(programs.path("mainstay-bench")?)
        .args([&arguments.what, "--broker"])
        .arg(programs.path("mainstay-broker")?)
        .arg("--directory")
        .arg(directory)
        .args(&arguments.options)
        .status()
        .context("start mainstay-bench")?;
    ensure!(status.success(), "mainstay-bench failed ({status})");
    Ok(())
}
