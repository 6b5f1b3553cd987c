//! Detects replays of signed dates.
//!
//! A signature covers only a date in whole seconds, often in local time without an offset. A date that was current at
//! noon is therefore current again an hour later in the next time zone to the west, so an intercepted signature could
//! be replayed. A date that was used before is rejected, with three exceptions: it is current in UTC, it is exactly one
//! hour old (clocks set back after summer time), or the user has recently signed a new date in that time zone.
//!
//! Each broker keeps the used dates in memory, so it cannot detect replays of dates from before its start.

use std::collections::{BTreeMap, HashMap};

use mainstay_messaging::UserName;
use parking_lot::Mutex;

use super::request_date::{QUARTER_HOUR, Zone};

/// Seconds after which a date is no longer current in any time zone.
const MAX_AGE: i64 = 13 * 3600;
/// Seconds for which a time zone belongs to a user after a new date in it.
const ZONE_LIFETIME: i64 = 26 * 3600;
/// One hour as a difference between time zones.
const HOUR_IN_QUARTERS: i64 = 4;
const UTC: Zone = Zone(0);
const BITMAP_WORDS: usize = (QUARTER_HOUR as usize).div_ceil(64);

#[derive(Debug, Default)]
pub(super) struct Replays {
    by_user: Mutex<HashMap<UserName, UserDates>>,
}

/// Dates that one user has signed.
#[derive(Debug, Default)]
struct UserDates {
    /// Keyed by the quarter hour that the dates belong to.
    used: BTreeMap<i64, Vec<UsedSeconds>>,
    /// Time zones of the user's clients, each with the time of its last new date.
    zones: Vec<(Zone, i64)>,
}

/// Seconds of a quarter hour that were used in one time zone, as a bitmap.
#[derive(Debug)]
struct UsedSeconds {
    zone: Zone,
    bits: [u64; BITMAP_WORDS],
}

impl Replays {
    /// Records that `user` signed the date `at`, which matches `now` in `zone`. False if it is a replay.
    pub(super) fn record(&self, user: &UserName, at: i64, zone: Zone, now: i64) -> bool {
        let mut by_user = self.by_user.lock();
        if let Some(dates) = by_user.get_mut(user) {
            return dates.record(at, zone, now);
        }
        by_user.retain(|_, dates| dates.has_recent(now));
        by_user.entry(user.clone()).or_default().record(at, zone, now)
    }
}

impl UserDates {
    fn record(&mut self, at: i64, zone: Zone, now: i64) -> bool {
        let (quarter, second) = (at.div_euclid(QUARTER_HOUR), at.rem_euclid(QUARTER_HOUR) as usize);
        let (word, bit) = (second / 64, 1_u64 << (second % 64));
        if !self.used.contains_key(&quarter) {
            self.used = self.used.split_off(&(now - MAX_AGE).div_euclid(QUARTER_HOUR));
            self.zones.retain(|(_, last)| now - last < ZONE_LIFETIME);
        }
        let used = self.used.entry(quarter).or_default();
        // The same date was current earlier in time zones further east.
        let earlier = used.iter().filter(|seconds| seconds.zone > zone && seconds.bits[word] & bit != 0);
        let clock_set_back = |seconds: &UsedSeconds| seconds.zone.0 - zone.0 == HOUR_IN_QUARTERS;
        let (mut seen, mut legitimate) = (false, zone == UTC);
        for seconds in earlier {
            seen = true;
            legitimate |= clock_set_back(seconds);
        }
        let known_zone = self.zones.iter_mut().find(|(known, _)| *known == zone);
        if seen && !legitimate && known_zone.is_none() {
            return false;
        }
        if seen {
            // Not recorded, so that one exception does not allow another.
            return true;
        }
        match known_zone {
            Some((_, last)) => *last = now,
            None => self.zones.push((zone, now)),
        }
        let at = used.iter().position(|seconds| seconds.zone == zone).unwrap_or_else(|| {
            used.push(UsedSeconds { zone, bits: [0; BITMAP_WORDS] });
            used.len() - 1
        });
        used[at].bits[word] |= bit;
        true
    }

