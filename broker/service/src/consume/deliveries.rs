//! Deliveries with a visibility timeout: a consumer receives messages, and ends each delivery by its receipt handle.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::classic::{QueuedMessage, TopicQueue};
use mainstay_messaging::{
    Ack, AckError, Candidate, ChangeInvisible, Command, DeadLetter, Delivery, Filter, GroupName, Outcome,
    QueueId, QueueOffset, QueueSelection, ReceiptHandle, Receive, Refusal, TopicName,
};
use mainstay_record::Timestamp;
use tokio::time::{sleep, timeout_at};

use super::filter::MessageFilter;
use super::visibility::VisibilityChange;
use crate::error::{Error, Reason, Result};
use crate::quota::Quotas;
use crate::store::Store;
use crate::topology::Topology;

/// Maximum number of messages in the response to one receive or pull, as in RocketMQ.
pub const MAX_RECEIVE_BATCH: u32 = 32;
/// Longest wait for a message in a broker group that leaves.
const LEAVING_POLL: Duration = Duration::from_millis(50);
/// A consumer that only waits for news looks at the state no more often, however busy the log is.
const MIN_RECHECK: Duration = Duration::from_millis(100);
/// It looks at least this often, because the end of a visibility timeout writes nothing to the log.
const MAX_RECHECK: Duration = Duration::from_secs(1);

/// The number of messages that a consumer gets at most, if it asks for `wanted`.
pub fn batch_size(wanted: usize) -> usize {
    wanted.clamp(1, MAX_RECEIVE_BATCH as usize)
}

/// What a consumer asks for.
#[derive(Debug)]
pub struct ReceiveRequest<'a> {
    pub group: GroupName,
    pub topic: TopicName,
    pub queues: QueueSelection,
    /// Between 1 and [`MAX_RECEIVE_BATCH`] messages are delivered, whatever this says.
    pub max: u32,
    pub filter: &'a MessageFilter,
    pub visibility_timeout: Duration,
    /// A receive with the id of an earlier one gets the same messages.
    pub attempt_id: Option<String>,
    /// The consumer, for the trace of a message.
    pub by: String,
    /// The user whose quota applies.
    pub user: Option<&'a str>,
}

/// Names a delivery without its receipt handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeliveryPlace {
    pub queue: QueueId,
    pub offset: QueueOffset,
    /// The time in its receipt handle.
    pub made_at: Timestamp,
}

/// The next messages of a consumer group.
#[derive(Debug)]
pub struct Peeked {
    pub messages: Vec<(TopicQueue, QueuedMessage)>,
    /// Messages in the selected queues that were never delivered.
    pub lag: u64,
}

#[derive(Debug)]
pub struct Deliveries {
    store: Store,
    topology: Topology,
    quotas: Quotas,
}

impl Deliveries {
    pub(crate) const fn new(store: Store, topology: Topology, quotas: Quotas) -> Self {
        Self { store, topology, quotas }
    }

    /// Waits for messages until `end`. If the future is dropped, the replica takes back what it has just delivered.
    ///
    /// The wait for a quota comes before the delivery, so it costs no attempt and no visibility time.
    pub async fn receive(&self, request: ReceiveRequest<'_>, end: Instant) -> Result<Vec<Delivery>> {
        let ReceiveRequest { group, topic, queues, max, filter, visibility_timeout, attempt_id, by, user } =
            request;
        let (max, invisible_ms) = (batch_size(max as usize) as u32, millis(visibility_timeout));
        let receive =
            Receive { group, topic, queues, max, filter: filter.tags(), invisible_ms, attempt_id, by };
        let Some(turn) = self.quotas.admit_read(user, &receive.topic, max as usize, end).await? else {
            return self.poll(receive, filter, end).await;
        };
        let receive = Receive { max: turn.max as u32, ..receive };
        match Box::pin(self.poll(receive.clone(), filter, Instant::now())).await {
            Ok(deliveries) if deliveries.is_empty() => {}
            Err(error) if error.reason == Reason::QueuesBlocked => {}
            polled => return polled,
        }
        // A consumer that waits for new messages must not use up the quota meanwhile.
        drop(turn);
        Box::pin(self.poll(receive, filter, end)).await
    }

