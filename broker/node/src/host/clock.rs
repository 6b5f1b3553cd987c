//! The clocks of a broker: a monotonic clock for timeouts, the wall clock, and the time of day of its broker group.
//!
//! Leases expire while a machine is suspended. A [`Moment`] therefore includes suspended time (the kernel's
//! `CLOCK_BOOTTIME`), while an [`Instant`], which timers use, does not. Callers' deadlines are instants; the consensus
//! core works with moments.
//!
//! Invariant: for increasing instants, moments never decrease, and no moment is later than the true time at
//! which it was taken. A moment may be slightly early. This is as if the process had been paused after it read the
//! clock, which the lease rules allow for.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::time::Instant;
use std::time::SystemTime;
use std::time::UNIX_EPOCH;

use mainstay_consensus::Moment;
use mainstay_record::Timestamp;
use parking_lot::Mutex;
use rustix::time::ClockId;
use rustix::time::Timespec;
use rustix::time::clock_gettime;

/// Monotonic time since the broker started. Clones show the same time.
#[derive(Debug, Clone)]
pub struct BrokerClock {
    origin: Instant,
    suspended: Arc<Suspended>,
}

/// How long the machine has been suspended since the broker started.
struct Suspended {
    /// How far `CLOCK_BOOTTIME` was ahead of `CLOCK_MONOTONIC` when the broker started.
    before: Duration,
    /// Suspended time so far in nanoseconds. Never decreases.
    total: AtomicU64,
}

impl BrokerClock {
    pub fn start() -> Self {
        Self { origin: Instant::now(), suspended: Arc::new(Suspended::since(boottime_ahead())) }
    }

    /// The moment of `at`. If the machine was suspended since `at`, that time is included.
    pub(crate) fn moment(&self, at: Instant) -> Moment {
        Moment(at.saturating_duration_since(self.origin) + self.suspended.update(boottime_ahead()))
    }

    pub(crate) fn now(&self) -> Moment {
        self.moment(Instant::now())
    }
}

impl mainstay_replica::Clock for BrokerClock {
    fn instant(&self) -> Instant {
        Instant::now()
    }

    fn moment(&self, at: Instant) -> Moment {
        Self::moment(self, at)
    }

    fn instant_of(&self, moment: Moment, now: Instant, at_most: Duration) -> Instant {
        let limit = now + at_most;
        let awake = moment.0.saturating_sub(self.suspended.total());
        self.origin.checked_add(awake).map_or(limit, |instant| instant.min(limit))
    }

    fn wall(&self) -> Timestamp {
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Timestamp(since_epoch.as_millis() as u64)
    }
}

/// The replica's time of day, for tasks that cannot wait for the replica. It advances by the monotonic clock between
/// two readings, so a wrong wall clock has no other effect here than it has in the replica.
#[derive(Debug)]
pub(super) struct TimeOfDay {
    clock: BrokerClock,
    reading: Mutex<(Moment, Timestamp)>,
}

impl TimeOfDay {
    pub(super) fn new(clock: BrokerClock) -> Self {
        let reading = Mutex::new((clock.now(), mainstay_replica::Clock::wall(&clock)));
        Self { clock, reading }
    }

    /// Takes the moment before it calls `read`, so that a pause in between cannot shorten a delay.
    pub(super) fn update(&self, read: impl FnOnce() -> Timestamp) {
        let reading = (self.clock.now(), read());
        *self.reading.lock() = reading;
    }

    pub(super) fn now(&self) -> Timestamp {
        let (at, shown) = *self.reading.lock();
        shown.plus_millis(self.clock.now().0.saturating_sub(at.0).as_micros().div_ceil(1000) as u64)
    }
}

impl Suspended {
    fn since(before: Duration) -> Self {
        Self { before, total: AtomicU64::new(0) }
    }

    fn total(&self) -> Duration {
        Duration::from_nanos(self.total.load(Ordering::Relaxed))
    }

    /// Updates the suspended time from the current lead of `CLOCK_BOOTTIME`, and returns it.
    fn update(&self, ahead: Duration) -> Duration {
        let suspended = ahead.saturating_sub(self.before).as_nanos() as u64;
        let previous = self.total.fetch_max(suspended, Ordering::Relaxed);
        Duration::from_nanos(previous.max(suspended))
    }
}

impl fmt::Debug for Suspended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Suspended").field(&self.total()).finish()
    }
}

/// How far `CLOCK_BOOTTIME` is ahead of `CLOCK_MONOTONIC`. The monotonic clock is read last, so that a delay between
/// the two reads can only make the result smaller.
fn boottime_ahead() -> Duration {
    let boot = since_boot(clock_gettime(ClockId::Boottime));
    boot.saturating_sub(since_boot(clock_gettime(ClockId::Monotonic)))
}

fn since_boot(time: Timespec) -> Duration {
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use mainstay_replica::Clock as _;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// A clock that started after the machine had been suspended for `ahead`.
    fn clock(ahead: Duration) -> BrokerClock {
        BrokerClock { origin: Instant::now(), suspended: Arc::new(Suspended::since(ahead)) }
    }

    /// [`BrokerClock::moment`] while `CLOCK_BOOTTIME` is ahead by `ahead`.
    fn moment(clock: &BrokerClock, at: Instant, ahead: Duration) -> Moment {
        Moment(at.saturating_duration_since(clock.origin) + clock.suspended.update(ahead))
    }

    #[test]
    fn moments_include_suspended_time() {
        let clock = clock(7 * SECOND);
        let at = clock.origin + SECOND;
        assert_eq!(moment(&clock, at, 7 * SECOND), Moment(SECOND));
        assert_eq!(moment(&clock, at, 17 * SECOND), Moment(11 * SECOND), "ten seconds of suspension");
        let lease_end = Moment(5 * SECOND);
        assert!(lease_end < moment(&clock, at, 17 * SECOND), "a lease from before has expired");
    }

    #[test]
    fn moments_never_decrease_when_a_clock_reading_is_delayed() {
        let clock = clock(Duration::ZERO);
        let at = clock.origin + SECOND;
        let after = moment(&clock, at, 3 * SECOND);
        // A delay between the two reads makes the result too small.
        assert_eq!(moment(&clock, at, 2 * SECOND), after);
        assert_eq!(moment(&clock, at + SECOND, 2 * SECOND), after.plus(SECOND));
    }

    #[test]
    fn timers_fire_at_their_moment() {
        let clock = clock(Duration::ZERO);
        let now = clock.origin + SECOND;
        let soon = moment(&clock, now, 10 * SECOND).plus(SECOND);
        assert_eq!(
            clock.instant_of(soon, now, 5 * SECOND),
            now + SECOND,
            "an earlier suspension does not delay it"
        );
        assert_eq!(clock.instant_of(Moment::NEVER, now, 5 * SECOND), now + 5 * SECOND);
        assert_eq!(clock.instant_of(soon.plus(9 * SECOND), now, 5 * SECOND), now + 5 * SECOND);
    }

    #[test]
    fn the_real_clocks_are_consistent() {
        let clock = BrokerClock::start();
        let (first, instant) = (clock.now(), Instant::now());
        std::thread::sleep(Duration::from_millis(20));
        let second = clock.now();
        assert!(second.since(first) >= Duration::from_millis(20));
        assert!(clock.moment(instant) >= first && clock.moment(instant) <= second);
    }
}
