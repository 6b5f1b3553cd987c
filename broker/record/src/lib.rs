//! The record batch: the unit that the log stores and that replicas exchange, with the same bytes in both places. Also
//! what brokers, operator and command line must understand in the same way.
//!
//! This crate owns the identifiers of the log (node, group, epoch, index, position), the binary format of a batch, the
//! quorums of each replication mode, and how people write durations and sizes. It knows no files, no network and no
//! topics. Invariant: every [`Batch`] in memory has a verified checksum over all of its bytes.

mod batch;
mod group;
mod ids;
mod time;
mod units;

pub use batch::{
    BATCH_MAGIC, Batch, BatchBuilder, BatchError, BatchHeader, BatchKind, HEADER_LEN, MAX_BATCH_BYTES,
    Records,
};
pub use group::{DiskState, Mode, Role, TailFate, majority};
pub use ids::{
    EntryId, Epoch, GroupId, LogIndex, LogPosition, MAX_LOG_VALUE, NodeId, ParseIdError, RecordId,
};
pub use time::{Moment, Timestamp};
pub use units::{DURATION_PATTERN, UnitError, format_duration, parse_duration, parse_size};
