//! `spec.storage.retention`: how long brokers keep messages.

use std::time::Duration;

use mainstay_crds::cluster::{self, FOREVER};
use mainstay_record::parse_duration;

use super::{FieldError, quantity};

/// When brokers delete messages. `None` means no limit.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RetentionLimits {
    pub time: Option<Duration>,
    /// Bytes, in whole mebibytes.
    pub size: Option<u64>,
}

pub(super) fn read(spec: &cluster::Retention, errors: &mut Vec<FieldError>) -> RetentionLimits {
    let time = (spec.time != FOREVER).then(|| match parse_duration(&spec.time) {
        Ok(time) if !time.is_zero() => time,
        _ => {
            let problem = format!("'{}' is neither a duration such as 72h nor {FOREVER}", spec.time);
            errors.push(FieldError::new("spec.storage.retention.time", problem));
            Duration::ZERO
        }
    });
    let size = spec.size.as_deref().and_then(|text| {
        let size = parse_size(text);
        if size.is_none() {
            let problem = format!("'{text}' is not a size such as 512Mi or 15Gi");
            errors.push(FieldError::new("spec.storage.retention.size", problem));
        }
        size
    });
    RetentionLimits { time, size }
}

fn parse_size(quantity: &str) -> Option<u64> {
    let size = quantity::bytes(quantity).and_then(|bytes| u64::try_from(bytes).ok());
    size.filter(|bytes| *bytes > 0 && bytes.is_multiple_of(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::parse_size;

    #[test]
    fn sizes_are_whole_mebibytes() {
        for (text, size) in [("512Mi", 512 << 20), ("15Gi", 15 << 30), ("2Ti", 2 << 40)] {
            assert_eq!(parse_size(text), Some(size));
        }
        for text in ["", "Gi", "0Gi", "15", "15G", "1.5Mi", "-1Gi", "99999999999999999999Ti"] {
            assert_eq!(parse_size(text), None, "{text}");
        }
    }
}
