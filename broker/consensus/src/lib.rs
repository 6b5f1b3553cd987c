//! The replication protocol of a broker group as one pure state machine: epochs and votes, leader leases, log
//! replication and truncation, membership changes, leadership transfer and forced promotion. It resembles Raft; an
//! epoch is Raft's term together with the candidate it belongs to.
//!
//! [`Core::step`] takes an [`Event`] and the time, and appends the [`Action`]s that the caller must execute in order.
//! The core has no clock, network, disk, threads or outside randomness: the same events at the same times give the same
//! actions.
//!
//! Invariants, in every mode:
//! - A batch is committed when W voters have persisted it. A leader is elected by N-W+1 voters, none of which has a
//!   better log. Any two such quorums overlap, so a new leader has every committed batch. The one exception is a forced
//!   promotion in [`Mode::Async`]; the batches it overrides are quarantined, never deleted.
//! - A member whose log may lack batches that it acknowledged does not count in elections until it has caught up,
//!   unless every member votes.
//! - Only batches of the leader's own epoch are committed by counting copies.
//! - Membership changes go through the log, one at a time. During a change every quorum needs the old voters and the
//!   new ones. A new member counts only once it has caught up.
//! - At most one leader *serves* at a time, as long as the rates of the members' monotonic clocks differ by less than
//!   5%.

mod core;
mod data_loss;
mod election;
mod error;
mod event;
mod fingerprint;
mod hard_state;
mod membership;
mod message;
mod replication;
mod timing;
mod view;

pub use crate::core::{Core, CoreConfig};
pub use data_loss::{LogIntegrity, LogIntegrityError};
pub use error::StepError;
pub use event::{Action, Event, Order};
pub use fingerprint::Fingerprinter;
pub use hard_state::{HardState, HardStateError};
pub use mainstay_record::{Mode, Moment, TailFate};
pub use membership::{Membership, MembershipError};
pub use message::{Append, AppendHeader, AppendResponse, Message, TimeoutNow, VoteRequest, VoteResponse};
pub use replication::log::{LogSummary, PrefixSummary};
pub use timing::{Timing, TimingError};
pub use view::{ChangeView, ElectionRole, MemberKind, MemberView, Problem, View};
