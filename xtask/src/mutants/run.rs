//! Runs the tests of one suite until the first one fails.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstay_planted::{Fault, VARIABLE};

use super::build::Binaries;
use super::suites::{Suite, Tests};

/// A suite that takes longer than this hangs. No other limit on time decides whether a bug is caught.
const TIMEOUT: Duration = Duration::from_secs(900);
/// Variables that choose seeds or the length of a test. A suite sets its own, and inherits none.
const SEED_VARIABLES: [&str; 5] =
    ["MAINSTAY_BASE", "MAINSTAY_SEED", "MAINSTAY_SEEDS", "MAINSTAY_MODEL_SECONDS", "MAINSTAY_MODEL_DEPTH"];
/// The first seed of property tests.
pub(super) const PROPTEST_SEED: &str = "1";
/// How long to wait for the panic message after a test was reported as failed.
const GRACE: Duration = Duration::from_millis(500);
/// Longest panic message that is shown, in characters.
const SHOWN: usize = 160;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Passed,
    Failed {
        test: String,
        why: String,
    },
    /// The suite did not start, crashed, took too long, or ran too few tests.
    Inconclusive(String),
}

pub(super) fn run(suite: &Suite, binaries: &Binaries, fault: Option<Fault>) -> Outcome {
    start(suite, binaries, fault)
        .and_then(evaluate)
        .unwrap_or_else(|error| Outcome::Inconclusive(format!("{error:#}")))
}

fn start(suite: &Suite, binaries: &Binaries, fault: Option<Fault>) -> Result<Running> {
    let binary = binaries.of(suite)?;
    let mut command = Command::new(binary);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    if !matches!(suite.tests, Tests::Scenario(..)) {
        // One test at a time with its output shown directly, so that the first failure ends the run.
        command.args(["--test-threads=1", "--nocapture"]);
    }
    let prefix = suite.prefix();
    let expected = match suite.tests {
        Tests::All => {
            command.args(Some(&prefix).filter(|prefix| !prefix.is_empty()));
            1
        }
        Tests::Only(tests) => {
            command.arg("--exact").args(tests.iter().map(|test| format!("{prefix}{test}")));
            tests.len()
        }
        Tests::One(test) => {
            command.arg("--exact").arg(format!("{prefix}{test}"));
            1
        }
        Tests::Without(parts) => {
            command.args(Some(&prefix).filter(|prefix| !prefix.is_empty()));
            command.args(parts.iter().flat_map(|part| ["--skip", part]));
            1
        }
        Tests::Scenario(name, seed) => {
            command.arg("--broker").arg(binaries.broker()?).arg("--folder").arg(binaries.folder());
            command.args(["--seed", &seed.to_string(), name]);
            1
        }
    };
    for variable in SEED_VARIABLES {
        command.env_remove(variable);
    }
    // There is no need to shrink or save the failing case, and every run must try the same cases.
    command.env("PROPTEST_MAX_SHRINK_ITERS", "0").env("PROPTEST_DISABLE_FAILURE_PERSISTENCE", "1");
    command.env("PROPTEST_RNG_SEED", PROPTEST_SEED).envs(suite.env.iter().copied()).env_remove(VARIABLE);
    if let Some(seed) = suite.only_seed {
        command.env("MAINSTAY_BASE", seed.to_string()).env("MAINSTAY_SEEDS", "1");
    }
    if let Some(fault) = fault {
        command.env(VARIABLE, fault.name());
    }
    let child = command.spawn().with_context(|| format!("start {}", binary.display()))?;
    Ok(Running { child, expected })
}

struct Running {
    child: Child,
    /// How many tests must have run, at least.
    expected: usize,
}

