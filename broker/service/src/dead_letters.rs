//! The dead-letter queues of this broker group: their counts, and resending one dead letter at a time.
//!
//! The log knows which dead letters are resent, so resends can be interrupted, be repeated and overlap.

use std::ops::Range;
use std::time::Instant;

use mainstay_messaging::{
    Command, CreateGroup, DeliveryOrder, GroupName, Outcome, QueueId, QueueOffset, QueuedDeadLetter,
    RESEND_GROUP, Refusal, Resend, ResendError, RetryPolicy, StartPosition, State, TopicName,
};
use mainstay_proto::control::DeadLetters;

use crate::catalog::{Catalog, wire};
use crate::error::{Error, Reason, Result};
use crate::store::Store;
use crate::topology::Topology;

#[derive(Debug)]
pub struct DeadLetterQueues {
    store: Store,
    catalog: Catalog,
    topology: Topology,
}

/// The result of one step through a dead-letter queue.
#[derive(Debug)]
pub struct ResendStep {
    /// `None` if no dead letter is left, or if it has changed in the meantime and has to be looked up again.
    pub resent: Option<Resent>,
    pub next_offset: u64,
}

#[derive(Debug)]
pub struct Resent {
    /// Empty if the dead letter cannot be read, and so is the original id.
    pub topic: String,
    pub original_message_id: String,
    /// The id of the copy, or why this dead letter cannot be resent.
    pub message_id: Result<String>,
}

impl DeadLetterQueues {
    pub(crate) const fn new(store: Store, catalog: Catalog, topology: Topology) -> Self {
        Self { store, catalog, topology }
    }

    /// Counts the dead letters of one consumer group, or of all.
    pub async fn count(&self, wanted: Option<GroupName>) -> Result<Vec<DeadLetters>> {
        let names = match wanted {
            Some(name) => vec![name],
            None => self.catalog.metadata().groups.iter().map(|group| group.name.clone()).collect(),
        };
        let broker_group = self.store.group().0;
        self.store
            .inspect(move |state| {
                let count = |name: &GroupName| {
                    count_dead_letters(state, name, broker_group)
                        .ok_or_else(|| Refusal::UnknownGroup(name.to_string()).into())
                };
                names.iter().map(count).collect()
            })
            .await?
    }

    /// Resends the first dead letter within `offsets` that is not resent yet.
    pub async fn resend_next(
        &self,
        group: GroupName,
        offsets: Range<u64>,
        deadline: Instant,
    ) -> Result<ResendStep> {
        let (name, from) = (group.clone(), QueueOffset(offsets.start));
        let found = self.store.read(move |state| state.next_to_resend(&name, from)).await?;
        let Some(dead_letter) = found.filter(|found| found.offset.0 < offsets.end) else {
            return Ok(ResendStep { resent: None, next_offset: offsets.end });
        };
        Box::pin(self.ensure_resend_group(deadline)).await?;
        let resent = Box::pin(self.resend(group, dead_letter, deadline)).await?;
        Ok(ResendStep { next_offset: dead_letter.offset.0 + u64::from(resent.is_some()), resent })
    }

    /// Creates the consumer group whose progress says which dead letters are resent, unless it exists.
    async fn ensure_resend_group(&self, deadline: Instant) -> Result<()> {
        let create = CreateGroup {
            name: wire::group_name(RESEND_GROUP)?,
            start: StartPosition::Earliest,
            order: DeliveryOrder::Concurrent,
            max_attempts: u32::MAX,
            retry: RetryPolicy::default(),
            owner: None,
            settings: Default::default(),
        };
        // Whatever has become of the creation, no dead letter was resent, so the caller may try again.
        let failed = |error| Error::new(Reason::Timeout, format!("cannot create '{RESEND_GROUP}' ({error})"));
        self.catalog.ensure_group(create, deadline).await.map(drop).map_err(failed)
    }

    async fn resend(
        &self,
        group: GroupName,
        dead_letter: QueuedDeadLetter,
        deadline: Instant,
    ) -> Result<Option<Resent>> {
        let stored = match self.store.replica.load(dead_letter.record).await {
            Ok(stored) => stored,
            Err(error) => {
                let (topic, original_message_id) = Default::default();
                return Ok(Some(Resent { topic, original_message_id, message_id: Err(error.into()) }));
            }
        };
        // The new id has the format of the official clients.
        let (original_message_id, id) =
            (stored.message_id.clone(), format!("01{:032X}", rand::random::<u128>()));
        let mut resend = Resend::new(group, dead_letter, stored, id.clone());
        let topic = resend.message.topic.to_string();
        if let Some(topic) = self.catalog.metadata().topic(&topic).filter(|topic| topic.history.is_some()) {
            resend.message.queue = self.topology.writable_queue(topic, resend.message.queue);
        }
        let message_id = match self.store.replica.propose(Command::Resend(Box::new(resend)), deadline).await?
        {
            Outcome::Resent(Ok(())) => Ok(id),
            Outcome::Resent(Err(ResendError::NotPending)) => return Ok(None),
            Outcome::Resent(Err(error)) => Err(Error::new(Reason::FailedPrecondition, error.to_string())),
            Outcome::Refused(refusal) => Err(refusal.into()),
            _ => return Err(Error::unexpected_outcome()),
        };
        Ok(Some(Resent { topic, original_message_id, message_id }))
    }
}

/// Returns `None` if the consumer group does not exist.
fn count_dead_letters(state: &State, name: &GroupName, broker_group: u32) -> Option<DeadLetters> {
    state.group(name.as_str())?;
    let topic = TopicName::dead_letter_queue_of(name);
    let range = state.queue_range(topic.as_str(), QueueId(0))?;
    let unsettled = match state.progress(RESEND_GROUP, topic.as_str()) {
        Some(queues) => queues.iter().map(|queue| queue.lag + queue.in_flight).sum(),
        None => range.end.0 - range.start.0,
    };
    Some(DeadLetters {
        consumer_group: name.to_string(),
        group: broker_group,
        min_offset: range.start.0,
        max_offset: range.end.0,
        unsettled,
        unconsumed: state.unconsumed_dead_letters(name),
    })
}
