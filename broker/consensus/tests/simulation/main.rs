//! Simulations of whole groups under random faults: a network that loses, duplicates and reorders messages and is cut
//! in one or both directions, crashes that lose everything not durable, slow disks, clocks of different rates, and an
//! operator whose orders are late, repeated and contradictory.
//!
//! Every run follows from its seed, and a failure prints the seed. `MAINSTAY_SEED=<seed> cargo test -p
//! mainstay-consensus --test simulation <test>` repeats that run with a trace of every step. The seeds begin with
//! `MAINSTAY_BASE`, by default 1, and `MAINSTAY_RUNS` sets their number.

// A test helper that cannot go on should fail the test.
#![allow(clippy::unwrap_used)]

mod changes;
mod checks;
mod faults;
mod network;
mod node;
mod operator;
mod plan;
mod rng;
mod runs;
mod snapshots;
mod world;
