//! Takes over the metadata of the metadata group, as a whole or as changes.
//!
//! Applied to the version that they start from, changes have the same result as the whole new version. Applied to any
//! other version, changes have no effect.

use mainstay_record::GroupId;

use super::{Metadata, MetadataChanges};
use crate::consumers::group::ConsumerGroup;
use crate::outcome::{Outcome, Refusal};
use crate::state::{GroupState, State};
use crate::topics::Topic;
use crate::types::Revision;
use crate::types::names::{GroupName, TopicName};

impl State {
    pub(crate) fn sync_metadata(&mut self, metadata: &Metadata) -> Result<Outcome, Refusal> {
        if self.broker_group == GroupId::METADATA {
            return Err(Refusal::IsMetadataGroup);
        }
        if metadata.version <= self.version || !metadata.has_unique_revisions() {
            return Ok(Outcome::Synced { applied: false });
        }
        self.sync_topics(&metadata.topics);
        self.sync_groups(&metadata.groups);
        self.users = metadata.users.iter().map(|user| (user.name.clone(), user.clone())).collect();
        self.version = metadata.version;
        Ok(Outcome::Synced { applied: true })
    }

    fn sync_topics(&mut self, topics: &[Topic]) {
        let kept: foldhash::HashMap<&TopicName, &Topic> =
            topics.iter().map(|topic| (&topic.name, topic)).collect();
        let deleted = self.topics.iter().filter(|(name, state)| kept.get(name) != Some(&&state.topic));
        let deleted: Vec<TopicName> = deleted.map(|(name, _)| name.clone()).collect();
        for name in deleted {
            self.remove_topic(&name);
        }
        for topic in topics {
            if !self.topics.contains_key(&topic.name) {
                self.insert_topic(topic.clone());
            }
        }
    }

    fn sync_groups(&mut self, groups: &[ConsumerGroup]) {
        let kept: foldhash::HashMap<&GroupName, &ConsumerGroup> =
            groups.iter().map(|group| (&group.name, group)).collect();
        let deleted: Vec<Revision> = self
            .groups
            .extract_if(|name, state| kept.get(name) != Some(&&state.group))
            .map(|(_, state)| state.group.revision)
            .collect();
        for revision in deleted {
            self.remove_subscriptions(revision);
        }
        for group in groups {
            self.groups.entry(group.name.clone()).or_insert_with(|| GroupState::synced(group));
        }
    }

    pub(crate) fn change_metadata(&mut self, changes: &MetadataChanges) -> Result<Outcome, Refusal> {
        if self.broker_group == GroupId::METADATA {
            return Err(Refusal::IsMetadataGroup);
        }
        let follows = changes.from == self.version && changes.new.version > self.version;
        if !follows || !changes.new.has_unique_revisions() || self.reuses_revision(changes) {
            return Ok(Outcome::Synced { applied: false });
        }
        // A new topic may have the revision of a replaced one, so all removals come first.
        let replaced = changes.new.topics.iter().map(|topic| &topic.name);
        for name in changes.deleted_topics.iter().chain(replaced) {
            self.remove_topic(name);
        }
        for topic in &changes.new.topics {
            self.insert_topic(topic.clone());
        }
        let replaced = changes.new.groups.iter().map(|group| &group.name);
        for name in changes.deleted_groups.iter().chain(replaced) {
            if let Some(GroupState { group, .. }) = self.groups.remove(name) {
                self.remove_subscriptions(group.revision);
            }
        }
        for group in &changes.new.groups {
            self.groups.insert(group.name.clone(), GroupState::synced(group));
        }
        for name in &changes.deleted_users {
            self.users.remove(name);
        }
        self.users.extend(changes.new.users.iter().map(|user| (user.name.clone(), user.clone())));
        self.version = changes.new.version;
        Ok(Outcome::Synced { applied: true })
    }

    /// Whether a new topic has the revision of another existing topic. Revisions would then be ambiguous.
    fn reuses_revision(&self, changes: &MetadataChanges) -> bool {
        changes.new.topics.iter().any(|topic| {
            let other = self.topic_names.get(&topic.revision);
            other.is_some_and(|name| {
                !changes.deleted_topics.contains(name) && changes.new.topic(name.as_str()).is_none()
            })
        })
    }
}
