//! Updates the history of offsets when a topic is deleted, a leader may lack records, or a consumer group is reset.

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use super::{GroupQueue, MAX_SEAMS, Seam};
use crate::classic::TopicQueue;
use crate::queues::index::QueueIndex;
use crate::state::{State, TopicState};
use crate::types::names::{GroupName, TopicName};
use crate::types::{QueueId, QueueOffset};

/// Deleted topics that are remembered by name.
const MAX_DELETED_TOPICS: usize = 4096;

impl State {
    /// Remembers the offsets of a topic that was just removed. The result does not depend on the order of removals.
    pub(crate) fn retire_offsets(&mut self, removed: &TopicState) {
        if !self.features.guards_offsets() {
            return;
        }
        let history = &mut self.offsets;
        history.resets.retain(|queue| queue.topic != removed.topic.revision);
        if let Some(end) = removed.queues.iter().map(QueueIndex::end).max().filter(|end| *end > 0) {
            history.first.insert(removed.topic.name.clone(), end);
        }
        if history.first.len() <= MAX_DELETED_TOPICS {
            return;
        }
        let topics = &self.topics;
        let deleted = history.first.iter().filter(|(name, _)| !topics.contains_key(*name));
        let is_full = deleted.clone().count() > MAX_DELETED_TOPICS;
        let lowest = deleted.min_by_key(|(_, end)| **end).map(|(name, end)| (name.clone(), *end));
        if let Some((name, end)) = lowest.filter(|_| is_full) {
            history.first.remove(&name);
            history.floor = history.floor.max(end);
        }
    }

    /// Whether the queue still has the first message that it ever had.
    pub(crate) fn is_untrimmed(&self, topic: &TopicName, index: &QueueIndex) -> bool {
        index.start() == self.offsets.first_of(topic)
    }

    pub(crate) fn add_seam(&mut self, record: RecordId, at: Timestamp) {
        if !self.features.guards_offsets() {
            return;
        }
        let seams = &mut self.offsets.seams;
        if seams.len() >= MAX_SEAMS {
            seams.remove(0);
        }
        seams.push(Seam { record, at });
    }

    /// Keeps classic consumers from undoing a reset with their own offsets. `only` is `None` for all queues.
    pub(crate) fn guard_reset(&mut self, group: &GroupName, topic: &TopicName, only: Option<QueueId>) {
        if !self.features.guards_offsets()
            || !self.shares_offsets(group.as_str())
            || planted(Fault::UndoReset)
        {
            return;
        }
        let all = (0..self.local_queues(topic.as_str()).unwrap_or(0)).map(QueueId);
        for id in all.filter(|id| only.is_none_or(|only| only == *id)) {
            let queue = self.group_queue(group.as_str(), topic, id);
            self.offsets.resets.extend(queue);
        }
    }

    /// The offset that the group was reset to, until a consumer has pulled from there.
    pub(crate) fn reset_target(&self, group: &str, queue: &TopicQueue) -> Option<QueueOffset> {
        self.offsets.resets.get(&self.group_queue(group, &queue.topic, queue.id)?)?;
        let start = self.queue_range(queue.topic.as_str(), queue.id)?.start;
        Some(self.committed_offset(group, queue).unwrap_or(start))
    }

    /// A consumer has pulled from `offset`. That counts only if the group was not reset to another offset since.
    pub(crate) fn resume(&mut self, group: &str, queue: &TopicQueue, offset: QueueOffset) {
        if self.reset_target(group, queue) == Some(offset)
            && let Some(queue) = self.group_queue(group, &queue.topic, queue.id)
        {
            self.offsets.resets.remove(&queue);
        }
    }

    /// Whether classic consumers use the offsets of this consumer group.
    pub(super) fn shares_offsets(&self, group: &str) -> bool {
        self.classic.get(group).is_some_and(|classic| !classic.is_broadcasting())
    }

    fn group_queue(&self, group: &str, topic: &TopicName, id: QueueId) -> Option<GroupQueue> {
        let group = self.group(group)?.revision;
        Some(GroupQueue { group, topic: self.topic(topic.as_str())?.revision, id })
    }
}
