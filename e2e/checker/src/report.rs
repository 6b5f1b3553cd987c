//! The result of a check: counts, and every violation with the messages that it concerns.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

use crate::history::Position;

/// The counts and violations of all clients.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Report {
    pub sent: u64,
    pub acknowledged: u64,
    /// Sends without a known outcome.
    pub unknown: u64,
    /// Sends that were certainly not stored.
    pub failed: u64,
    /// By topic and consumer group, as `topic/group`.
    pub groups: BTreeMap<String, GroupReport>,
    pub violations: Vec<Violation>,
}

/// Totals of one consumer group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GroupReport {
    pub deliveries: u64,
    /// Distinct messages.
    pub received: u64,
    /// Distinct messages whose send had no known outcome.
    pub received_unknown: u64,
    /// Further deliveries of the same stored message. In a classic group, deliveries after a failure.
    pub redeliveries: u64,
    /// Additional stored copies of the same message.
    pub duplicates: u64,
    /// Confirmed acknowledgements.
    pub confirmed: u64,
    /// Ids of acknowledged messages that were never delivered, without any excuse.
    pub lost: Vec<String>,
    /// Ids of acknowledged messages that were not delivered because they were quarantined.
    pub quarantined: Vec<String>,
    /// Ids of acknowledged messages that were not delivered and may have been deleted by retention.
    pub expired: Vec<String>,
    /// How late each delayed message was delivered, in ascending order.
    pub lateness: Vec<Duration>,
}

impl Report {
    #[must_use]
    pub fn passed(&self) -> bool {
        self.violations.is_empty()
    }

    /// Ids of acknowledged messages that at least one group never received.
    #[must_use]
    pub fn lost(&self) -> Vec<&str> {
        let mut lost: Vec<&str> =
            self.groups.values().flat_map(|group| group.lost.iter().map(String::as_str)).collect();
        lost.sort_unstable();
        lost.dedup();
        lost
    }
}

