//! Moves consumer groups in this broker group: resets of a whole topic or of chosen queues, skipping one message, and
//! purging a topic.

use std::ops::Range;
use std::time::Instant;

use mainstay_messaging::classic::{GroupChange, TopicQueue};
use mainstay_messaging::{
    Command, GroupName, Outcome, PurgeTopic, QueueOffset, ResetGroup, SetOffset, Skip, State, TopicName,
};
use mainstay_record::Timestamp;

use crate::error::{Error, Reason, Result};
use crate::store::{Store, applied, queues_of};

#[derive(Debug)]
pub struct Resets {
    store: Store,
}

/// Where the queues of a topic are reset to.
#[derive(Debug, Clone, Copy)]
pub struct QueueReset {
    /// The id of the only queue to reset.
    pub only: Option<u64>,
    /// Takes precedence over `time`.
    pub offset: Option<QueueOffset>,
    pub time: Timestamp,
    /// Whether the group may move forward, past messages that it has not consumed.
    pub may_skip: bool,
}

impl Resets {
    pub(crate) const fn new(store: Store) -> Self {
        Self { store }
    }

    /// Returns the new offsets if the group has classic members, which have to be told.
    pub async fn reset_topic(
        &self,
        reset: ResetGroup,
        deadline: Instant,
    ) -> Result<Option<Vec<(TopicQueue, QueueOffset)>>> {
        let (group, topic) = (reset.group.clone(), reset.topic.clone());
        self.store.propose(Command::ResetGroup(reset), deadline).await?;
        let offsets = self.store.inspect(move |state| {
            state.classic_groups().get(&group)?;
            let with_offset =
                |(queue, _)| state.committed_offset(group.as_str(), &queue).map(|offset| (queue, offset));
            Some(queues_of(state, &topic).filter_map(with_offset).collect())
        });
        // The reset is done. Members that are not told learn of it with their next pull.
        Ok(offsets.await.unwrap_or_default())
    }

    /// Resets one queue, which must have the offset. Returns the new offset if the group has classic members.
    pub async fn reset_offset(
        &self,
        group: &GroupName,
        queue: &TopicQueue,
        offset: QueueOffset,
        deadline: Instant,
    ) -> Result<Option<Vec<(TopicQueue, QueueOffset)>>> {
        let (name, wanted) = (group.clone(), queue.clone());
        let found = self.store.read(move |state| {
            Some((
                state.queue_range(wanted.topic.as_str(), wanted.id)?,
                state.classic_groups().contains_key(&name),
            ))
        });
        let (range, is_classic) = found.await?.ok_or_else(Error::queue_not_found)?;
        if !(range.start..=range.end).contains(&offset) {
            let text = format!("offset is {}, the queue has {} to {}", offset.0, range.start.0, range.end.0);
            return Err(Error::new(Reason::InvalidOffset, text));
        }
        if is_classic {
            let to = QueueReset {
                only: Some(queue.id.0.into()),
                offset: Some(offset),
                time: Timestamp(0),
                may_skip: true,
            };
            return self.reset_queues(group, &queue.topic, to, deadline).await.map(Some);
        }
        let set = SetOffset { group: group.clone(), topic: queue.topic.clone(), queue: queue.id, offset };
        self.store.propose(Command::SetOffset(set), deadline).await.map(|_| None)
    }

    /// Returns the new offset if classic members have to be told. They may have the message in their memory, so
    /// only a reset to their committed offset makes them drop it.
    pub async fn skip(
        &self,
        skip: &Skip,
        deadline: Instant,
    ) -> Result<Option<Vec<(TopicQueue, QueueOffset)>>> {
        self.store.propose(Command::Skip(skip.clone()), deadline).await?;
        let Skip { group, queue, offset } = skip.clone();
        let committed = self.store.read(move |state| {
            state.refusal_for_style(&group, &queue.topic)?;
            state
                .committed_offset(group.as_str(), &queue)
                .or_else(|| state.assumed_offset(group.as_str(), &queue))
        });
        let Some(committed) = committed.await? else { return Ok(None) };
        let next = QueueOffset(committed.0 + u64::from(committed == offset));
        self.reset_offset(&skip.group, &skip.queue, next, deadline).await
    }

    /// Deletes the queued and delayed messages of a topic, and returns their number.
    pub async fn purge(&self, name: TopicName, deadline: Instant) -> Result<u64> {
        match self.store.propose(Command::PurgeTopic(PurgeTopic { name: name.clone() }), deadline).await? {
            Outcome::Trimmed { messages } => {
                tracing::info!(topic = %name, messages, "purged topic");
                Ok(messages)
            }
            _ => Err(Error::unexpected_outcome()),
        }
    }

    /// Returns the new offsets.
    pub async fn reset_queues(
        &self,
        group: &GroupName,
        topic: &TopicName,
        to: QueueReset,
        deadline: Instant,
    ) -> Result<Vec<(TopicQueue, QueueOffset)>> {
        let (reader, read) = (group.clone(), topic.clone());
        let offsets = self.store.read(move |state| to.targets(state, &reader, &read)).await?;
        self.set_offsets(group, topic, offsets, deadline).await
    }

    /// Resets `group` to the offsets that `source` has committed in the topic, and returns them.
    pub async fn copy_offsets(
        &self,
        source: &GroupName,
        group: &GroupName,
        topic: &TopicName,
        deadline: Instant,
    ) -> Result<Vec<(TopicQueue, QueueOffset)>> {
        let (source, read) = (source.clone(), topic.clone());
        let offsets = self.store.read(move |state| {
            let with_offset =
                |(queue, _)| state.committed_offset(source.as_str(), &queue).map(|offset| (queue, offset));
            queues_of(state, &read).filter_map(with_offset).collect()
        });
        self.set_offsets(group, topic, offsets.await?, deadline).await
    }

    async fn set_offsets(
        &self,
        group: &GroupName,
        topic: &TopicName,
        offsets: Vec<(TopicQueue, QueueOffset)>,
        deadline: Instant,
    ) -> Result<Vec<(TopicQueue, QueueOffset)>> {
        // The commit leaves the other queues without an offset. The second command makes it a reset.
        let reset = |(queue, offset): (TopicQueue, QueueOffset)| {
            let set = SetOffset { group: group.clone(), topic: topic.clone(), queue: queue.id, offset };
            [GroupChange::Commit { queue, offset }.of(group), Command::SetOffset(set)]
        };
        let commands: Vec<_> = offsets.iter().cloned().flat_map(reset).collect();
        if !commands.is_empty() {
            let outcomes = self.store.replica.propose_many(commands, deadline).await?;
            outcomes.into_iter().try_for_each(|outcome| applied(outcome).map(drop))?;
        }
        Ok(offsets)
    }
}

impl QueueReset {
    fn targets(self, state: &State, group: &GroupName, topic: &TopicName) -> Vec<(TopicQueue, QueueOffset)> {
        let target = |(queue, range): (TopicQueue, Range<QueueOffset>)| {
            let wanted = self.offset.or_else(|| state.offset_since(topic.as_str(), queue.id, self.time));
            let limit = state.committed_offset(group.as_str(), &queue).filter(|_| !self.may_skip);
            (queue, wanted.unwrap_or(range.end).min(limit.unwrap_or(range.end)).max(range.start))
        };
        let is_chosen = |(queue, _): &(TopicQueue, _)| self.only.is_none_or(|id| id == u64::from(queue.id.0));
        queues_of(state, topic).filter(is_chosen).map(target).collect()
    }
}
