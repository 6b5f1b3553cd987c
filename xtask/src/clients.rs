//! Installs the official clients.

use std::process::Command;

use anyhow::{Context, Result};
use mainstay_clusters::Step;

use crate::e2e;
use crate::process::succeed;

/// Installs a client into the cache if it is missing.
pub(crate) fn install(language: &str) -> Result<()> {
    run_installer(&format!("the official {language} client"), &[language])
}

/// Installs all clients that are missing.
pub(crate) fn install_all() -> Result<()> {
    run_installer("the official clients", &[])
}

fn run_installer(title: &str, languages: &[&str]) -> Result<()> {
    let step = Step::start(format!("installing {title}"), "");
    let mut launcher = Command::new(e2e::repository().join("e2e/clients/run"));
    succeed(launcher.arg("--install").args(languages)).with_context(|| format!("install {title}"))?;
    step.done();
    Ok(())
}
