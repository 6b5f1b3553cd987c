//! Traces a delayed or half message until it is in its queue.
//!
//! A release record moves only a limited number of messages. If the state knows the record that added the message to
//! its queue, that record is used. Otherwise the first possible record is assumed.

use mainstay_record::{GroupId, RecordId, Timestamp};

use super::{EventKind, MessageEvent, RefusalReason, RequestKind};
use crate::command::{Command, Decision, EndTransaction, NoteChecks, Recall, ReleaseDue};
use crate::message::{MessageKind, Publish};
use crate::outcome::{RecallError, TransactionError};
use crate::queues::tags::TagId;
use crate::scheduled::half_messages::Half;
use crate::trace::status::MessageStatus;
use crate::types::names::TopicName;
use crate::types::{QueueId, Revision};

/// The state of a message that is not in its queue.
#[derive(Debug)]
enum PendingStage {
    Delayed {
        deliver_at: Timestamp,
    },
    Half(Half),
    Ended(Decision),
    Dropped,
    /// In its queue, or recalled.
    Done,
}

#[derive(Debug)]
pub(super) struct PendingTrace {
    broker_group: GroupId,
    topic: TopicName,
    published: RecordId,
    stored_at: Timestamp,
    stage: PendingStage,
    /// The record that added the message to its queue, if known.
    queued_by: Option<RecordId>,
    /// Whether the message is still not in its queue.
    is_pending: bool,
}

impl PendingTrace {
    pub(super) fn new(
        broker_group: GroupId,
        published: RecordId,
        stored_at: Timestamp,
        publish: &Publish,
        message_status: &MessageStatus,
    ) -> Self {
        let queued = message_status.entries.iter().find(|entry| entry.topic == publish.topic);
        let has_waited = queued.is_none_or(|entry| entry.record != published);
        let stage = match publish.kind {
            MessageKind::Delay { deliver_at } if has_waited => PendingStage::Delayed { deliver_at },
            MessageKind::Transaction { check_after_ms } => {
                PendingStage::Half(Half::new(Revision(0), QueueId(0), TagId::NONE, stored_at, check_after_ms))
            }
            _ => PendingStage::Done,
        };
        Self {
            broker_group,
            topic: publish.topic.clone(),
            published,
            stored_at,
            stage,
            queued_by: queued.map(|entry| entry.record),
            is_pending: message_status.pending.is_some(),
        }
    }

    pub(super) fn observe(
        &mut self,
        record: RecordId,
        at: Timestamp,
        command: &Command,
    ) -> impl Iterator<Item = MessageEvent> + use<> {
        let (kinds, by) = match command {
            Command::EndTransaction(end) if end.transaction.record() == self.published => {
                (vec![self.end(end)], end.by.clone())
            }
            Command::NoteChecks(note) => (self.note(at, note), String::new()),
            Command::Recall(recall) if recall.handle.record() == self.published => {
                (vec![self.recall(recall)], recall.by.clone())
            }
            Command::ReleaseDue(release) => {
                (self.release(record, at, release).into_iter().collect(), String::new())
            }
            _ => (Vec::new(), String::new()),
        };
        kinds.into_iter().map(move |kind| MessageEvent { record, at, kind, group: None, by: by.clone() })
    }

    fn end(&mut self, end: &EndTransaction) -> EventKind {
        let (asked, done) = match end.decision {
            Decision::Commit => (RequestKind::Commit, EventKind::Committed),
            Decision::Rollback => (RequestKind::Rollback, EventKind::RolledBack),
        };
        let refused = |why| EventKind::Refused(asked, RefusalReason::Transaction(why));
        let id = end.transaction.0;
        if id.broker_group != self.broker_group || end.topic != self.topic {
            return refused(TransactionError::Foreign);
        }
        match (&self.stage, end.decision) {
            (_, _) if id.at != self.stored_at => refused(TransactionError::Unknown),
            (PendingStage::Half(_), decision) => {
                self.stage = PendingStage::Ended(decision);
                done
            }
            (PendingStage::Ended(before), decision) if *before == decision => EventKind::Repeated(asked),
            (PendingStage::Ended(before), _) => {
                refused(TransactionError::EndedDifferently { before: *before })
            }
            (PendingStage::Dropped, Decision::Rollback) => EventKind::Repeated(asked),
            (PendingStage::Dropped, Decision::Commit) => refused(TransactionError::Dropped),
            (PendingStage::Delayed { .. } | PendingStage::Done, _) => refused(TransactionError::Unknown),
        }
    }

    fn note(&mut self, at: Timestamp, note: &NoteChecks) -> Vec<EventKind> {
        let mut kinds = Vec::new();
        for check in note.checks.iter().filter(|check| check.transaction.record() == self.published) {
            if let PendingStage::Half(half) = &self.stage
                && check.transaction.stored_at() == self.stored_at
            {
                self.stage = PendingStage::Half(half.after_check(at, check.asked));
                kinds.push(EventKind::Checked { asked: check.asked });
            }
        }
        kinds
    }

    fn recall(&mut self, recall: &Recall) -> EventKind {
        let id = recall.handle.0;
        let refused = |why| EventKind::Refused(RequestKind::Recall, RefusalReason::Recall(why));
        if id.broker_group != self.broker_group || recall.topic != self.topic {
            return refused(RecallError::Foreign);
        }
        match self.stage {
            PendingStage::Delayed { deliver_at } if deliver_at == id.at => {
                self.stage = PendingStage::Done;
                EventKind::Recalled
            }
            _ => refused(RecallError::NotPending),
        }
    }

    fn release(&mut self, record: RecordId, at: Timestamp, release: &ReleaseDue) -> Option<EventKind> {
        if self.is_pending || self.queued_by.is_some_and(|queued| queued != record) {
            return None;
        }
        match &self.stage {
            PendingStage::Delayed { deliver_at } if *deliver_at <= release.until(at) => {
                self.stage = PendingStage::Done;
                None
            }
            PendingStage::Half(half) if half.drop_at() <= at => {
                self.stage = PendingStage::Dropped;
                Some(EventKind::Dropped)
            }
            _ => None,
        }
    }
}
