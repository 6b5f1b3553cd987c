//! Creates and deletes topics, consumer groups and users, and gives each change its version.
//!
//! Each consumer group has a dead-letter queue, a topic that only the broker creates.

use std::num::NonZeroU32;
use std::sync::Arc;

use mainstay_record::{GroupId, RecordId, Timestamp};

use crate::command::{CreateGroup, CreateTopic, DeleteGroup, RaiseVersion};
use crate::consumers::group::ConsumerGroup;
use crate::consumers::subscription::Subscription;
use crate::features::FeatureLevel;
use crate::outcome::{Outcome, Refusal};
use crate::queues::index::QueueIndex;
use crate::quota::UserQuota;
use crate::state::{CreatedAt, GroupState, State, TopicState};
use crate::topics::{QueueCount, Topic, TopicKind};
use crate::types::Revision;
use crate::types::names::{GroupName, TopicName};
use crate::users::{ChangeUser, CreateUser, User, UserName};

/// With several broker groups, a version has the epoch in its upper bits and counts changes in these lower bits.
const EPOCH_SHIFT: u32 = 32;

impl State {
    pub(crate) fn create_topic(&mut self, create: &CreateTopic) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let is_retry_topic = self.features >= FeatureLevel::CLASSIC
            && create.name.retry_group().is_some_and(|group| self.groups.contains_key(&group));
        if create.name.is_derived() && !is_retry_topic {
            return Err(Refusal::DerivedTopic(create.name.clone()));
        }
        if let Some(TopicState { topic, .. }) = self.topics.get(&create.name) {
            if (topic.kind, topic.queues, &topic.settings) == (create.kind, create.queues, &create.settings) {
                return Ok(Outcome::TopicCreated { created: false });
            }
            return Err(Refusal::TopicExistsDifferently { existing: Box::new(topic.clone()) });
        }
        let CreateTopic { name, kind, queues, settings, owner } = create.clone();
        let owners = self.topics.values().map(|state| &state.topic.owner);
        self.require_quota(owner.as_ref(), "topics", |quota| quota.topics, owners)?;
        let revision = self.next_version();
        self.insert_topic(Topic { settings, owner, ..Topic::new(name, kind, queues, revision) });
        Ok(Outcome::TopicCreated { created: true })
    }

    pub(crate) fn delete_topic(&mut self, name: &TopicName) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        if name.is_derived() {
            return Err(Refusal::DerivedTopic(name.clone()));
        }
        if !self.remove_topic(name) {
            return Err(Refusal::UnknownTopic(name.to_string()));
        }
        self.next_version();
        Ok(Outcome::TopicDeleted)
    }

    pub(crate) fn insert_topic(&mut self, topic: Topic) {
        let count = topic.readable_queues_in(self.broker_group, self.initial_groups);
        let queues = vec![QueueIndex::beginning_at(self.offsets.begin_topic(&topic.name)); count as usize];
        let state = TopicState::new(topic, queues);
        self.topic_names.insert(state.topic.revision, state.topic.name.clone());
        self.topics.insert(state.topic.name.clone(), state);
    }

    /// Removes a topic with its delayed and half messages. Returns false if it does not exist.
    pub(crate) fn remove_topic(&mut self, name: &TopicName) -> bool {
        let Some(removed) = self.topics.remove(name) else { return false };
        let revision = removed.topic.revision;
        self.topic_names.remove(&revision);
        self.retire_offsets(&removed);
        self.delayed.remove_topic(revision);
        self.halves.remove_topic(revision);
        self.copies.remove_topic(revision);
        self.classic.values_mut().for_each(|group| Arc::make_mut(group).remove_topic(name));
        true
    }

    /// The dead-letter queue of a consumer group. It has one queue in each broker group, and the revision of the
    /// consumer group.
    fn dead_letter_topic(&self, group: &GroupName, revision: Revision) -> Topic {
        let queues = QueueCount::clamped(self.initial_groups);
        Topic::new(TopicName::dead_letter_queue_of(group), TopicKind::Normal, queues, revision)
    }

    pub(crate) fn create_group(
        &mut self,
        record: RecordId,
        now: Timestamp,
        create: &CreateGroup,
        auto_created: bool,
    ) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        if let Some(GroupState { group, auto_created: is_auto_created, .. }) =
            self.groups.get_mut(&create.name)
        {
            let CreateGroup { name: _, start, order, max_attempts, retry, settings, owner: _ } = create;
            if (group.start, group.order, group.max_attempts) == (*start, *order, *max_attempts)
                && (&group.retry, group.settings) == (retry, *settings)
            {
                *is_auto_created &= auto_created;
                return Ok(Outcome::GroupCreated { created: false });
            }
            return Err(Refusal::GroupExistsDifferently { existing: Box::new(group.clone()) });
        }
        let CreateGroup { name, start, order, max_attempts, retry, settings, owner } = create.clone();
        let owners = self.groups.values().map(|state| &state.group.owner);
        self.require_quota(owner.as_ref(), "consumer groups", |quota| quota.groups, owners)?;
        let revision = self.next_version();
        self.insert_topic(self.dead_letter_topic(&name, revision));
        let group = ConsumerGroup {
            name,
            start,
            order,
            max_attempts,
            retry,
            revision,
            created_at: now,
            settings,
            owner,
            was_updated: false,
        };
        let created = CreatedAt::Record(record);
        self.groups.insert(group.name.clone(), GroupState { group, created, auto_created });
        Ok(Outcome::GroupCreated { created: true })
    }

    /// Refuses another topic or consumer group of a user that has as many as its quota allows. `owners` are those of
    /// the existing ones.
    fn require_quota<'a>(
        &self,
        user: Option<&UserName>,
        kind: &'static str,
        limit: fn(&UserQuota) -> Option<NonZeroU32>,
        owners: impl Iterator<Item = &'a Option<UserName>>,
    ) -> Result<(), Refusal> {
        let Some(user) = user.and_then(|name| self.users.get(name)) else { return Ok(()) };
        let Some(max) = limit(&user.quota) else { return Ok(()) };
        if owners.flatten().filter(|owner| **owner == user.name).count() < max.get() as usize {
            return Ok(());
        }
        Err(Refusal::OverQuota { user: user.name.clone(), kind, max: max.get() })
    }

    /// Consumer groups that the broker created when they were first used. The broker deletes them once they are unused.
    pub fn auto_created_groups(&self) -> impl Iterator<Item = &ConsumerGroup> {
        self.groups.values().filter(|state| state.auto_created).map(|state| &state.group)
    }

    pub(crate) fn delete_group(&mut self, delete: &DeleteGroup) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let name = &delete.name;
        let dead_letters = self.unconsumed_dead_letters(name);
        if dead_letters > 0 && !delete.with_dead_letters {
            return Err(Refusal::DeadLetters { group: name.clone(), messages: dead_letters });
        }
        let Some(GroupState { group, .. }) = self.groups.remove(name) else {
            return Err(Refusal::UnknownGroup(name.to_string()));
        };
        self.remove_subscriptions(group.revision);
        self.remove_topic(&TopicName::dead_letter_queue_of(name));
        self.remove_topic(&TopicName::retry_topic_of(name));
        self.next_version();
        Ok(Outcome::GroupDeleted)
    }

    /// The number of unconsumed messages that the dead-letter queue of `group` has in this broker group. If several
    /// consumer groups read the dead-letter queue, the one that has consumed the most counts.
    pub fn unconsumed_dead_letters(&self, group: &GroupName) -> u64 {
        let Some(topic) = self.topics.get(&TopicName::dead_letter_queue_of(group)) else { return 0 };
        let all: u64 = topic.queues.iter().map(|index| index.end() - index.start()).sum();
        let unconsumed = |subscription: &Subscription| -> u64 {
            let queues = subscription.cursors().iter().zip(&topic.queues);
            let each = queues.map(|(cursor, index)| {
                let new = index.end() - cursor.next().clamp(index.start(), index.end());
                new + cursor.waiting(index) + cursor.unacked() as u64
            });
            each.sum()
        };
        topic.subscriptions.values().map(unconsumed).min().map_or(all, |unconsumed| unconsumed.min(all))
    }

    /// Removes the progress and the members of a consumer group that was removed.
    pub(crate) fn remove_subscriptions(&mut self, group: Revision) {
        self.offsets.remove_group(group);
        self.classic.retain(|name, _| self.groups.contains_key(name));
        for topic in self.topics.values_mut() {
            topic.subscriptions.remove(&group);
        }
    }

    pub(crate) fn create_user(&mut self, create: &CreateUser) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        if let Some(user) = self.users.get(&create.name) {
            if user.secret == create.secret && user.rights == create.rights && user.quota == create.quota {
                return Ok(Outcome::UserCreated { created: false });
            }
            return Err(Refusal::UserExistsDifferently(create.name.clone()));
        }
        let revision = self.next_version();
        let CreateUser { name, secret, rights, quota } = create.clone();
        self.users.insert(name.clone(), User { name, secret, rights, quota, revision });
        Ok(Outcome::UserCreated { created: true })
    }

    pub(crate) fn change_user(&mut self, change: &ChangeUser) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let Some(user) = self.users.get(&change.name) else {
            return Err(Refusal::UnknownUser(change.name.clone()));
        };
        let mut changed = user.clone();
        if let Some(secret) = &change.secret {
            changed.secret = secret.clone();
        }
        if let Some(rights) = &change.rights {
            changed.rights = rights.clone();
        }
        changed.quota = change.quota.unwrap_or(user.quota);
        if changed != *user {
            changed.revision = self.next_version();
            self.users.insert(change.name.clone(), changed);
        }
        Ok(Outcome::UserChanged)
    }

    pub(crate) fn delete_user(&mut self, name: &UserName) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        if self.users.remove(name).is_none() {
            return Err(Refusal::UnknownUser(name.clone()));
        }
        self.next_version();
        Ok(Outcome::UserDeleted)
    }

    /// All users, sorted by name.
    pub fn users(&self) -> Vec<User> {
        let mut users: Vec<User> = self.users.values().cloned().collect();
        users.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        users
    }

    pub(crate) fn raise_version(&mut self, raise: RaiseVersion) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let first = Revision(u64::from(raise.epoch) << EPOCH_SHIFT);
        let raised = first > self.version;
        if raised {
            self.version = first;
        }
        Ok(Outcome::VersionRaised { raised })
    }

    pub(super) fn require_metadata_group(&self) -> Result<(), Refusal> {
        if self.broker_group == GroupId::METADATA { Ok(()) } else { Err(Refusal::NotMetadataGroup) }
    }

    pub(super) fn next_version(&mut self) -> Revision {
        self.version = Revision(self.version.0 + 1);
        self.version
    }
}
