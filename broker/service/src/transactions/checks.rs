//! Transaction checks: the leader asks a producer about half messages that were neither committed nor rolled back.
//!
//! The producer is asked in the protocol in which the message was sent. The leader records every check in the log. A
//! check that could not be recorded is repeated, which does no harm.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use mainstay_messaging::{Check, Command, HalfMessage, NoteChecks, TopicName, TransactionId};
use mainstay_replica::{
    MAX_TRANSACTION_CHECKS, StoredMessage, TRANSACTION_CHECK_INTERVAL, TRANSACTION_CHECK_RETRY_DELAY,
};
use tokio::time::MissedTickBehavior;
use tracing::debug;

use crate::error::Result;
use crate::store::Store;

/// Approximate limit for the bodies of half messages that are loaded together, in bytes.
const MAX_LOADED_BYTES: usize = 16 << 20;
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A half message whose producer is asked.
#[derive(Debug)]
pub struct Question {
    pub transaction: TransactionId,
    pub half: StoredMessage,
}

/// The producers of one protocol, on all brokers.
pub trait Producers: Sync {
    /// Asks one producer about each half message of `topic`. Returns for each whether a producer was reached.
    fn ask(&self, topic: &TopicName, questions: Vec<Question>) -> impl Future<Output = Vec<bool>> + Send;
}

pub(super) struct Checker<'a, Grpc, Classic> {
    pub(super) store: &'a Store,
    pub(super) grpc: Grpc,
    pub(super) classic: Classic,
}

impl<Grpc: Producers, Classic: Producers> Checker<'_, Grpc, Classic> {
    pub(super) async fn run(self) {
        let mut ticks = tokio::time::interval(TRANSACTION_CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            while self.store.replica.view().is_leader() && self.store.require_serving().is_ok() {
                match self.check_due().await {
                    Ok(0) => break,
                    Ok(_) => {}
                    Err(problem) => {
                        debug!(%problem, "cannot check half messages, will retry");
                        tokio::time::sleep(TRANSACTION_CHECK_RETRY_DELAY).await;
                    }
                }
            }
        }
    }

    /// Checks up to [`MAX_TRANSACTION_CHECKS`] due half messages and returns their number.
    async fn check_due(&self) -> Result<usize> {
        let due = self.store.read_at(|state, now| state.due_checks(now, MAX_TRANSACTION_CHECKS)).await?;
        let checked = due.len();
        let mut topics: BTreeMap<TopicName, VecDeque<HalfMessage>> = BTreeMap::new();
        for half in due {
            topics.entry(half.topic.clone()).or_default().push_back(half);
        }
        for (topic, mut due) in topics {
            let mut checks = Vec::with_capacity(due.len());
            while !due.is_empty() {
                checks.extend(self.check_first(&topic, &mut due).await);
            }
            let note = Command::NoteChecks(NoteChecks { topic, checks });
            self.store.replica.propose(note, Instant::now() + PROPOSE_TIMEOUT).await?;
        }
        Ok(checked)
    }

    /// Asks about the first half messages of `due`, and removes them.
    async fn check_first(&self, topic: &TopicName, due: &mut VecDeque<HalfMessage>) -> Vec<Check> {
        let (mut checks, mut grpc, mut classic, mut bytes) = (Vec::new(), Vec::new(), Vec::new(), 0);
        while bytes < MAX_LOADED_BYTES
            && let Some(HalfMessage { record, transaction, .. }) = due.pop_front()
        {
            match self
                .store
                .replica
                .load_within(&[record], MAX_LOADED_BYTES, usize::MAX, |half| half.body.len())
                .await
                .pop()
            {
                Some(Ok(half)) if half.publish.topic == *topic => {
                    bytes += half.publish.body.len();
                    let questions = if half.publish.classic.is_some() { &mut classic } else { &mut grpc };
                    questions.push(Question { transaction, half });
                }
                _ => checks.push(Check { transaction, asked: false }),
            }
        }
        checks.extend(ask(&self.classic, topic, classic).await);
        checks.extend(ask(&self.grpc, topic, grpc).await);
        checks
    }
}

async fn ask(producers: &impl Producers, topic: &TopicName, questions: Vec<Question>) -> Vec<Check> {
    let transactions: Vec<_> = questions.iter().map(|question| question.transaction).collect();
    let asked = producers.ask(topic, questions).await;
    transactions.into_iter().zip(asked).map(|(transaction, asked)| Check { transaction, asked }).collect()
}
