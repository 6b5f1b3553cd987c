//! The service's way to the replicated state: proposals whose rejection is an error, and reads under the lease.

use std::ops::Range;
use std::time::Instant;

use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::{Command, Outcome, QueueId, QueueOffset, Refusal, State, TopicName};
use mainstay_node::host::GroupHandle;
use mainstay_record::{GroupId, Timestamp};

use crate::error::{Error, Result};

#[derive(Debug, Clone)]
pub(crate) struct Store {
    pub(crate) replica: GroupHandle,
}

impl Store {
    pub(crate) const fn new(replica: GroupHandle) -> Self {
        Self { replica }
    }

    /// Replicates and applies a command.
    pub(crate) async fn propose(&self, command: Command, deadline: Instant) -> Result<Outcome> {
        applied(self.replica.propose(command, deadline).await?)
    }

    /// As [`Self::propose`], in the form that all replicas of the group understand.
    pub(crate) async fn propose_known(&self, command: Command, deadline: Instant) -> Result<Outcome> {
        let level = self.replica.query(State::features).await?;
        self.propose(command.known_at(level), deadline).await
    }

    /// Reads the state while this broker holds the leader's lease, so that no newer state exists.
    pub(crate) async fn read<R: Send + 'static>(
        &self,
        ask: impl FnOnce(&State) -> R + Send + 'static,
    ) -> Result<R> {
        self.read_at(|state, _| ask(state)).await
    }

    /// As [`Self::read`], with the timestamp that a batch would get now.
    pub(crate) async fn read_at<R: Send + 'static>(
        &self,
        ask: impl FnOnce(&State, Timestamp) -> R + Send + 'static,
    ) -> Result<R> {
        let found = self.replica.query_at(ask).await?;
        self.require_serving().map(|()| found)
    }

    /// Reads the state without a lease. Administrators also need to see a group that has lost its quorum.
    pub(crate) async fn inspect<R: Send + 'static>(
        &self,
        ask: impl FnOnce(&State) -> R + Send + 'static,
    ) -> Result<R> {
        Ok(self.replica.query(ask).await?)
    }

    pub(crate) fn require_serving(&self) -> Result<()> {
        if self.replica.view().serving { Ok(()) } else { Err(Error::not_leader()) }
    }

    /// Rejects a read of a write-only topic that does not pass through the log.
    pub(crate) fn require_readable(&self, topic: &TopicName) -> Result<()> {
        let refusal = self.replica.metadata().topic(topic.as_str()).and_then(Refusal::of_reading);
        refusal.map_or(Ok(()), |refusal| Err(refusal.into()))
    }

    /// The broker group of this broker.
    pub(crate) fn group(&self) -> GroupId {
        self.replica.view().group
    }
}

/// Fails if the state machine has rejected the command.
pub(crate) fn applied(outcome: Outcome) -> Result<Outcome> {
    match outcome {
        Outcome::Refused(refusal) => Err(refusal.into()),
        outcome => Ok(outcome),
    }
}

/// The queues that a topic has in this broker group, with their offsets.
pub(crate) fn queues_of(
    state: &State,
    topic: &TopicName,
) -> impl Iterator<Item = (TopicQueue, Range<QueueOffset>)> {
    (0..).map(QueueId).map_while(|id| {
        Some((TopicQueue { topic: topic.clone(), id }, state.queue_range(topic.as_str(), id)?))
    })
}