    /// A broker group that leaves gets no new messages, so its polls end early: a simple consumer reads nothing from
    /// the other groups meanwhile.
    async fn poll(&self, receive: Receive, filter: &MessageFilter, end: Instant) -> Result<Vec<Delivery>> {
        let is_leaving = self.topology.is_leaving();
        let end = if is_leaving { end.min(Instant::now() + LEAVING_POLL) } else { end };
        let poll = async {
            match filter {
                MessageFilter::Tags(_) => self.store.replica.receive(receive, end).await,
                MessageFilter::Sql(condition) => {
                    self.store.replica.receive_where(receive, condition.clone(), end).await
                }
            }
        };
        tokio::select! {
            biased;
            received = poll => Ok(received?),
            () = self.topology.until_leaving(), if !is_leaving => Ok(Vec::new()),
        }
    }

    /// Returns one result for each handle.
    pub async fn acknowledge(
        &self,
        ack: Ack,
        deadline: Instant,
    ) -> Result<Vec<std::result::Result<(), AckError>>> {
        let handles = ack.handles.len();
        self.require_existing(&ack.group, &ack.topic)?;
        match self.store.propose(Command::Ack(ack), deadline).await.map_err(of_handle)? {
            Outcome::Acked(results) if results.len() == handles => Ok(results),
            _ => Err(Error::unexpected_outcome()),
        }
    }

    /// Returns the new receipt handle of the message.
    pub async fn change_visibility(
        &self,
        (group, topic): (GroupName, TopicName),
        handle: ReceiptHandle,
        change: VisibilityChange,
        by: String,
        deadline: Instant,
    ) -> Result<ReceiptHandle> {
        self.require_existing(&group, &topic)?;
        let (invisible_ms, at_least_retry_delay) =
            (millis(change.timeout()), matches!(change, VisibilityChange::Failed(_)));
        let command = ChangeInvisible { group, topic, handle, invisible_ms, at_least_retry_delay, by };
        let outcome = match change {
            VisibilityChange::Undelivered(_) => {
                self.store.propose_known(Command::GiveBack(command), deadline).await
            }
            VisibilityChange::Set(_) | VisibilityChange::Failed(_) => {
                self.store.propose(Command::ChangeInvisible(command), deadline).await
            }
        };
        match outcome.map_err(of_handle)? {
            Outcome::Changed(changed) => Ok(changed?),
            _ => Err(Error::unexpected_outcome()),
        }
    }

    /// Moves a delivered message to the dead-letter queue of its consumer group.
    pub async fn dead_letter(&self, dead: DeadLetter, deadline: Instant) -> Result<()> {
        self.require_existing(&dead.group, &dead.topic)?;
        match self.store.propose(Command::DeadLetter(dead), deadline).await.map_err(of_handle)? {
            Outcome::DeadLettered(moved) => Ok(moved?),
            _ => Err(Error::unexpected_outcome()),
        }
    }

    /// The receipt handles of those `deliveries` that have not ended.
    pub async fn handles_of(
        &self,
        group: GroupName,
        topic: TopicName,
        deliveries: Vec<DeliveryPlace>,
    ) -> Result<Vec<ReceiptHandle>> {
        let handles = self.store.read(move |state| {
            let handle = |DeliveryPlace { queue, offset, made_at }| {
                let queue = TopicQueue { topic: topic.clone(), id: queue };
                state
                    .receipt_handle(group.as_str(), &queue, offset)
                    .filter(|handle| handle.made_at() == made_at)
            };
            deliveries.into_iter().filter_map(handle).collect()
        });
        handles.await
    }

