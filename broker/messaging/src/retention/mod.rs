//! Log retention: decides which messages the leader should trim.
//!
//! Only whole segments free disk space, so trimming covers whole segments, starting with the oldest. Messages above the
//! maximum age are deleted, even if they are unconsumed or in the newest segment. If the log exceeds its maximum size,
//! only messages that all consumer groups have consumed are deleted, and never the newest segment. A leader makes an
//! exception for the newest segment while disks or memory are too full for new messages.

pub(crate) mod copy_forward;
pub(crate) mod sizes;
mod topic;
pub(crate) mod trim;

use mainstay_record::{LogIndex, Timestamp};

/// The retention policy. Everything is kept without limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RetentionPolicy {
    /// The maximum age of messages, in milliseconds.
    pub max_age_ms: Option<u64>,
    /// The target size of the log, in bytes. The log can become larger if its messages are neither consumed nor too
    /// old.
    pub max_bytes: Option<u64>,
}

/// A log segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RetainedSegment {
    pub first: LogIndex,
    pub last: LogIndex,
    pub bytes: u64,
    /// The timestamp of the newest batch.
    pub newest: Timestamp,
}

impl RetainedSegment {
    /// Prepares the segment for measuring its age by the time of day. `now` is the timestamp of a new batch.
    ///
    /// After clocks were ahead, `now` would make older segments expire early. But a segment from the future would be
    /// kept for as long as the clocks were wrong, so it keeps the age that it has by `now`.
    #[must_use]
    pub fn by_time_of_day(self, time_of_day: Timestamp, now: Timestamp) -> Self {
        if self.newest <= time_of_day {
            return self;
        }
        Self { newest: Timestamp(time_of_day.0.saturating_sub(now.millis_since(self.newest))), ..self }
    }
}

