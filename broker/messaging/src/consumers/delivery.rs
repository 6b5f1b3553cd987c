//! What both kinds of cursor share: the lease of a message in flight, and the receive that creates leases.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_planted::{Fault, planted};
use mainstay_record::{GroupId, RecordId, Timestamp};

use crate::consumers::filter_results::FilterResults;
use crate::consumers::moved::OtherQueues;
use crate::features::FeatureLevel;
use crate::outcome::{AckError, Delivery};
use crate::queues::chunk::Indexed;
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagMatch;
use crate::types::message_group::MessageGroup;
use crate::types::receipt_handle::{DeliveryToken, ReceiptHandle};
use crate::types::{QueueId, QueueOffset, Revision};

/// Messages that are examined to count new ones.
pub(crate) const LOOK_AHEAD: usize = 1024;

/// A delivery that was not acknowledged and not replaced by a later one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Lease {
    pub(crate) token: DeliveryToken,
    pub(crate) expires_at: Timestamp,
    pub(crate) attempt: u32,
    /// Whether this delivery has raised `attempt`. A message that follows a failed one of its message group does not.
    pub(crate) counted: bool,
}

/// The expiry of a message that was acknowledged before an earlier one of its message group.
const ACKNOWLEDGED: Timestamp = Timestamp(0);

impl Lease {
    /// An acknowledged message is delivered again only if an earlier one of its message group fails.
    pub(crate) fn is_acknowledged(&self) -> bool {
        self.expires_at == ACKNOWLEDGED
    }

    pub(crate) const fn acknowledged(self) -> Self {
        Self { expires_at: ACKNOWLEDGED, ..self }
    }
}

/// Messages that were skipped before their delivery, with their queues.
pub(crate) type Skipped = BTreeSet<(QueueId, u64)>;

/// By offset.
pub(crate) type Leases = BTreeMap<u64, Lease>;

/// The lease for `token`. An error if the token is outdated or has expired.
pub(crate) fn valid_lease(
    leases: &Leases,
    offset: u64,
    token: DeliveryToken,
    now: Timestamp,
) -> Result<Lease, AckError> {
    let lease = *leases.get(&offset).ok_or(AckError::NotInFlight)?;
    if lease.token != token && !planted(Fault::AcceptReplacedHandle) {
        return Err(AckError::Replaced);
    }
    if lease.is_acknowledged() {
        return Err(AckError::NotInFlight);
    }
    if lease.expires_at <= now {
        return Err(AckError::Expired);
    }
    Ok(lease)
}

pub(crate) fn is_due(at: Timestamp, now: Timestamp) -> bool {
    at <= now || planted(Fault::EarlyRedelivery) && at <= now.plus_millis(1)
}

/// The fields that all deliveries of a receive share.
#[derive(Debug)]
pub(crate) struct ReceiveContext<'a> {
    pub(crate) broker_group: GroupId,
    pub(crate) topic: Revision,
    pub(crate) group: Revision,
    pub(crate) token: DeliveryToken,
    pub(crate) expires_at: Timestamp,
    pub(crate) tags: TagMatch,
    pub(crate) filter_results: Option<&'a FilterResults>,
    /// Maximum number of deliveries.
    pub(crate) max: usize,
    /// Deliveries of a message before it moves to the dead-letter queue.
    pub(crate) max_attempts: u32,
    pub(crate) features: FeatureLevel,
    /// The result of [`crate::consumers::subscription::Subscription::moved_ahead`].
    pub(crate) moved_through: Option<RecordId>,
}

/// The result of a receive.
#[derive(Debug, Default)]
pub(crate) struct Received {
    pub(crate) deliveries: Vec<Delivery>,
    /// Settled messages that had used all of their attempts.
    pub(crate) dead_letters: Vec<Indexed>,
    /// Message groups with failed messages that this receive delivers again. It delivers no new messages of these
    /// groups.
    pub(crate) failed: BTreeSet<MessageGroup>,
}

impl ReceiveContext<'_> {
    pub(crate) const fn now(&self) -> Timestamp {
        self.token.made_at
    }

    pub(crate) const fn is_exhausted(&self, attempt: u32) -> bool {
        attempt >= self.max_attempts
    }

    pub(crate) const fn lease(&self, attempt: u32) -> Lease {
        Lease { token: self.token, expires_at: self.expires_at, attempt, counted: true }
    }

    /// The lease of a redelivery, which may have the same attempt as the one `before`.
    pub(crate) const fn lease_after(&self, before: Lease, attempt: u32) -> Lease {
        Lease {
            counted: attempt > before.attempt || !self.features.tracks_uncounted_deliveries(),
            ..self.lease(attempt)
        }
    }
}

/// A receive while it reads one queue.
pub(crate) struct QueueReceive<'a> {
    pub(crate) queue: QueueId,
    pub(crate) index: &'a QueueIndex,
    pub(crate) context: &'a ReceiveContext<'a>,
    pub(crate) received: &'a mut Received,
    pub(crate) others: OtherQueues<'a>,
    pub(crate) skipped: &'a Skipped,
}

impl QueueReceive<'_> {
    pub(crate) const fn is_full(&self) -> bool {
        self.received.deliveries.len() >= self.context.max
    }

    /// Whether the message is for this consumer group and matches the filter. `None` if the leader has not evaluated
    /// the message, which then stays for another receive.
    pub(crate) fn matches(&self, offset: u64, message: &Indexed) -> Option<bool> {
        match self.context.filter_results {
            _ if message.audience.is_some_and(|group| group != self.context.group) => Some(false),
            _ if self.skipped.contains(&(self.queue, offset)) => Some(false),
            None => self.context.tags.matches(message.tag),
            Some(results) if results.topic() == self.context.topic => results.of(self.queue, offset),
            Some(_) => None,
        }
    }

    /// The message at `offset`, or `Some(None)` if it was deleted or does not match the filter. `None` as in
    /// [`Self::matches`].
    pub(crate) fn find(&self, offset: u64) -> Option<Option<Indexed>> {
        let Some(message) = self.index.get(offset) else { return Some(None) };
        self.matches(offset, &message).map(|matches| matches.then_some(message))
    }

    pub(crate) fn deliver(&mut self, offset: u64, message: Indexed, attempt: u32) {
        let (queue, offset, context) = (self.queue, QueueOffset(offset), self.context);
        self.received.deliveries.push(Delivery {
            queue,
            offset,
            record: message.body,
            stored_at: message.stored_at,
            attempt,
            handle: ReceiptHandle {
                broker_group: context.broker_group,
                queue,
                topic: context.topic,
                group: context.group,
                offset,
                token: context.token,
            },
            expires_at: context.expires_at,
        });
    }
}
