//! Leader election among several operators, by the rules of client-go. Only the active operator may act.
//!
//! An operator takes over a lease only after it has itself observed it unchanged for the whole lease duration, so
//! clocks need not agree. Every write carries the resource version that was read, so two operators never both succeed.
//! The holder stops acting before the lease can be taken over: it counts from before it sent its last successful
//! renewal.
//!
//! The lease is short, because failovers wait while a lost operator holds it. A holder whose renewals are slow writes a
//! longer one. Until that write has succeeded, the holder may have to pause. It gives up only if another operator has
//! taken over, or if the extended deadline passes without a renewal.
//!
//! The rules are in [`LeaseCandidate`], which is pure. The operator applies them to a Kubernetes Lease in `elector`,
//! and the simulation applies them to a simulated one.

#[cfg(feature = "controller")]
pub mod elector;

use std::time::Duration;

use crate::group::decide::observed::Moment;

/// How long the holder keeps the long lease after a slow renewal.
const SLOW_MEMORY: Duration = Duration::from_secs(120);

/// Timing of the election. `renew_deadline < lease_duration` keeps two operators from acting at the same time.
#[derive(Clone, Copy, Debug)]
pub struct LeaseTiming {
    /// How long a lease must have been unchanged before another operator takes it over.
    pub lease_duration: Duration,
    /// How long the holder acts without a successful renewal.
    pub renew_deadline: Duration,
    /// Time between the beginnings of two attempts to acquire or renew the lease.
    pub retry_period: Duration,
    /// Added to the duration and to the deadline while the API server is slow.
    pub slow_extension: Duration,
}

/// The holder goes on while each call takes up to 8 s: two renewals in a row then fit into the extended deadline. The
/// 10 s of client-go would allow for half of that.
impl Default for LeaseTiming {
    fn default() -> Self {
        Self {
            lease_duration: Duration::from_secs(6),
            renew_deadline: Duration::from_secs(4),
            retry_period: Duration::from_secs(1),
            slow_extension: Duration::from_secs(14),
        }
    }
}

impl LeaseTiming {
    /// How long one call to the API server may take. After a call that is never answered, there is time for another.
    pub fn call_timeout(self) -> Duration {
        (self.renew_deadline + self.slow_extension) / 2
    }
}

/// The lease as it was read or written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObservedLease {
    pub holder: Option<String>,
    pub version: String,
    /// The lease duration that the holder wrote.
    pub duration: Duration,
}

/// The next step for the lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseStep {
    Acquire,
    Renew,
    Wait,
}

/// One operator in the election. In each attempt to acquire or renew the lease, it reads the lease, unless the last
/// attempt has written it, and writes it if [`next_step`](Self::next_step) says so. An attempt that fails changes
/// nothing.
#[derive(Debug)]
pub struct LeaseCandidate {
    identity: String,
    timing: LeaseTiming,
    /// Version of another operator's lease, and when it was first observed.
    observed: Option<(String, Moment)>,
    /// When the last write was about to be sent.
    sent: Moment,
    /// Renewals are extended until this time.
    slow_until: Moment,
    held_until: Moment,
    lost_at: Moment,
}

impl LeaseCandidate {
    pub fn new(identity: String, timing: LeaseTiming) -> Self {
        let never = Moment::default();
        Self {
            identity,
            timing,
            observed: None,
            sent: never,
            slow_until: never,
            held_until: never,
            lost_at: never,
        }
    }

    /// Until when this operator may act.
    pub fn held_until(&self) -> Moment {
        self.held_until
    }

    /// Whether another operator may have been active. This one must then forget what it knows before it acts again.
    pub fn is_lost(&self, now: Moment) -> bool {
        now >= self.lost_at
    }

    /// The lease duration for the write that [`next_step`](Self::next_step) has asked for.
    pub fn lease_duration(&self) -> Duration {
        self.timing.lease_duration + self.extension()
    }

    fn extension(&self) -> Duration {
        if self.sent < self.slow_until { self.timing.slow_extension } else { Duration::ZERO }
    }

    fn deadline(&self) -> Moment {
        self.sent.plus(self.timing.renew_deadline + self.extension())
    }

    /// The write that [`next_step`](Self::next_step) has asked for was accepted.
    pub fn written(&mut self) {
        self.held_until = self.deadline();
        self.lost_at = self.sent.plus(self.timing.renew_deadline + self.timing.slow_extension);
    }

    /// This operator may not act any more. Call it before the lease is released.
    pub fn resign(&mut self) {
        (self.held_until, self.lost_at) = Default::default();
    }