/// The last batch that [`crate::Command::Trim`] should delete. `segments` are all segments of the log, oldest first,
/// and `unconsumed_from` is the result of [`crate::State::unconsumed_from`].
///
/// The result stays the same until the segments are deleted. Another trim is only needed if [`crate::State::trims`]
/// returns true.
pub fn trim_point(
    policy: &RetentionPolicy,
    segments: &[RetainedSegment],
    unconsumed_from: Option<LogIndex>,
    now: Timestamp,
) -> Option<LogIndex> {
    let too_old = |segment: &&RetainedSegment| {
        policy.max_age_ms.is_some_and(|max_age| now.millis_since(segment.newest) > max_age)
    };
    let by_age = segments.iter().take_while(too_old).count();

    let mut bytes = segments.iter().fold(0u64, |sum, segment| sum.saturating_add(segment.bytes));
    let too_much = |segment: &&RetainedSegment| {
        let over = policy.max_bytes.is_some_and(|max_bytes| bytes > max_bytes);
        bytes = bytes.saturating_sub(segment.bytes);
        over && unconsumed_from.is_none_or(|from| segment.last < from)
    };
    let (_, older) = segments.split_last()?;
    let by_size = older.iter().take_while(too_much).count();

    let gone = by_age.max(by_size).checked_sub(1)?;
    segments.get(gone).map(|segment| segment.last)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    const HOUR: u64 = 3_600_000;

    /// Segments of ten batches and 100 bytes, one per hour.
    fn segments(count: u64) -> Vec<RetainedSegment> {
        let segment = |n: u64| RetainedSegment {
            first: LogIndex(1 + 10 * n),
            last: LogIndex(10 + 10 * n),
            bytes: 100,
            newest: Timestamp(HOUR * (n + 1)),
        };
        (0..count).map(segment).collect()
    }

    const fn by_age(max_age_ms: u64) -> RetentionPolicy {
        RetentionPolicy { max_age_ms: Some(max_age_ms), max_bytes: None }
    }

    const fn by_size(max_bytes: u64) -> RetentionPolicy {
        RetentionPolicy { max_age_ms: None, max_bytes: Some(max_bytes) }
    }

    #[test]
    fn timestamps_that_are_ahead_neither_shorten_nor_stop_retention() {
        let (time_of_day, now) = (Timestamp(100 * HOUR), Timestamp(900 * HOUR));
        for (hour, expires) in [(97, true), (99, false), (897, true), (899, false)] {
            let segment = RetainedSegment { newest: Timestamp(hour * HOUR), ..segments(1)[0] };
            let segment = segment.by_time_of_day(time_of_day, now);
            let through = trim_point(&by_age(2 * HOUR), &[segment], None, time_of_day);
            assert_eq!(through.is_some(), expires, "written in hour {hour}");
        }
    }

    #[test]
    fn old_messages_are_deleted_even_if_unconsumed() {
        let at = |now| trim_point(&by_age(2 * HOUR), &segments(5), Some(LogIndex(1)), Timestamp(now));
        assert_eq!(at(3 * HOUR), None, "exactly the maximum age");
        assert_eq!(at(3 * HOUR + 1), Some(LogIndex(10)));
        assert_eq!(at(5 * HOUR + 1), Some(LogIndex(30)));
        assert_eq!(at(7 * HOUR), Some(LogIndex(40)));
        assert_eq!(at(7 * HOUR + 1), Some(LogIndex(50)));
        assert_eq!(at(0), None, "clocks may differ");
    }

    #[test]
    fn consumed_messages_are_deleted_above_the_maximum_size() {
        let with = |max_bytes, from: Option<u64>| {
            trim_point(&by_size(max_bytes), &segments(5), from.map(LogIndex), Timestamp(6 * HOUR))
        };
        assert_eq!(with(500, None), None, "exactly the maximum size");
        assert_eq!(with(499, None), Some(LogIndex(10)));
        assert_eq!(with(300, None), Some(LogIndex(20)));
        assert_eq!(with(0, None), Some(LogIndex(40)), "the newest stays");
        assert_eq!(with(0, Some(21)), Some(LogIndex(20)));
        assert_eq!(with(0, Some(20)), Some(LogIndex(10)));
        assert_eq!(with(0, Some(1)), None);
    }

    #[test]
    fn nothing_is_deleted_without_limits_or_segments() {
        let now = Timestamp(1000 * HOUR);
        assert_eq!(trim_point(&RetentionPolicy::default(), &segments(9), None, now), None);
        assert_eq!(trim_point(&by_age(0), &[], None, now), None);
        assert_eq!(trim_point(&by_size(0), &segments(1), None, now), None);
    }

    #[derive(Debug, Clone)]
    struct Case {
        policy: RetentionPolicy,
        segments: Vec<RetainedSegment>,
        unconsumed_from: Option<LogIndex>,
        now: Timestamp,
    }

    impl Case {
        fn trim_point(&self) -> Option<LogIndex> {
            trim_point(&self.policy, &self.segments, self.unconsumed_from, self.now)
        }
    }

    fn case() -> impl Strategy<Value = Case> {
        let segments = vec((1..20u64, 0..200u64, 0..50u64), 0..12).prop_map(|shapes| {
            let (mut last, mut newest) = (0, 0);
            let segment = |(batches, bytes, millis): (u64, u64, u64)| {
                let first = LogIndex(last + 1);
                (last, newest) = (last + batches, newest + millis);
                RetainedSegment { first, last: LogIndex(last), bytes, newest: Timestamp(newest) }
            };
            shapes.into_iter().map(segment).collect()
        });
        let policy = (option::of(0..400u64), option::of(0..1000u64))
            .prop_map(|(max_age_ms, max_bytes)| RetentionPolicy { max_age_ms, max_bytes });
        let from = option::of((0..150u64).prop_map(LogIndex));
        (policy, segments, from, (0..800u64).prop_map(Timestamp)).prop_map(
            |(policy, segments, unconsumed_from, now)| Case { policy, segments, unconsumed_from, now },
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4096, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn only_old_or_consumed_messages_are_deleted(case in case()) {
            let through = case.trim_point();
            prop_assert_eq!(case.trim_point(), through);
            let size: u64 = case.segments.iter().map(|segment| segment.bytes).sum();
            let mut left = size;
            for segment in case.segments.iter().filter(|segment| Some(segment.last) <= through) {
                let old = case.policy.max_age_ms.is_some_and(|age| segment.newest.0 + age < case.now.0);
                let consumed = case.unconsumed_from.is_none_or(|from| segment.last < from);
                let is_newest = case.segments.last().is_some_and(|newest| newest.last == segment.last);
                let needed = case.policy.max_bytes.is_some_and(|max| left > max) && !is_newest;
                prop_assert!(old || consumed && needed, "{:?}", segment);
                left -= segment.bytes;
            }
            if let Some(through) = through {
                prop_assert!(case.segments.iter().any(|segment| segment.last == through));
            }
        }

        #[test]
        fn everything_that_may_be_deleted_is_deleted(case in case()) {
            let through = case.trim_point();
            let Some((_, older)) = case.segments.split_last() else { return Ok(()) };
            let Some(first) = older.iter().find(|segment| Some(segment.last) > through) else { return Ok(()) };
            let left: u64 = case.segments.iter().filter(|s| s.last >= first.last).map(|s| s.bytes).sum();
            let old = case.policy.max_age_ms.is_some_and(|age| first.newest.0 + age < case.now.0);
            let consumed = case.unconsumed_from.is_none_or(|from| first.last < from);
            prop_assert!(!old, "{:?} is too old", first);
            prop_assert!(!consumed || case.policy.max_bytes.is_none_or(|max| left <= max), "{:?}", first);
        }

        #[test]
        fn the_trim_point_never_moves_back(case in case(), later in 0..200u64, bytes in 0..300u64) {
            let through = case.trim_point();
            let mut next = case;
            next.now = next.now.plus_millis(later);
            prop_assert!(next.trim_point() >= through);
            next.unconsumed_from = next.unconsumed_from.map(|from| LogIndex(from.0 + later));
            prop_assert!(next.trim_point() >= through);
            if let Some(newest) = next.segments.last().copied() {
                let first = newest.last.next();
                next.segments.push(RetainedSegment { first, last: first, bytes, newest: newest.newest });
            }
            prop_assert!(next.trim_point() >= through);
        }
    }
}
