//! Publishes messages. Normal messages go to their queue at once; delayed and half messages are stored until they are
//! due.

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use crate::codec::{MessageKindRef, PublishHeader};
use crate::outcome::{Outcome, Refusal};
use crate::queues::chunk::Indexed;
use crate::queues::deduplication::{DeduplicationKey, StoredTarget};
use crate::queues::tags::TagId;
use crate::scheduled::delayed::DelayedMessage;
use crate::scheduled::half_messages::Half;
use crate::state::{State, TopicState, find_topic_mut, unknown_queue};
use crate::topics::TopicPermission;
use crate::types::message_group::MessageGroup;

impl State {
    pub(crate) fn publish(
        &mut self,
        record: RecordId,
        now: Timestamp,
        header: &PublishHeader<'_>,
    ) -> Result<Outcome, Refusal> {
        let TopicState { topic, queues, tags, sizes, moved_through, .. } =
            find_topic_mut(&mut self.topics, header.topic)?;
        if header.classic.is_none() && topic.name.is_derived() {
            return Err(Refusal::DerivedTopic(topic.name.clone()));
        }
        let takes_any_kind =
            header.classic.is_some() && self.features.accepts_any_classic_kind() && !topic.name.is_derived();
        if !takes_any_kind
            && let Some(refusal) = Refusal::of_kind(&topic.name, topic.kind, header.kind.topic_kind())
        {
            return Err(refusal);
        }
        let count = queues.len() as u32;
        let Some(index) = queues.get_mut(header.queue.0 as usize) else {
            return Err(unknown_queue(topic, header.queue, count));
        };
        let revision = topic.revision;
        let is_unique = header.classic.is_none() && !header.message_id.is_empty();
        let key = is_unique.then(|| DeduplicationKey::of(revision, header));
        if let Some(target) = key.and_then(|key| self.recent_ids.get(&key))
            && !planted(Fault::StoreTwice)
        {
            return Ok(Outcome::Published {
                target: target.expand(self.broker_group, revision),
                duplicate: true,
            });
        }
        if topic.settings.permission == TopicPermission::ReadOnly {
            return Err(Refusal::ReadOnly(topic.name.clone()));
        }
        let tag = match header.tag {
            None => TagId::NONE,
            Some(tag) => match tags.intern(tag) {
                Some(id) => id,
                None if self.features.allows_unlisted_tags() => TagId::UNLISTED,
                None => return Err(Refusal::TooManyTags { topic: topic.name.clone() }),
            },
        };
        if self.features.changes_in_place() {
            sizes.add(record.index, header.body_bytes, topic.settings.retention.max_bytes);
        }
        // The leader may have chosen the queue just before the number of queues changed.
        if let (Some(_), None, MessageKindRef::Fifo { message_group }) =
            (*moved_through, header.classic, header.kind)
            && topic.queue_for(message_group, self.initial_groups).1 != header.queue
        {
            *moved_through = Some(record);
        }
        let target = match header.kind {
            MessageKindRef::Delay { deliver_at }
                if deliver_at > now || self.features.releases_by_time_of_day() =>
            {
                let delayed =
                    DelayedMessage { at: deliver_at, record, topic: revision, queue: header.queue, tag };
                self.delayed.insert(delayed);
                tags.hold(tag);
                StoredTarget::Delayed { deliver_at, record }
            }
            MessageKindRef::Transaction { check_after_ms } => {
                let half = Half::new(revision, header.queue, tag, now, check_after_ms);
                self.halves.insert(record, half);
                tags.hold(tag);
                StoredTarget::Half { stored_at: now, record }
            }
            kind => {
                let message_group = match kind {
                    MessageKindRef::Fifo { message_group } => Some(MessageGroup::of(message_group)),
                    _ => None,
                };
                let message = Indexed { message_group, ..Indexed::new(record, now, tag) };
                StoredTarget::Queue(header.queue, index.push(message, tags))
            }
        };
        if let Some(key) = key
            && self.recent_ids.get(&key).is_none()
        {
            self.recent_ids.insert(now, key, target);
        }
        let target = target.expand(self.broker_group, revision);
        Ok(match header.classic {
            Some(_) => Outcome::ClassicPublished { target, record },
            None => Outcome::Published { target, duplicate: false },
        })
    }
}
