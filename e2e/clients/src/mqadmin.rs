//! Drives the real `mqadmin` through its everyday commands. It has a broker of its own, because many commands print
//! everything that a cluster has.

use std::path::Path;

use anyhow::{Context, Result, ensure};

use crate::HANG_LIMIT;
use crate::broker::{Broker, address};
use crate::launcher::Launcher;

/// Its name on the command line.
pub(crate) const NAME: &str = "everyday-commands";
/// Its name for `run`.
pub(crate) const PROGRAM: &str = "classic-mqadmin";

/// Runs the test. Returns how many commands it has run.
pub(crate) async fn run(program: &Path, folder: &Path, launcher: &Launcher) -> Result<String> {
    std::fs::create_dir_all(folder)?;
    let broker = Broker::single(program, folder, "broker", false).await?;
    // Some commands write files into the current directory.
    let mut command = launcher.command(PROGRAM);
    command.arg(address(broker.ports.classic)).current_dir(folder);
    let ended = tokio::time::timeout(2 * HANG_LIMIT, command.output()).await.context("mqadmin hangs")??;
    let [output, errors] = [&ended.stdout, &ended.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    ensure!(ended.status.success(), "{output}{errors}");
    Ok(output.lines().next_back().unwrap_or_default().to_owned())
}