    fn has_recent(&self, now: i64) -> bool {
        self.used
            .last_key_value()
            .is_some_and(|(quarter, _)| *quarter >= (now - MAX_AGE).div_euclid(QUARTER_HOUR))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOON: i64 = 1_703_678_400;

    /// Calls of one user.
    struct UserCalls {
        replays: Replays,
        name: UserName,
    }

    impl UserCalls {
        fn new() -> Self {
            Self { replays: Replays::default(), name: UserName::new("ann").unwrap() }
        }

        /// A new call at `now` in a time zone, given in quarter hours.
        fn calls(&self, now: i64, zone: i64) -> bool {
            self.replays.record(&self.name, now + zone * QUARTER_HOUR, Zone(zone), now)
        }

        /// Replays at `now` a date that was signed at `signed` in `zone`.
        fn repeats(&self, signed: i64, zone: i64, now: i64) -> bool {
            let at = signed + zone * QUARTER_HOUR;
            assert_eq!((at - now) % QUARTER_HOUR, 0, "the date is current in no time zone");
            self.replays.record(&self.name, at, Zone((at - now) / QUARTER_HOUR), now)
        }
    }

    #[test]
    fn clients_may_sign_the_same_second_many_times() {
        let user = UserCalls::new();
        assert!((0..100).all(|_| user.calls(NOON, 8)));
        assert!((0..5000).all(|second| user.calls(NOON + second, 8)));
    }

    #[test]
    fn a_used_date_is_a_replay_in_every_time_zone_to_the_west() {
        for zone in [-20, 4, 8, 23] {
            let user = UserCalls::new();
            assert!(user.calls(NOON, zone));
            for quarters in 1..40 {
                let (now, later) = (NOON + quarters * QUARTER_HOUR, zone - quarters);
                let excused = later == 0 || quarters == 4;
                assert_eq!(user.repeats(NOON, zone, now), excused, "zone {zone}, {quarters} quarters later");
            }
        }
    }

    #[test]
    fn a_refused_replay_does_not_make_its_time_zone_known() {
        let user = UserCalls::new();
        user.calls(NOON, 8);
        user.calls(NOON + 1, 8);
        let later = NOON + 6 * QUARTER_HOUR;
        assert!(!user.repeats(NOON, 8, later));
        assert!(!user.repeats(NOON, 8, later), "a second replay is refused as well");
        assert!(!user.repeats(NOON + 1, 8, later + 1));
    }

    #[test]
    fn clients_in_several_time_zones_may_share_a_user() {
        let user = UserCalls::new();
        assert!(user.calls(NOON, 36) && user.calls(NOON, -20), "both dates are new");
        // Clients in the east call at even seconds only, clients in the west at every second.
        let mut refused = 0;
        for second in (1..20 * 3600).step_by(7) {
            refused += u32::from(second % 2 == 0 && !user.calls(NOON + second, 36));
            refused += u32::from(!user.calls(NOON + second, -20));
        }
        assert_eq!(refused, 0);
    }

    #[test]
    fn clients_are_accepted_after_their_clocks_are_set_back() {
        let user = UserCalls::new();
        assert!((0..3600).all(|second| user.calls(NOON + second, 8)));
        assert!((3600..10_000).all(|second| user.calls(NOON + second, 4)));
    }

    #[test]
    fn users_do_not_affect_each_other() {
        let user = UserCalls::new();
        let other = UserName::new("ben").unwrap();
        user.calls(NOON, 8);
        assert!(user.replays.record(&other, NOON + 8 * QUARTER_HOUR, Zone(2), NOON + 6 * QUARTER_HOUR));
    }

    #[test]
    fn dates_that_cannot_be_current_again_are_forgotten() {
        let user = UserCalls::new();
        for second in (0..3 * 86_400).step_by(60) {
            assert!(user.calls(NOON + second, 8));
        }
        let by_user = user.replays.by_user.lock();
        let dates = &by_user[&user.name];
        assert!(dates.used.len() <= 4 * (13 + 2) + 2, "{}", dates.used.len());
        drop(by_user);
        user.replays.record(&UserName::new("ben").unwrap(), NOON + 4 * 86_400, UTC, NOON + 4 * 86_400);
        assert_eq!(user.replays.by_user.lock().len(), 1, "inactive users are forgotten");
    }
}
