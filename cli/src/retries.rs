//! Delivery order and retry policy of consumer groups: their options, and how they are printed.

use std::time::Duration;

use clap::{Args, ValueEnum};
use mainstay_proto::control::retry_policy::Policy;
use mainstay_proto::control::{CustomizedRetry, DeliveryOrder, ExponentialRetry, RetryPolicy};
use mainstay_record::{format_duration, parse_duration};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum OrderArgument {
    /// Roughly in the order in which messages were stored. Failed messages come again later.
    Concurrent,
    /// One message of a message group at a time, in order.
    Fifo,
}

impl OrderArgument {
    pub(crate) fn to_proto(self) -> i32 {
        match self {
            Self::Concurrent => DeliveryOrder::Concurrent,
            Self::Fifo => DeliveryOrder::InOrder,
        }
        .into()
    }

    pub(crate) fn name(order: DeliveryOrder) -> &'static str {
        match order {
            DeliveryOrder::InOrder => "fifo",
            DeliveryOrder::Concurrent | DeliveryOrder::Unspecified => "concurrent",
        }
    }
}

#[derive(Debug, Args)]
pub(crate) struct RetryArgs {
    /// Delays before the second, third, ... delivery, such as 1s,5s,10m. The last one is for all further deliveries. By
    /// default, delays grow from one second to two hours.
    #[arg(
        long,
        value_delimiter = ',',
        value_parser = parse_duration,
        conflicts_with = "retry_exponential"
    )]
    retry_delays: Vec<Duration>,
    /// First delay, longest delay, and the factor between delays, such as 5s,2h,2.
    #[arg(long, value_parser = parse_exponential)]
    retry_exponential: Option<ExponentialRetry>,
}

impl RetryArgs {
    /// `None` without options, which for a new group stands for the broker's default.
    pub(crate) fn policy(&self) -> Option<RetryPolicy> {
        let policy = match (&self.retry_exponential, self.retry_delays.as_slice()) {
            (Some(exponential), _) => Policy::Exponential(*exponential),
            (None, []) => return None,
            (None, delays) => Policy::Customized(CustomizedRetry {
                delays_ms: delays.iter().copied().map(millis).collect(),
            }),
        };
        Some(RetryPolicy { policy: Some(policy) })
    }
}

fn parse_exponential(text: &str) -> Result<ExponentialRetry, String> {
    let expected = || format!("'{text}' is not a first delay, a longest delay and a factor, such as 5s,2h,2");
    let [initial, max, multiplier] = text.split(',').collect::<Vec<_>>()[..] else { return Err(expected()) };
    let delay = |text: &str| parse_duration(text).map(millis).map_err(|error| error.to_string());
    Ok(ExponentialRetry {
        initial_ms: delay(initial)?,
        max_ms: delay(max)?,
        multiplier: multiplier.trim().parse().map_err(|_| expected())?,
    })
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a policy as the options of [`RetryArgs`] take it.
pub(crate) fn format_policy(policy: Option<&RetryPolicy>) -> String {
    let format = |ms: &u64| format_duration(Duration::from_millis(*ms));
    match policy.and_then(|policy| policy.policy.as_ref()) {
        None => "default".to_owned(),
        Some(Policy::Customized(delays)) => delays.delays_ms.iter().map(format).collect::<Vec<_>>().join(","),
        Some(Policy::Exponential(ExponentialRetry { initial_ms, max_ms, multiplier })) => {
            format!("exponential {},{},{multiplier}", format(initial_ms), format(max_ms))
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Debug, Parser)]
    struct TestCli {
        #[command(flatten)]
        retries: RetryArgs,
    }

    fn policy(arguments: &[&str]) -> Result<Option<RetryPolicy>, clap::Error> {
        TestCli::try_parse_from([&["x"], arguments].concat()).map(|cli| cli.retries.policy())
    }

    #[test]
    fn policies_are_parsed_and_printed_alike() {
        assert_eq!(policy(&[]).unwrap(), None);
        let list = policy(&["--retry-delays", "1s,500ms,2h"]).unwrap();
        assert_eq!(format_policy(list.as_ref()), "1s,500ms,2h");
        let growing = policy(&["--retry-exponential", "5s,2h,2"]).unwrap();
        assert_eq!(format_policy(growing.as_ref()), "exponential 5s,2h,2");
        assert_eq!(format_policy(None), "default");
        for bad in [
            &["--retry-delays", "1s,x"][..],
            &["--retry-exponential", "5s,2h"],
            &["--retry-exponential", "5s,2h,x"],
            &["--retry-exponential", "5s,2h,2", "--retry-delays", "1s"],
        ] {
            assert!(policy(bad).is_err(), "{bad:?}");
        }
    }
}
