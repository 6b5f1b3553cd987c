//! Adds the results of programs that print like libtest: `cargo test`, and the scenarios on real brokers.
//!
//! The exit status decides. The output only provides the counts, and the reasons that are repeated at the end.

use std::collections::VecDeque;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{MAX_LINES, Tally};
use crate::process;

/// Tests that print nothing for this long hang.
const MAX_SILENCE: Duration = Duration::from_secs(20 * 60);

impl Tally {
    /// Runs the tests of `command`, and shows their output. A command that runs no test has failed.
    pub(crate) fn run_tests(&mut self, name: &str, command: &mut Command) -> Result<()> {
        self.run_slow_tests(name, command, 1)
    }

    /// The same for tests that may be silent `factor` times as long.
    pub(crate) fn run_slow_tests(&mut self, name: &str, command: &mut Command, factor: u32) -> Result<()> {
        println!("\n--- {name}");
        let (started, passed, failed) = (Instant::now(), self.passed, self.failures.len());
        let mut last_lines = VecDeque::new();
        let status = process::follow(command, MAX_SILENCE * factor, |line| {
            println!("{line}");
            self.read_line(line);
            last_lines.push_back(line.to_owned());
            last_lines.drain(..last_lines.len().saturating_sub(MAX_LINES));
        })?;
        self.current_failure = None;
        self.add_time(name, started.elapsed());
        if self.failures.len() == failed {
            if !status.success() {
                self.count(&format!("{name} ({status})"), Some(&Vec::from(last_lines).join("\n")));
            } else if self.passed == passed {
                self.count(name, Some("no test was run"));
            }
        }
        Ok(())
    }

    fn read_line(&mut self, line: &str) {
        if let Some(result) = line.strip_prefix("test result: ") {
            let passed = result.split_once(" passed").and_then(|(before, _)| before.rsplit(' ').next());
            self.passed += passed.and_then(|number| number.parse().ok()).unwrap_or(0);
            self.current_failure = None;
        } else if let Some(test) = line.strip_prefix("---- ").and_then(|rest| rest.strip_suffix(" ----")) {
            self.start_failure(test.trim_end_matches(" stdout"));
        } else if line == "failures:" {
            self.current_failure = None;
        } else {
            self.add_output(line);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tally_of(printed: &str, code: u8) -> Tally {
        let mut tally = Tally::default();
        let script = format!("echo \"$0\"; exit {code}");
        tally.run_tests("tests", Command::new("sh").args(["-c", &script, printed])).unwrap();
        tally
    }

    #[test]
    fn passed_tests_are_counted_and_failed_ones_keep_their_output() {
        let printed = "failures:\n\n---- first stdout ----\nseed 7\n\n---- second ----\nlost: m1\n\n\
            failures:\n    first\n    second\n\n\
            test result: FAILED. 4 passed; 2 failed; 0 ignored\n\
            test result: ok. 12 passed; 0 failed; 0 ignored";
        let tally = tally_of(printed, 101);
        assert_eq!(tally.passed, 16);
        let failures: Vec<_> = tally.failures.iter().map(|failure| failure.summary()).collect();
        assert_eq!(failures, ["first: seed 7", "second: lost: m1"]);
    }

    #[test]
    fn a_crash_or_a_run_without_tests_fails() {
        let crashed = tally_of("test result: ok. 1 passed; 0 failed\nSIGSEGV", 101);
        assert!(crashed.failures[0].summary().ends_with("SIGSEGV"));
        assert!(tally_of("test result: ok. 0 passed; 0 failed", 0).finish().is_err());
        assert!(tally_of("test result: ok. 1 passed; 0 failed", 0).finish().is_ok());
    }
}
