//! The message trace: what happened to one message, and which requests were refused.
//!
//! The log contains requests, but not their outcomes. A [`MessageTrace`] determines the outcomes by applying the rules
//! of the state machine to this one message, starting with the record that published it.
//!
//! The log does not say which messages a receive delivered. Deliveries are known from the receipt handles that clients
//! used later, and the latest one from the current state. A delivery is therefore missing from the trace if its handle
//! was never used and a later delivery replaced it. Such deliveries do not count as attempts here.

mod deliveries;
mod duplicates;
mod scheduled;
pub(crate) mod status;

use std::collections::BTreeMap;

use mainstay_record::{RecordId, Timestamp};

use self::deliveries::GroupTrace;
use self::scheduled::PendingTrace;
use crate::command::{Command, Receive};
use crate::consumers::retry::RetryPolicy;
use crate::message::Publish;
use crate::outcome::{AckError, RecallError, TransactionError};
use crate::state::State;
use crate::trace::status::MessageStatus;
use crate::types::Revision;
use crate::types::names::GroupName;

pub use self::duplicates::{DuplicateDetector, PublishResult};

/// The kind of a client's request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum RequestKind {
    Acknowledge,
    ChangeInvisible,
    DeadLetter,
    Commit,
    Rollback,
    Recall,
}

/// Why a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RefusalReason {
    #[error(transparent)]
    Handle(AckError),
    #[error(transparent)]
    Transaction(TransactionError),
    #[error(transparent)]
    Recall(RecallError),
}

/// Something that happened to a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// Hidden from other consumers until the given time.
    Delivered {
        until: Timestamp,
    },
    Acknowledged,
    /// The visibility timeout was extended. Consecutive extensions are one event, at the record of the first one.
    Renewed {
        times: u32,
        until: Timestamp,
    },
    /// The visibility timeout was shortened, or the consumer reported a failure. The message is delivered again at the
    /// given time.
    Postponed {
        failed: bool,
        until: Timestamp,
    },
    DeadLettered,
    Committed,
    RolledBack,
    /// The transaction did not end in time.
    Dropped,
    /// A transaction check. `asked` is false if no producer was connected.
    Checked {
        asked: bool,
    },
    Recalled,
    /// A repeated request, which succeeded without effect.
    Repeated(RequestKind),
    Refused(RequestKind, RefusalReason),
}

/// An event in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MessageEvent {
    pub record: RecordId,
    pub at: Timestamp,
    pub kind: EventKind,
    /// The consumer group, for requests of consumers.
    pub group: Option<GroupName>,
    /// The client id.
    pub by: String,
}

/// Traces one message through the log.
#[derive(Debug)]
pub struct MessageTrace {
    pending: PendingTrace,
    /// By the position in [`MessageStatus::entries`], the consumer group, and its revision.
    groups: BTreeMap<(usize, GroupName, Revision), GroupTrace>,
    message_status: MessageStatus,
    retries: BTreeMap<GroupName, RetryPolicy>,
    events: Vec<MessageEvent>,
}

impl State {
    /// Starts the trace of a message. `record` is its original record, `newest` the record of its latest copy, which
    /// may be the same. The cost is that of [`Self::message_status`].
    pub fn trace_message(
        &self,
        record: RecordId,
        newest: RecordId,
        at: Timestamp,
        publish: &Publish,
    ) -> MessageTrace {
        let message_status = self.message_status(newest);
        let retries = self.groups.iter().map(|(name, group)| (name.clone(), group.group.retry.clone()));
        let mut trace = MessageTrace {
            pending: PendingTrace::new(self.broker_group, record, at, publish, &message_status),
            groups: BTreeMap::new(),
            retries: retries.collect(),
            events: Vec::new(),
            message_status,
        };
        for (position, entry) in trace.message_status.entries.iter().enumerate() {
            for (group, _) in &entry.groups {
                let Some(state) = self.groups.get(group) else { continue };
                let group_trace = GroupTrace::now(entry, group);
                trace.groups.insert((position, group.clone(), state.group.revision), group_trace);
            }
        }
        trace
    }
}

impl MessageTrace {
    /// The current status of the message.
    pub const fn message_status(&self) -> &MessageStatus {
        &self.message_status
    }

    /// Processes the next record of the log. `at` is its timestamp.
    pub fn observe(&mut self, record: RecordId, at: Timestamp, command: &Command) {
        self.events.extend(self.pending.observe(record, at, command));
        deliveries::observe(&mut self.groups, &self.message_status.entries, record, at, command);
    }

    /// The known records that delivered the message.
    pub fn receives(&self) -> Vec<RecordId> {
        let mut records: Vec<RecordId> = self.groups.values().flat_map(GroupTrace::deliveries).collect();
        records.sort_unstable();
        records.dedup();
        records
    }

    /// All events in the order of the log. `receives` contains the commands at the records that [`Self::receives`]
    /// returned, as far as they are receives.
    pub fn into_events(mut self, receives: &BTreeMap<RecordId, (Timestamp, Receive)>) -> Vec<MessageEvent> {
        let default = RetryPolicy::default();
        for ((position, group, _), group_trace) in self.groups {
            let Some(entry) = self.message_status.entries.get(position) else { continue };
            let retry = self.retries.get(&group).unwrap_or(&default);
            self.events.extend(group_trace.into_events(entry, &group, retry, receives));
        }
        self.events.sort_by_key(|event| event.record);
        self.events
    }
}