impl Drop for Running {
    fn drop(&mut self) {
        // The results do not matter any more. An error means that the process has already ended.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn evaluate(mut running: Running) -> Result<Outcome> {
    let deadline = Instant::now() + TIMEOUT;
    let stdout = running.child.stdout.take().context("no stdout")?;
    let stderr = running.child.stderr.take().context("no stderr")?;
    let (sender, panics) = channel();
    thread::spawn(move || each_panic(stderr, |message| sender.send(message).is_ok()));
    let (sender, lines) = channel();
    thread::spawn(move || {
        BufReader::new(stdout).lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    let mut progress = Progress::default();
    loop {
        match lines.recv_timeout(deadline.saturating_duration_since(Instant::now())) {
            Ok(line) => {
                if let Some(test) = progress.read(&line) {
                    let next = reported_reason(&lines);
                    drop(running);
                    let why = Some(last_message(&panics)).filter(|why| !why.is_empty()).or(next);
                    return Ok(Outcome::Failed { test, why: shortened(&why.unwrap_or_default()) });
                }
            }
            Err(RecvTimeoutError::Disconnected) => break,
            Err(RecvTimeoutError::Timeout) => {
                let test = progress.current;
                return Ok(Outcome::Inconclusive(format!(
                    "no result within {} s, in {test}",
                    TIMEOUT.as_secs()
                )));
            }
        }
    }
    let status = running.child.wait()?;
    if !status.success() {
        return Ok(Outcome::Inconclusive(format!(
            "{status} in {}: {}",
            progress.current,
            last_message(&panics)
        )));
    }
    if progress.passed < running.expected {
        return Ok(Outcome::Inconclusive(format!(
            "{} of {} tests were run",
            progress.passed, running.expected
        )));
    }
    Ok(Outcome::Passed)
}

/// The progress of a test program, read from its output.
#[derive(Debug, Default)]
struct Progress {
    current: String,
    passed: usize,
}

impl Progress {
    /// Returns the failed test, if the line reports one. Output of the test itself may come before the result.
    fn read(&mut self, line: &str) -> Option<String> {
        if let Some((name, _)) = line.strip_prefix("test ").and_then(|rest| rest.split_once(" ... ")) {
            name.trim_end().clone_into(&mut self.current);
        }
        if line == "ok" || line.ends_with(" ok") {
            self.passed += 1;
        }
        let failed = line == "FAILED" || line.starts_with("test ") && line.ends_with(" FAILED");
        failed.then(|| self.current.clone())
    }
}

/// The first line of the report that follows the last test. A scenario has its reason there, because it does not panic.
fn reported_reason(lines: &Receiver<String>) -> Option<String> {
    let next = std::iter::from_fn(|| lines.recv_timeout(GRACE).ok());
    next.take(5).skip_while(|line| !line.starts_with("---- ")).nth(1)
}

/// The last message so far. It does not wait for the end of the channel, because a process that a test has started may
/// keep it open.
fn last_message(messages: &Receiver<String>) -> String {
    std::iter::from_fn(|| messages.recv_timeout(GRACE).ok()).last().unwrap_or_default()
}

fn shortened(line: &str) -> String {
    line.trim().chars().take(SHOWN).collect()
}

/// Passes the message of each panic to `take`, shortened to one line, until `take` returns false. If there was no
/// panic, it passes the last line.
fn each_panic(stderr: impl Read, mut take: impl FnMut(String) -> bool) {
    let (mut follows, mut panicked, mut last_message) = (false, false, String::new());
    for line in BufReader::new(stderr).lines().map_while(Result::ok) {
        if follows && !take(shortened(&line)) {
            return;
        }
        panicked |= follows;
        follows = line.starts_with("thread '") && line.contains(" panicked at ");
        last_message = line;
    }
    if !panicked {
        take(shortened(&last_message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn test_results_are_recognised() {
        let mut progress = Progress::default();
        assert_eq!(progress.read("running 2 tests"), None);
        assert_eq!(progress.read("test one ... ok"), None);
        assert_eq!(progress.read("test deep::two ... something it prints"), None);
        assert_eq!(progress.read("FAILED"), Some("deep::two".to_owned()));
        assert_eq!(progress.read("test three ... FAILED"), Some("three".to_owned()));
        assert_eq!(progress.read("test cut     ... FAILED"), Some("cut".to_owned()));
        assert_eq!(progress.passed, 1);
    }

    #[test]
    fn panic_messages_are_extracted() {
        let stderr = "thread 'one' (7) panicked at a.rs:1:2:\ncheck one-serves: both\nnote: run with\n\
                      thread 'one' panicked at b.rs:1:2:\nRaft, MAINSTAY_SEED=3: check one-serves: both\n";
        let mut messages = Vec::new();
        each_panic(stderr.as_bytes(), |message| {
            messages.push(message);
            true
        });
        assert_eq!(messages, ["check one-serves: both", "Raft, MAINSTAY_SEED=3: check one-serves: both"]);
    }

    fn verdict(script: &str, expected: usize) -> Outcome {
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdout(Stdio::piped()).stderr(Stdio::piped());
        evaluate(Running { child: command.spawn().unwrap(), expected }).unwrap()
    }

    #[test]
    fn the_reason_of_a_scenario_comes_from_its_report() {
        let report = r"printf 'test cut ... FAILED\n\nfailures:\n\n---- cut ----\nlost: 7\n'";
        assert_eq!(verdict(report, 1), Outcome::Failed { test: "cut".into(), why: "lost: 7".into() });
    }

    #[test]
    fn only_a_failed_test_counts() {
        assert_eq!(verdict("echo 'test one ... ok'", 1), Outcome::Passed);
        let failed = verdict("echo 'test one ... FAILED'; sleep 100", 1);
        assert!(matches!(failed, Outcome::Failed { test, .. } if test == "one"));
        for (script, expected) in [("exit 2", 1), ("echo 'test one ... ok'; exit 101", 1), ("true", 1)] {
            assert!(matches!(verdict(script, expected), Outcome::Inconclusive(_)), "{script}");
        }
        assert!(
            matches!(verdict("echo 'test one ... ok'", 2), Outcome::Inconclusive(_)),
            "a test is missing"
        );
    }
}
