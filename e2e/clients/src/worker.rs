//! A program that runs several producers or several consumers at once until it is stopped. Each part has its own
//! history.

use std::collections::BTreeMap;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context, Result, bail, ensure};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::{Child, Command};
use tokio::sync::watch;

use crate::HANG_LIMIT;

/// The counts that a part prints regularly.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Counts {
    pub(crate) acknowledged: u64,
    /// Transaction checks from the broker.
    pub(crate) asked: u64,
    /// Sends that were rejected.
    pub(crate) failed: u64,
    /// 1 when a classic producer sends no more and only answers transaction checks.
    pub(crate) finished: u64,
}

#[derive(Debug, Deserialize)]
struct ProgressLine {
    client: String,
    #[serde(flatten)]
    counts: Counts,
}

/// A command line for one part, and the name of its client.
#[derive(Debug)]
pub(crate) struct WorkerPart {
    pub(crate) name: String,
    pub(crate) arguments: Vec<String>,
}

/// A running program. It is killed on drop.
#[derive(Debug)]
pub(crate) struct Worker {
    name: String,
    child: Child,
    folder: PathBuf,
    /// The file with the error output of the program.
    errors: PathBuf,
    counts: watch::Receiver<BTreeMap<String, Counts>>,
}

impl Worker {
    /// Starts the program. The histories of its parts go to `folder`.
    pub(crate) fn start(
        mut command: Command,
        folder: &Path,
        name: &str,
        parts: &[WorkerPart],
    ) -> Result<Self> {
        for (number, part) in parts.iter().enumerate() {
            command.args((number > 0).then_some("+"));
            command.args(["--name", &part.name]).args(&part.arguments).args([
                "--progress",
                "0.2",
                "--history",
            ]);
            command.arg(history(folder, &part.name));
        }
        // The Python library prints a stack trace for every heartbeat that fails.
        let errors = folder.join(format!("{}.log", name.replace(' ', "-")));
        command.stderr(File::create(&errors).with_context(|| format!("create {}", errors.display()))?);
        let mut child = command.stdout(Stdio::piped()).spawn().context("start the driver")?;
        let output = child.stdout.take().context("no stdout")?;
        let (sender, counts) = watch::channel(BTreeMap::new());
        tokio::spawn(async move {
            let mut lines = BufReader::new(output).lines();
            while let Ok(Some(line)) = lines.next_line().await {
                if let Ok(line) = serde_json::from_str::<ProgressLine>(&line) {
                    sender.send_modify(|counts| {
                        counts.insert(line.client, line.counts);
                    });
                }
            }
        });
        Ok(Self { name: name.to_owned(), child, folder: folder.to_owned(), errors, counts })
    }

    pub(crate) fn history(&self, part: &str) -> PathBuf {
        history(&self.folder, part)
    }

    pub(crate) fn counts(&self, part: &str) -> Counts {
        self.counts.borrow().get(part).copied().unwrap_or_default()
    }

    /// Waits until the counts of a part are `enough`.
    pub(crate) async fn wait_counts(
        &self,
        part: &str,
        what: &str,
        enough: impl Fn(&Counts) -> bool + Send,
    ) -> Result<()> {
        let mut counts = self.counts.clone();
        let reached = counts.wait_for(|counts| counts.get(part).is_some_and(&enough));
        match tokio::time::timeout(HANG_LIMIT, reached).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(_)) => bail!("{} ended before {what}; see {}", self.name, self.errors.display()),
            Err(_) => {
                bail!("timed out after {HANG_LIMIT:?} waiting for {what} of {part}: {:?}", self.counts(part))
            }
        }
    }

    /// Sends SIGTERM, so that the program begins no new calls.
    pub(crate) fn stop(&self) -> Result<()> {
        let id = self.child.id().with_context(|| format!("{} has ended", self.name))?;
        kill(Pid::from_raw(i32::try_from(id)?), Signal::SIGTERM)
            .with_context(|| format!("send SIGTERM to {}", self.name))
    }

    /// Waits until the program has ended by itself.
    pub(crate) async fn wait_exit(&mut self) -> Result<()> {
        let Ok(status) = tokio::time::timeout(HANG_LIMIT, self.child.wait()).await else {
            bail!("{} is still running after {HANG_LIMIT:?}", self.name);
        };
        let status = status?;
        ensure!(status.success(), "{} ended with {status}; see {}", self.name, self.errors.display());
        Ok(())
    }
}

fn history(folder: &Path, part: &str) -> PathBuf {
    folder.join(format!("{part}.jsonl"))
}
