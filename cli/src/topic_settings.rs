//! The settings of topics: their options, and how they are printed.

use std::num::NonZeroU64;
use std::time::Duration;

use clap::{Args, ValueEnum};
use mainstay_proto::control::{Topic, TopicPermission, TopicType, UpdateTopicRequest};
use mainstay_record::{format_duration, parse_duration};
use serde::Serialize;

use crate::limits::{Quota, RateArgs, format_bytes, parse_bytes};
use crate::output::Row;

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TopicTypeArgument {
    Normal,
    Fifo,
    Delay,
    Transaction,
    Priority,
    Mixed,
}

impl TopicTypeArgument {
    pub(crate) fn to_proto(self) -> i32 {
        match self {
            Self::Normal => TopicType::Normal,
            Self::Fifo => TopicType::Fifo,
            Self::Delay => TopicType::Delay,
            Self::Transaction => TopicType::Transaction,
            Self::Priority => TopicType::Priority,
            Self::Mixed => TopicType::Mixed,
        }
        .into()
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum PermissionArgument {
    /// The default.
    ReadWrite,
    /// Sends are rejected.
    ReadOnly,
    /// Consumers get no messages.
    WriteOnly,
}

impl PermissionArgument {
    fn to_proto(self) -> i32 {
        match self {
            Self::ReadWrite => TopicPermission::ReadWrite,
            Self::ReadOnly => TopicPermission::ReadOnly,
            Self::WriteOnly => TopicPermission::WriteOnly,
        }
        .into()
    }
}

/// The options that `create` and `update` share.
#[derive(Debug, Default, PartialEq, Eq, Args)]
pub(crate) struct SettingsArgs {
    /// Whether clients may send and receive.
    #[arg(long, value_enum)]
    permission: Option<PermissionArgument>,
    /// Age such as 7d at which messages are deleted, consumed or not; `forever`; or `default` for that of the brokers.
    #[arg(long, value_name = "TIME", value_parser = parse_retention)]
    retention_time: Option<u64>,
    /// Size of the bodies in each broker group, such as 10GiB, above which consumed messages are deleted; or `none`.
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    retention_size: Option<u64>,
    #[command(flatten)]
    pub(crate) quota: RateArgs,
}

impl SettingsArgs {
    pub(crate) fn is_given(&self) -> bool {
        *self != Self::default()
    }

    pub(crate) fn applied_to(&self, topic: Topic) -> Topic {
        Topic {
            permission: self.permission.map_or(topic.permission, PermissionArgument::to_proto),
            retention_ms: self.retention_time.unwrap_or(topic.retention_ms),
            retention_bytes: self.retention_size.unwrap_or(topic.retention_bytes),
            quota: self.quota.applied_to(topic.quota),
            ..topic
        }
    }

    /// An update of these settings but the quota, which depends on the one in force.
    pub(crate) fn update_of(&self, name: String) -> UpdateTopicRequest {
        UpdateTopicRequest {
            name,
            permission: self.permission.map_or(0, PermissionArgument::to_proto),
            retention_ms: self.retention_time,
            retention_bytes: self.retention_size,
            ..UpdateTopicRequest::default()
        }
    }
}

/// Milliseconds, as the admin API takes them.
fn parse_retention(text: &str) -> Result<u64, String> {
    match text {
        "default" => Ok(0),
        "forever" => Ok(u64::MAX),
        _ => match parse_duration(text)
            .map_err(|error| format!("{error}, nor forever or default"))?
            .as_millis()
        {
            0 => Err("the time must be at least 1ms; `topic purge` deletes all messages".to_owned()),
            millis => Ok(u64::try_from(millis).unwrap_or(u64::MAX)),
        },
    }
}

fn format_retention(millis: u64) -> String {
    match millis {
        0 => "default".to_owned(),
        u64::MAX => "forever".to_owned(),
        _ => format_duration(Duration::from_millis(millis)),
    }
}

#[derive(Debug, Serialize)]
pub(crate) struct TopicRow {
    name: String,
    #[serde(rename = "type")]
    kind: String,
    queues: u32,
    /// Queues that take nothing new and are still read.
    pub(crate) retired_queues: u32,
    permission: &'static str,
    retention_time: String,
    retention_bytes: Option<NonZeroU64>,
    quota: Quota,
    owner: String,
}

impl From<Topic> for TopicRow {
    fn from(topic: Topic) -> Self {
        Self {
            kind: topic.r#type().as_str_name().to_lowercase(),
            queues: topic.queues,
            retired_queues: topic.retired_queues(),
            permission: match topic.permission() {
                TopicPermission::Unspecified | TopicPermission::ReadWrite => "read-write",
                TopicPermission::ReadOnly => "read-only",
                TopicPermission::WriteOnly => "write-only",
            },
            retention_time: format_retention(topic.retention_ms),
            retention_bytes: NonZeroU64::new(topic.retention_bytes),
            quota: Quota::of_topic(topic.quota),
            name: topic.name,
            owner: topic.owner,
        }
    }
}

impl Row for TopicRow {
    const COLUMNS: &'static [&'static str] = &[
        "name",
        "type",
        "queues",
        "retired",
        "permission",
        "retention time",
        "retention size",
        "quota",
        "owner",
    ];

    fn cells(&self) -> Vec<String> {
        vec![
            self.name.clone(),
            self.kind.clone(),
            self.queues.to_string(),
            self.retired_queues.to_string(),
            self.permission.to_owned(),
            self.retention_time.clone(),
            format_bytes(self.retention_bytes),
            self.quota.cell(),
            self.owner.clone(),
        ]
    }
}
