//! Starts the programs of the official clients, and reads their results.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstay_checker::timing;
use serde::Deserialize;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::process::Command;

use crate::adapter::Adapter;
use crate::classic::is_classic;
use crate::scenarios::Scenario;
use crate::steps::{self, Stage};
use crate::{HANG_LIMIT, timings};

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

/// The libraries' default of 3 s would end when the machine freezes. Brokers answer within 30 s in any case.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The result of one scenario with one client.
#[derive(Debug, Clone, Deserialize)]
#[serde(rename_all = "lowercase", tag = "outcome")]
pub(crate) enum Outcome {
    Ok(Figures),
    Failed { reason: String },
    Unsupported { reason: String },
}

impl Outcome {
    pub(crate) fn failed(error: &anyhow::Error) -> Self {
        Self::Failed { reason: format!("{error:#}") }
    }
}

/// The further fields of a result. Those whose names end with `_ms` are times.
#[derive(Debug, Clone, Default, Deserialize)]
pub(crate) struct Figures(BTreeMap<String, serde_json::Value>);

impl Figures {
    pub(crate) fn of(name: &str, time: Duration) -> Self {
        let millis = u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        Self(BTreeMap::from([(name.to_owned(), millis.into())]))
    }

    pub(crate) fn time(&self, name: &str) -> Option<Duration> {
        self.0.get(name)?.as_u64().map(Duration::from_millis)
    }

    pub(crate) fn text(&self) -> String {
        let time = |(name, value): (&String, _)| Some(format!("{} {value} ms", name.strip_suffix("_ms")?));
        self.0.iter().filter_map(time).collect::<Vec<_>>().join(", ")
    }
}

/// The result of a scenario, as a classic program prints it.
#[derive(Debug, Deserialize)]
struct Line {
    scenario: String,
    seconds: f64,
    #[serde(flatten)]
    outcome: Outcome,
}

impl Line {
    /// Also records the timings of the scenario.
    fn verdict(&self, language: &str) -> Verdict {
        let recorded = match &self.outcome {
            Outcome::Ok(figures) => timings::record_scenario(language, &self.scenario, self.seconds, figures),
            _ => Ok(()),
        };
        let outcome = recorded.map_or_else(|error| Outcome::failed(&error), |()| self.outcome.clone());
        Verdict { outcome, seconds: self.seconds }
    }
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
        self.for_language(Command::new(&self.script), language)
    }

    /// The command that runs producers and consumers with the library of a language.
    pub(crate) fn driver(&self, language: &str) -> Command {
        // This path stays valid when a build replaces the binary.
        let mut command = Command::new("/proc/self/exe");
        command.arg0("mainstay-clients").arg("drive").arg(&self.script);
        self.for_language(command, language)
    }

    fn for_language(&self, mut command: Command, language: &str) -> Command {
        command.arg(language).env("MAINSTAY_CLIENT_LOGS", &self.logs).stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// The request timeout for scenarios. In the benchmark, the libraries keep their defaults.
    pub(crate) fn request_timeout() -> Option<Duration> {
        (!timing::is_measured()).then_some(REQUEST_TIMEOUT)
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
        if is_classic(language) {
            return self.run_classic_scenarios(language, endpoint, access, scenarios, on_result).await;
        }
        let adapter =
            Adapter::start(self.command(language)).await.with_context(|| format!("start {language}"))?;
        let mut verdicts = BTreeMap::new();
        for scenario in scenarios {
            let (began, stage) = (Instant::now(), Stage::new(&adapter, language, endpoint, access, scenario));
            let outcome = steps::run(&stage, scenario.name).await;
            let line =
                Line { scenario: scenario.name.to_owned(), seconds: began.elapsed().as_secs_f64(), outcome };
            let verdict = line.verdict(language);
            on_result(scenario.name, &verdict);
            verdicts.insert(line.scenario, verdict);
        }
        Ok(verdicts)
    }

    async fn run_classic_scenarios(
        &self,
        language: &str,
        endpoint: &str,
        access: &Access,
        scenarios: &[Scenario],
        mut on_result: impl FnMut(&str, &Verdict),
    ) -> Result<BTreeMap<String, Verdict>> {
        let mut command = self.command(language);
        command.args(["--endpoints", endpoint, "--topic", language, "--start-timeout", "60"]);
        if let Some(timeout) = Self::request_timeout() {
            command.args(["--request-timeout", &timeout.as_secs().to_string()]);
        }
        command.args(["--access-key", &access.user, "--secret-key", &access.secret]);
        command.args(["scenario", "--access-endpoints", &access.endpoint]);
        command.args(scenarios.iter().map(|scenario| scenario.name));
        let mut child = command.stdout(Stdio::piped()).spawn().context("start e2e/clients/run")?;
        let output = child.stdout.take().context("no stdout")?;
        let mut lines = BufReader::new(output).lines();
        let mut verdicts = BTreeMap::new();
        let silence = loop {
            match tokio::time::timeout(HANG_LIMIT, lines.next_line()).await.map(Result::ok) {
                Err(_) => break format!("the {language} program printed nothing for {HANG_LIMIT:?}"),
                Ok(None | Some(None)) => break format!("the {language} program ended early"),
                Ok(Some(Some(text))) => {
                    let Ok(line) = serde_json::from_str::<Line>(&text) else { continue };
                    let verdict = line.verdict(language);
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
