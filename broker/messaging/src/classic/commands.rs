//! Applies the changes of classic consumers, and says where their consumer group stands.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use super::group::MAX_QUEUES;
use super::{ClassicGroup, GroupChange, RequestMode, TopicQueue};
use crate::command::SetOffset;
use crate::consumers::group::StartPosition;
use crate::outcome::{Outcome, Refusal};
use crate::state::{State, find_group};
use crate::types::names::{GroupName, TopicName};
use crate::types::{QueueId, QueueOffset};

impl State {
    pub(crate) fn change_classic_group(
        &mut self,
        record: RecordId,
        now: Timestamp,
        name: &GroupName,
        change: &GroupChange,
    ) -> Result<Outcome, Refusal> {
        find_group(&self.groups, name)?;
        let rebalance = match change {
            GroupChange::Join { client, member } => self
                .classic_mut(name)
                .join(client, member)
                .ok_or_else(|| Refusal::TooManyMembers(name.clone()))?,
            GroupChange::Leave { client } => self.classic_mut(name).leave(client),
            GroupChange::Lock { client, queues } => {
                let exists = |queue: &&TopicQueue| self.queue_range(queue.topic.as_str(), queue.id).is_some();
                let queues = queues.iter().filter(exists).cloned().collect();
                return Ok(Outcome::Locked(self.classic_mut(name).lock(client, queues, now)));
            }
            GroupChange::Unlock { client, queues } => {
                self.classic_mut(name).unlock(client, queues);
                false
            }
            // This commit was on its way when the group was reset.
            GroupChange::Commit { queue, .. } if self.reset_target(name.as_str(), queue).is_some() => false,
            GroupChange::Commit { queue, offset } => return self.commit(name, queue, *offset),
            GroupChange::Resume { queue, offset } => {
                self.resume(name.as_str(), queue, *offset);
                false
            }
            GroupChange::GiveUp { queue, offset } => {
                let is_dead = queue.topic == TopicName::dead_letter_queue_of(name);
                let message = self.index_of(queue).and_then(|index| index.get(offset.0)).filter(|_| !is_dead);
                self.add_dead_letters(record, now, name, &queue.topic, message.as_slice());
                return Ok(Outcome::DeadLettered(Ok(())));
            }
            GroupChange::SetMode { topic, mode: RequestMode::Pop } => {
                self.topic(topic.as_str()).ok_or_else(|| Refusal::UnknownTopic(topic.to_string()))?;
                let popped = &mut self.classic_mut(name).popped;
                if popped.len() >= MAX_QUEUES {
                    return Err(Refusal::TooManyMembers(name.clone()));
                }
                popped.insert(topic.clone())
            }
            GroupChange::SetMode { topic, mode: RequestMode::Pull } => {
                self.classic_mut(name).popped.remove(topic)
            }
        };
        Ok(Outcome::ClassicGroupChanged { rebalance })
    }

    fn commit(
        &mut self,
        group: &GroupName,
        queue: &TopicQueue,
        offset: QueueOffset,
    ) -> Result<Outcome, Refusal> {
        let topic = &queue.topic;
        let new_cursors =
            self.local_queues(topic.as_str()).filter(|_| !self.has_read(group.as_str(), topic.as_str()));
        let set = SetOffset { group: group.clone(), topic: topic.clone(), queue: queue.id, offset };
        let outcome = self.set_offset(&set)?;
        let uncommitted = &mut self.classic_mut(group).uncommitted;
        // Queues beyond the limit keep the group's start position as their offset.
        let room = MAX_QUEUES.saturating_sub(uncommitted.len());
        uncommitted.extend(
            (0..new_cursors.unwrap_or(0))
                .take(room)
                .map(|id| TopicQueue { topic: topic.clone(), id: QueueId(id) }),
        );
        uncommitted.remove(queue);
        Ok(outcome)
    }

    fn classic_mut(&mut self, group: &GroupName) -> &mut ClassicGroup {
        Arc::make_mut(self.classic.entry(group.clone()).or_default())
    }

    /// The consumer groups that classic consumers have used.
    pub const fn classic_groups(&self) -> &BTreeMap<GroupName, Arc<ClassicGroup>> {
        &self.classic
    }

    /// Refuses a receive while classic consumers pull for the group. Their commits would skip messages in flight.
    pub fn refusal_for_style(&self, group: &GroupName, topic: &TopicName) -> Option<Refusal> {
        let classic = self.classic.get(group)?;
        (classic.is_clustering() && classic.mode(topic.as_str()) == RequestMode::Pull)
            .then(|| Refusal::ClassicConsumers(group.clone()))
    }

    /// Where a group without an offset begins. `None` leaves that to the consumer, which usually asks for the end.
    pub fn assumed_offset(&self, group: &str, queue: &TopicQueue) -> Option<QueueOffset> {
        let (group, index) = (self.groups.get(group)?, self.index_of(queue)?);
        if planted(Fault::SkipFirstMessages) && index.start() == index.end() {
            return None;
        }
        // As in RocketMQ, a new group reads a queue from its beginning while that is still there. In an empty queue,
        // the consumer would skip the messages that arrive before it asks for the end.
        let is_known = group.group.start == StartPosition::Latest
            || group.group.settings.enforces_start
            || self.is_untrimmed(&queue.topic, index)
            || index.start() == index.end();
        is_known.then(|| QueueOffset(group.start(index)))
    }

    /// The offset of the first message that the group has not consumed. `None` if it has no offset in this queue.
    pub fn committed_offset(&self, group: &str, queue: &TopicQueue) -> Option<QueueOffset> {
        let (index, cursor) = self.cursor_in(group, queue)?;
        let offset = cursor.unconsumed(index).max(index.start());
        let is_uncommitted =
            self.classic.get(group).is_some_and(|classic| classic.uncommitted.contains(queue));
        (!is_uncommitted || offset > index.start()).then_some(QueueOffset(offset))
    }
}
