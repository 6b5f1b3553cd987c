//! Applies the commands of consumers, and those that move a consumer group to another position.

use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::{GroupId, RecordId, Timestamp};

use crate::command::{
    Ack, ChangeInvisible, DeadLetter, Filter, QueueSelection, Receive, ResetGroup, ResetTo, SetOffset,
};
use crate::consumers::cursor::{Cursor, SettleMode};
use crate::consumers::delivery::{Lease, ReceiveContext, valid_lease};
use crate::consumers::group::ConsumerGroup;
use crate::consumers::subscription::{QueueOrder, Subscription};
use crate::outcome::{AckError, Outcome, Refusal};
use crate::queues::chunk::Indexed;
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagId;
use crate::state::{State, TopicState, find_group, find_topic_mut, unknown_queue};
use crate::types::names::{GroupName, TopicName};
use crate::types::receipt_handle::{DeliveryToken, ReceiptHandle};
use crate::types::{QueueId, Revision};

/// Whether a delivery counts as an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Attempt {
    Counted,
    NotCounted,
}

impl State {
    pub(crate) fn receive(
        &mut self,
        record: RecordId,
        now: Timestamp,
        receive: &Receive,
    ) -> Result<Outcome, Refusal> {
        if let Some(refusal) = self.refusal_for_style(&receive.group, &receive.topic) {
            return Err(refusal);
        }
        let group = find_group(&self.groups, &receive.group)?;
        let state = find_topic_mut(&mut self.topics, receive.topic.as_str())?;
        let delivers = state.delivers_to(&group.group);
        let TopicState { topic, queues, tags, subscriptions, moved_through, .. } = state;
        if let QueueSelection::Only(selected) = &receive.queues {
            let count = queues.len() as u32;
            if let Some(queue) = selected.iter().find(|queue| queue.0 >= count) {
                return Err(unknown_queue(topic, *queue, count));
            }
        }
        let order = group.group.order;
        let subscription = subscriptions
            .entry(group.group.revision)
            .or_insert_with(|| Subscription::new(order, queues, |index| group.start(index)));
        // A paused group gets its subscription nevertheless, so that retention by size waits for it.
        if !delivers {
            return Ok(Outcome::Received { deliveries: Vec::new(), dead_letters: 0 });
        }
        let context = ReceiveContext {
            broker_group: self.broker_group,
            topic: topic.revision,
            group: group.group.revision,
            token: DeliveryToken { record, made_at: now },
            expires_at: now.plus_millis(receive.invisible_ms),
            tags: tags.resolve(&receive.filter),
            filter_results: match &receive.filter {
                Filter::Evaluated(filter_results) => Some(filter_results),
                Filter::All | Filter::Tags(_) => None,
            },
            max: receive.max as usize,
            max_attempts: attempts_of(&group.group),
            features: self.features,
            moved_through: subscription.moved_ahead(queues, *moved_through),
        };
        if let Some(hash) = receive.attempt_hash(self.features).filter(|_| order.is_fifo()) {
            let again = subscription.repeat(queues, hash, &context);
            if !again.deliveries.is_empty() {
                return Ok(Outcome::Received { deliveries: again.deliveries, dead_letters: 0 });
            }
        }
        let queue_order = QueueOrder::of(topic.kind);
        let received = subscription.receive(queues, &receive.queues, queue_order, &context);
        let dead_letters = received.dead_letters.len() as u32;
        self.add_dead_letters(record, now, &receive.group, &receive.topic, &received.dead_letters);
        Ok(Outcome::Received { deliveries: received.deliveries, dead_letters })
    }

    /// Adds settled messages of topic `from` to the dead-letter queue of the group.
    pub(crate) fn add_dead_letters(
        &mut self,
        record: RecordId,
        now: Timestamp,
        group: &GroupName,
        from: &TopicName,
        messages: &[Indexed],
    ) {
        for message in messages {
            let tag = self.topics.get(from).and_then(|topic| topic.tags.text(message.tag));
            let Some(dead_letter_queue) = self.topics.get_mut(&TopicName::dead_letter_queue_of(group)) else {
                return;
            };
            // If the tag table is full, the message is added without its tag.
            let unlisted = message.tag != TagId::NONE && self.features.allows_unlisted_tags();
            let otherwise = if unlisted { TagId::UNLISTED } else { TagId::NONE };
            let tag = tag.and_then(|tag| dead_letter_queue.tags.intern(&tag)).unwrap_or(otherwise);
            let Some(index) = dead_letter_queue.queues.first_mut() else { return };
            let message = Indexed { body: message.body, ..Indexed::new(record, now, tag) };
            index.push(message, &mut dead_letter_queue.tags);
            if planted(Fault::DeadLetterTwice) {
                index.push(message, &mut dead_letter_queue.tags);
            }
        }
    }

    pub(crate) fn ack(&mut self, now: Timestamp, ack: &Ack) -> Result<Outcome, Refusal> {
        let how = match self.features.redelivers_acknowledged() {
            true => SettleMode::AfterEarlier,
            false => SettleMode::Immediately,
        };
        let mut subscription = self.lookup(&ack.group, &ack.topic)?;
        let results = ack.handles.iter().map(|handle| {
            let (cursor, index) = subscription.cursor(handle)?;
            cursor.settle(index, handle.offset.0, handle.token, now, how).map(drop)
        });
        Ok(Outcome::Acked(results.collect()))
    }

