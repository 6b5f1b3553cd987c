//! Converts topics, consumer groups and users between the state machine's types and those of Mainstay's admin API.

mod settings;
mod updates;

use std::borrow::Cow;

use mainstay_messaging::{
    ConsumerGroup, CreateGroup, CreateTopic, DeliveryOrder, GroupName, Metadata, QueueCount, QueueHistory,
    ResetGroup, ResetTo, RetryPolicy, Revision, Rights, StartPosition, Topic, TopicKind, TopicName, User,
    UserName, UserSecret,
};
use mainstay_proto::control;
use mainstay_proto::control::retry_policy::Policy;
use mainstay_record::Timestamp;

use self::settings::{group_settings, owner, topic_settings};
use crate::error::{Error, Reason, Result};

pub use self::settings::user_quota;
pub use self::updates::{group_update, topic_update};
pub(super) use self::updates::{group_update_request, topic_update_request};

pub fn topic_name(name: &str) -> Result<TopicName> {
    TopicName::new(name).map_err(|error| Error::new(Reason::InvalidTopic, error.to_string()))
}

pub fn group_name(name: &str) -> Result<GroupName> {
    GroupName::new(name).map_err(|error| Error::new(Reason::InvalidGroup, error.to_string()))
}

fn queue_count(queues: u32) -> Result<QueueCount> {
    QueueCount::new(queues).map_err(|error| invalid_argument(error.to_string()))
}

fn kind(kind: control::TopicType) -> Result<TopicKind> {
    Ok(match kind {
        control::TopicType::Normal => TopicKind::Normal,
        control::TopicType::Fifo => TopicKind::Fifo,
        control::TopicType::Delay => TopicKind::Delay,
        control::TopicType::Transaction => TopicKind::Transaction,
        control::TopicType::Mixed => TopicKind::Mixed,
        control::TopicType::Priority => TopicKind::Priority,
        control::TopicType::Unspecified => return Err(invalid_argument("topic.type is not given")),
    })
}

const fn kind_to_wire(kind: TopicKind) -> control::TopicType {
    match kind {
        TopicKind::Normal => control::TopicType::Normal,
        TopicKind::Fifo => control::TopicType::Fifo,
        TopicKind::Delay => control::TopicType::Delay,
        TopicKind::Transaction => control::TopicType::Transaction,
        TopicKind::Mixed => control::TopicType::Mixed,
        TopicKind::Priority => control::TopicType::Priority,
    }
}

/// Which consumer group a reset moves, in which topic and where to.
pub fn reset_group(request: &control::ResetConsumerGroupRequest) -> Result<ResetGroup> {
    let (group, topic) = (group_name(&request.group)?, topic_name(&request.topic)?);
    let to = match request.to_time_ms {
        Some(ms) => ResetTo::Time(Timestamp(ms)),
        None if start(request.to(), "to")? == StartPosition::Earliest => ResetTo::Earliest,
        None => ResetTo::Latest,
    };
    Ok(ResetGroup { group, topic, to })
}

fn start(start: control::StartPosition, field: &str) -> Result<StartPosition> {
    Ok(match start {
        control::StartPosition::Earliest => StartPosition::Earliest,
        control::StartPosition::Latest => StartPosition::Latest,
        control::StartPosition::Unspecified => {
            return Err(invalid_argument(format!("{field} is not given")));
        }
    })
}

const fn order(order: control::DeliveryOrder) -> DeliveryOrder {
    match order {
        control::DeliveryOrder::InOrder => DeliveryOrder::Fifo,
        control::DeliveryOrder::Concurrent | control::DeliveryOrder::Unspecified => DeliveryOrder::Concurrent,
    }
}

const fn order_to_wire(order: DeliveryOrder) -> control::DeliveryOrder {
    match order {
        DeliveryOrder::Fifo => control::DeliveryOrder::InOrder,
        DeliveryOrder::Concurrent => control::DeliveryOrder::Concurrent,
    }
}

/// The given retry policy, or the default.
fn retry(retry: Option<&control::RetryPolicy>) -> Result<RetryPolicy> {
    let policy = match retry.and_then(|retry| retry.policy.as_ref()) {
        None => RetryPolicy::default(),
        Some(Policy::Customized(customized)) => RetryPolicy::Customized(customized.delays_ms.clone()),
        Some(Policy::Exponential(exponential)) => RetryPolicy::Exponential {
            initial: exponential.initial_ms,
            max: exponential.max_ms,
            multiplier: exponential.multiplier,
        },
    };
    policy.check().map_err(|error| invalid_argument(format!("group.retry: {error}")))?;
    Ok(policy)
}

