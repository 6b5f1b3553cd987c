//! Starts the programs of the official clients, and reads their results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::scenarios::Scenario;

/// The languages of the official clients.
pub(crate) const LANGUAGES: [&str; 9] = [
    "java",
    "python",
    "node",
    "go",
    "rust",
    "classic-java4",
    "classic-java5",
    "classic-spring",
    "classic-go",
];

/// Time limit for the result of one scenario. It is longer than the limit that the programs themselves use.
const SCENARIO_TIMEOUT: Duration = Duration::from_secs(100);

/// The result of one scenario with one client.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "lowercase", tag = "outcome")]
pub(crate) enum Outcome {
    Ok(Figures),
    Failed { reason: String },
    Unsupported { reason: String },
}

/// Figures for the table.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Figures {
    /// The longest delay of a delayed message after its delivery time.
    pub(crate) late_ms: Option<u64>,
    /// The longest time without an acknowledged send.
    pub(crate) pause_ms: Option<u64>,
}

impl Figures {
    pub(crate) fn text(&self) -> String {
        let late = self.late_ms.map(|late| format!("late {late} ms"));
        let pause = self.pause_ms.map(|pause| format!("pause {pause} ms"));
        late.into_iter().chain(pause).collect::<Vec<_>>().join(", ")
    }
}

/// A line in the output of a program.
#[derive(Debug, Deserialize)]
struct Line {
    scenario: String,
    seconds: f64,
    #[serde(flatten)]
    outcome: Outcome,
}

/// The result of a scenario, and how long it ran.
#[derive(Debug, Clone)]
pub(crate) struct Verdict {
    pub(crate) outcome: Outcome,
    pub(crate) seconds: f64,
}

/// A broker that needs credentials, with the credentials of a user.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    pub(crate) endpoint: String,
    pub(crate) user: String,
    pub(crate) secret: String,
}

/// Starts the programs of the official clients.
#[derive(Debug, Clone)]
pub(crate) struct Launcher {
    script: PathBuf,
    /// The folder for the logs of the libraries.
    logs: PathBuf,
}

impl Launcher {
    pub(crate) fn new(folder: &Path) -> Result<Self> {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("run");
        ensure!(script.exists(), "there is no {}", script.display());
        Ok(Self { script, logs: folder.join("logs") })
    }

    pub(crate) fn command(&self, language: &str) -> Command {
        let mut command = Command::new(&self.script);
        command.arg(language).env("MAINSTAY_CLIENT_LOGS", &self.logs).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Installs the library if it is missing.
    pub(crate) async fn install(&self, language: &str) -> Result<()> {
        let mut command = Command::new(&self.script);
        command.args(["--install", language]).stdout(Stdio::null());
        let status = command.status().await.context("start e2e/clients/run")?;
        ensure!(status.success(), "the official {language} client cannot be installed");
        Ok(())
    }

    /// Runs the scenarios with one client. It calls `on_result` after each.
    ///
    /// # Errors
    /// If the program cannot be started. A scenario without a result counts as failed.
    pub(crate) async fn run_scenarios(
        &self,
        language: &str,
        endpoint: &str,
        access: &Access,
        scenarios: &[Scenario],
        mut on_result: impl FnMut(&str, &Verdict),
    ) -> Result<BTreeMap<String, Verdict>> {
        let mut command = self.command(language);
        // The broker is already running, so the client must start soon.
        command.args(["--endpoints", endpoint, "--topic", language, "--start-timeout", "3"]);
        command.args(["--access-key", &access.user, "--secret-key", &access.secret]);
        command.args(["scenario", "--access-endpoints", &access.endpoint]);
        command.args(scenarios.iter().map(|scenario| scenario.name));
        let mut child = command.stdout(Stdio::piped()).spawn().context("start e2e/clients/run")?;
        let output = child.stdout.take().context("no stdout")?;
        let mut lines = BufReader::new(output).lines();
        let mut verdicts = BTreeMap::new();
        let silence = loop {
            match tokio::time::timeout(SCENARIO_TIMEOUT, lines.next_line()).await.map(Result::ok) {
                Err(_) => break format!("the {language} program printed nothing for {SCENARIO_TIMEOUT:?}"),
                Ok(None | Some(None)) => break format!("the {language} program ended early"),
                Ok(Some(Some(text))) => {
                    let Ok(line) = serde_json::from_str::<Line>(&text) else { continue };
                    let verdict = Verdict { outcome: line.outcome, seconds: line.seconds };
                    on_result(&line.scenario, &verdict);
                    verdicts.insert(line.scenario, verdict);
                }
            }
        };
        for scenario in
            scenarios.iter().filter(|scenario| !verdicts.contains_key(scenario.name)).collect::<Vec<_>>()
        {
            let verdict = Verdict { outcome: Outcome::Failed { reason: silence.clone() }, seconds: 0.0 };
            on_result(scenario.name, &verdict);
            verdicts.insert(scenario.name.to_owned(), verdict);
        }
        Ok(verdicts)
    }
}
