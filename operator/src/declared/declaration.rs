//! Reads what an object declares, in the terms of the brokers' admin API, and compares it with what they have.

use kube::{
    Client,
    core::{ApiResource, DynamicObject},
};
use mainstay_crds::declared::{ConsumerGroupSpec, DeclaredStatus, InForce, UserSpec};
use mainstay_proto::control as wire;
use serde::de::DeserializeOwned;

use super::{
    password::Password,
    settings::{self, invalid},
};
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

/// A topic, a consumer group or a user as the brokers have it.
pub(super) enum Stored {
    Topic(wire::Topic),
    ConsumerGroup(wire::ConsumerGroup),
    User(wire::User),
}

impl Stored {
    /// The version of the metadata that created it, or that last changed a user.
    pub(super) fn revision(&self) -> u64 {
        match self {
            Self::Topic(topic) => topic.revision,
            Self::ConsumerGroup(group) => group.revision,
            Self::User(user) => user.revision,
        }
    }

    pub(super) fn in_force(&self) -> Option<InForce> {
        match self {
            Self::Topic(topic) => Some(settings::topic_in_force(topic)),
            Self::ConsumerGroup(group) => Some(settings::group_in_force(group)),
            Self::User(_) => None,
        }
    }
}

pub(super) enum Declaration {
    Topic(wire::Topic),
    /// A pause is often an administrator's answer to an incident, so it is undone only if the object says so.
    ConsumerGroup {
        group: wire::ConsumerGroup,
        decides_pause: bool,
    },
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
        status: &DeclaredStatus,
    ) -> Result<Self, SpecRefusal> {
        let name = target.name.clone();
        match kind {
            DeclaredKind::Topic => settings::topic(name, &spec(object)?).map(Self::Topic),
            DeclaredKind::ConsumerGroup => {
                let spec: ConsumerGroupSpec = spec(object)?;
                let decides_pause = spec.paused.is_some() || status.paused_by_spec;
                Ok(Self::ConsumerGroup { group: settings::consumer_group(name, &spec)?, decides_pause })
            }
            DeclaredKind::User => {
                let UserSpec { secret_name, admin, grants, quota, .. } = spec(object)?;
                let quota = settings::user_quota(&quota.unwrap_or_default())?;
                let password = match secret_name {
                    Some(secret) => Password::read(client, target, secret).await,
                    None => Password::generate(client, target, resource, object).await,
                };
                let rights = Some(wire::Rights { admin, grants });
                Ok(Self::User(wire::User { name, rights, revision: 0, quota }, password))
            }
        }
    }

    /// Compares all that the operator can compare. The revision stands for the key and the rights of a user, and only
    /// the brokers know the default retry delays.
    pub(super) fn is_met_by(&self, stored: &Stored) -> bool {
        match (self, stored) {
            (Self::Topic(topic), Stored::Topic(stored)) => stored.has_settings_of(topic),
            (Self::ConsumerGroup { group, decides_pause }, Stored::ConsumerGroup(stored)) => {
                let settings = |group: &wire::ConsumerGroup| {
                    (group.start, group.order, group.max_attempts, group.rejects_broadcasting)
                };
                settings(stored) == settings(group)
                    && (group.retry.is_none() || stored.retry == group.retry)
                    && (!decides_pause || stored.paused == group.paused)
            }
            (Self::User(user, _), Stored::User(stored)) => stored.quota == user.quota,
            _ => false,
        }
    }

    pub(super) fn pauses(&self) -> bool {
        matches!(self, Self::ConsumerGroup { group, .. } if group.paused)
    }

    pub(super) fn password(&self) -> Option<&Password> {
        match self {
            Self::User(_, password) => password.as_ref().ok(),
            Self::Topic(_) | Self::ConsumerGroup { .. } => None,
        }
    }
}

fn spec<T: DeserializeOwned>(object: &DynamicObject) -> Result<T, SpecRefusal> {
    serde_json::from_value(object.data["spec"].clone()).map_err(|error| invalid(format!("spec: {error}")))
}
