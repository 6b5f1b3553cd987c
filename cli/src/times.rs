//! Reads and writes times such as `2026-01-01T00:00:00Z`.

use std::time::SystemTime;

/// # Errors
/// Text that is not a time with a time zone; the message has examples.
pub(crate) fn parse_time(text: &str) -> Result<SystemTime, String> {
    let parsed: Result<jiff::Timestamp, _> = text.trim().parse();
    parsed.map(SystemTime::from).map_err(|_| {
        format!("'{text}' is not a time such as 2026-01-01T00:00:00Z or 2026-01-01T02:00:00+02:00")
    })
}

/// Milliseconds since 1970. Earlier times give 0.
pub(crate) fn unix_millis(at: SystemTime) -> u64 {
    let since = at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Formats milliseconds since 1970. Times that are out of range give an empty text.
pub(crate) fn format_time(at_ms: u64) -> String {
    let at = i64::try_from(at_ms).ok().and_then(|ms| jiff::Timestamp::from_millisecond(ms).ok());
    at.map(|at| at.to_string()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times() {
        let at = parse_time("2026-01-01T02:00:00+02:00").unwrap();
        assert_eq!(unix_millis(at), 1_767_225_600_000);
        assert_eq!(format_time(1_767_225_600_000), "2026-01-01T00:00:00Z");
        for text in ["", "yesterday", "2026-01-01", "2026-13-01T00:00:00Z"] {
            assert!(parse_time(text).unwrap_err().contains("2026-01-01T00:00:00Z"), "{text}");
        }
    }
}
