//! The queues of a topic: where their messages are stored in the log, and how new messages are added.

pub(crate) mod chunk;
pub(crate) mod deduplication;
pub(crate) mod index;
pub(crate) mod publish;
pub(crate) mod tags;
