//! Output of a scenario: a line for each event, with the time since the start.

use std::fmt::Display;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// Collects the lines, which are shown if the scenario fails.
#[derive(Debug)]
pub(crate) struct Log {
    began: Instant,
    lines: Mutex<Vec<String>>,
    /// Whether each line also goes to stderr at once.
    echo: bool,
}

impl Log {
    pub(crate) fn start(echo: bool) -> Self {
        Self { began: Instant::now(), lines: Mutex::default(), echo }
    }

    pub(crate) fn print(&self, what: impl Display) {
        let line = format!("    {:>5.1} s  {what}", self.began.elapsed().as_secs_f64());
        if self.echo {
            eprintln!("{line}");
        }
        self.lines.lock().push(line);
    }

    pub(crate) fn text(&self) -> String {
        self.lines.lock().join("\n")
    }
}

/// Formats a duration in seconds.
pub(crate) fn seconds(time: Duration) -> String {
    format!("{:.2} s", time.as_secs_f64())
}
