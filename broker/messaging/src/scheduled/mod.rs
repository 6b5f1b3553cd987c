//! Messages that are stored but not in a queue yet: delayed messages, and half messages of transactions.

pub(crate) mod copies;
pub(crate) mod delayed;
pub(crate) mod half_messages;
mod release;
mod sorted_runs;
pub(crate) mod transactions;
