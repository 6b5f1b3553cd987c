//! All upper bounds on real time. The tests only record their timings, and `cargo xtask bench pauses` judges them.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstay_checker::timing;

use crate::classic::is_classic;
use crate::launcher::Figures;

/// The upper bound for a figure that a scenario reports.
struct Bound {
    classic: bool,
    scenario: &'static str,
    figure: &'static str,
    event: &'static str,
    millis: u64,
}

const BOUNDS: &[Bound] = &[
    Bound {
        classic: false,
        scenario: "delay",
        figure: "late_ms",
        event: "delayed message is late",
        millis: 3_000,
    },
    Bound {
        classic: true,
        scenario: "delay",
        figure: "late_ms",
        event: "delayed message is late",
        millis: 3_900,
    },
    Bound {
        classic: true,
        scenario: "exact-time",
        figure: "late_ms",
        event: "delayed message is late",
        millis: 3_900,
    },
    // Without the delay level of the consumer, the second retry would come after 30 s.
    Bound {
        classic: true,
        scenario: "dead-letter",
        figure: "retry_ms",
        event: "retry after one second",
        millis: 29_000,
    },
];

/// Records the duration and the figures of a scenario that has passed.
///
/// # Errors
/// If a figure with a bound is missing, because the benchmark would pass without it.
pub(crate) fn record_scenario(language: &str, scenario: &str, seconds: f64, figures: &Figures) -> Result<()> {
    let classic = is_classic(language);
    for bound in BOUNDS.iter().filter(|bound| bound.classic == classic && bound.scenario == scenario) {
        let took = figures.time(bound.figure).with_context(|| format!("{} is not reported", bound.figure))?;
        timing::record(bound.event, language, took, Duration::from_millis(bound.millis));
    }
    let bound = match language {
        // Classic scenarios run at the same time, and some wait for a rebalance.
        _ if classic => 70,
        // A failed message comes again after 10 s at the earliest, and a dead letter needs three attempts.
        "rust" => 38,
        _ => 25,
    };
    timing::record(
        "one scenario",
        language,
        Duration::try_from_secs_f64(seconds)?,
        Duration::from_secs(bound),
    );
    Ok(())
}

/// Something that the test with a killed leader waits for, from all clients of one protocol.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Step {
    pub(crate) name: &'static str,
    /// Upper bounds in seconds. Classic producers send half as fast.
    grpc: u64,
    classic: u64,
}

impl Step {
    pub(crate) const FIRST_SENDS: Self = Self { name: "first sends", grpc: 120, classic: 180 };
    pub(crate) const FIRST_MESSAGE: Self = Self { name: "first message", grpc: 120, classic: 120 };
    pub(crate) const REFUSALS: Self = Self { name: "rejected sends", grpc: 45, classic: 180 };
    pub(crate) const RECOVERY: Self = Self { name: "sends after the kill", grpc: 45, classic: 180 };
    pub(crate) const CHECKS: Self =
        Self { name: "transaction checks after the kill", grpc: 45, classic: 180 };
    pub(crate) const LAST_SEND: Self = Self { name: "last send", grpc: 45, classic: 180 };
    pub(crate) const STOP: Self = Self { name: "producers stop", grpc: 20, classic: 20 };
    pub(crate) const ARRIVAL: Self = Self { name: "last messages arrive", grpc: 120, classic: 120 };

    pub(crate) fn record(self, classic: bool, began: Instant) {
        let (subject, bound) =
            if classic { ("classic clients", self.classic) } else { ("grpc clients", self.grpc) };
        timing::record(self.name, subject, began.elapsed(), Duration::from_secs(bound));
    }
}
