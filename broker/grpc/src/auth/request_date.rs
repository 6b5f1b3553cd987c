//! Parses the dates that clients sign and compares them with the broker's clock.
//!
//! Most official clients sign their local time but label it as UTC. Such a date is current if it matches the broker's
//! clock in some time zone, within the allowed clock skew.

use std::time::Duration;

use mainstay_node::config::ClientDates;
use prost_types::Timestamp;

/// Seconds of a quarter hour. The offset of every time zone is a multiple of it.
pub(super) const QUARTER_HOUR: i64 = 15 * 60;
/// Offsets of time zones in quarter hours, from UTC-12 to UTC+14.
const ZONES: std::ops::RangeInclusive<i64> = -48..=56;
/// `yyyyMMddTHHmmssZ`.
const COMPACT_LEN: usize = 16;
const LONGEST: usize = 40;

/// Offset of a time zone from UTC in quarter hours.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Zone(pub(super) i64);

/// The date of a request, in seconds since 1970.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RequestDate {
    /// Labelled as UTC, but may be the client's local time.
    Compact(i64),
    /// Has an explicit offset from UTC.
    Rfc3339(i64),
}

/// The date differs too much from the broker's clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "x-mq-date-time is {} s {} the broker's clock{}; {} s are allowed",
    .difference.unsigned_abs(), if *.difference < 0 { "behind" } else { "ahead of" },
    if *.any_zone { ", apart from the time zone" } else { "" }, .allowed
)]
pub(super) struct ClockSkew {
    difference: i64,
    allowed: u64,
    any_zone: bool,
}

impl RequestDate {
    /// `None` if the text is in neither format.
    pub(super) fn parse(text: &str) -> Option<Self> {
        if !text.is_ascii() || text.len() > LONGEST {
            return None;
        }
        let seconds = |text: &str| text.parse::<Timestamp>().ok().map(|stamp| stamp.seconds);
        if text.len() != COMPACT_LEN {
            return text.contains(':').then(|| seconds(text)).flatten().map(Self::Rfc3339);
        }
        let digits = |range: std::ops::Range<usize>| {
            text.get(range).filter(|part| part.bytes().all(|byte| byte.is_ascii_digit()))
        };
        if text.get(8..9) != Some("T") || text.get(15..) != Some("Z") {
            return None;
        }
        let (year, month, day) = (digits(0..4)?, digits(4..6)?, digits(6..8)?);
        let (hour, minute, second) = (digits(9..11)?, digits(11..13)?, digits(13..15)?);
        seconds(&format!("{year}-{month}-{day}T{hour}:{minute}:{second}Z")).map(Self::Compact)
    }

