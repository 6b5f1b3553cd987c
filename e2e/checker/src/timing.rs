//! Upper bounds on real time, which tests record and only the benchmark judges.
//!
//! A test with real processes must pass on a machine that freezes, so it never fails because something was slow. It
//! records a [`Timing`] instead. `cargo xtask bench pauses` runs such tests alone, names a file in [`VARIABLE`], and
//! fails if a timing in this file is above its bound. Without the variable, nothing is written.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The environment variable that names the file for timings: one JSON object in each line.
pub const VARIABLE: &str = "MAINSTAY_TIMINGS";

/// One observation. Those with the same `event` and `subject` are samples of one row in the benchmark's table.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timing {
    /// The change or fault, such as `rolling restart` or `undisturbed`.
    pub event: String,
    /// The client that paused, or another thing that was observed.
    pub subject: String,
    pub observed: Observed,
}

/// A figure with its inclusive upper bound. A figure without a bound is only shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Observed {
    Time {
        took: Duration,
        bound: Option<Duration>,
    },
    /// Things that a slow machine causes, such as elections and failed requests.
    Count {
        count: u64,
        bound: Option<u64>,
    },
}

impl Observed {
    #[must_use]
    pub fn is_above_bound(self) -> bool {
        match self {
            Self::Time { took, bound } => bound.is_some_and(|bound| took > bound),
            Self::Count { count, bound } => bound.is_some_and(|bound| count > bound),
        }
    }
}

/// Records how long something took.
pub fn record(event: &str, subject: &str, took: Duration, bound: impl Into<Option<Duration>>) {
    append(event, subject, Observed::Time { took, bound: bound.into() });
}

/// Records how often something happened that only a slow machine excuses.
pub fn record_count(event: &str, subject: &str, count: u64, bound: impl Into<Option<u64>>) {
    append(event, subject, Observed::Count { count, bound: bound.into() });
}

/// Whether the benchmark runs this test. Then nothing else runs on the machine, and clients keep their default settings.
#[must_use]
pub fn is_measured() -> bool {
    std::env::var_os(VARIABLE).is_some()
}

/// Reads the timings that tests have recorded in `path`.
///
/// # Errors
/// If the file cannot be read, or a line is not a timing.
pub fn read(path: &Path) -> io::Result<Vec<Timing>> {
    std::fs::read_to_string(path)?.lines().map(|line| Ok(serde_json::from_str(line)?)).collect()
}

/// # Panics
/// If the file cannot be written: the benchmark would pass without this timing.
fn append(event: &str, subject: &str, observed: Observed) {
    let Some(path) = std::env::var_os(VARIABLE) else { return };
    let timing = Timing { event: event.to_owned(), subject: subject.to_owned(), observed };
    if let Err(error) = append_to(Path::new(&path), &timing) {
        panic!("cannot record a timing in {}: {error}", path.display());
    }
}

fn append_to(path: &Path, timing: &Timing) -> io::Result<()> {
    // A single write, because several processes append to the file.
    let line = serde_json::to_string(timing)? + "\n";
    File::options().create(true).append(true).open(path)?.write_all(line.as_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timings_are_read_back_and_only_a_figure_above_its_bound_counts() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("timings");
        let second = Duration::from_secs(1);
        for observed in [
            Observed::Time { took: second, bound: Some(second) },
            Observed::Time { took: second * 2, bound: Some(second) },
            Observed::Time { took: second * 2, bound: None },
            Observed::Count { count: 1, bound: Some(0) },
        ] {
            append_to(&path, &Timing { event: "kill".into(), subject: "java".into(), observed }).unwrap();
        }
        let above: Vec<_> =
            read(&path).unwrap().iter().map(|timing| timing.observed.is_above_bound()).collect();
        assert_eq!(above, [false, true, false, true]);
    }
}
