//! Converts the settings of a spec into those of the brokers' admin API, and the brokers' settings into a status.

use std::time::Duration;

use mainstay_crds::{
    cluster::FOREVER,
    condition::reason,
    declared::{
        ConsumerGroupSpec, InForce, Permission, Rates, SpecOrder, Start, TopicSpec, TopicType, UserQuota,
    },
};
use mainstay_proto::control::{self as wire, CustomizedRetry, RetryPolicy, retry_policy::Policy};
use mainstay_record::{format_duration, parse_duration};

use crate::cluster::{resources::quantity, status::SpecRefusal};

const TYPES: [(TopicType, wire::TopicType); 6] = [
    (TopicType::Normal, wire::TopicType::Normal),
    (TopicType::Fifo, wire::TopicType::Fifo),
    (TopicType::Delay, wire::TopicType::Delay),
    (TopicType::Transaction, wire::TopicType::Transaction),
    (TopicType::Priority, wire::TopicType::Priority),
    (TopicType::Mixed, wire::TopicType::Mixed),
];

pub(super) fn invalid(message: String) -> SpecRefusal {
    SpecRefusal { reason: reason::INVALID_SPEC, message }
}

pub(super) fn topic(name: String, spec: &TopicSpec) -> Result<wire::Topic, SpecRefusal> {
    let kind = TYPES.into_iter().find(|(type_, _)| *type_ == spec.type_).map(|(_, kind)| kind);
    let permission = match spec.permission {
        Permission::ReadWrite => wire::TopicPermission::ReadWrite,
        Permission::ReadOnly => wire::TopicPermission::ReadOnly,
        Permission::WriteOnly => wire::TopicPermission::WriteOnly,
    };
    let retention = spec.retention.clone().unwrap_or_default();
    let retention_ms = match retention.time.as_deref() {
        None => 0,
        Some(FOREVER) => u64::MAX,
        Some(time) => match millis("retention.time", time)? {
            0 => return Err(invalid("spec.retention.time must be at least 1ms".to_owned())),
            millis => millis,
        },
    };
    Ok(wire::Topic {
        name,
        r#type: kind.unwrap_or_default().into(),
        queues: spec.queues.unsigned_abs(),
        permission: permission.into(),
        retention_ms,
        retention_bytes: bytes("retention.size", retention.size.as_deref())?,
        quota: rates(&spec.quota.clone().unwrap_or_default())?,
        ..wire::Topic::default()
    })
}

pub(super) fn consumer_group(
    name: String,
    spec: &ConsumerGroupSpec,
) -> Result<wire::ConsumerGroup, SpecRefusal> {
    let delays_ms: Vec<u64> =
        spec.retry_delays.iter().map(|delay| millis("retryDelays", delay)).collect::<Result<_, _>>()?;
    let policy = (!delays_ms.is_empty()).then_some(Policy::Customized(CustomizedRetry { delays_ms }));
    let start = match spec.start {
        Start::Earliest => wire::StartPosition::Earliest,
        Start::Latest => wire::StartPosition::Latest,
    };
    let order = match spec.order {
        SpecOrder::Concurrent => wire::DeliveryOrder::Concurrent,
        SpecOrder::Fifo => wire::DeliveryOrder::InOrder,
    };
    Ok(wire::ConsumerGroup {
        name,
        start: start.into(),
        order: order.into(),
        max_attempts: spec.max_attempts.unsigned_abs(),
        retry: policy.map(|policy| RetryPolicy { policy: Some(policy) }),
        paused: spec.paused == Some(true),
        rejects_broadcasting: !spec.allow_broadcasting,
        ..wire::ConsumerGroup::default()
    })
}

/// `None` without any limit, as in the brokers' responses.
pub(super) fn user_quota(spec: &UserQuota) -> Result<Option<wire::UserQuota>, SpecRefusal> {
    let quota = wire::UserQuota {
        rates: rates(&spec.rates)?,
        connections: count(spec.connections),
        topics: count(spec.topics),
        groups: count(spec.groups),
    };
    Ok((quota != wire::UserQuota::default()).then_some(quota))
}

fn rates(spec: &Rates) -> Result<Option<wire::RateLimits>, SpecRefusal> {
    let rates = wire::RateLimits {
        messages_in: count(spec.messages_in).into(),
        bytes_in: bytes("quota.bytesIn", spec.bytes_in.as_deref())?,
        messages_out: count(spec.messages_out).into(),
        bytes_out: bytes("quota.bytesOut", spec.bytes_out.as_deref())?,
    };
    Ok((rates != wire::RateLimits::default()).then_some(rates))
}

/// For the brokers, 0 is no limit.
fn count(limit: Option<i32>) -> u32 {
    limit.map_or(0, i32::unsigned_abs)
}

fn bytes(field: &str, limit: Option<&str>) -> Result<u64, SpecRefusal> {
    let Some(text) = limit else { return Ok(0) };
    let bytes = quantity::bytes(text).and_then(|bytes| u64::try_from(bytes).ok());
    bytes.ok_or_else(|| invalid(format!("spec.{field}: '{text}' is not a size such as 512Mi")))
}

fn millis(field: &str, text: &str) -> Result<u64, SpecRefusal> {
    let time = parse_duration(text).map_err(|error| invalid(format!("spec.{field}: {error}")))?;
    Ok(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

pub(super) fn topic_in_force(topic: &wire::Topic) -> InForce {
    InForce {
        type_: TYPES.into_iter().find(|(_, kind)| *kind == topic.r#type()).map(|(type_, _)| type_),
        queues: topic.queues.try_into().ok(),
        retired_queues: topic.retired_queues().try_into().ok(),
        permission: Some(match topic.permission() {
            wire::TopicPermission::Unspecified | wire::TopicPermission::ReadWrite => Permission::ReadWrite,
            wire::TopicPermission::ReadOnly => Permission::ReadOnly,
            wire::TopicPermission::WriteOnly => Permission::WriteOnly,
        }),
        retention_time: match topic.retention_ms {
            0 => None,
            u64::MAX => Some(FOREVER.to_owned()),
            millis => Some(format_duration(Duration::from_millis(millis))),
        },
        ..InForce::default()
    }
}

pub(super) fn group_in_force(group: &wire::ConsumerGroup) -> InForce {
    InForce {
        order: Some(match group.order() {
            wire::DeliveryOrder::Unspecified | wire::DeliveryOrder::Concurrent => SpecOrder::Concurrent,
            wire::DeliveryOrder::InOrder => SpecOrder::Fifo,
        }),
        max_attempts: Some(group.max_attempts.into()),
        paused: Some(group.paused),
        ..InForce::default()
    }
}
