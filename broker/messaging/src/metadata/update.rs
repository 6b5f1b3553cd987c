//! Changes topics and consumer groups in place. The metadata group decides; every broker group takes the result over in
//! the same way.
//!
//! Invariant: no change deletes a message or loses the progress of a consumer group. A queue is never removed from the
//! state, so its offsets go on if the topic grows again.

use mainstay_planted::{Fault, planted};
use mainstay_record::RecordId;

use crate::changes::{SetReadable, UpdateGroup, UpdateTopic};
use crate::consumers::group::{ConsumerGroup, GroupSettings, RESEND_GROUP};
use crate::outcome::{Outcome, Refusal};
use crate::queues::index::QueueIndex;
use crate::retention::RetentionPolicy;
use crate::state::{State, find_group};
use crate::topics::{QueueHistory, Topic, TopicSettings};

impl UpdateTopic {
    /// The topic after this update, in a cluster that was created with `initial_groups` broker groups. It equals
    /// `topic` if the update asks for nothing new.
    ///
    /// # Errors
    /// When the topic cannot change in this way.
    pub fn applied_to(&self, topic: &Topic, initial_groups: u32) -> Result<Topic, Refusal> {
        let before = &topic.settings;
        let settings = TopicSettings {
            permission: self.permission.unwrap_or(before.permission),
            retention: RetentionPolicy {
                max_age_ms: self.max_age_ms.unwrap_or(before.retention.max_age_ms),
                max_bytes: self.max_bytes.unwrap_or(before.retention.max_bytes),
            },
            quota: self.quota.unwrap_or(before.quota),
        };
        let (kind, queues) = (self.kind.unwrap_or(topic.kind), self.queues.unwrap_or(topic.queues));
        if (kind, queues, &settings) == (topic.kind, topic.queues, before) {
            return Ok(topic.clone());
        }
        let mut with_age = before.clone();
        with_age.retention.max_age_ms = settings.retention.max_age_ms;
        if topic.name.is_derived() && (kind, queues, &settings) != (topic.kind, topic.queues, &with_age) {
            return Err(Refusal::DerivedSettings(topic.name.clone()));
        }
        if kind != topic.kind && !kind.accepts(topic.kind) {
            return Err(Refusal::NarrowerKind { topic: topic.name.clone(), from: topic.kind, to: kind });
        }
        let min = topic.queues.get().min(initial_groups);
        if queues.get() < min {
            return Err(Refusal::TooFewQueues { topic: topic.name.clone(), min });
        }
        let initial = topic.history.map_or(topic.queues, |history| history.initial);
        let history = Some(QueueHistory { initial, readable: topic.readable_queues().max(queues) });
        Ok(Topic { kind, queues, settings, history, ..topic.clone() })
    }
}

impl UpdateGroup {
    /// The consumer group after this update. It equals `group` if the update asks for nothing new.
    ///
    /// # Errors
    /// When the group cannot change in this way.
    pub fn applied_to(&self, group: &ConsumerGroup) -> Result<ConsumerGroup, Refusal> {
        let updated = ConsumerGroup {
            start: self.start.unwrap_or(group.start),
            order: self.order.unwrap_or(group.order),
            max_attempts: self.max_attempts.unwrap_or(group.max_attempts),
            retry: self.retry.as_ref().unwrap_or(&group.retry).clone(),
            settings: GroupSettings {
                is_paused: self.is_paused.unwrap_or(group.settings.is_paused),
                rejects_broadcasting: self
                    .rejects_broadcasting
                    .unwrap_or(group.settings.rejects_broadcasting),
                enforces_start: self.enforces_start.unwrap_or(group.settings.enforces_start),
            },
            ..group.clone()
        };
        match updated == *group {
            true => Ok(updated),
            false if group.name.as_str() == RESEND_GROUP => Err(Refusal::BrokersOwnGroup),
            false => Ok(ConsumerGroup { was_updated: true, ..updated }),
        }
    }
}

impl State {
    pub(crate) fn update_topic(
        &mut self,
        record: RecordId,
        update: &UpdateTopic,
    ) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let topic =
            self.topic(update.name.as_str()).ok_or_else(|| Refusal::UnknownTopic(update.name.to_string()))?;
        let updated = update.applied_to(topic, self.initial_groups)?;
        Ok(self.store_topic(record, updated))
    }

    pub(crate) fn set_readable(&mut self, record: RecordId, set: SetReadable) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let topic = self.topic_names.get(&set.topic).and_then(|name| self.topic(name.as_str()));
        let Some(topic) = topic else { return Ok(Outcome::Updated { changed: false }) };
        let initial = topic.history.map_or(topic.queues, |history| history.initial);
        let history = Some(QueueHistory { initial, readable: set.queues.max(topic.queues) });
        Ok(self.store_topic(record, Topic { history, ..topic.clone() }))
    }

    fn store_topic(&mut self, record: RecordId, topic: Topic) -> Outcome {
        let changed = self.topic(topic.name.as_str()) != Some(&topic);
        if changed {
            self.next_version();
            self.replace_topic(record, topic);
        }
        Outcome::Updated { changed }
    }

    pub(crate) fn update_group(&mut self, update: &UpdateGroup) -> Result<Outcome, Refusal> {
        self.require_metadata_group()?;
        let group = &find_group(&self.groups, &update.name)?.group;
        let updated = update.applied_to(group)?;
        let changed = updated != *group;
        if changed {
            self.next_version();
        }
        self.replace_group(updated);
        Ok(Outcome::Updated { changed })
    }

    /// Gives an existing topic its new definition. Consumer groups that read it begin new queues at their start.
    pub(super) fn replace_topic(&mut self, record: RecordId, topic: Topic) {
        let Some(state) = self.topics.get_mut(&topic.name) else { return };
        if topic.queues != state.topic.queues && !planted(Fault::ForgetMovedGroups) {
            state.moved_through = Some(record);
        }
        let count = topic.readable_queues_in(self.broker_group, self.initial_groups) as usize;
        if count > state.queues.len() {
            state.queues.resize(count, QueueIndex::beginning_at(self.offsets.first_of(&topic.name)));
            for group in self.groups.values().map(|state| &state.group) {
                if let Some(subscription) = state.subscriptions.get_mut(&group.revision) {
                    subscription.add_queues(group.order, &state.queues);
                }
            }
        }
        state.topic = topic;
    }

    /// Gives an existing consumer group its new definition. The broker no longer deletes it when it is unused.
    pub(super) fn replace_group(&mut self, group: ConsumerGroup) {
        let Some(state) = self.groups.get_mut(&group.name) else { return };
        if group.order != state.group.order {
            for topic in self.topics.values_mut() {
                if let Some(subscription) = topic.subscriptions.get_mut(&group.revision) {
                    subscription.reorder(group.order, &topic.queues);
                }
            }
        }
        (state.group, state.auto_created) = (group, false);
    }
}
