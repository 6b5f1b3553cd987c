//! Encodes the optional settings of topics, consumer groups and users. A quota of zero means that there is none.

use std::num::{NonZeroU32, NonZeroU64};

use bytes::{BufMut, BytesMut};

use crate::codec::fields::{DecodeError, Reader, WriteFields};
use crate::consumers::group::GroupSettings;
use crate::quota::{RateLimits, UserQuota};
use crate::retention::RetentionPolicy;
use crate::topics::{TopicPermission, TopicSettings};
use crate::users::{MAX_USER_LEN, UserName};

/// Maximum length of the settings of a topic or consumer group with its owner, in bytes.
pub(super) const LENGTH: usize = MAX_USER_LEN + 80;

pub(super) fn put_topic(settings: &TopicSettings, owner: Option<&UserName>, out: &mut BytesMut) {
    put_permission(settings.permission, out);
    put_limit(settings.retention.max_age_ms, out);
    put_limit(settings.retention.max_bytes, out);
    put_rates(&settings.quota, out);
    out.put_optional_text(owner.map(UserName::as_str));
}

pub(super) fn topic(input: &mut Reader<'_>) -> Result<(TopicSettings, Option<UserName>), DecodeError> {
    let settings = TopicSettings {
        permission: permission(input, "permission")?,
        retention: RetentionPolicy {
            max_age_ms: limit(input, "retention time")?,
            max_bytes: limit(input, "retention size")?,
        },
        quota: rates(input, "quota")?,
    };
    Ok((settings, input.optional("owner", Reader::name)?))
}

pub(super) fn put_group(settings: GroupSettings, owner: Option<&UserName>, out: &mut BytesMut) {
    out.put_u8(settings.is_paused.into());
    out.put_u8(settings.rejects_broadcasting.into());
    out.put_u8(settings.enforces_start.into());
    out.put_optional_text(owner.map(UserName::as_str));
}

pub(super) fn group(input: &mut Reader<'_>) -> Result<(GroupSettings, Option<UserName>), DecodeError> {
    let settings = GroupSettings {
        is_paused: input.flag("paused")?,
        rejects_broadcasting: input.flag("broadcasting")?,
        enforces_start: input.flag("enforced start")?,
    };
    Ok((settings, input.optional("owner", Reader::name)?))
}

pub(crate) fn put_user_quota(quota: &UserQuota, out: &mut BytesMut) {
    put_rates(&quota.rates, out);
    for count in [quota.connections, quota.topics, quota.groups] {
        out.put_number(count.map_or(0, NonZeroU32::get).into());
    }
}

pub(crate) fn user_quota(input: &mut Reader<'_>) -> Result<UserQuota, DecodeError> {
    let rates = rates(input, "quota")?;
    let mut count = || input.number32("quota").map(NonZeroU32::new);
    Ok(UserQuota { rates, connections: count()?, topics: count()?, groups: count()? })
}

pub(super) fn put_rates(rates: &RateLimits, out: &mut BytesMut) {
    for rate in [rates.messages_in, rates.bytes_in, rates.messages_out, rates.bytes_out] {
        out.put_number(rate.map_or(0, NonZeroU64::get));
    }
}

pub(super) fn rates(input: &mut Reader<'_>, field: &'static str) -> Result<RateLimits, DecodeError> {
    let mut rate = || input.number(field).map(NonZeroU64::new);
    Ok(RateLimits { messages_in: rate()?, bytes_in: rate()?, messages_out: rate()?, bytes_out: rate()? })
}

pub(super) fn put_permission(permission: TopicPermission, out: &mut BytesMut) {
    out.put_u8(match permission {
        TopicPermission::ReadWrite => 1,
        TopicPermission::ReadOnly => 2,
        TopicPermission::WriteOnly => 3,
    });
}

pub(super) fn permission(
    input: &mut Reader<'_>,
    field: &'static str,
) -> Result<TopicPermission, DecodeError> {
    match input.byte(field)? {
        1 => Ok(TopicPermission::ReadWrite),
        2 => Ok(TopicPermission::ReadOnly),
        3 => Ok(TopicPermission::WriteOnly),
        _ => Err(DecodeError::Invalid(field)),
    }
}

pub(super) fn put_limit(limit: Option<u64>, out: &mut BytesMut) {
    put_optional(limit, out, |limit, out| out.put_number(limit));
}

pub(super) fn limit(input: &mut Reader<'_>, field: &'static str) -> Result<Option<u64>, DecodeError> {
    input.optional(field, Reader::number)
}

/// Writes what [`Reader::optional`] reads.
pub(super) fn put_optional<T>(value: Option<T>, out: &mut BytesMut, put: impl FnOnce(T, &mut BytesMut)) {
    out.put_u8(value.is_some().into());
    if let Some(value) = value {
        put(value, out);
    }
}
