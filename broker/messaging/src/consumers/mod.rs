//! Consumer groups, and everything that they do: receive messages, acknowledge them, or fail to process them.

pub(crate) mod commands;
pub(crate) mod concurrent;
pub(crate) mod cursor;
pub(crate) mod delivery;
pub(crate) mod fifo;
pub(crate) mod filter_results;
pub(crate) mod group;
pub(crate) mod lag;
pub(crate) mod moved;
mod reorder;
pub(crate) mod resend;
pub(crate) mod retry;
mod skip;
pub(crate) mod subscription;
