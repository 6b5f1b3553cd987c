//! Restores delayed and half messages, ended transactions and recent message ids. A message adds a reference to its
//! tag.

use super::{Builder, RestoreError, Section, invalid, read};
use crate::codec::fields::Reader;
use crate::queues::tags::TagId;
use crate::snapshot::scheduled::{delayed, ended, half, recent_id};
use crate::types::{QueueId, Revision};

impl Builder {
    /// Reads an item of section `at`. Items of earlier sections may not follow.
    pub(super) fn pending(&mut self, at: Section, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        self.finish_topic()?;
        self.at = at;
        match at {
            Section::Delayed => self.delayed(input),
            Section::HalfMessages => self.half(input),
            Section::Ended => self.ended(input),
            _ => self.recent_id(input),
        }
    }

    fn delayed(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "delayed message";
        let delayed = read(ITEM, input, delayed)?;
        self.hold(ITEM, delayed.topic, delayed.queue, delayed.tag)?;
        if self.state.delayed.insert(delayed) { Ok(()) } else { Err(invalid(ITEM, "record")) }
    }

    fn half(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "half message";
        let (record, half) = read(ITEM, input, half)?;
        self.hold(ITEM, half.topic, half.queue, half.tag)?;
        if self.state.halves.get(record).is_some() {
            return Err(invalid(ITEM, "record"));
        }
        self.state.halves.insert(record, half);
        Ok(())
    }

    fn hold(
        &mut self,
        item: &'static str,
        topic: Revision,
        queue: QueueId,
        tag: TagId,
    ) -> Result<(), RestoreError> {
        let name = self.state.topic_names.get(&topic).ok_or(invalid(item, "topic"))?;
        let topic = self.state.topics.get_mut(name).ok_or(invalid(item, "topic"))?;
        if queue.0 as usize >= topic.queues.len() {
            return Err(invalid(item, "queue"));
        }
        if tag != TagId::NONE && !topic.tags.knows(tag) {
            return Err(invalid(item, "tag"));
        }
        topic.tags.hold(tag);
        Ok(())
    }

    fn ended(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "ended transaction";
        let (at, id, end) = read(ITEM, input, ended)?;
        if self.state.ended_transactions.restore(at, id, end) {
            Ok(())
        } else {
            Err(invalid(ITEM, "position"))
        }
    }

    fn recent_id(&mut self, input: &mut Reader<'_>) -> Result<(), RestoreError> {
        const ITEM: &str = "message id";
        let (at, key, target) = read(ITEM, input, recent_id)?;
        if self.state.recent_ids.restore(at, key, target) { Ok(()) } else { Err(invalid(ITEM, "position")) }
    }
}