    /// Up to `max` messages that the next receive without a filter would look at. Nothing is delivered.
    pub async fn peek(
        &self,
        (group, topic): (GroupName, TopicName),
        queues: QueueSelection,
        max: usize,
    ) -> Result<Peeked> {
        self.store.require_readable(&topic)?;
        let (max, filter, by) = (batch_size(max), Filter::All, String::new());
        let receive =
            Receive { group, topic, queues, max: max as u32, filter, invisible_ms: 0, attempt_id: None, by };
        let peeked = self.store.read_at(move |state, now| {
            let queued = |candidate: Candidate| {
                let (queue, offset) =
                    (TopicQueue { topic: receive.topic.clone(), id: candidate.queue }, candidate.offset);
                let stored_at = state.queued_at(&queue, offset)?;
                Some((queue, QueuedMessage { offset, record: candidate.record?, stored_at }))
            };
            let progress = state.progress(receive.group.as_str(), receive.topic.as_str()).unwrap_or_default();
            let selected = progress.iter().filter(|progress| match &receive.queues {
                QueueSelection::All => true,
                QueueSelection::Only(queues) => queues.contains(&progress.queue),
            });
            Peeked {
                messages: state
                    .candidates(&receive, now, max)
                    .messages
                    .into_iter()
                    .filter_map(queued)
                    .collect(),
                lag: selected.map(|progress| progress.lag).sum(),
            }
        });
        peeked.await
    }

    /// Waits until a receive might get a message, but not beyond `end`. Returns whether it might. Only the tags of
    /// `filter` count, and nothing is delivered.
    pub async fn until_ready(
        &self,
        (group, topic): (GroupName, TopicName),
        queues: QueueSelection,
        filter: &MessageFilter,
        end: Instant,
    ) -> Result<bool> {
        let (wanted, mut applied) =
            (Arc::new((group, topic, queues, filter.tags())), self.store.replica.applied());
        loop {
            applied.mark_unchanged();
            let wanted = Arc::clone(&wanted);
            let is_ready = self.store.read_at(move |state, now| {
                let (group, topic, queues, filter) = &*wanted;
                state.ready(group.as_str(), topic.as_str(), queues, filter, now)
            });
            let is_ready = is_ready.await?;
            if is_ready || Instant::now() >= end {
                return Ok(is_ready);
            }
            let news = async {
                sleep(MIN_RECHECK).await;
                applied.changed().await
            };
            let _ = timeout_at(end.min(Instant::now() + MAX_RECHECK).into(), news).await;
        }
    }

    /// Rejects the handles of a deleted consumer group or topic without a log entry.
    fn require_existing(&self, group: &GroupName, topic: &TopicName) -> Result<()> {
        // A leader that does not serve yet may not have applied the creation of the group or topic.
        if self.store.require_serving().is_err() {
            return Ok(());
        }
        let metadata = self.store.replica.metadata();
        let missing = match (metadata.topic(topic.as_str()), metadata.group(group.as_str())) {
            (None, _) => Refusal::UnknownTopic(topic.to_string()),
            (_, None) => Refusal::UnknownGroup(group.to_string()),
            _ => return Ok(()),
        };
        Err(of_handle(missing.into()))
    }
}

/// The handles of a deleted topic or consumer group are invalid, so that clients stop retrying.
fn of_handle(error: Error) -> Error {
    match error.reason {
        Reason::TopicNotFound | Reason::GroupNotFound => {
            Error::new(Reason::InvalidReceiptHandle, format!("receipt handle is no longer valid: {error}"))
        }
        _ => error,
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn handles_of_a_deleted_topic_or_group_are_invalid() {
        for (refusal, reason) in [
            (Refusal::UnknownTopic("t".to_owned()), Reason::InvalidReceiptHandle),
            (Refusal::UnknownGroup("g".to_owned()), Reason::InvalidReceiptHandle),
            (Refusal::NotMetadataGroup, Reason::FailedPrecondition),
        ] {
            assert_eq!(of_handle(refusal.clone().into()).reason, reason, "{refusal}");
        }
    }
}
