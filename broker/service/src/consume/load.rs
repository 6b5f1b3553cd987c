//! Loads messages from the log for consumers, a part at a time and within the memory budget.

use std::collections::VecDeque;
use std::time::Instant;

use mainstay_messaging::classic::{Pulled, QueuedMessage};
use mainstay_messaging::{Delivery, Publish, ReceiptHandle};
use mainstay_node::connection::ConnectionHandle;
use mainstay_node::host::GroupHandle;
use mainstay_node::memory::{AnswerReservation, AnswerShares};
use mainstay_node::metrics::Volume;
use mainstay_record::RecordId;
use mainstay_replica::{DeliveryTarget, LoadError, Seen, StoredMessage, Withheld, readable_prefix};
use tokio::time::timeout_at;

use super::offsets::PullRequest;
use crate::compression::Codecs;
use crate::error::{Error, Reason, Result};
use crate::publish::limits::{MAX_BODY_BYTES, MAX_PROPERTY_BYTES};
use crate::quota::Quotas;

/// Each message is in memory twice: as read from the log, and as encoded for the client.
pub const COPIES_PER_MESSAGE: usize = 2;

/// Limits of one part.
#[derive(Debug, Clone, Copy)]
struct PartSize {
    /// The part ends after this many bytes of messages.
    bytes: usize,
    /// Size in bytes of the largest message in the part.
    largest: usize,
}

/// Small messages have their own share of the memory budget, so that they never wait for consumers of large messages.
const SMALL: PartSize = PartSize { bytes: 64 << 10, largest: 64 << 10 };

const LARGE: PartSize = PartSize { bytes: 1 << 20, largest: usize::MAX };

impl PartSize {
    /// Bytes of memory that a part needs at most.
    const fn max_memory(self) -> usize {
        let largest = if self.largest < MAX_BODY_BYTES { self.largest } else { MAX_BODY_BYTES };
        COPIES_PER_MESSAGE * (self.bytes + largest + MAX_PROPERTY_BYTES)
    }
}

#[derive(Debug, Clone)]
pub struct Loader {
    replica: GroupHandle,
    memory: AnswerShares,
    quotas: Quotas,
}

/// For whom messages are loaded.
#[derive(Debug, Clone, Copy)]
pub struct LoadOptions<'a> {
    /// `None` if another broker relays the messages to the client.
    pub connection: Option<&'a ConnectionHandle>,
    /// The user whose quota counts the messages.
    pub user: Option<&'a str>,
    pub codecs: Codecs,
    /// The end of the wait for memory.
    pub until: Instant,
}

type Loaded = Vec<std::result::Result<StoredMessage, LoadError>>;

impl Loader {
    pub(crate) const fn new(replica: GroupHandle, memory: AnswerShares, quotas: Quotas) -> Self {
        Self { replica, memory, quotas }
    }

    /// Loads the first of `deliveries`, removes them, and passes each readable message to `deliver`.
    ///
    /// # Errors
    /// [`Reason::NoMemoryForMessages`]. `deliveries` is then unchanged.
    pub async fn load_deliveries(
        &self,
        target: &DeliveryTarget,
        deliveries: &mut VecDeque<Delivery>,
        reading: LoadOptions<'_>,
        mut deliver: impl FnMut(&Delivery, StoredMessage),
    ) -> Result<(Withheld, AnswerReservation)> {
        let records: Vec<_> = deliveries.iter().map(|delivery| delivery.record).collect();
        let (loaded, memory) = self.load_part(&records, reading).await?;
        let mut volume = Volume::default();
        let withheld = target.deliver_readable(deliveries, loaded, |delivery, stored| {
            volume.add(&stored.publish);
            deliver(delivery, stored);
        });
        self.replica.traffic().delivered(&target.group, &target.topic, volume);
        self.quotas.count_read(reading.user, &target.topic, volume);
        Ok((withheld, memory))
    }

    /// The error for deliveries of which none could be read. Another leader may have replaced their records.
    pub fn nothing_readable(&self) -> Error {
        if !self.replica.view().is_leader() {
            return Error::not_leader();
        }
        Error::new(Reason::Internal, "the delivered messages cannot be read from the log")
    }

