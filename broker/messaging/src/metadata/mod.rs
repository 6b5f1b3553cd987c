//! The metadata: all topics, consumer groups and users.
//!
//! Commands change it in the metadata group only. The other broker groups take over its versions, as a whole or as
//! [`MetadataChanges`], which need only a small record.
//!
//! Invariant: every change gets a higher version, and no version is ever used for two changes. A forced
//! promotion may lose the latest changes, so each new epoch starts above all versions of earlier epochs.

mod commands;
pub(crate) mod retired;
mod sync;
mod update;

use std::collections::BTreeSet;

use crate::consumers::group::ConsumerGroup;
use crate::quota::UserQuota;
use crate::topics::Topic;
use crate::types::Revision;
use crate::types::names::{GroupName, TopicName};
use crate::users::{User, UserName};

/// All topics, consumer groups and users at one version, each sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Metadata {
    pub version: Revision,
    pub topics: Vec<Topic>,
    pub groups: Vec<ConsumerGroup>,
    pub users: Vec<User>,
}

impl Metadata {
    pub fn topic(&self, name: &str) -> Option<&Topic> {
        let at = self.topics.binary_search_by(|topic| topic.name.as_str().cmp(name)).ok()?;
        self.topics.get(at)
    }

    pub fn group(&self, name: &str) -> Option<&ConsumerGroup> {
        let at = self.groups.binary_search_by(|group| group.name.as_str().cmp(name)).ok()?;
        self.groups.get(at)
    }

    pub fn user(&self, name: &str) -> Option<&User> {
        let at = self.users.binary_search_by(|user| user.name.as_str().cmp(name)).ok()?;
        self.users.get(at)
    }

    /// Whether only replicas at [`crate::FeatureLevel::CHANGES`] understand this metadata. Others would take a changed
    /// topic for a new one, and delete its messages.
    pub fn needs_changes(&self) -> bool {
        self.topics.iter().any(Topic::needs_changes)
            || self.groups.iter().any(ConsumerGroup::needs_changes)
            || self.users.iter().any(|user| user.quota != UserQuota::default())
    }

    /// Whether every topic has a revision of its own.
    pub(crate) fn has_unique_revisions(&self) -> bool {
        let mut seen = BTreeSet::new();
        self.topics.iter().all(|topic| seen.insert(topic.revision))
    }
}

/// The changes from one version of the metadata to a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataChanges {
    /// The version to which the changes apply.
    pub from: Revision,
    pub deleted_topics: Vec<TopicName>,
    pub deleted_groups: Vec<GroupName>,
    pub deleted_users: Vec<UserName>,
    /// Topics, consumer groups and users that are new or different in the new version.
    pub new: Metadata,
}

impl MetadataChanges {
    pub fn between(old: &Metadata, new: &Metadata) -> Self {
        let deleted_topics = old.topics.iter().map(|topic| &topic.name);
        let deleted_groups = old.groups.iter().map(|group| &group.name);
        let deleted_users = old.users.iter().map(|user| &user.name);
        let new_topics = new.topics.iter().filter(|topic| old.topic(topic.name.as_str()) != Some(topic));
        let new_groups = new.groups.iter().filter(|group| old.group(group.name.as_str()) != Some(group));
        let new_users = new.users.iter().filter(|user| old.user(user.name.as_str()) != Some(user));
        Self {
            from: old.version,
            deleted_topics: deleted_topics
                .filter(|name| new.topic(name.as_str()).is_none())
                .cloned()
                .collect(),
            deleted_groups: deleted_groups
                .filter(|name| new.group(name.as_str()).is_none())
                .cloned()
                .collect(),
            deleted_users: deleted_users.filter(|name| new.user(name.as_str()).is_none()).cloned().collect(),
            new: Metadata {
                version: new.version,
                topics: new_topics.cloned().collect(),
                groups: new_groups.cloned().collect(),
                users: new_users.cloned().collect(),
            },
        }
    }
}
