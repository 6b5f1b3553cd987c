//! Hosts the broker's replica of its group: the task that runs it, and the handle that the rest of the broker uses.

mod batches;
mod clock;
mod control;
mod handle;
mod open;
mod pending_poll;
mod task;

pub use clock::BrokerClock;
pub use handle::GroupHandle;
pub use mainstay_record::Role;
pub use mainstay_replica::{GroupView, OrderError, ProposeError, ReceiveError, StartError, Status};
pub(crate) use mainstay_replica::{Input, Inputs, SnapshotOffer, TransferError, TransferId, TransferStep};
pub use open::{RunningReplica, open};
