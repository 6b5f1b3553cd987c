//! Limits of topics and users: their options, and how they are printed. In the admin API, 0 means no limit.

use std::num::{NonZeroU32, NonZeroU64};

use clap::Args;
use mainstay_proto::control::{RateLimits, UserQuota};
use mainstay_record::parse_size;
use serde::Serialize;

const NONE: &str = "none";

/// An option that is not given leaves its limit as it is.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct RateArgs {
    /// Quota of sent messages a second, or `none`.
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    max_messages_in: Option<u32>,
    /// Quota of sent bytes a second, such as 20MiB, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    max_bytes_in: Option<u64>,
    /// Quota of received messages a second, or `none`.
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    max_messages_out: Option<u32>,
    /// Quota of received bytes a second, such as 20MiB, or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    max_bytes_out: Option<u64>,
}

impl RateArgs {
    pub(crate) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// The limits after the options are applied. `None` stands for no limits, as in the brokers' responses.
    pub(crate) fn applied_to(&self, before: Option<RateLimits>) -> Option<RateLimits> {
        let before = before.unwrap_or_default();
        let after = RateLimits {
            messages_in: self.max_messages_in.map_or(before.messages_in, u64::from),
            bytes_in: self.max_bytes_in.unwrap_or(before.bytes_in),
            messages_out: self.max_messages_out.map_or(before.messages_out, u64::from),
            bytes_out: self.max_bytes_out.unwrap_or(before.bytes_out),
        };
        (after != RateLimits::default()).then_some(after)
    }
}

#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct UserQuotaArgs {
    #[command(flatten)]
    rates: RateArgs,
    /// Quota of connections to each broker, or `none`.
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    max_connections: Option<u32>,
    /// Quota of topics that the user has created, or `none`.
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    max_topics: Option<u32>,
    /// Quota of consumer groups that the user has created, or `none`.
    #[arg(long, value_name = "NUMBER", value_parser = parse_count)]
    max_groups: Option<u32>,
}

impl UserQuotaArgs {
    pub(crate) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    /// As [`RateArgs::applied_to`].
    pub(crate) fn applied_to(&self, before: Option<UserQuota>) -> Option<UserQuota> {
        let before = before.unwrap_or_default();
        let after = UserQuota {
            rates: self.rates.applied_to(before.rates),
            connections: self.max_connections.unwrap_or(before.connections),
            topics: self.max_topics.unwrap_or(before.topics),
            groups: self.max_groups.unwrap_or(before.groups),
        };
        (after != UserQuota::default()).then_some(after)
    }
}

/// Rejects 0, which a user may write to allow nothing, while the brokers would allow everything.
fn parse_count(text: &str) -> Result<u32, String> {
    if text == NONE {
        return Ok(0);
    }
    text.parse().map(NonZeroU32::get).map_err(|_| format!("'{text}' is neither a number above 0 nor {NONE}"))
}

/// As [`parse_count`], for sizes.
pub(crate) fn parse_bytes(text: &str) -> Result<u64, String> {
    match parse_size(text) {
        _ if text == NONE => Ok(0),
        Ok(0) => Err(format!("the size must be above 0; {NONE} removes the limit")),
        parsed => parsed.map_err(|error| format!("{error}, nor {NONE}")),
    }
}

/// Formats a limit as [`parse_bytes`] takes it.
pub(crate) fn format_bytes(limit: Option<NonZeroU64>) -> String {
    let Some(bytes) = limit.map(NonZeroU64::get) else { return NONE.to_owned() };
    let units = [(30, "GiB"), (20, "MiB"), (10, "KiB")];
    let (shift, unit) =
        units.into_iter().find(|(shift, _)| bytes.trailing_zeros() >= *shift).unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}

/// The quota of a topic or a user. JSON has only the limits that are set.
#[derive(Debug, Default, Serialize)]
pub(crate) struct Quota {
    #[serde(skip_serializing_if = "Option::is_none")]
    messages_in: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_in: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    messages_out: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bytes_out: Option<NonZeroU64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    connections: Option<NonZeroU32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    topics: Option<NonZeroU32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    groups: Option<NonZeroU32>,
}

impl Quota {
    pub(crate) fn of_topic(rates: Option<RateLimits>) -> Self {
        let rates = rates.unwrap_or_default();
        Self {
            messages_in: NonZeroU64::new(rates.messages_in),
            bytes_in: NonZeroU64::new(rates.bytes_in),
            messages_out: NonZeroU64::new(rates.messages_out),
            bytes_out: NonZeroU64::new(rates.bytes_out),
            ..Self::default()
        }
    }

    pub(crate) fn of_user(quota: Option<UserQuota>) -> Self {
        let quota = quota.unwrap_or_default();
        Self {
            connections: NonZeroU32::new(quota.connections),
            topics: NonZeroU32::new(quota.topics),
            groups: NonZeroU32::new(quota.groups),
            ..Self::of_topic(quota.rates)
        }
    }

    pub(crate) fn cell(&self) -> String {
        let limits = [
            self.messages_in.map(|max| format!("messages-in={max}/s")),
            self.bytes_in.map(|max| format!("bytes-in={}/s", format_bytes(Some(max)))),
            self.messages_out.map(|max| format!("messages-out={max}/s")),
            self.bytes_out.map(|max| format!("bytes-out={}/s", format_bytes(Some(max)))),
            self.connections.map(|max| format!("connections={max}")),
            self.topics.map(|max| format!("topics={max}")),
            self.groups.map(|max| format!("groups={max}")),
        ];
        let limits: Vec<String> = limits.into_iter().flatten().collect();
        if limits.is_empty() { NONE.to_owned() } else { limits.join(" ") }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_parsed_and_printed_alike_and_zero_is_no_limit_to_ask_for() {
        for text in ["none", "1000B", "1536KiB", "20MiB", "2048GiB"] {
            assert_eq!(format_bytes(NonZeroU64::new(parse_bytes(text).unwrap())), text);
        }
        assert!(parse_bytes("0MiB").is_err() && parse_bytes("20").is_err() && parse_count("0").is_err());
    }

    #[test]
    fn a_table_shows_the_limits_that_are_set() {
        let rates = RateLimits { messages_in: 5, bytes_out: 1 << 20, ..RateLimits::default() };
        let quota = UserQuota { rates: Some(rates), groups: 2, ..UserQuota::default() };
        assert_eq!(Quota::of_user(Some(quota)).cell(), "messages-in=5/s bytes-out=1MiB/s groups=2");
        assert_eq!(Quota::of_topic(None).cell(), "none");
    }
}