    /// Loads the first of the `pulled` messages, and passes those that `request` asks for to `deliver`. Moves
    /// `pulled.next` back to the first message that it has not looked at.
    ///
    /// # Errors
    /// As [`Self::load`].
    pub async fn load_pulled(
        &self,
        request: &PullRequest<'_>,
        pulled: &mut Pulled,
        reading: LoadOptions<'_>,
        mut deliver: impl FnMut(QueuedMessage, StoredMessage),
    ) -> Result<AnswerReservation> {
        let records: Vec<_> = pulled.messages.iter().map(|queued| queued.record).collect();
        let (loaded, memory) = self.load(&records, reading).await?;
        let (mut unseen, mut volume) = (pulled.messages.iter(), Volume::default());
        let seen = loaded.into_iter().zip(&mut unseen);
        for (stored, queued) in
            seen.filter(|(stored, _)| request.filter.accepts(&stored.publish)).take(request.max)
        {
            volume.add(&stored.publish);
            deliver(*queued, stored);
        }
        pulled.next = unseen.next().map_or(pulled.next, |queued| queued.offset);
        self.replica.traffic().delivered(request.group, &request.queue.topic, volume);
        self.quotas.count_read(reading.user, &request.queue.topic, volume);
        Ok(memory)
    }

    /// Loads the first of these records, at least one, and stops before one that cannot be read.
    ///
    /// # Errors
    /// [`Reason::Internal`] if the first record cannot be read.
    pub async fn load(
        &self,
        records: &[RecordId],
        reading: LoadOptions<'_>,
    ) -> Result<(Vec<StoredMessage>, AnswerReservation)> {
        let epoch = self.replica.view().epoch;
        let (loaded, memory) = self.load_part(records, reading).await?;
        // Another leader may have replaced the records.
        if self.replica.view().epoch != epoch {
            return Err(Error::not_leader());
        }
        Ok((readable_prefix(loaded)?, memory))
    }

    /// Loads the message in a record that a client has named. `None` if the log has not come that far.
    pub async fn load_named(
        &self,
        record: RecordId,
        reading: LoadOptions<'_>,
    ) -> Result<Option<(StoredMessage, AnswerReservation)>> {
        // Reading beyond the end of the log would look like a damaged log.
        if record.index > *self.replica.applied().borrow() {
            return Ok(None);
        }
        let (mut loaded, mut memory) = self.load(&[record], reading).await?;
        Ok(loaded.pop().map(|stored| {
            memory.shrink(COPIES_PER_MESSAGE * stored.publish.body.len());
            (stored, memory)
        }))
    }

    /// Whether the next part would have to wait for memory.
    pub fn would_wait(&self) -> bool {
        let AnswerShares { small, large } = &self.memory;
        small.share().would_wait(SMALL.max_memory()) || large.share().would_wait(LARGE.max_memory())
    }

    /// Returns deliveries that did not reach a consumer. They are delivered again soon.
    pub fn give_back(&self, target: &DeliveryTarget, handles: Vec<ReceiptHandle>, seen: Seen) {
        if !handles.is_empty() {
            self.replica.give_back(target.group.clone(), target.topic.clone(), handles, seen);
        }
    }

    async fn load_part(
        &self,
        records: &[RecordId],
        reading: LoadOptions<'_>,
    ) -> Result<(Loaded, AnswerReservation)> {
        for (size, share) in [(SMALL, &self.memory.small), (LARGE, &self.memory.large)] {
            let Ok(mut memory) = timeout_at(reading.until.into(), share.reserve(size.max_memory())).await
            else {
                break;
            };
            let adapt = |message: &mut Publish| reading.codecs.adapt(message);
            let loaded = self.replica.load_within(records, size.bytes, size.largest, adapt).await;
            if !loaded.is_empty() {
                memory.held_by(reading.connection);
                return Ok((loaded, memory));
            }
        }
        Err(Error::no_memory_for_messages())
    }
}
