//! Collects test results: what passed, what failed and why, and how long it took. Prints the last line, which CI reads.
//!
//! Often only the end of a long output is kept, so the first lines of every failure are repeated there. That end may
//! be as short as 2 kB, so each failure's name and reason come once more, last.

mod libtest;

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde::{Deserialize, Serialize};

/// How many lines of a failed test's output are repeated.
const MAX_LINES: usize = 12;
/// Longer lines are cut.
const MAX_LINE_BYTES: usize = 600;
/// Length of a failure's name and reason in the last lines.
const MAX_SUMMARY_BYTES: usize = 500;
/// Rows in the table of times.
const MAX_ROWS: usize = 40;

/// All results so far.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Tally {
    passed: usize,
    failures: Vec<FailedTest>,
    /// Tests that were not run, with the reason.
    skipped: Vec<String>,
    times: Vec<Time>,
    /// The failure that the current lines of output belong to.
    #[serde(skip)]
    current_failure: Option<usize>,
}

#[derive(Debug, Serialize, Deserialize)]
struct FailedTest {
    name: String,
    output: Vec<String>,
}

impl FailedTest {
    /// The name and the beginning of the output, in one line.
    fn summary(&self) -> String {
        let output: Vec<&str> = self.output.iter().map(|line| line.trim()).collect();
        let mut line = format!("{}: {}", self.name, output.join(" "));
        line.truncate(line.floor_char_boundary(MAX_SUMMARY_BYTES));
        line
    }
}

#[derive(Debug, Serialize, Deserialize)]
struct Time {
    what: String,
    seconds: f64,
}

impl Tally {
    /// Runs `step` as one test and prints the result.
    pub(crate) fn check(&mut self, name: &str, step: impl FnOnce() -> Result<()>) {
        println!("\n--- {name}");
        let started = Instant::now();
        let result = step();
        let took = started.elapsed();
        match &result {
            Ok(()) => println!("test {name} ... ok ({:.1} s)", took.as_secs_f64()),
            Err(error) => {
                println!("test {name} ... FAILED ({:.1} s)\n    {error:#}", took.as_secs_f64());
            }
        }
        self.count(name, result.err().map(|error| format!("{error:#}")).as_deref());
        self.add_time(name, took);
    }

    /// Adds the result of a test that ran elsewhere. Without `failure`, it passed.
    pub(crate) fn count(&mut self, name: &str, failure: Option<&str>) {
        match failure {
            None => self.passed += 1,
            Some(why) => {
                self.start_failure(name);
                self.add_output(why);
                self.current_failure = None;
            }
        }
    }

    /// Adds a test that was not run, with the reason.
    pub(crate) fn skip(&mut self, name: &str, why: &str) {
        self.skipped.push(format!("{name}: {why}"));
    }

    /// Whether there is no result yet.
    pub(crate) fn is_empty(&self) -> bool {
        self.passed == 0 && self.failures.is_empty()
    }

    /// Adds a row to the table of times.
    pub(crate) fn add_time(&mut self, what: impl Into<String>, time: Duration) {
        self.times.push(Time { what: what.into(), seconds: time.as_secs_f64() });
    }

    /// Adds the results of another process. `name` is put before its times.
    pub(crate) fn add(&mut self, name: &str, other: Self) {
        self.passed += other.passed;
        self.failures.extend(other.failures);
        self.skipped.extend(other.skipped);
        let times = other.times.into_iter();
        self.times.extend(times.map(|time| Time { what: format!("{name}: {}", time.what), ..time }));
    }

    /// Adds a failed test. The output that follows belongs to it.
    fn start_failure(&mut self, name: impl Into<String>) {
        self.failures.push(FailedTest { name: name.into(), output: Vec::new() });
        self.current_failure = Some(self.failures.len() - 1);
    }

    fn add_output(&mut self, text: &str) {
        let Some(failure) = self.current_failure.and_then(|number| self.failures.get_mut(number)) else {
            return;
        };
        for line in text.lines().filter(|line| !line.trim().is_empty()) {
            if failure.output.len() < MAX_LINES {
                failure.output.push(line[..line.floor_char_boundary(MAX_LINE_BYTES)].to_owned());
            }
        }
    }

    /// Prints where the time went, longest first.
    pub(crate) fn print_times(&mut self) {
        self.times.sort_by(|one, other| other.seconds.total_cmp(&one.seconds));
        println!("\n seconds  spent on (parallel parts each count in full)");
        for time in self.times.iter().take(MAX_ROWS) {
            println!("{:>8.1}  {}", time.seconds, time.what);
        }
        let rest = self.times.get(MAX_ROWS..).unwrap_or_default();
        if !rest.is_empty() {
            let seconds: f64 = rest.iter().map(|time| time.seconds).sum();
            println!("{seconds:>8.1}  {} shorter entries", rest.len());
        }
    }

    /// Prints the skipped tests, the failures and the last line. Failures come last, because CI shows only the end.
    ///
    /// # Errors
    /// If a test failed, or there was none.
    pub(crate) fn finish(self) -> Result<()> {
        println!();
        for skipped in &self.skipped {
            println!("skipped: {skipped}");
        }
        for failure in &self.failures {
            println!("failed: {}", failure.name);
            failure.output.iter().for_each(|line| println!("    {}", line.trim()));
        }
        for failure in &self.failures {
            println!("in short: {}", failure.summary());
        }
        let skipped = match self.skipped.len() {
            0 => String::new(),
            number => format!(", {number} skipped"),
        };
        println!("{} passed, {} failed{skipped}", self.passed, self.failures.len());
        ensure!(self.failures.is_empty(), "{} of the tests failed", self.failures.len());
        ensure!(self.passed > 0, "no test was run");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_run_without_tests_fails() {
        assert!(Tally::default().finish().is_err());
    }

    #[test]
    fn the_summary_of_a_failure_with_long_output_is_one_short_line_with_its_name_and_reason() {
        let mut tally = Tally::default();
        let log_line = format!("\n    a {}", "é".repeat(400));
        tally.count("scaling", Some(&format!("no leader{}", log_line.repeat(MAX_LINES))));
        let summary = tally.failures[0].summary();
        assert!(summary.starts_with("scaling: no leader a é"), "{summary}");
        assert!(summary.len() <= MAX_SUMMARY_BYTES && !summary.contains('\n'), "{summary}");
    }

    #[test]
    fn results_of_another_process_are_added() {
        let mut part = Tally::default();
        part.count("good", None);
        part.count("bad", Some("because"));
        part.add_time("bad", Duration::from_secs(2));
        let mut all = Tally::default();
        all.add("part", part);
        assert_eq!((all.passed, all.failures[0].output.as_slice()), (1, &["because".to_owned()][..]));
        assert_eq!(all.times[0].what, "part: bad");
        assert!(all.finish().is_err());
    }
}