    /// The time zone in which the date matches `now`, within `skew`.
    ///
    /// # Errors
    /// [`ClockSkew`] if there is none.
    pub(super) fn zone(self, now: i64, skew: Duration, dates: ClientDates) -> Result<Zone, ClockSkew> {
        let allowed = skew.as_secs();
        let (difference, any_zone) = match self {
            Self::Compact(at) => (at.saturating_sub(now), dates == ClientDates::AnyZone),
            Self::Rfc3339(at) => (at.saturating_sub(now), false),
        };
        let zone =
            if any_zone { difference.saturating_add(QUARTER_HOUR / 2).div_euclid(QUARTER_HOUR) } else { 0 };
        if !ZONES.contains(&zone) {
            return Err(ClockSkew { difference, allowed, any_zone: false });
        }
        let rest = difference - zone * QUARTER_HOUR;
        if rest.unsigned_abs() > allowed {
            return Err(ClockSkew { difference: rest, allowed, any_zone });
        }
        Ok(Zone(zone))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: i64 = 1_703_706_379; // 2023-12-27T19:46:19Z
    const SKEW: Duration = Duration::from_secs(300);

    #[test]
    fn every_format_that_clients_use_is_parsed() {
        for (text, date) in [
            ("20231227T194619Z", Some(RequestDate::Compact(NOW))),
            ("19700101T000000Z", Some(RequestDate::Compact(0))),
            ("2023-12-27T19:46:19Z", Some(RequestDate::Rfc3339(NOW))),
            ("2023-12-27T19:46:19.123456789Z", Some(RequestDate::Rfc3339(NOW))),
            ("2023-12-27T21:46:19.5+02:00", Some(RequestDate::Rfc3339(NOW))),
            ("2023-12-27T10:46:19-09:00", Some(RequestDate::Rfc3339(NOW))),
            ("", None),
            ("now", None),
            ("20231227T194619", None),
            ("20231227 194619Z", None),
            ("20231327T194619Z", None),
            ("20231232T194619Z", None),
            ("20231227T254619Z", None),
            ("20231227T19-619Z", None),
            ("2023122éT194619Z", None),
            ("2023-12-27T99:46:19Z", None),
            ("1703706379", None),
        ] {
            assert_eq!(RequestDate::parse(text), date, "{text}");
        }
    }

    #[test]
    fn no_input_causes_a_panic() {
        for good in ["20231227T194619Z", "2023-12-27T19:46:19.123456789+02:00"] {
            for at in 0..good.len() {
                for byte in 0x20..=0x7e_u8 {
                    let mut text = good.as_bytes().to_vec();
                    text[at] = byte;
                    let text = String::from_utf8(text).unwrap();
                    if let Some(date) = RequestDate::parse(&text) {
                        let _ = date.zone(NOW, SKEW, ClientDates::AnyZone);
                    }
                    let _ = RequestDate::parse(&text[..at]);
                    let _ = RequestDate::parse(&format!("{text}{text}"));
                }
            }
        }
        for seconds in [i64::MIN, i64::MAX] {
            for dates in [ClientDates::AnyZone, ClientDates::Utc] {
                assert!(RequestDate::Rfc3339(seconds).zone(NOW, SKEW, dates).is_err());
                assert!(RequestDate::Compact(seconds).zone(NOW, SKEW, dates).is_err());
            }
        }
    }

    #[test]
    fn a_local_time_is_current_in_its_time_zone() {
        let zone = |difference: i64| {
            RequestDate::Compact(NOW + difference).zone(NOW, SKEW, ClientDates::AnyZone).ok()
        };
        const HOUR: i64 = 3600;
        for (difference, quarters) in [
            (0, 0),
            (300, 0),
            (-300, 0),
            (2 * HOUR + 299, 8),
            (5 * HOUR + 45 * 60 - 300, 23),
            (-12 * HOUR - 300, -48),
            (14 * HOUR + 300, 56),
        ] {
            assert_eq!(zone(difference), Some(Zone(quarters)), "{difference}");
        }
        for difference in [301, -301, 450, -450, HOUR + 301, -12 * HOUR - 301, 14 * HOUR + 301, 48 * HOUR] {
            assert_eq!(zone(difference), None, "{difference}");
        }
    }

    #[test]
    fn dates_with_a_known_offset_match_utc_only() {
        for (date, dates) in [
            (RequestDate::Rfc3339 as fn(i64) -> RequestDate, ClientDates::AnyZone),
            (RequestDate::Rfc3339, ClientDates::Utc),
            (RequestDate::Compact, ClientDates::Utc),
        ] {
            assert_eq!(date(NOW - 300).zone(NOW, SKEW, dates), Ok(Zone(0)));
            let error = date(NOW - 3600).zone(NOW, SKEW, dates).unwrap_err().to_string();
            assert_eq!(error, "x-mq-date-time is 3600 s behind the broker's clock; 300 s are allowed");
        }
        let error = RequestDate::Compact(NOW + 3600 + 400).zone(NOW, SKEW, ClientDates::AnyZone).unwrap_err();
        assert_eq!(
            error.to_string(),
            "x-mq-date-time is 400 s ahead of the broker's clock, apart from the time zone; 300 s are allowed"
        );
    }
}
