//! Tests the guarantees of each replication mode, with one test per cell of the table in `docs/guarantees.md`. The
//! document is generated from the same table.
//!
//! `UPDATE_GUARANTEES=1 cargo test -p mainstay-sim --test guarantees` writes the document. `MAINSTAY_SEED=n` runs only
//! this seed, and `MAINSTAY_BASE=n` adds some seeds from this one on.

// A failed `unwrap` fails the test.
#![allow(clippy::unwrap_used)]

mod broken;
mod cells;
mod document;
mod prove;
mod table;
