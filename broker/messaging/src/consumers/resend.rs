//! Gives dead letters back to the consumer group that has failed to process them.
//!
//! A resent message is a copy at the end of a queue. Its index entry names the group as its audience, and all other
//! groups pass over it as if their filter had rejected it.
//!
//! The progress of [`RESEND_GROUP`] in the dead-letter queue says which dead letters are resent. One record stores the
//! copy and settles the dead letter, so a dead letter is resent once.

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use crate::command::{QueuedDeadLetter, Resend};
use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::Lease;
use crate::consumers::group::RESEND_GROUP;
use crate::consumers::subscription::Subscription;
use crate::message::{ClassicFields, MessageKind, Publish};
use crate::outcome::{Outcome, Refusal, ResendError};
use crate::queues::chunk::Indexed;
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagId;
use crate::state::{State, TopicState, find_group, find_topic_mut, unknown_queue};
use crate::types::QueueOffset;
use crate::types::message_group::MessageGroup;
use crate::types::names::{GroupName, TopicName};
use crate::types::receipt_handle::DeliveryToken;

impl Resend {
    /// Resends a dead letter of `group` under a new id. `stored` is the message in its record.
    ///
    /// The copy goes to the topic in which the broker had stored the message, never to one that a property names.
    /// Classic consumers store their dead letters in the dead-letter queue itself, and get them back in their retry
    /// topic.
    pub fn new(group: GroupName, dead_letter: QueuedDeadLetter, stored: Publish, message_id: String) -> Self {
        let classic = stored.classic.map(|classic| ClassicFields { reconsume_times: 0, ..classic });
        let mut message = Publish { message_id, classic, ..stored };
        if message.topic == TopicName::dead_letter_queue_of(&group) {
            message.topic = TopicName::retry_topic_of(&group);
        }
        if matches!(message.kind, MessageKind::Transaction { .. }) {
            message.kind = MessageKind::Normal;
        }
        Self { group, dead_letter, message }
    }
}

impl State {
    /// The group's first dead letter from offset `from` on that is not resent.
    pub fn next_to_resend(&self, group: &GroupName, from: QueueOffset) -> Option<QueuedDeadLetter> {
        let topic = self.topics.get(&TopicName::dead_letter_queue_of(group))?;
        let index = topic.queues.first()?;
        let from = from.0.max(index.start());
        let progress = self.group(RESEND_GROUP).and_then(|reader| topic.subscriptions.get(&reader.revision));
        let offset = progress.and_then(|progress| progress.cursor(0)).map_or(from, |cursor| {
            cursor.leases().range(from..).next().map_or(cursor.next().max(from), |(offset, _)| *offset)
        });
        Some(QueuedDeadLetter { offset: QueueOffset(offset), record: index.get(offset)?.body })
    }

    pub(crate) fn resend(
        &mut self,
        record: RecordId,
        now: Timestamp,
        resend: &Resend,
    ) -> Result<Outcome, Refusal> {
        let Resend { group, dead_letter, message } = resend;
        let audience = find_group(&self.groups, group)?.group.revision;
        if self.next_to_resend(group, dead_letter.offset) != Some(*dead_letter) {
            return Ok(Outcome::Resent(Err(ResendError::NotPending)));
        }
        let TopicState { topic, queues, subscriptions, .. } =
            find_topic_mut(&mut self.topics, message.topic.as_str())?;
        if message.queue.0 as usize >= queues.len() {
            return Err(unknown_queue(topic, message.queue, queues.len() as u32));
        }
        let is_read = subscriptions.contains_key(&audience) && topic.name.dead_letter_group().is_none();
        if !is_read && topic.name != TopicName::retry_topic_of(group) {
            return Ok(Outcome::Resent(Err(ResendError::TopicNotRead)));
        }
        let settled = self.settle_dead_letter(resend, DeliveryToken { record, made_at: now })?;
        let TopicState { queues, tags, .. } = find_topic_mut(&mut self.topics, message.topic.as_str())?;
        if settled.is_ok()
            && let Some(index) = queues.get_mut(message.queue.0 as usize)
        {
            let tag = message.tag.as_deref().map(|tag| tags.intern(tag).unwrap_or(TagId::UNLISTED));
            let message_group = match &message.kind {
                MessageKind::Fifo { message_group } => Some(MessageGroup::of(message_group)),
                _ => None,
            };
            let tag = tag.unwrap_or(TagId::NONE);
            let audience = (!planted(Fault::ResendToEveryGroup)).then_some(audience);
            index.push(Indexed { record, stored_at: now, tag, message_group, body: record, audience }, tags);
        }
        Ok(Outcome::Resent(settled))
    }

    /// Settles a dead letter for [`RESEND_GROUP`]. Earlier ones that were passed over stay in flight.
    fn settle_dead_letter(
        &mut self,
        resend: &Resend,
        token: DeliveryToken,
    ) -> Result<Result<(), ResendError>, Refusal> {
        let reader =
            self.group(RESEND_GROUP).ok_or_else(|| Refusal::UnknownGroup(RESEND_GROUP.to_owned()))?;
        let (revision, order) = (reader.revision, reader.order);
        let TopicState { queues, subscriptions, .. } =
            find_topic_mut(&mut self.topics, TopicName::dead_letter_queue_of(&resend.group).as_str())?;
        let progress = subscriptions
            .entry(revision)
            .or_insert_with(|| Subscription::new(order, queues, QueueIndex::start));
        let Some(Cursor::Concurrent(cursor)) = progress.cursor_mut(0) else {
            return Ok(Err(ResendError::OrderedResendGroup));
        };
        let passed = Lease { token, expires_at: token.made_at, attempt: 1, counted: true };
        let is_settled =
            planted(Fault::ResendTwice) || cursor.settle_out_of_turn(resend.dead_letter.offset.0, passed);
        Ok(if is_settled { Ok(()) } else { Err(ResendError::TooManyRefused) })
    }
}
