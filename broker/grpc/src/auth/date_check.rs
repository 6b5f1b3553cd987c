//! Checks that a signed date is current and not replayed.

use std::time::Duration;

use mainstay_messaging::UserName;
use mainstay_node::config::ClientDates;
use mainstay_proto::signature::DATE_HEADER;

use super::replays::Replays;
use super::request_date::RequestDate;
use super::unauthorized;
use crate::rejection::Checked;

#[derive(Debug)]
pub(super) struct DateCheck {
    clock_skew: Duration,
    dates: ClientDates,
    replays: Replays,
}

impl DateCheck {
    pub(super) fn new(clock_skew: Duration, dates: ClientDates) -> Self {
        Self { clock_skew, dates, replays: Replays::default() }
    }

    /// Checks a date that `user` has signed against `now`, in seconds since 1970.
    ///
    /// # Errors
    /// `UNAUTHORIZED`.
    pub(super) fn check(&self, user: &UserName, date: &str, now: i64) -> Checked<()> {
        let date = RequestDate::parse(date)
            .ok_or_else(|| unauthorized(format!("metadata '{DATE_HEADER}' is not a known date format")))?;
        let zone =
            date.zone(now, self.clock_skew, self.dates).map_err(|skewed| unauthorized(skewed.to_string()))?;
        match date {
            RequestDate::Compact(at) if self.dates == ClientDates::AnyZone => {
                if self.replays.record(user, at, zone, now) {
                    return Ok(());
                }
                Err(unauthorized(format!(
                    "this signature was already used when its date was current: a replay, or clients of user \
                     '{user}' run in several time zones, and then need UTC or one user for each zone"
                )))
            }
            // These dates are current only once, so a later replay fails the clock check.
            RequestDate::Compact(_) | RequestDate::Rfc3339(_) => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_proto::rocketmq::Code;

    use super::*;

    /// 2023-12-27T19:46:19Z.
    const NOW: i64 = 1_703_706_379;
    const HOUR: i64 = 3600;

    fn date_check(dates: ClientDates) -> DateCheck {
        DateCheck::new(Duration::from_secs(300), dates)
    }

    fn ann() -> UserName {
        UserName::new("ann").unwrap()
    }

    #[test]
    fn dates_that_are_not_current_are_unauthorized_with_a_reason() {
        for (dates, date, now, words) in [
            (ClientDates::AnyZone, "yesterday", NOW, "is not a known date format"),
            (ClientDates::AnyZone, "20231227T194619Z", NOW + 400, "400 s behind"),
            (ClientDates::AnyZone, "20231227T194619Z", NOW - 400, "400 s ahead"),
            (ClientDates::AnyZone, "20231227T194619Z", NOW + 48 * HOUR, "172800 s behind"),
            (ClientDates::AnyZone, "2023-12-27T19:46:19Z", NOW + HOUR, "3600 s behind"),
            (ClientDates::Utc, "20231227T194619Z", NOW + HOUR, "3600 s behind"),
            (ClientDates::Utc, "2023-12-27T21:46:19+02:00", NOW + 301, "301 s behind"),
        ] {
            let rejection = date_check(dates).check(&ann(), date, now).unwrap_err();
            assert_eq!(rejection.code, Code::Unauthorized, "{date}");
            assert!(rejection.message.contains(words), "{date}: {rejection}");
        }
    }

    #[test]
    fn a_signature_that_is_used_again_later_is_a_replay() {
        for dates in [ClientDates::AnyZone, ClientDates::Utc] {
            let date_check = date_check(dates);
            for date in ["20231227T194619Z", "2023-12-27T19:46:19Z"] {
                assert_eq!(date_check.check(&ann(), date, NOW), Ok(()));
                assert_eq!(
                    date_check.check(&ann(), date, NOW + 299),
                    Ok(()),
                    "several calls in one second have the same date"
                );
                for later in [301, 15 * 60, 30 * 60, 2 * HOUR, 5 * HOUR + 1800, 12 * HOUR] {
                    let rejection = date_check.check(&ann(), date, NOW + later).unwrap_err();
                    assert_eq!(rejection.code, Code::Unauthorized, "{dates:?} {date} {later} s later");
                }
            }
        }
    }

    #[test]
    fn clients_of_every_language_are_accepted_in_every_time_zone() {
        for (date, zone) in [
            ("20231227T194619Z", "UTC"),
            ("20231227T214619Z", "Java in Cairo"),
            ("20231227T144619Z", "Go in New York"),
            ("20231228T013119Z", "Python in Kathmandu"),
            ("20231228T094619Z", "Java on Kiritimati"),
            ("2023-12-27T20:46:19.123456789+01:00", "Rust in Paris"),
        ] {
            assert_eq!(date_check(ClientDates::AnyZone).check(&ann(), date, NOW), Ok(()), "{zone}");
        }
    }
}
