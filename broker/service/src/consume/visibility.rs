//! The visibility timeout of a delivered message: its bounds, and why it changes.

use std::time::Duration;

use crate::error::{Error, Reason, Result};

const MAX_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// The visibility timeouts that a request may ask for.
#[derive(Debug, Clone, Copy)]
pub struct VisibilityLimits {
    min: Duration,
    /// Whether a timeout above the maximum is shortened, as RocketMQ's classic clients expect, or rejected.
    shortens: bool,
}

impl VisibilityLimits {
    pub const GRPC_RECEIVE: Self = Self { min: Duration::from_secs(10), shortens: false };
    /// Zero makes the message visible at once.
    pub const GRPC_CHANGE: Self = Self { min: Duration::ZERO, shortens: false };
    pub const CLASSIC: Self = Self { min: Duration::ZERO, shortens: true };

    /// The timeout to use. `requested` is `None` if it is negative.
    pub fn check(self, requested: Option<Duration>) -> Result<Duration> {
        let (problem, bound, limit) = match requested {
            Some(timeout) if timeout > MAX_TIMEOUT && !self.shortens => ("too large", "at most", MAX_TIMEOUT),
            Some(timeout) if timeout >= self.min => return Ok(timeout.min(MAX_TIMEOUT)),
            _ => ("too small", "at least", self.min),
        };
        let found = requested.map_or_else(
            || "is negative".to_owned(),
            |timeout| format!("{}.{:09} s", timeout.as_secs(), timeout.subsec_nanos()),
        );
        // RocketMQ's clients and tests search for "the invisibleTime is too small" and "too large".
        let text = format!(
            "the invisibleTime is {problem}: invisible_duration {found}, {bound} {} s",
            limit.as_secs()
        );
        Err(Error::new(Reason::InvalidVisibility, text))
    }
}

/// The new visibility timeout of a delivered message, from now on, and why it changes.
#[derive(Debug, Clone, Copy)]
pub enum VisibilityChange {
    Set(Duration),
    /// The consumer could not process the message: the consumer group's retry delay is the minimum.
    Failed(Duration),
    /// No client has received the message, so the delivery does not count as an attempt.
    Undelivered(Duration),
}

impl VisibilityChange {
    pub const fn timeout(self) -> Duration {
        match self {
            Self::Set(timeout) | Self::Failed(timeout) | Self::Undelivered(timeout) => timeout,
        }
    }
}
