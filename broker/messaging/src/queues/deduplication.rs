//! A message that is published again with the same message id and fingerprint within a minute is stored only once,
//! unless a classic client has sent it.

use std::hash::Hasher;

use mainstay_planted::{Fault, planted};
use mainstay_record::{GroupId, RecordId, Timestamp};
use siphasher::sip128::{Hasher128, SipHasher13};

use crate::codec::PublishHeader;
use crate::outcome::PublishTarget;
use crate::types::pending_id::{PendingId, RecallHandle, TransactionId};
use crate::types::{QueueId, QueueOffset, Revision};
use crate::window::WindowLimits;

/// How long a message id is remembered to detect duplicates, in milliseconds.
pub const DEDUPLICATION_WINDOW_MS: u64 = 60_000;

/// Limits the memory for message ids. An entry takes about 85 bytes. The hash table doubles at seven eighths of a power
/// of two, and the maximum number is just below that.
pub(crate) const DEDUPLICATION_LIMITS: WindowLimits =
    WindowLimits { max_age_ms: DEDUPLICATION_WINDOW_MS, max_entries: 900_000 };

/// A hash of the topic's revision, the message id and the fingerprint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct DeduplicationKey(pub(crate) u64, pub(crate) u64);

/// A [`PublishTarget`] in the compact form that is remembered for each message id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoredTarget {
    Queue(QueueId, QueueOffset),
    Delayed { deliver_at: Timestamp, record: RecordId },
    Half { stored_at: Timestamp, record: RecordId },
}

impl DeduplicationKey {
    pub(super) fn of(topic: Revision, header: &PublishHeader<'_>) -> Self {
        let mut hasher = SipHasher13::new();
        hasher.write_u64(topic.0.to_le());
        hasher.write(header.message_id.as_bytes());
        if let Some(fingerprint) = header.fingerprint.filter(|_| !planted(Fault::DropSameId)) {
            // No text contains this byte, so no id without a fingerprint gives the same input.
            hasher.write(&[0xff]);
            hasher.write(&fingerprint.0.to_le_bytes());
        }
        let hash = hasher.finish128();
        Self(hash.h1, hash.h2)
    }
}

impl StoredTarget {
    pub(super) fn expand(self, broker_group: GroupId, topic: Revision) -> PublishTarget {
        let id = |record, at| PendingId { broker_group, topic, record, at };
        match self {
            Self::Queue(queue, offset) => PublishTarget::Queue { queue, offset },
            Self::Delayed { deliver_at, record } => {
                PublishTarget::Delayed(RecallHandle(id(record, deliver_at)))
            }
            Self::Half { stored_at, record } => PublishTarget::Half(TransactionId(id(record, stored_at))),
        }
    }
}
