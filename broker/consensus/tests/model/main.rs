//! A model checker that runs the consensus core itself. From a given state on it tries every order of events that a
//! scope allows, and checks every property in every state.
//!
//! A scope defines the mode, the number of replicas, and how much may go wrong: how many crashes, duplicated messages,
//! cut links and orders, and how often time passes. A *prompt* link delivers messages at once; a *slow* one delivers
//! them in any order, late or never. A slow disk reports at any time, and a crash may lose what is still being written.
//! Time jumps to the next moment at which a core would behave differently, and a node may notice that late.
//! `mainstay_consensus::Fingerprinter` tells which states are equal.
//!
//! `MAINSTAY_MODEL_SECONDS=600 cargo test -p mainstay-consensus --test model <scope> -- --nocapture` continues beyond
//! the limits of a test run until the time is up or nothing is left. `MAINSTAY_MODEL_DEPTH=20` changes the depth.

// A test helper that cannot go on should fail the test.
#![allow(clippy::unwrap_used)]

mod checks;
mod driver;
mod explore;
mod moves;
mod node;
mod operator;
mod planted;
mod recovery;
mod scope;
mod scopes;
mod starts;
mod state_hash;
mod trace;
mod world;

/// The model checker copies a world for each step, and the allocator of the C library is too slow for that.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
