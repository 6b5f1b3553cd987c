//! Half messages: stored, but not delivered unless their producer commits them.
//!
//! If a producer does not decide, the broker asks it at increasing intervals. A half message is dropped after too many
//! checks or when it is too old.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::command::Decision;
use crate::outcome::{Ended, TransactionError};
use crate::queues::tags::TagId;
use crate::types::{QueueId, QueueOffset, Revision};
use crate::window::WindowLimits;

/// Default time until the first check of a half message, in milliseconds.
pub const FIRST_CHECK_MS: u64 = 6_000;
/// Maximum number of checks that are sent to a producer.
pub const MAX_CHECKS: u32 = 15;
/// Maximum age of a half message, in milliseconds. It is then dropped, even if no producer could be asked.
pub const MAX_HALF_AGE_MS: u64 = 72 * 3_600_000;

/// Time between the first two checks, in milliseconds. The interval doubles with each further check.
const CHECK_INTERVAL_MS: u64 = 30_000;
const LONGEST_CHECK_INTERVAL_MS: u64 = 600_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Half {
    pub(crate) topic: Revision,
    pub(crate) queue: QueueId,
    pub(crate) tag: TagId,
    pub(crate) stored_at: Timestamp,
    pub(crate) check_at: Timestamp,
    /// Checks that were sent to a producer.
    pub(crate) checks: u32,
}

impl Half {
    pub(crate) fn new(
        topic: Revision,
        queue: QueueId,
        tag: TagId,
        now: Timestamp,
        check_after_ms: Option<u64>,
    ) -> Self {
        let check_at = now.plus_millis(check_after_ms.unwrap_or(FIRST_CHECK_MS));
        Self { topic, queue, tag, stored_at: now, check_at, checks: 0 }
    }

    const fn is_exhausted(&self) -> bool {
        self.checks >= MAX_CHECKS
    }

    /// When the half message is dropped if there are no further checks.
    pub(crate) fn drop_at(&self) -> Timestamp {
        let at_last = self.stored_at.plus_millis(MAX_HALF_AGE_MS);
        if self.is_exhausted() { at_last.min(self.check_at) } else { at_last }
    }

    pub(crate) fn after_check(self, now: Timestamp, asked: bool) -> Self {
        let doublings = self.checks.min(16);
        let interval = (CHECK_INTERVAL_MS << doublings).min(LONGEST_CHECK_INTERVAL_MS);
        if asked {
            Self { check_at: now.plus_millis(interval), checks: self.checks + 1, ..self }
        } else {
            Self { check_at: now.plus_millis(CHECK_INTERVAL_MS), ..self }
        }
    }
}

pub(crate) type ByRecord = BTreeMap<RecordId, Half>;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HalfMessages {
    /// Shared with frozen states, and copied before the next change.
    by_record: Arc<ByRecord>,
    /// When to check the half messages that have checks left.
    checks: BTreeSet<(Timestamp, RecordId)>,
    /// When to drop each half message.
    drops: BTreeSet<(Timestamp, RecordId)>,
}

impl HalfMessages {
    pub(crate) const fn by_record(&self) -> &Arc<ByRecord> {
        &self.by_record
    }

    pub(crate) fn get(&self, record: RecordId) -> Option<Half> {
        self.by_record.get(&record).copied()
    }

    /// Inserts or replaces a half message.
    pub(crate) fn insert(&mut self, record: RecordId, half: Half) {
        self.remove(record);
        if !half.is_exhausted() {
            self.checks.insert((half.check_at, record));
        }
        self.drops.insert((half.drop_at(), record));
        Arc::make_mut(&mut self.by_record).insert(record, half);
    }

    pub(crate) fn remove(&mut self, record: RecordId) -> Option<Half> {
        let half = self.get(record)?;
        Arc::make_mut(&mut self.by_record).remove(&record);
        self.checks.remove(&(half.check_at, record));
        self.drops.remove(&(half.drop_at(), record));
        Some(half)
    }

    /// Notes a check. `asked` is false if no producer was connected.
    pub(crate) fn note_check(&mut self, record: RecordId, now: Timestamp, asked: bool) {
        if let Some(half) = self.get(record) {
            self.insert(record, half.after_check(now, asked));
        }
    }

    pub(crate) fn next_check(&self) -> Option<Timestamp> {
        self.checks.first().map(|(at, _)| *at)
    }

    /// Half messages whose check is due, starting with the earliest.
    pub(crate) fn due(&self, now: Timestamp) -> impl Iterator<Item = RecordId> + '_ {
        self.checks.iter().take_while(move |(at, _)| *at <= now).map(|(_, record)| *record)
    }

    pub(crate) fn next_drop(&self) -> Option<Timestamp> {
        self.drops.first().map(|(at, _)| *at)
    }

    /// Removes up to `max` half messages that are to be dropped.
    pub(crate) fn take_dropped(&mut self, now: Timestamp, max: usize) -> Vec<(RecordId, Half)> {
        let due = self.drops.iter().take_while(|(at, _)| *at <= now).take(max);
        let due: Vec<RecordId> = due.map(|(_, record)| *record).collect();
        due.into_iter().filter_map(|record| Some((record, self.remove(record)?))).collect()
    }

    pub(crate) fn remove_topic(&mut self, topic: Revision) {
        let deleted = self.by_record.iter().filter(|(_, half)| half.topic == topic);
        let deleted: Vec<RecordId> = deleted.map(|(record, _)| *record).collect();
        for record in deleted {
            self.remove(record);
        }
    }

    /// Half messages in batches up to `through`.
    pub(crate) fn stored_through(&self, through: LogIndex) -> impl Iterator<Item = RecordId> + '_ {
        let last = RecordId { index: through, slot: u32::MAX };
        self.by_record.range(..=last).map(|(record, _)| *record)
    }

    /// The lowest batch that holds a half message.
    pub(crate) fn lowest(&self) -> Option<LogIndex> {
        self.by_record.first_key_value().map(|(record, _)| record.index)
    }
}

/// How long ended transactions are remembered, so that repeated decisions get the same answer.
pub(crate) const ENDED_LIMITS: WindowLimits = WindowLimits { max_age_ms: 3_600_000, max_entries: 1 << 18 };

/// How a transaction ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TransactionEnd {
    Committed(QueueId, QueueOffset),
    RolledBack,
    Dropped,
}

impl TransactionEnd {
    pub(super) fn answer(self, decision: Decision) -> Result<Ended, TransactionError> {
        match (self, decision) {
            (Self::Committed(queue, offset), Decision::Commit) => Ok(Ended::Committed { queue, offset }),
            (Self::RolledBack, Decision::Rollback) => Ok(Ended::RolledBack),
            (Self::Committed(..), Decision::Rollback) => {
                Err(TransactionError::EndedDifferently { before: Decision::Commit })
            }
            (Self::RolledBack, Decision::Commit) => {
                Err(TransactionError::EndedDifferently { before: Decision::Rollback })
            }
            (Self::Dropped, Decision::Rollback) => Ok(Ended::RolledBack),
            (Self::Dropped, Decision::Commit) => Err(TransactionError::Dropped),
        }
    }
}