    /// The next step, given the lease as it is now; `None` if it does not exist.
    pub fn next_step(&mut self, lease: Option<&ObservedLease>, now: Moment) -> LeaseStep {
        let step = self.compare(lease, now);
        // Another operator may have acquired and released the lease while this one paused.
        let was_interrupted =
            step == LeaseStep::Acquire && now >= self.held_until && self.lost_at > Moment::default();
        if step == LeaseStep::Wait || was_interrupted {
            self.resign();
            return LeaseStep::Wait;
        }
        if step == LeaseStep::Renew && now.since(self.sent) > self.timing.retry_period * 2 {
            self.slow_until = now.plus(SLOW_MEMORY);
        }
        self.sent = now;
        // A write that shortens the lease may take effect without a response.
        self.held_until = self.held_until.min(self.deadline());
        step
    }

    fn compare(&mut self, lease: Option<&ObservedLease>, now: Moment) -> LeaseStep {
        let Some(lease) = lease else { return LeaseStep::Acquire };
        let Some(holder) = lease.holder.as_deref().filter(|holder| !holder.is_empty()) else {
            return LeaseStep::Acquire;
        };
        if holder == self.identity {
            return LeaseStep::Renew;
        }
        match &self.observed {
            Some((version, since)) if *version == lease.version => {
                if now.since(*since) >= lease.duration {
                    LeaseStep::Acquire
                } else {
                    LeaseStep::Wait
                }
            }
            _ => {
                self.observed = Some((lease.version.clone(), now));
                LeaseStep::Wait
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(secs: u64) -> Moment {
        Moment(Duration::from_secs(secs))
    }

    fn held(by: &str, version: &str) -> ObservedLease {
        ObservedLease {
            holder: Some(by.to_owned()),
            version: version.to_owned(),
            duration: Duration::from_secs(10),
        }
    }

    fn candidate() -> LeaseCandidate {
        LeaseCandidate::new("a".to_owned(), LeaseTiming::default())
    }

    #[test]
    fn a_free_lease_is_acquired_and_an_own_lease_is_renewed() {
        let mut candidate = candidate();
        assert_eq!(candidate.next_step(None, at(0)), LeaseStep::Acquire);
        assert_eq!(candidate.next_step(Some(&held("", "1")), at(0)), LeaseStep::Acquire);
        assert_eq!(candidate.next_step(Some(&held("a", "2")), at(0)), LeaseStep::Renew);
    }

    #[test]
    fn another_operators_lease_is_acquired_only_after_it_was_unchanged_for_its_duration() {
        let mut candidate = candidate();
        assert_eq!(candidate.next_step(Some(&held("b", "1")), at(100)), LeaseStep::Wait);
        assert_eq!(candidate.next_step(Some(&held("b", "1")), at(109)), LeaseStep::Wait);
        assert_eq!(candidate.next_step(Some(&held("b", "2")), at(110)), LeaseStep::Wait, "it was renewed");
        assert_eq!(candidate.next_step(Some(&held("b", "2")), at(119)), LeaseStep::Wait);
        assert_eq!(candidate.next_step(Some(&held("b", "2")), at(120)), LeaseStep::Acquire);
    }

    #[test]
    fn a_lease_is_held_from_before_the_write_until_another_operator_has_it() {
        let mut candidate = candidate();
        assert_eq!(candidate.next_step(None, at(11)), LeaseStep::Acquire);
        assert_eq!(candidate.held_until(), at(0), "it is not written yet");
        candidate.written();
        assert_eq!(candidate.held_until(), at(15));
        assert_eq!(candidate.next_step(Some(&held("a", "1")), at(12)), LeaseStep::Renew);
        assert_eq!(candidate.held_until(), at(15), "an attempt without an answer changes nothing");
        assert_eq!(candidate.next_step(Some(&held("b", "2")), at(12)), LeaseStep::Wait);
        assert_eq!(candidate.held_until(), at(0));
    }

    #[test]
    fn a_slow_renewal_extends_the_lease_for_a_while() {
        let mut candidate = candidate();
        let mut renew = |second| {
            assert_eq!(candidate.next_step(Some(&held("a", "1")), at(second)), LeaseStep::Renew);
            let while_writing = candidate.held_until();
            candidate.written();
            (candidate.lease_duration().as_secs(), while_writing, candidate.held_until())
        };
        assert_eq!(renew(1), (6, at(0), at(5)));
        assert_eq!(renew(9), (20, at(5), at(27)));
        (10..129).for_each(|second| assert_eq!(renew(second).0, 20));
        assert_eq!(renew(129), (6, at(133), at(133)));
    }

    #[test]
    fn a_holder_that_has_paused_goes_on_only_if_the_lease_is_still_its_own() {
        for (holder, is_lost) in [("a", false), ("b", true), ("", true)] {
            let mut candidate = candidate();
            candidate.next_step(None, at(1));
            candidate.written();
            if candidate.next_step(Some(&held(holder, "1")), at(9)) != LeaseStep::Wait {
                candidate.written();
            }
            assert_eq!(candidate.is_lost(at(10)), is_lost, "{holder}");
        }
    }

    #[test]
    fn the_holder_stops_before_another_operator_takes_over() {
        let timing = LeaseTiming::default();
        assert!(
            timing.renew_deadline < timing.lease_duration && timing.retry_period < timing.renew_deadline / 3
        );
    }
}