fn retry_to_wire(retry: &RetryPolicy) -> control::RetryPolicy {
    let policy = match retry {
        RetryPolicy::Customized(delays) => {
            Policy::Customized(control::CustomizedRetry { delays_ms: delays.clone() })
        }
        RetryPolicy::Exponential { initial, max, multiplier } => {
            Policy::Exponential(control::ExponentialRetry {
                initial_ms: *initial,
                max_ms: *max,
                multiplier: *multiplier,
            })
        }
    };
    control::RetryPolicy { policy: Some(policy) }
}

pub fn topic_to_wire(topic: &Topic) -> control::Topic {
    control::Topic {
        name: topic.name.as_str().to_owned(),
        r#type: kind_to_wire(topic.kind).into(),
        queues: topic.queues.get(),
        revision: topic.revision.0,
        permission: settings::unless_default(&topic.settings.permission)
            .map_or(0, |permission| settings::permission_to_wire(*permission).into()),
        retention_ms: topic.settings.retention.max_age_ms.unwrap_or(0),
        retention_bytes: topic.settings.retention.max_bytes.unwrap_or(0),
        quota: settings::unless_default(&topic.settings.quota).map(settings::rates_to_wire),
        owner: topic.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
        history: topic.history.map(|history| control::QueueHistory {
            initial: history.initial.get(),
            readable: history.readable.get(),
        }),
    }
}

const fn start_to_wire(start: StartPosition) -> control::StartPosition {
    match start {
        StartPosition::Earliest => control::StartPosition::Earliest,
        StartPosition::Latest => control::StartPosition::Latest,
    }
}

pub fn group_to_wire(group: &ConsumerGroup) -> control::ConsumerGroup {
    control::ConsumerGroup {
        name: group.name.as_str().to_owned(),
        start: start_to_wire(group.start).into(),
        max_attempts: group.max_attempts,
        revision: group.revision.0,
        created_at_ms: group.created_at.0,
        order: order_to_wire(group.order).into(),
        retry: Some(retry_to_wire(&group.retry)),
        paused: group.settings.is_paused,
        rejects_broadcasting: group.settings.rejects_broadcasting,
        enforces_start: group.settings.enforces_start,
        owner: group.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
        was_updated: group.was_updated,
    }
}

pub(crate) fn metadata_to_wire(metadata: &Metadata) -> control::WatchMetadataResponse {
    control::WatchMetadataResponse {
        version: metadata.version.0,
        topics: metadata.topics.iter().map(topic_to_wire).collect(),
        groups: metadata.groups.iter().map(group_to_wire).collect(),
        users: metadata.users.iter().map(stored_to_wire).collect(),
    }
}

/// The metadata in a response of the metadata group's leader.
pub(crate) fn metadata(answer: &control::WatchMetadataResponse) -> Result<Metadata> {
    let history = |history: control::QueueHistory| {
        Ok::<_, Error>(QueueHistory {
            initial: queue_count(history.initial)?,
            readable: queue_count(history.readable)?,
        })
    };
    let topics = answer.topics.iter().map(|topic| {
        let CreateTopic { name, kind, queues, settings, owner } = create_topic(topic)?;
        let (revision, history) = (Revision(topic.revision), topic.history.map(history).transpose()?);
        Ok(Topic { name, kind, queues, revision, settings, owner, history })
    });
    let groups = answer.groups.iter().map(|group| {
        Ok(ConsumerGroup {
            name: group_name(&group.name)?,
            start: start(group.start(), "group.start")?,
            order: order(group.order()),
            max_attempts: group.max_attempts,
            retry: retry(group.retry.as_ref())?,
            revision: Revision(group.revision),
            created_at: Timestamp(group.created_at_ms),
            settings: group_settings(group),
            owner: owner(&group.owner)?,
            was_updated: group.was_updated,
        })
    });
    Ok(Metadata {
        version: Revision(answer.version),
        topics: topics.collect::<Result<_>>()?,
        groups: groups.collect::<Result<_>>()?,
        users: answer.users.iter().map(stored_from_wire).collect::<Result<_>>()?,
    })
}

