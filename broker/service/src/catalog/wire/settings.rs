//! Converts the optional settings of topics, consumer groups and users. In the admin API, zero means no limit.

use std::num::{NonZeroU32, NonZeroU64};

use mainstay_messaging::{
    GroupSettings, RateLimits, RetentionPolicy, TopicPermission, TopicSettings, UserName, UserQuota,
};
use mainstay_proto::control;

use super::invalid_argument;
use crate::error::Result;

pub(super) fn topic_settings(topic: &control::Topic) -> TopicSettings {
    TopicSettings {
        permission: permission(topic.permission()).unwrap_or_default(),
        retention: RetentionPolicy {
            max_age_ms: limit(topic.retention_ms),
            max_bytes: limit(topic.retention_bytes),
        },
        quota: topic.quota.as_ref().map(rates).unwrap_or_default(),
    }
}

pub(super) const fn group_settings(group: &control::ConsumerGroup) -> GroupSettings {
    GroupSettings {
        is_paused: group.paused,
        rejects_broadcasting: group.rejects_broadcasting,
        enforces_start: group.enforces_start,
    }
}

pub(super) fn owner(name: &str) -> Result<Option<UserName>> {
    let owner = (!name.is_empty()).then(|| UserName::new(name));
    owner.transpose().map_err(|error| invalid_argument(format!("owner: {error}")))
}

pub(super) fn limit(value: u64) -> Option<u64> {
    (value > 0).then_some(value)
}

pub(super) fn unless_default<T: Default + PartialEq>(value: &T) -> Option<&T> {
    (*value != T::default()).then_some(value)
}

pub(super) const fn permission(permission: control::TopicPermission) -> Option<TopicPermission> {
    match permission {
        control::TopicPermission::Unspecified => None,
        control::TopicPermission::ReadWrite => Some(TopicPermission::ReadWrite),
        control::TopicPermission::ReadOnly => Some(TopicPermission::ReadOnly),
        control::TopicPermission::WriteOnly => Some(TopicPermission::WriteOnly),
    }
}

pub(super) const fn permission_to_wire(permission: TopicPermission) -> control::TopicPermission {
    match permission {
        TopicPermission::ReadWrite => control::TopicPermission::ReadWrite,
        TopicPermission::ReadOnly => control::TopicPermission::ReadOnly,
        TopicPermission::WriteOnly => control::TopicPermission::WriteOnly,
    }
}

pub(super) const fn rates(rates: &control::RateLimits) -> RateLimits {
    RateLimits {
        messages_in: NonZeroU64::new(rates.messages_in),
        bytes_in: NonZeroU64::new(rates.bytes_in),
        messages_out: NonZeroU64::new(rates.messages_out),
        bytes_out: NonZeroU64::new(rates.bytes_out),
    }
}

pub(super) fn rates_to_wire(rates: &RateLimits) -> control::RateLimits {
    let number = |rate: Option<NonZeroU64>| rate.map_or(0, NonZeroU64::get);
    control::RateLimits {
        messages_in: number(rates.messages_in),
        bytes_in: number(rates.bytes_in),
        messages_out: number(rates.messages_out),
        bytes_out: number(rates.bytes_out),
    }
}

pub fn user_quota(quota: &control::UserQuota) -> UserQuota {
    UserQuota {
        rates: quota.rates.as_ref().map(rates).unwrap_or_default(),
        connections: NonZeroU32::new(quota.connections),
        topics: NonZeroU32::new(quota.topics),
        groups: NonZeroU32::new(quota.groups),
    }
}

pub(super) fn user_quota_to_wire(quota: &UserQuota) -> control::UserQuota {
    let number = |count: Option<NonZeroU32>| count.map_or(0, NonZeroU32::get);
    control::UserQuota {
        rates: unless_default(&quota.rates).map(rates_to_wire),
        connections: number(quota.connections),
        topics: number(quota.topics),
        groups: number(quota.groups),
    }
}
