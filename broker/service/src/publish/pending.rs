//! The messages of one send on their way to the log: checked, placed in a queue, and proposed together.
//!
//! Invariant: a message gets into a proposal only through [`PendingSend::push`], so it has passed every limit.

use std::time::Instant;

use mainstay_messaging::{Command, Encoding, MessageKind, Outcome, Publish, PublishTarget, QueueId, Topic};
use mainstay_node::config::Config;
use mainstay_node::host::GroupHandle;
use mainstay_node::memory::Reservation;
use mainstay_record::{RecordId, Timestamp};

use super::limits::MessageLimits;
use crate::compression::check_compressed;
use crate::error::{Error, Reason, Result};

/// Who chooses the queue of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum QueueChoice {
    /// By message group, by priority, or in turn.
    ByBroker,
    /// The message keeps the queue that it names.
    ByClient,
}

#[derive(Debug)]
pub struct PendingSend<'a> {
    config: &'a Config,
    replica: &'a GroupHandle,
    topic: &'a Topic,
    limits: &'a MessageLimits,
    /// Number of queues that the topic has in this broker group.
    queues: u32,
    /// The turn of the next message. `None` if the client chooses the queue.
    turn: Option<u32>,
    now: Timestamp,
    commands: Vec<Command>,
    body_bytes: usize,
    memory: Option<Reservation>,
}

/// What has become of the messages of one proposal.
#[derive(Debug)]
pub struct Receipts(Vec<Outcome>);

/// Where a message is stored. A duplicate gets the receipt of the original message.
#[derive(Debug, Clone, Copy)]
pub struct Receipt {
    pub target: PublishTarget,
    /// Only for a classic message, whose offset id contains it.
    pub record: Option<RecordId>,
}

impl<'a> PendingSend<'a> {
    pub(super) fn new(
        config: &'a Config,
        replica: &'a GroupHandle,
        topic: &'a Topic,
        limits: &'a MessageLimits,
        messages: usize,
        turn: Option<u32>,
    ) -> Result<Self> {
        let queues = topic.queues_in(config.group, config.initial_groups());
        if queues == 0 {
            let text = format!("topic '{}' has no queue in this broker group", topic.name);
            return Err(Error::new(Reason::Forbidden, text));
        }
        let (now, commands) = (replica.time_of_day(), Vec::with_capacity(messages));
        Ok(Self { config, replica, topic, limits, queues, turn, now, commands, body_bytes: 0, memory: None })
    }

    /// The time of day from which the delays of this send count.
    pub const fn now(&self) -> Timestamp {
        self.now
    }

    /// Bytes of the bodies that wait for [`Self::store`].
    pub const fn body_bytes(&self) -> usize {
        self.body_bytes
    }

    /// Reserves `bytes` of proposal memory before the messages are decoded, waiting until `deadline`.
    pub async fn reserve(&mut self, bytes: usize, deadline: Instant) -> Result<()> {
        self.memory = Some(self.replica.reserve_proposal(bytes, deadline).await?);
        Ok(())
    }

    /// Checks a message and adds it to the next proposal. An error concerns only this message.
    pub async fn push(&mut self, mut message: Publish) -> Result<()> {
        self.limits.check(&message)?;
        self.limits.check_type(&message, self.topic)?;
        self.limits.check_delay(&message, self.now, self.config.limits.max_delay)?;
        if message.encoding != Encoding::Identity {
            let checked = Box::pin(check_compressed(message.encoding, &message.body)).await;
            // A gRPC send may have a thousand compressed bodies, and other tasks need this thread as well. A client that
            // chooses the queue has only one, and its next send must not overtake it.
            if self.turn.is_some() {
                tokio::task::yield_now().await;
            }
            checked?;
        }
        if let Some(turn) = self.turn {
            message.queue = self.choose_queue(&message.kind, turn)?;
            self.turn = Some(turn.wrapping_add(1));
        }
        self.body_bytes += message.body.len();
        self.commands.push(Command::Publish(message));
        Ok(())
    }

    fn choose_queue(&self, kind: &MessageKind, turn: u32) -> Result<QueueId> {
        match kind {
            MessageKind::Fifo { message_group } => {
                let (group, queue) = self.topic.queue_for(message_group, self.config.initial_groups());
                if group != self.config.group {
                    let text = format!(
                        "message_group belongs to broker group {group}, not to {}",
                        self.config.group
                    );
                    return Err(Error::new(Reason::Internal, text));
                }
                Ok(queue)
            }
            // Each queue is one priority level. The last queue has the highest priority.
            MessageKind::Priority { priority } => Ok(QueueId((*priority).min(self.queues - 1))),
            _ => Ok(QueueId(turn % self.queues)),
        }
    }

    /// Proposes the messages that were pushed since the last call, in one batch of the log.
    pub async fn store(&mut self, deadline: Instant) -> Result<Receipts> {
        let commands = std::mem::take(&mut self.commands);
        let proposed = commands.len();
        self.body_bytes = 0;
        let outcomes = match self.memory.take() {
            Some(memory) => self.replica.propose_reserved(commands, memory, deadline).await?,
            None => self.replica.propose_many(commands, deadline).await?,
        };
        // A message without an outcome must not pass as acknowledged.
        if outcomes.len() == proposed { Ok(Receipts(outcomes)) } else { Err(Error::unexpected_outcome()) }
    }
}

impl Receipts {
    /// One result for each message, in the order in which they were pushed.
    pub fn iter(&self) -> impl Iterator<Item = Result<Receipt>> {
        self.0.iter().map(|outcome| match outcome {
            Outcome::Published { target, .. } => Ok(Receipt { target: *target, record: None }),
            Outcome::ClassicPublished { target, record } => {
                Ok(Receipt { target: *target, record: Some(*record) })
            }
            Outcome::Refused(refusal) => Err(refusal.clone().into()),
            _ => Err(Error::unexpected_outcome()),
        })
    }
}
