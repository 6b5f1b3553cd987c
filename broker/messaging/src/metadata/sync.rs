//! Takes over the metadata of the metadata group, as a whole or as changes.
//!
//! Applied to the version that they start from, changes have the same result as the whole new version. Applied to any
//! other version, changes have no effect.
//!
//! A topic or consumer group that keeps its name and its revision is updated in place. With another revision, it was
//! deleted and created again.

use mainstay_planted::{Fault, planted};
use mainstay_record::{GroupId, RecordId};

use super::{Metadata, MetadataChanges};
use crate::consumers::group::ConsumerGroup;
use crate::outcome::{Outcome, Refusal};
use crate::state::{GroupState, State};
use crate::topics::Topic;
use crate::types::Revision;
use crate::types::names::{GroupName, TopicName};

impl State {
    pub(crate) fn sync_metadata(
        &mut self,
        record: RecordId,
        metadata: &Metadata,
    ) -> Result<Outcome, Refusal> {
        if self.broker_group == GroupId::METADATA {
            return Err(Refusal::IsMetadataGroup);
        }
        if metadata.version <= self.version || !metadata.has_unique_revisions() {
            return Ok(Outcome::Synced { applied: false });
        }
        self.sync_topics(record, &metadata.topics);
        self.sync_groups(&metadata.groups);
        self.users = metadata.users.iter().map(|user| (user.name.clone(), user.clone())).collect();
        self.version = metadata.version;
        Ok(Outcome::Synced { applied: true })
    }

    fn sync_topics(&mut self, record: RecordId, topics: &[Topic]) {
        let kept: foldhash::HashSet<&TopicName> = topics.iter().map(|topic| &topic.name).collect();
        let deleted: Vec<TopicName> =
            self.topics.keys().filter(|name| !kept.contains(name)).cloned().collect();
        let new = topics.iter().filter(|topic| self.topic(topic.name.as_str()) != Some(topic));
        self.take_topics(record, &deleted, &new.cloned().collect::<Vec<_>>());
    }

    fn sync_groups(&mut self, groups: &[ConsumerGroup]) {
        let kept: foldhash::HashSet<&GroupName> = groups.iter().map(|group| &group.name).collect();
        let deleted: Vec<GroupName> =
            self.groups.keys().filter(|name| !kept.contains(name)).cloned().collect();
        let new = groups.iter().filter(|group| self.group(group.name.as_str()) != Some(group));
        self.take_groups(&deleted, &new.cloned().collect::<Vec<_>>());
    }

    /// Whether a definition with the revision `new` updates the one of the same name, or replaces it.
    fn is_update(&self, existing: Option<Revision>, new: Revision) -> bool {
        self.features.changes_in_place() && existing == Some(new) && !planted(Fault::ReplaceUpdated)
    }

    fn take_topics(&mut self, record: RecordId, deleted: &[TopicName], new: &[Topic]) {
        let (updated, created): (Vec<&Topic>, Vec<&Topic>) = new.iter().partition(|topic| {
            self.is_update(self.topic(topic.name.as_str()).map(|old| old.revision), topic.revision)
        });
        // A new topic may have the revision of a replaced one, so all removals come first.
        for name in deleted.iter().chain(created.iter().map(|topic| &topic.name)) {
            self.remove_topic(name);
        }
        created.into_iter().for_each(|topic| self.insert_topic(topic.clone()));
        updated.into_iter().for_each(|topic| self.replace_topic(record, topic.clone()));
    }

    fn take_groups(&mut self, deleted: &[GroupName], new: &[ConsumerGroup]) {
        let (updated, created): (Vec<&ConsumerGroup>, Vec<&ConsumerGroup>) = new.iter().partition(|group| {
            self.is_update(self.group(group.name.as_str()).map(|old| old.revision), group.revision)
        });
        for name in deleted.iter().chain(created.iter().map(|group| &group.name)) {
            if let Some(GroupState { group, .. }) = self.groups.remove(name) {
                self.remove_subscriptions(group.revision);
            }
        }
        self.groups.extend(created.into_iter().map(|group| (group.name.clone(), GroupState::synced(group))));
        updated.into_iter().for_each(|group| self.replace_group(group.clone()));
    }

    pub(crate) fn change_metadata(
        &mut self,
        record: RecordId,
        changes: &MetadataChanges,
    ) -> Result<Outcome, Refusal> {
        if self.broker_group == GroupId::METADATA {
            return Err(Refusal::IsMetadataGroup);
        }
        let follows = changes.from == self.version && changes.new.version > self.version;
        if !follows || !changes.new.has_unique_revisions() || self.reuses_revision(changes) {
            return Ok(Outcome::Synced { applied: false });
        }
        self.take_topics(record, &changes.deleted_topics, &changes.new.topics);
        self.take_groups(&changes.deleted_groups, &changes.new.groups);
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
