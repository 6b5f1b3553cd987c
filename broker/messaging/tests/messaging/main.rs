//! Tests of the public API of the state machine: individual behaviours, and random sequences of commands that are
//! compared with models.

#![allow(clippy::unwrap_used, reason = "helpers of tests are tests")]

mod acknowledging;
mod classic;
mod clock;
mod codec;
mod copy_forward;
mod dead_letters;
mod fifo;
mod fifo_acknowledgements;
mod filter_results;
mod history;
mod kinds;
mod kinds_model;
mod log;
mod memory;
mod metadata;
mod metadata_changes;
mod model;
mod offsets;
mod polling;
mod receiving;
mod resending;
mod restoring;
mod same_ids;
mod scheduled;
mod snapshot;
mod speed;
mod sql;
mod stale_offsets;
mod topic_retention;
mod trace;
mod trimming;
mod updates;
mod updates_model;
mod users;