pub fn secret(secret: &control::UserSecret) -> Result<UserSecret> {
    UserSecret::new(&secret.text).map_err(|error| invalid_argument(error.to_string()))
}

pub fn rights(rights: &control::Rights) -> Result<Rights> {
    let invalid = |text: String| invalid_argument(format!("rights: {text}"));
    match (rights.admin, rights.grants.as_slice()) {
        (true, []) => Ok(Rights::Admin),
        (true, _) => Err(invalid("an administrator has all rights and takes no grants".to_owned())),
        (false, grants) => {
            let grants = grants.iter().map(|grant| grant.parse()).collect::<std::result::Result<Vec<_>, _>>();
            grants.and_then(Rights::granted).map_err(|error| invalid(error.to_string()))
        }
    }
}

pub fn user_to_wire(user: &User) -> control::User {
    let rights = match &user.rights {
        Rights::Admin => control::Rights { admin: true, grants: Vec::new() },
        Rights::Granted(grants) => {
            control::Rights { admin: false, grants: grants.iter().map(ToString::to_string).collect() }
        }
    };
    control::User {
        name: user.name.as_str().to_owned(),
        rights: Some(rights),
        revision: user.revision.0,
        quota: settings::unless_default(&user.quota).map(settings::user_quota_to_wire),
    }
}

/// A user with its secret, for the other broker groups.
fn stored_to_wire(user: &User) -> control::StoredUser {
    control::StoredUser {
        user: Some(user_to_wire(user)),
        secret: Some(control::UserSecret { text: user.secret.expose().to_owned() }),
    }
}

fn stored_from_wire(user: &control::StoredUser) -> Result<User> {
    let missing = || invalid_argument("a user is incomplete");
    let described = user.user.as_ref().ok_or_else(missing)?;
    Ok(User {
        name: UserName::new(&described.name).map_err(|error| invalid_argument(error.to_string()))?,
        secret: secret(user.secret.as_ref().ok_or_else(missing)?)?,
        rights: rights(described.rights.as_ref().ok_or_else(missing)?)?,
        quota: described.quota.as_ref().map(user_quota).unwrap_or_default(),
        revision: Revision(described.revision),
    })
}

pub(super) fn topic_request(create: &CreateTopic) -> control::CreateTopicRequest {
    let CreateTopic { name, kind, queues, settings, owner } = create.clone();
    let topic = Topic { settings, owner, ..Topic::new(name, kind, queues, Revision(0)) };
    control::CreateTopicRequest { topic: Some(topic_to_wire(&topic)) }
}

pub(super) fn group_request(create: &CreateGroup, by_use: bool) -> control::CreateConsumerGroupRequest {
    let CreateGroup { name, start, order, max_attempts, retry, settings, owner } = create.clone();
    let group = ConsumerGroup {
        name,
        start,
        order,
        max_attempts,
        retry,
        revision: Revision(0),
        created_at: Timestamp(0),
        settings,
        owner,
        was_updated: false,
    };
    control::CreateConsumerGroupRequest { group: Some(group_to_wire(&group)), by_use }
}

fn invalid_argument(text: impl Into<Cow<'static, str>>) -> Error {
    Error::new(Reason::InvalidArgument, text)
}

pub fn create_topic(topic: &control::Topic) -> Result<CreateTopic> {
    Ok(CreateTopic {
        name: topic_name(&topic.name)?,
        kind: kind(topic.r#type())?,
        queues: queue_count(topic.queues)?,
        settings: topic_settings(topic),
        owner: owner(&topic.owner)?,
    })
}

pub fn create_group(group: &control::ConsumerGroup) -> Result<CreateGroup> {
    Ok(CreateGroup {
        name: group_name(&group.name)?,
        start: start(group.start(), "group.start")?,
        order: order(group.order()),
        max_attempts: max_attempts(group.max_attempts)?,
        retry: retry(group.retry.as_ref())?,
        settings: group_settings(group),
        owner: owner(&group.owner)?,
    })
}

fn max_attempts(attempts: u32) -> Result<u32> {
    match attempts {
        0 => Err(invalid_argument("group.max_attempts is 0, at least 1 is needed")),
        attempts => Ok(attempts),
    }
}
