//! Transactions: a producer's decision about a half message, and the list of those without a decision.

pub(crate) mod checks;

use std::time::Instant;

use mainstay_messaging::{
    Command, EndTransaction, MAX_CHECKS, Outcome, Refusal, TopicName, TransactionError, TransactionId,
};
use mainstay_proto::control::{ListTransactionsResponse, PendingTransaction};
use mainstay_record::{RecordId, Timestamp};

use self::checks::Producers;
use crate::error::{Error, Reason, Result};
use crate::store::Store;

#[derive(Debug)]
pub struct Transactions {
    store: Store,
}

impl Transactions {
    /// Maximum number of half messages in a list.
    pub const MAX_LISTED: u32 = 1024;

    pub(crate) const fn new(store: Store) -> Self {
        Self { store }
    }

    /// Commits or rolls back. A repeated decision gets the result of the first one.
    pub async fn end(&self, end: EndTransaction, deadline: Instant) -> Result<()> {
        let Outcome::TransactionEnded(ended) =
            self.store.propose(Command::EndTransaction(end), deadline).await?
        else {
            return Err(Error::unexpected_outcome());
        };
        ended.map(drop).map_err(|error| {
            let reason = match error {
                TransactionError::Foreign | TransactionError::Unknown => Reason::InvalidTransaction,
                TransactionError::EndedDifferently { .. } | TransactionError::Dropped => {
                    Reason::TransactionEnded
                }
            };
            Error::new(reason, error.to_string())
        })
    }

    /// The record that holds the half message now, which was first stored in `first`.
    pub async fn current_record(&self, first: RecordId) -> Result<RecordId> {
        self.store.read(move |state| state.half_message(first).map_or(first, |half| half.record)).await
    }

    /// The id of the transaction of a stored half message.
    pub async fn id_of(
        &self,
        topic: TopicName,
        first: RecordId,
        stored_at: Timestamp,
    ) -> Result<Option<TransactionId>> {
        self.store.read(move |state| state.transaction_id(topic.as_str(), first, stored_at)).await
    }

    /// Asks producers about half messages without a decision whenever this broker leads. Never returns.
    pub async fn run_checks(&self, grpc: impl Producers, classic: impl Producers) {
        checks::run(&self.store.replica, grpc, classic).await;
    }

    /// The open and the dropped transactions of a topic in this broker group.
    pub async fn list(&self, topic: TopicName, limit: u32) -> Result<ListTransactionsResponse> {
        let missing = Refusal::UnknownTopic(topic.to_string());
        let found = self.store.replica.query_at(move |state, now| {
            let (topic, age) = (topic.as_str(), |since: Timestamp| now.millis_since(since));
            state.topic(topic)?;
            let open = state.half_messages(topic).into_iter();
            let open = open.map(|half| (half.transaction, age(half.stored_at), half.checks, false));
            let dropped = state.dropped_transactions(topic).into_iter();
            let dropped =
                dropped.map(|(transaction, _)| (transaction, age(transaction.stored_at()), MAX_CHECKS, true));
            let total = open.len() + dropped.len();
            Some((
                open.chain(dropped).take(limit.min(Self::MAX_LISTED) as usize).collect::<Vec<_>>(),
                total as u64,
            ))
        });
        let (shown, total) = found.await?.ok_or(missing)?;
        let records: Vec<RecordId> = shown.iter().map(|(transaction, ..)| transaction.record()).collect();
        let loaded = self.store.replica.load_many(&records).await;
        let pending =
            shown.into_iter().zip(loaded).map(|((transaction, age_ms, checks, dropped), loaded)| {
                PendingTransaction {
                    group: self.store.group().0,
                    transaction_id: transaction.to_string(),
                    message_id: loaded.map(|publish| publish.message_id).unwrap_or_default(),
                    age_ms,
                    checks,
                    dropped,
                }
            });
        Ok(ListTransactionsResponse { transactions: pending.collect(), total })
    }
}
