//! Counts and logs what a port refuses. Strangers decide how often that happens, so the log gets only a sample.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tracing::warn;

/// The shortest time between two log lines for one reason.
const LOG_INTERVAL: Duration = Duration::from_secs(10);

/// Why a connection was closed, or a request refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PortRefusal {
    /// The port had no room for a new connection.
    Full,
    /// A stranger made room for a new connection.
    Displaced,
    /// The handshake or a request did not arrive in time.
    SlowRequest,
    /// The peer did not read.
    SlowReader,
    /// The peer broke the protocol, or sent a header that is too large.
    Invalid,
    /// A request got no memory.
    NoMemory,
}

impl PortRefusal {
    pub const ALL: [Self; 6] =
        [Self::Full, Self::Displaced, Self::SlowRequest, Self::SlowReader, Self::Invalid, Self::NoMemory];

    /// The name in logs and metrics.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Full => "full",
            Self::Displaced => "displaced",
            Self::SlowRequest => "slow_request",
            Self::SlowReader => "slow_reader",
            Self::Invalid => "invalid",
            Self::NoMemory => "no_memory",
        }
    }
}

#[derive(Debug, Default)]
pub(crate) struct Refusals([Mutex<Tally>; PortRefusal::ALL.len()]);

#[derive(Debug, Default)]
struct Tally {
    total: u64,
    logged: Option<Instant>,
}

impl Tally {
    /// Returns whether this refusal is logged.
    fn add(&mut self, now: Instant) -> bool {
        self.total += 1;
        let is_due = self.logged.is_none_or(|logged| now >= logged + LOG_INTERVAL);
        if is_due {
            self.logged = Some(now);
        }
        is_due
    }
}

impl Refusals {
    pub(crate) fn add(&self, port: &str, peer: SocketAddr, reason: PortRefusal) {
        let is_logged = self.0[reason as usize].lock().add(Instant::now());
        if is_logged {
            let total = self.total(reason);
            warn!(port, %peer, reason = reason.as_str(), total, "refused a connection or a request");
        }
    }

    pub(crate) fn total(&self, reason: PortRefusal) -> u64 {
        self.0[reason as usize].lock().total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_refusal_is_counted_and_few_are_logged() {
        let (mut tally, now) = (Tally::default(), Instant::now());
        let logged = [now, now + LOG_INTERVAL / 2, now + LOG_INTERVAL].map(|at| tally.add(at));
        assert_eq!((logged, tally.total), ([true, false, true], 3));
    }
}
