//! Validates and converts durations and timestamps of the protocol.

use std::time::{Duration, Instant};

use mainstay_proto::rocketmq::Code;
use mainstay_record::Timestamp;
use mainstay_service::VisibilityLimits;

use crate::caller::Caller;
use crate::rejection::{Checked, Rejection};

/// Longest duration of a long poll.
pub(crate) const MAX_POLL: Duration = Duration::from_secs(20);
/// Visibility timeout of delivered messages if the consumer does not set one.
pub(crate) const DEFAULT_VISIBILITY_TIMEOUT: Duration = Duration::from_secs(60);
/// Long polls with an earlier deadline are rejected.
const MIN_POLL: Duration = Duration::from_millis(50);
/// Assumed timeout of unary calls if the client's settings contain none. It is the default of most clients.
const DEFAULT_REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

/// The visibility timeout for the messages of a receive call.
///
/// # Errors
/// `ILLEGAL_INVISIBLE_TIME` outside of 10 s to 12 h.
pub(crate) fn receive_visibility_timeout(wire: Option<&prost_types::Duration>) -> Checked<Duration> {
    wire.map_or(Ok(DEFAULT_VISIBILITY_TIMEOUT), |wire| {
        Ok(VisibilityLimits::GRPC_RECEIVE.check(Duration::try_from(*wire).ok())?)
    })
}

/// The new visibility timeout of a message. Zero makes it visible at once.
///
/// # Errors
/// `ILLEGAL_INVISIBLE_TIME` if it is missing or outside of 0 to 12 h.
pub(crate) fn new_visibility_timeout(wire: Option<&prost_types::Duration>) -> Checked<Duration> {
    let wire =
        wire.ok_or_else(|| Rejection::new(Code::IllegalInvisibleTime, "invisible_duration is missing"))?;
    Ok(VisibilityLimits::GRPC_CHANGE.check(Duration::try_from(*wire).ok())?)
}

/// When a long poll ends. The client may ask for a shorter poll. If it sets no polling time, half of its timeout for
/// unary calls is reserved for the response.
///
/// # Errors
/// `ILLEGAL_POLLING_TIME` if the polling time is negative or the deadline is too near.
pub(crate) fn poll_end(
    caller: &Caller,
    wire: Option<&prost_types::Duration>,
    request_timeout: Option<Duration>,
) -> Checked<Instant> {
    let requested = match wire {
        None => None,
        Some(wire) => Some(
            Duration::try_from(*wire)
                .map_err(|_| Rejection::new(Code::IllegalPollingTime, "long_polling_timeout is negative"))?,
        ),
    };
    let longest = caller.received + MAX_POLL;
    let Some(deadline) = caller.poll_deadline() else {
        return Ok(
            requested.map_or(longest, |requested| longest.min(caller.received + requested.min(MAX_POLL)))
        );
    };
    if deadline < caller.received + MIN_POLL {
        return Err(Rejection::new(
            Code::IllegalPollingTime,
            format!("the deadline of the call is nearer than {} ms", MIN_POLL.as_millis()),
        ));
    }
    let end = match requested {
        Some(requested) => caller.received + requested.min(MAX_POLL),
        None => {
            let reserve = request_timeout.unwrap_or(DEFAULT_REQUEST_TIMEOUT) / 2;
            deadline.checked_sub(reserve).unwrap_or(caller.received).max(caller.received)
        }
    };
    Ok(end.min(longest).min(deadline))
}

/// When to give up a poll at another broker. Its response needs some time to arrive after the poll has ended there.
pub(crate) fn relay_end(caller: &Caller, poll_end: Instant) -> Instant {
    let end = poll_end + Duration::from_secs(2);
    caller.poll_deadline().map_or(end, |deadline| deadline.min(end))
}

/// When to give up looking up topics and loading messages. A call that does not wait for messages has a second for it.
pub(crate) fn lookup_end(poll_end: Instant) -> Instant {
    poll_end.max(Instant::now() + Duration::from_secs(1))
}

pub(crate) fn wire_duration(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: duration.subsec_nanos() as i32,
    }
}

pub(crate) fn wire_timestamp(at: Timestamp) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: i64::try_from(at.0 / 1000).unwrap_or(i64::MAX),
        nanos: (at.0 % 1000) as i32 * 1_000_000,
    }
}

/// Converts to milliseconds since 1970. Earlier times become zero.
pub(crate) fn timestamp(wire: &prost_types::Timestamp) -> Timestamp {
    let seconds = u64::try_from(wire.seconds).unwrap_or(0);
    let millis = u64::try_from(wire.nanos / 1_000_000).unwrap_or(0);
    Timestamp(seconds.saturating_mul(1000).saturating_add(millis))
}