    pub(crate) fn change_invisible(
        &mut self,
        record: RecordId,
        now: Timestamp,
        change: &ChangeInvisible,
        attempt: Attempt,
    ) -> Result<Outcome, Refusal> {
        let mut subscription = self.lookup(&change.group, &change.topic)?;
        let (handle, retry) = (&change.handle, subscription.group.retry.clone());
        let token = DeliveryToken { record, made_at: now };
        let changed = subscription.cursor(handle).and_then(|(cursor, index)| {
            let mut lease = valid_lease(cursor.leases(), handle.offset.0, handle.token, now)?;
            lease.attempt =
                lease.attempt.saturating_sub(u32::from(attempt == Attempt::NotCounted && lease.counted));
            let mut invisible_ms = change.invisible_ms;
            if change.at_least_retry_delay {
                invisible_ms = invisible_ms.max(retry.delay(lease.attempt).as_millis() as u64);
            }
            let changed = Lease { token, expires_at: now.plus_millis(invisible_ms), ..lease };
            cursor.change(index, handle.offset.0, lease, changed);
            Ok(ReceiptHandle { token, ..*handle })
        });
        Ok(Outcome::Changed(changed))
    }

    pub(crate) fn dead_letter(
        &mut self,
        record: RecordId,
        now: Timestamp,
        dead: &DeadLetter,
    ) -> Result<Outcome, Refusal> {
        let mut subscription = self.lookup(&dead.group, &dead.topic)?;
        let handle = &dead.handle;
        let settled = subscription.cursor(handle).and_then(|(cursor, index)| {
            let was_in_flight =
                cursor.settle(index, handle.offset.0, handle.token, now, SettleMode::Immediately)?;
            Ok(index.get(handle.offset.0).filter(|_| was_in_flight))
        });
        if let Ok(Some(message)) = settled {
            self.add_dead_letters(record, now, &dead.group, &dead.topic, &[message]);
        }
        Ok(Outcome::DeadLettered(settled.map(drop)))
    }

    pub(crate) fn reset_group(&mut self, reset: &ResetGroup) -> Result<Outcome, Refusal> {
        let group = find_group(&self.groups, &reset.group)?;
        let topic = find_topic_mut(&mut self.topics, reset.topic.as_str())?;
        let start = |index: &QueueIndex| match reset.to {
            ResetTo::Earliest => index.start(),
            ResetTo::Latest => index.end(),
            ResetTo::Time(time) => index.first_stored_since(time),
        };
        let subscription = Subscription::new(group.group.order, &topic.queues, start);
        topic.subscriptions.insert(group.group.revision, subscription);
        if let Some(classic) = self.classic.get_mut(&reset.group) {
            Arc::make_mut(classic).commit_all(&reset.topic);
        }
        self.guard_reset(&reset.group, &reset.topic, None);
        Ok(Outcome::GroupReset)
    }

    pub(crate) fn set_offset(&mut self, set: &SetOffset) -> Result<Outcome, Refusal> {
        let group = find_group(&self.groups, &set.group)?;
        let TopicState { topic, queues, subscriptions, .. } =
            find_topic_mut(&mut self.topics, set.topic.as_str())?;
        let count = queues.len() as u32;
        let Some(index) = queues.get(set.queue.0 as usize) else {
            return Err(unknown_queue(topic, set.queue, count));
        };
        let order = group.group.order;
        let subscription = subscriptions
            .entry(group.group.revision)
            .or_insert_with(|| Subscription::new(order, queues, |index| group.start(index)));
        if subscription.cursor(set.queue.0).is_some_and(|cursor| set.offset.0 < cursor.next()) {
            subscription.forget_skipped(set.queue);
        }
        if let Some(cursor) = subscription.cursor_mut(set.queue.0) {
            *cursor = Cursor::new(order, set.offset.0.clamp(index.start(), index.end()));
        }
        Ok(Outcome::OffsetSet)
    }

    fn lookup(&mut self, group: &GroupName, topic: &TopicName) -> Result<SubscriptionLookup<'_>, Refusal> {
        let group = &find_group(&self.groups, group)?.group;
        let topic = find_topic_mut(&mut self.topics, topic.as_str())?;
        Ok(SubscriptionLookup {
            broker_group: self.broker_group,
            topic: topic.topic.revision,
            group,
            queues: &topic.queues,
            subscription: topic.subscriptions.get_mut(&group.revision),
        })
    }
}

/// Every message is delivered at least once.
fn attempts_of(group: &ConsumerGroup) -> u32 {
    if planted(Fault::OneAttemptLess) { group.max_attempts - 1 } else { group.max_attempts }.max(1)
}

/// Finds the cursor that a receipt handle refers to.
struct SubscriptionLookup<'a> {
    broker_group: GroupId,
    topic: Revision,
    group: &'a ConsumerGroup,
    queues: &'a [QueueIndex],
    subscription: Option<&'a mut Subscription>,
}

impl SubscriptionLookup<'_> {
    fn cursor(&mut self, handle: &ReceiptHandle) -> Result<(&mut Cursor, &QueueIndex), AckError> {
        let ours = (self.broker_group, self.topic, self.group.revision);
        if ours != (handle.broker_group, handle.topic, handle.group) {
            return Err(AckError::Foreign);
        }
        let QueueId(queue) = handle.queue;
        let subscription = self.subscription.as_deref_mut().ok_or(AckError::NotInFlight)?;
        let cursor = subscription.cursor_mut(queue).ok_or(AckError::NotInFlight)?;
        let index = self.queues.get(queue as usize).ok_or(AckError::NotInFlight)?;
        Ok((cursor, index))
    }
}