/// A broken rule.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Violation {
    #[error("nothing was checked: {what}")]
    NothingToCheck { what: String },
    #[error("id {id} was sent twice, so the histories cannot be checked")]
    IdReused { id: String },
    #[error("lost: {id} (message id {message_id}) was acknowledged but never delivered to group {group}")]
    Lost { group: String, id: String, message_id: String },
    #[error(
        "phantom: {client} of group {group} received message id {message_id} at {position}, \
             which was never sent"
    )]
    Phantom { group: String, client: String, message_id: String, position: Position },
    #[error(
        "body changed: {id} was sent with checksum {sent}, but delivered to group {group} at {position} \
             with {found}"
    )]
    BodyChanged { group: String, id: String, position: Position, sent: String, found: String },
    #[error(
        "wrong digest: the client library of group {group} reported message id {message_id} as corrupted"
    )]
    DigestMismatch { group: String, message_id: String },
    #[error("{id} was delivered to group {group} at {position} although its send had failed: {error}")]
    FailedSendDelivered { group: String, id: String, position: Position, error: String },
    #[error(
        "{id} with {} was delivered to group {group}, but does not match the filter of its consumer",
        tag.as_ref().map_or_else(|| "no tag".to_owned(), |tag| format!("tag {tag}"))
    )]
    FilterMismatch { group: String, id: String, tag: Option<String> },
    #[error("both {first} and {second} were delivered at {position}")]
    PositionShared { position: Position, first: String, second: String },
    #[error("{id} was acknowledged with offset {offset}, but delivered only at {}", list(delivered))]
    ReceiptMismatch { id: String, offset: u64, delivered: Vec<Position> },
    #[error(
        "queue {queue}: {later} was sent after {earlier} was acknowledged at offset {earlier_offset}, \
             but has the lower offset {later_offset}"
    )]
    OffsetBackwards { queue: String, earlier: String, earlier_offset: u64, later: String, later_offset: u64 },
    #[error("group {group} never received offsets {} to {} of queue {queue}", offsets.start(), offsets.end())]
    Gap { group: String, queue: String, offsets: RangeInclusive<u64> },
    #[error("{id} at {position} was delivered to group {group} twice as attempt {attempt}")]
    AttemptRepeated { group: String, id: String, position: Position, attempt: u32 },
    #[error(
        "{id} at {position} was delivered to group {group} as attempt {attempt} after attempt {previous}: \
             {missing} deliveries are unaccounted for"
    )]
    AttemptSkipped {
        group: String,
        id: String,
        position: Position,
        previous: u32,
        attempt: u32,
        missing: u32,
    },
    #[error(
        "{id} at {position} was delivered to group {group} as attempt {attempt} after attempt {previous}"
    )]
    AttemptBackwards { group: String, id: String, position: Position, previous: u32, attempt: u32 },
    #[error(
        "{id} at {position} was delivered to group {group} as attempt {attempt} after the acknowledgement \
             of attempt {acked} was confirmed"
    )]
    RedeliveredAfterAck { group: String, id: String, position: Position, acked: u32, attempt: u32 },
    #[error(
        "{id} at {position} was delivered to group {group} as attempt {attempt} at least {early:?} before its \
             visibility timeout ended"
    )]
    RedeliveredEarly { group: String, id: String, position: Position, attempt: u32, early: Duration },
    #[error(
        "duplicate: {id} was delivered to group {group} at {}, but at most {allowed} copies are allowed",
        list(positions)
    )]
    Duplicate { group: String, id: String, positions: Vec<Position>, allowed: u32 },
    #[error(
        "group {group} received offset {offset} of queue {queue} for the first time after offset {before}"
    )]
    FirstAttemptsOutOfOrder { group: String, queue: String, before: u64, offset: u64 },
    #[error("message group {message_group} is in several queues: {}", queues.join(", "))]
    MessageGroupSplit { message_group: String, queues: Vec<String> },
    #[error(
        "out of order: {later} was delivered to group {group} as attempt {attempt} before {earlier}, an earlier \
             message of message group {message_group}, was settled"
    )]
    OutOfOrder { group: String, message_group: String, earlier: String, later: String, attempt: u32 },
    #[error(
        "two consumers of group {group} held message group {message_group}: {client} received {second} while \
             {holder} held {first}"
    )]
    TwoHolders {
        group: String,
        message_group: String,
        first: String,
        holder: String,
        second: String,
        client: String,
    },
    #[error(
        "{failed} failed and was redelivered to group {group}, but without {id}, which was acknowledged after it"
    )]
    RedeliveryMissing { group: String, id: String, failed: String },
    #[error(
        "{id} was delivered to group {group} for the first time together with {failed}, which had failed"
    )]
    NewMessageInRedelivery { group: String, id: String, failed: String },
    #[error("{id} was delivered to group {group} as attempt {attempt}, but at most {max} are allowed")]
    TooManyAttempts { group: String, id: String, attempt: u32, max: u32 },
    #[error(
        "{id} at {position} was delivered to group {group} as attempt {attempt}, but no such retry was due"
    )]
    RetryWithoutFailure { group: String, id: String, position: Position, attempt: u32 },
    #[error("lost: {id} failed in group {group} at attempt {attempt} and never came again")]
    RetryMissing { group: String, id: String, attempt: u32 },
    #[error("{id} became a dead letter of group {group} too early, after attempt {attempts} of {max}")]
    DeadLetterTooEarly { group: String, id: String, attempts: u32, max: u32 },
    #[error("{id} is in the dead-letter queue of group {group} more than once, at {}", list(positions))]
    DeadLetterTwice { group: String, id: String, positions: Vec<Position> },
    #[error("{id} became a dead letter of group {group} although its acknowledgement was confirmed in time")]
    DeadLetterAfterAck { group: String, id: String },
    #[error("{id} is a dead letter of group {group}, but was delivered to it again as attempt {attempt}")]
    DeliveredAfterDeadLetter { group: String, id: String, attempt: u32 },
    #[error(
        "{id} had its last attempt in group {group}, or was forwarded, but is not in the dead-letter queue"
    )]
    DeadLetterMissing { group: String, id: String },
    #[error("{id} had message id {message_id}, but has {found} as a dead letter of group {group}")]
    DeadLetterIdChanged { group: String, id: String, message_id: String, found: String },
    #[error("{id} was delivered to group {group} {early:?} before its delivery time")]
    DeliveredEarly { group: String, id: String, early: Duration },
    #[error("{id} was delivered to group {group} while {urgent}, which has a higher priority, was waiting")]
    PriorityInversion { group: String, id: String, urgent: String },
    #[error("{id} was delivered to group {group} although its recall was confirmed")]
    RecalledMessageDelivered { group: String, id: String },
    #[error(
        "half message {id} was delivered to group {group}, but {}",
        if *rolled_back { "was rolled back" } else { "was not committed" }
    )]
    HalfMessageDelivered { group: String, id: String, rolled_back: bool },
    #[error("both the commit and the rollback of {id} were confirmed")]
    CommittedAndRolledBack { id: String },
}

fn list(positions: &[Position]) -> String {
    positions.iter().map(Position::to_string).collect::<Vec<_>>().join(", ")
}

impl fmt::Display for Position {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.queue {
            Some(queue) => write!(f, "{queue}@{}", self.offset),
            None => write!(f, "?@{}", self.offset),
        }
    }
}

/// Violations to print. More of them rarely help.
const MAX_SHOWN: usize = 20;

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "sent {}, acknowledged {}, outcome unknown {}, failed {}",
            self.sent, self.acknowledged, self.unknown, self.failed
        )?;
        for (name, group) in &self.groups {
            writeln!(
                f,
                "{name}: received {} ({} of unknown outcome), deliveries {}, redeliveries {}, duplicates {}, \
                 acknowledgements confirmed {}, quarantined {}, expired {}, lost {}",
                group.received,
                group.received_unknown,
                group.deliveries,
                group.redeliveries,
                group.duplicates,
                group.confirmed,
                group.quarantined.len(),
                group.expired.len(),
                group.lost.len()
            )?;
            if let Some(latest) = group.lateness.last() {
                let p99 = group.lateness[(group.lateness.len() - 1) * 99 / 100];
                writeln!(
                    f,
                    "{name}: {} delayed messages, late by {p99:?} (p99), {latest:?} at most",
                    group.lateness.len()
                )?;
            }
        }
        for violation in self.violations.iter().take(MAX_SHOWN) {
            writeln!(f, "VIOLATION {violation}")?;
        }
        if self.violations.len() > MAX_SHOWN {
            writeln!(f, "… and {} more violations", self.violations.len() - MAX_SHOWN)?;
        }
        match self.violations.len() {
            0 => write!(f, "passed"),
            count => write!(f, "FAILED with {count} violation(s)"),
        }
    }
}
