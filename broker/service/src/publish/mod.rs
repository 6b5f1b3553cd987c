//! Sends: which broker group takes a message, and the recall of delayed ones. [`PendingSend`] checks and stores the
//! messages of one request.

pub(crate) mod limits;
pub(crate) mod pending;
mod round_robin;

use std::sync::Arc;
use std::time::Instant;

use mainstay_messaging::{Command, Outcome, Publish, Recall, RecallError, Topic};
use mainstay_node::config::Config;
use mainstay_record::{GroupId, Timestamp};

use self::limits::MessageLimits;
use self::pending::{PendingSend, QueueChoice};
use self::round_robin::RoundRobin;
use crate::catalog::Catalog;
use crate::error::{Error, Reason, Result};
use crate::store::Store;

/// The property in which clients of both protocols find the message group of a message.
pub const MESSAGE_GROUP: &str = "__SHARDINGKEY";

#[derive(Debug)]
pub struct Publisher {
    config: Arc<Config>,
    store: Store,
    catalog: Catalog,
    round_robin: RoundRobin,
}

/// The broker groups for the messages of a request that names no queue.
#[derive(Debug)]
pub struct GroupChoice {
    /// `None` if the cluster has only one choice.
    topic: Option<Topic>,
    initial_groups: u32,
    any: GroupId,
}

impl GroupChoice {
    /// The message group decides. A message without one stays in this broker group, if the topic has a queue here.
    pub fn group_for(&self, message_group: Option<&str>) -> GroupId {
        let both = self.topic.as_ref().zip(message_group);
        both.map_or(self.any, |(topic, message_group)| topic.queue_for(message_group, self.initial_groups).0)
    }
}

impl Publisher {
    pub(crate) fn new(config: Arc<Config>, store: Store, catalog: Catalog) -> Self {
        Self { config, store, catalog, round_robin: RoundRobin::default() }
    }

    pub async fn placement(&self, topic: &str, user: Option<&str>, deadline: Instant) -> Result<GroupChoice> {
        let (own, initial_groups) = (self.config.group, self.config.initial_groups());
        if initial_groups == 1 && own == GroupId::METADATA {
            return Ok(GroupChoice { topic: None, initial_groups, any: own });
        }
        let topic = self.catalog.topic(topic, user, deadline).await?;
        let any =
            if topic.queues_in(own, initial_groups) > 0 { own } else { self.next_initial_group(&topic) };
        Ok(GroupChoice { topic: Some(topic), initial_groups, any })
    }

    /// Takes turns among the broker groups that the cluster was created with. A topic with fewer queues has them in the
    /// first ones.
    pub fn next_initial_group(&self, topic: &Topic) -> GroupId {
        let groups = topic.queues.get().min(self.config.initial_groups());
        GroupId(self.round_robin.advance(topic.name.as_str(), 1) % groups)
    }

    /// Takes turns among the topic's queues in this broker group.
    pub fn next_queue(&self, topic: &Topic) -> u32 {
        let queues = topic.queues_in(self.config.group, self.config.initial_groups());
        self.round_robin.advance(topic.name.as_str(), 1) % queues.max(1)
    }

    /// Begins a send of `messages` messages to this broker group.
    pub fn begin<'a>(
        &'a self,
        topic: &'a Topic,
        messages: usize,
        choice: QueueChoice,
        limits: &'a MessageLimits,
    ) -> Result<PendingSend<'a>> {
        let first_turn = (choice == QueueChoice::ByBroker)
            .then(|| self.round_robin.advance(topic.name.as_str(), messages as u32));
        PendingSend::new(&self.config, &self.store.replica, topic, limits, messages, first_turn)
    }

    /// Stores a message that has passed the limits before: a copy for a retry, or a message from quarantine.
    pub async fn store_again(&self, message: Publish, deadline: Instant) -> Result<()> {
        self.store.propose(Command::Publish(message), deadline).await.map(drop)
    }

    /// Withdraws a delayed message, and returns its id.
    pub async fn recall(&self, recall: Recall, deadline: Instant) -> Result<String> {
        let record = match self.store.propose(Command::Recall(recall), deadline).await? {
            Outcome::Recalled(Ok(record)) => record,
            Outcome::Recalled(Err(error)) => {
                let reason = match error {
                    RecallError::Foreign => Reason::InvalidRecallHandle,
                    RecallError::NotPending => Reason::NotRecallable,
                };
                return Err(Error::new(reason, error.to_string()));
            }
            _ => return Err(Error::unexpected_outcome()),
        };
        // The message is withdrawn, even if its id cannot be read.
        Ok(self.store.replica.load(record).await.map(|stored| stored.message_id).unwrap_or_default())
    }

    /// Counts a send that this broker has rejected to its client, under the name of the protocol's code.
    pub fn count_failure(&self, topic: &str, code: &'static str) {
        self.store.replica.traffic().send_failed(&self.catalog.metadata(), topic, code);
    }

    /// The time of day that the members agree on. It decides when messages are due.
    pub fn time_of_day(&self) -> Timestamp {
        self.store.replica.time_of_day()
    }
}
