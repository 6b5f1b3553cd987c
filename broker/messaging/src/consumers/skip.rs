//! Skips one message for one consumer group. A message in flight is settled at once. Any other is noted, and the group
//! passes over it as if its filter had rejected it.

use crate::changes::Skip;
use crate::consumers::subscription::Subscription;
use crate::outcome::{Outcome, Refusal};
use crate::state::{State, TopicState, find_group, find_topic_mut, unknown_queue};

impl State {
    pub(crate) fn skip(&mut self, skip: &Skip) -> Result<Outcome, Refusal> {
        let group = find_group(&self.groups, &skip.group)?;
        let TopicState { topic, queues, subscriptions, .. } =
            find_topic_mut(&mut self.topics, skip.queue.topic.as_str())?;
        let (id, count) = (skip.queue.id, queues.len() as u32);
        let index = queues.get(id.0 as usize).ok_or_else(|| unknown_queue(topic, id, count))?;
        index.get(skip.offset.0).ok_or(Refusal::NoSuchMessage(skip.offset))?;
        if !subscriptions.contains_key(&group.group.revision) && skip.offset.0 < group.start(index) {
            return Err(Refusal::AlreadySettled(skip.offset));
        }
        subscriptions
            .entry(group.group.revision)
            .or_insert_with(|| Subscription::new(group.group.order, queues, |index| group.start(index)))
            .skip(queues, id, skip.offset)
            .map(|()| Outcome::Skipped)
    }
}
