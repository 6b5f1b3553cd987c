//! Shows what a long command is waiting for, and waits for conditions.

use std::sync::mpsc::{self, RecvTimeoutError, Sender};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};

/// How often a running step prints a line.
const HEARTBEAT: Duration = Duration::from_secs(30);

/// Shortest and longest pause between two checks of a condition.
const POLL: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(1));
/// A pause is so many times as long as the check before it. Checks often run kubectl, which would keep a processor
/// busy.
const PAUSE_PER_CHECK: u32 = 8;

/// A running step. It prints a line at the start, every 30 s, and at the end with the time it took. If it is dropped
/// without [`Step::done`], it prints nothing more.
#[derive(Debug)]
pub struct Step {
    what: String,
    started: Instant,
    heartbeat: Option<(Sender<()>, JoinHandle<()>)>,
}

impl Step {
    /// Prints the first line. `note` can say how long the step takes, such as "about 7 minutes the first time", or be
    /// empty.
    pub fn start(what: impl Into<String>, note: &str) -> Self {
        let what = what.into();
        let started = Instant::now();
        if note.is_empty() {
            eprintln!("==> {what}");
        } else {
            eprintln!("==> {what}: {note}");
        }
        let (stop, stopped) = mpsc::channel();
        let label = what.clone();
        let thread = thread::spawn(move || {
            while let Err(RecvTimeoutError::Timeout) = stopped.recv_timeout(HEARTBEAT) {
                eprintln!("    … still {label} ({})", format_duration(started.elapsed()));
            }
        });
        Self { what, started, heartbeat: Some((stop, thread)) }
    }

    /// Prints the last line and returns how long the step took.
    pub fn done(mut self) -> Duration {
        self.silence();
        let took = self.started.elapsed();
        eprintln!("    {}: done in {}", self.what, format_duration(took));
        took
    }

    fn silence(&mut self) {
        if let Some((stop, thread)) = self.heartbeat.take() {
            drop(stop);
            let _ = thread.join();
        }
    }
}

impl Drop for Step {
    fn drop(&mut self) {
        self.silence();
    }
}

/// Waits until `condition` returns `Ok(None)`, and returns how long that took. `Ok(Some(reason))` means that it does
/// not hold yet.
///
/// # Errors
/// After the deadline, with the last reason. An error of `condition` ends the wait at once.
pub fn wait_until(
    what: &str,
    deadline: Duration,
    mut condition: impl FnMut() -> Result<Option<String>>,
) -> Result<Duration> {
    let started = Instant::now();
    loop {
        let checked = Instant::now();
        let Some(missing) = condition()? else { return Ok(started.elapsed()) };
        if started.elapsed() >= deadline {
            bail!("timed out after {} waiting for {what}: {missing}", format_duration(deadline));
        }
        thread::sleep((checked.elapsed() * PAUSE_PER_CHECK).clamp(POLL.0, POLL.1));
    }
}

fn format_duration(duration: Duration) -> String {
    match duration.as_secs() {
        0..10 => format!("{:.1} s", duration.as_secs_f64()),
        seconds @ 10..60 => format!("{seconds} s"),
        seconds => format!("{} min {} s", seconds / 60, seconds % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_says_what_was_missing() {
        let error =
            wait_until("a miracle", Duration::ZERO, || Ok(Some("nothing happened".into()))).unwrap_err();
        assert_eq!(error.to_string(), "timed out after 0.0 s waiting for a miracle: nothing happened");
    }

    #[test]
    fn the_condition_is_checked_again() {
        let mut checks = 0;
        wait_until("the third check", Duration::from_secs(10), || {
            checks += 1;
            Ok((checks < 3).then(|| "not yet".into()))
        })
        .unwrap();
        assert_eq!(checks, 3);
    }

    #[test]
    fn durations_are_easy_to_read() {
        assert_eq!(format_duration(Duration::from_millis(2340)), "2.3 s");
        assert_eq!(format_duration(Duration::from_secs(42)), "42 s");
        assert_eq!(format_duration(Duration::from_secs(391)), "6 min 31 s");
    }
}
