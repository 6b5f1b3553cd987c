//! Reads what an object declares, in the terms of the brokers' admin API.

use kube::{
    Client,
    core::{ApiResource, DynamicObject},
};
use mainstay_crds::{
    condition::reason,
    declared::{ConsumerGroupSpec, SpecOrder, Start, TopicSpec, TopicType, UserSpec},
};
use mainstay_proto::control::{self as wire, CustomizedRetry, RetryPolicy, retry_policy::Policy};
use mainstay_record::parse_duration;
use serde::de::DeserializeOwned;

use super::password::Password;
use crate::cluster::status::SpecRefusal;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DeclaredKind {
    Topic,
    ConsumerGroup,
    User,
}

/// The fields that all three kinds have.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DeclaredTarget {
    pub(super) namespace: String,
    pub(super) cluster: String,
    /// The name in the brokers.
    pub(super) name: String,
    pub(super) is_deleted_with_object: bool,
}

/// Namespace, cluster and name in the brokers.
pub(super) fn names(object: &DynamicObject) -> [&str; 3] {
    let (metadata, spec) = (&object.metadata, &object.data["spec"]);
    let name = spec["name"].as_str().or(metadata.name.as_deref());
    [metadata.namespace.as_deref(), spec["cluster"].as_str(), name].map(Option::unwrap_or_default)
}

impl DeclaredTarget {
    pub(super) fn of(object: &DynamicObject) -> Self {
        let [namespace, cluster, name] = names(object).map(str::to_owned);
        Self {
            namespace,
            cluster,
            name,
            is_deleted_with_object: object.data["spec"]["deletionPolicy"] == "Delete",
        }
    }
}

pub(super) enum Declaration {
    Topic(wire::Topic),
    ConsumerGroup(wire::ConsumerGroup),
    /// A problem with the Secret does not hold up the rights.
    User(wire::User, Result<Password, SpecRefusal>),
}

impl Declaration {
    /// Reads the spec, and the Secret of a user.
    ///
    /// # Errors
    /// When a field is not valid.
    pub(super) async fn read(
        client: &Client,
        (kind, resource): (DeclaredKind, &ApiResource),
        object: &DynamicObject,
        target: &DeclaredTarget,
    ) -> Result<Self, SpecRefusal> {
        let name = target.name.clone();
        match kind {
            DeclaredKind::Topic => Ok(Self::Topic(topic(name, &spec(object)?))),
            DeclaredKind::ConsumerGroup => consumer_group(name, &spec(object)?).map(Self::ConsumerGroup),
            DeclaredKind::User => {
                let UserSpec { secret_name, admin, grants, .. } = spec(object)?;
                let password = match secret_name {
                    Some(secret) => Password::read(client, target, secret).await,
                    None => Password::generate(client, target, resource, object).await,
                };
                Ok(Self::User(
                    wire::User {
                        name,
                        rights: Some(wire::Rights { admin, grants }),
                        revision: 0,
                        quota: None,
                    },
                    password,
                ))
            }
        }
    }

    pub(super) fn password(&self) -> Option<&Password> {
        match self {
            Self::User(_, password) => password.as_ref().ok(),
            Self::Topic(_) | Self::ConsumerGroup(_) => None,
        }
    }
}

fn spec<T: DeserializeOwned>(object: &DynamicObject) -> Result<T, SpecRefusal> {
    serde_json::from_value(object.data["spec"].clone()).map_err(|error| invalid(format!("spec: {error}")))
}

fn invalid(message: String) -> SpecRefusal {
    SpecRefusal { reason: reason::INVALID_SPEC, message }
}

fn topic(name: String, spec: &TopicSpec) -> wire::Topic {
    let kind = match spec.type_ {
        TopicType::Normal => wire::TopicType::Normal,
        TopicType::Fifo => wire::TopicType::Fifo,
        TopicType::Delay => wire::TopicType::Delay,
        TopicType::Transaction => wire::TopicType::Transaction,
        TopicType::Priority => wire::TopicType::Priority,
        TopicType::Mixed => wire::TopicType::Mixed,
    };
    wire::Topic {
        name,
        r#type: kind.into(),
        queues: spec.queues.unsigned_abs(),
        revision: 0,
        ..Default::default()
    }
}

fn consumer_group(name: String, spec: &ConsumerGroupSpec) -> Result<wire::ConsumerGroup, SpecRefusal> {
    let millis = |delay: &String| {
        let delay = parse_duration(delay).map_err(|error| invalid(format!("spec.retryDelays: {error}")))?;
        Ok(u64::try_from(delay.as_millis()).unwrap_or(u64::MAX))
    };
    let delays_ms = spec.retry_delays.iter().map(millis).collect::<Result<Vec<_>, SpecRefusal>>()?;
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
        ..wire::ConsumerGroup::default()
    })
}