/// As [`timestamp`], but rounded up to the next millisecond.
pub(crate) fn timestamp_rounded_up(wire: &prost_types::Timestamp) -> Timestamp {
    let part = u64::from(wire.nanos % 1_000_000 > 0);
    Timestamp(timestamp(wire).0.saturating_add(part))
}

#[cfg(test)]
mod tests {
    use tonic::metadata::MetadataMap;

    use super::*;
    use crate::caller::Origin;

    fn wire(seconds: i64, nanos: i32) -> Option<prost_types::Duration> {
        Some(prost_types::Duration { seconds, nanos })
    }

    #[test]
    fn visibility_timeouts_are_bounded() {
        let twelve_hours = 12 * 3600;
        for (value, expected) in [
            (wire(10, 0), Some(10)),
            (wire(twelve_hours, 0), Some(12 * 3600)),
            (None, Some(60)),
            (wire(9, 999_999_999), None),
            (wire(twelve_hours, 1), None),
            (wire(-1, 0), None),
            (wire(0, 0), None),
        ] {
            let outcome = receive_visibility_timeout(value.as_ref());
            assert_eq!(outcome.as_ref().ok().map(Duration::as_secs), expected, "{value:?}");
            if let Err(rejection) = outcome {
                assert_eq!(rejection.code, Code::IllegalInvisibleTime);
                assert!(rejection.message.contains("invisible_duration"), "{rejection}");
            }
        }
        for (value, expected) in [
            (wire(0, 0), Some(0)),
            (wire(twelve_hours, 0), Some(12 * 3600)),
            (wire(twelve_hours, 1), None),
            (wire(0, -1), None),
            (None, None),
        ] {
            let outcome = new_visibility_timeout(value.as_ref());
            assert_eq!(outcome.as_ref().ok().map(Duration::as_secs), expected, "{value:?}");
            assert!(
                outcome.is_ok()
                    || outcome.is_err_and(|rejection| rejection.code == Code::IllegalInvisibleTime)
            );
        }
    }

    #[test]
    fn a_visibility_timeout_above_the_limit_is_called_too_large() {
        let rejection = receive_visibility_timeout(wire(12 * 3600 + 1, 0).as_ref()).unwrap_err();
        assert!(rejection.message.contains("the invisibleTime is too large"), "{rejection}");
    }

    #[test]
    fn polls_end_before_the_deadline_and_within_twenty_seconds() {
        for (timeout, requested, expected_ms) in [
            (None, None, Some(20_000)),
            (None, wire(7, 0), Some(7_000)),
            (None, wire(100, 0), Some(20_000)),
            (None, wire(0, 0), Some(0)),
            (None, wire(-1, 0), None),
            (Some("23S"), None, Some(20_000)),
            (Some("8S"), None, Some(6_350)),
            (Some("8S"), wire(5, 0), Some(5_000)),
            (Some("8S"), wire(20, 0), Some(7_850)),
            (Some("40S"), None, Some(20_000)),
            (Some("1S"), None, Some(0)),
            (Some("50m"), None, None),
        ] {
            let mut metadata = MetadataMap::new();
            if let Some(timeout) = timeout {
                metadata.insert("grpc-timeout", timeout.parse().unwrap());
            }
            let caller = Caller::new(metadata, Origin::Client);
            let outcome = poll_end(&caller, requested.as_ref(), None);
            let waited = outcome.as_ref().ok().map(|until| (*until - caller.received).as_millis());
            assert_eq!(waited, expected_ms, "{timeout:?} {requested:?}");
            assert!(
                outcome.is_ok() || outcome.is_err_and(|rejection| rejection.code == Code::IllegalPollingTime)
            );
        }
    }

    #[test]
    fn half_of_the_timeout_for_unary_calls_is_reserved_for_the_response() {
        let mut metadata = MetadataMap::new();
        metadata.insert("grpc-timeout", "20S".parse().unwrap());
        let caller = Caller::new(metadata, Origin::Client);
        let until = poll_end(&caller, None, Some(Duration::from_secs(10))).unwrap();
        assert_eq!((until - caller.received).as_millis(), 14_850);
    }

    #[test]
    fn timestamps_keep_milliseconds() {
        let at = Timestamp(1_700_000_000_123);
        assert_eq!(timestamp(&wire_timestamp(at)), at);
        assert_eq!(timestamp(&prost_types::Timestamp { seconds: -5, nanos: -1 }), Timestamp(0));
    }
}
