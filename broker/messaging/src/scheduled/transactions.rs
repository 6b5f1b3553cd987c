//! Ends half messages. The first decision of the producer is final. Without a decision, the half message is dropped.

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use crate::command::{Decision, EndTransaction, NoteChecks};
use crate::outcome::{Outcome, Refusal, TransactionError};
use crate::queues::chunk::Indexed;
use crate::scheduled::half_messages::TransactionEnd;
use crate::state::{State, TopicState, find_topic_mut};
use crate::types::names::TopicName;
use crate::types::pending_id::{PendingId, TransactionId};

/// A half message, as shown to operators and used for transaction checks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HalfMessage {
    pub topic: TopicName,
    /// The record that currently holds the message.
    pub record: RecordId,
    pub transaction: TransactionId,
    pub stored_at: Timestamp,
    /// When a producer is asked next. After the last check, when the half message is dropped.
    pub check_at: Timestamp,
    /// Checks that were sent to a producer.
    pub checks: u32,
}

impl State {
    pub(crate) fn end_transaction(
        &mut self,
        record: RecordId,
        now: Timestamp,
        end: &EndTransaction,
    ) -> Result<Outcome, Refusal> {
        let TopicState { topic, queues, tags, .. } = find_topic_mut(&mut self.topics, end.topic.as_str())?;
        let id = end.transaction.0;
        let current_record = self.copies.current(id.record);
        if (id.broker_group, id.topic) != (self.broker_group, topic.revision) {
            return Ok(Outcome::TransactionEnded(Err(TransactionError::Foreign)));
        }
        if let Some(before) = self.ended_transactions.get(&id) {
            return Ok(Outcome::TransactionEnded(before.answer(end.decision)));
        }
        let half = self.halves.get(current_record).filter(|half| half.stored_at == id.at);
        let Some(half) = half else {
            return Ok(Outcome::TransactionEnded(Err(TransactionError::Unknown)));
        };
        self.halves.remove(current_record);
        self.copies.remove(current_record);
        let commit = match end.decision {
            Decision::Commit => true,
            Decision::Rollback => planted(Fault::CommitRolledBack),
        };
        let ended = match queues.get_mut(half.queue.0 as usize).filter(|_| commit) {
            Some(index) => {
                let message = Indexed { body: current_record, ..Indexed::new(record, now, half.tag) };
                TransactionEnd::Committed(half.queue, index.push(message, tags))
            }
            None => TransactionEnd::RolledBack,
        };
        tags.release(half.tag);
        self.ended_transactions.insert(now, id, ended);
        Ok(Outcome::TransactionEnded(ended.answer(end.decision)))
    }

    pub(crate) fn note_checks(&mut self, now: Timestamp, note: &NoteChecks) -> Result<Outcome, Refusal> {
        let topic = find_topic_mut(&mut self.topics, note.topic.as_str())?.topic.revision;
        for check in &note.checks {
            let id = check.transaction.0;
            let record = self.copies.current(id.record);
            let half = self.halves.get(record);
            let is_same = half.is_some_and(|half| half.topic == topic && half.stored_at == id.at);
            if id.broker_group == self.broker_group && is_same {
                self.halves.note_check(record, now, check.asked);
            }
        }
        Ok(Outcome::ChecksNoted)
    }

    /// Drops up to `max` half messages that are due for it, and returns their number.
    pub(crate) fn drop_halves(&mut self, now: Timestamp, max: usize) -> u32 {
        let dropped = self.halves.take_dropped(now, max);
        let count = dropped.len() as u32;
        for (record, half) in dropped {
            if let Some(topic) = self.topic_names.get(&half.topic).and_then(|name| self.topics.get_mut(name))
            {
                topic.tags.release(half.tag);
            }
            let (first, topic, at) = (self.copies.original(record), half.topic, half.stored_at);
            self.copies.remove(record);
            let id = PendingId { broker_group: self.broker_group, topic, record: first, at };
            if self.ended_transactions.get(&id).is_none() {
                self.ended_transactions.insert(now, id, TransactionEnd::Dropped);
            }
        }
        count
    }

    /// When the next transaction check is due.
    pub fn next_check(&self) -> Option<Timestamp> {
        self.halves.next_check()
    }

    /// Up to `max` half messages whose producers are to be asked now, starting with the earliest. They remain due until
    /// a [`NoteChecks`] record.
    pub fn due_checks(&self, now: Timestamp, max: usize) -> Vec<HalfMessage> {
        self.halves.due(now).filter_map(|record| self.half(record)).take(max).collect()
    }

    /// The half messages of a topic, oldest first.
    pub fn half_messages(&self, topic: &str) -> Vec<HalfMessage> {
        let all = self.halves.by_record().keys().filter_map(|record| self.half(*record));
        all.filter(|half| half.topic.as_str() == topic).collect()
    }

    /// Recently dropped half messages of a topic and when they were dropped, oldest first. Their bodies may be deleted.
    pub fn dropped_transactions(&self, topic: &str) -> Vec<(TransactionId, Timestamp)> {
        let Some(revision) = self.topic(topic).map(|topic| topic.revision) else { return Vec::new() };
        let of_topic =
            |id: &PendingId, end: &TransactionEnd| *end == TransactionEnd::Dropped && id.topic == revision;
        let dropped = self.ended_transactions.entries().filter(|(_, id, end)| of_topic(id, end));
        dropped.map(|(at, id, _)| (TransactionId(*id), *at)).collect()
    }

    /// The number of half messages of all topics.
    pub fn half_count(&self) -> usize {
        self.halves.by_record().len()
    }

    /// The half message that was first stored in `record`, until its transaction ends.
    pub fn half_message(&self, record: RecordId) -> Option<HalfMessage> {
        self.half(self.copies.current(record))
    }

    /// The id of the transaction whose half message was first stored in `record`, while it is open or remembered.
    pub fn transaction_id(
        &self,
        topic: &str,
        record: RecordId,
        stored_at: Timestamp,
    ) -> Option<TransactionId> {
        if let Some(half) = self.half_message(record) {
            return Some(half.transaction);
        }
        let topic = self.topic(topic)?.revision;
        let id = PendingId { broker_group: self.broker_group, topic, record, at: stored_at };
        self.ended_transactions.get(&id).map(|_| TransactionId(id))
    }

    fn half(&self, record: RecordId) -> Option<HalfMessage> {
        let half = self.halves.get(record)?;
        let (first, topic, at) = (self.copies.original(record), half.topic, half.stored_at);
        let id = PendingId { broker_group: self.broker_group, topic, record: first, at };
        Some(HalfMessage {
            record,
            topic: self.topic_names.get(&half.topic)?.clone(),
            transaction: TransactionId(id),
            stored_at: half.stored_at,
            check_at: half.check_at,
            checks: half.checks,
        })
    }
}
