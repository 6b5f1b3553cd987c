//! The part of the handle that the operator, probes and a graceful stop use.

use mainstay_consensus::Event;
use mainstay_consensus::Membership;
use mainstay_consensus::Mode;
use mainstay_consensus::Moment;
use mainstay_consensus::Order;
use mainstay_record::Epoch;
use mainstay_record::NodeId;
use mainstay_replica::Input;
use mainstay_replica::OrderError;
use mainstay_replica::Status;
use mainstay_storage::Log;
use mainstay_storage::LogMetrics;
use mainstay_storage::QuarantineFile;
use tokio::sync::oneshot;

use super::handle::GroupHandle;

impl GroupHandle {
    /// The full status of this replica, or `None` when the broker is stopping.
    pub async fn status(&self) -> Option<Status> {
        self.ask(Input::Status).await
    }

    /// Campaigns for the epoch with this number until `expires`.
    pub async fn campaign(&self, epoch: u64, expires: Moment) -> Result<(), OrderError> {
        self.order(Event::Order(Order::Campaign { epoch, expires })).await
    }

    /// Leads the epoch with this number, with the votes of the replicas that can be reached (mode `async` only).
    pub async fn promote(&self, epoch: u64, expires: Moment) -> Result<(), OrderError> {
        self.order(Event::Order(Order::Promote { epoch, expires })).await
    }

    /// Extends the operator's lease: the operator starts no other leader before `until`. The operator counts `until`
    /// from an earlier [`Status::at`] of this node.
    pub async fn grant_lease(&self, epoch: Epoch, until: Moment) -> Result<(), OrderError> {
        self.order(Event::OperatorLease { epoch, until }).await
    }

    /// Starts a leadership transfer, to `to` if given. [`Self::watch`] shows when it is done.
    pub async fn step_down(&self, to: Option<NodeId>) -> Result<(), OrderError> {
        self.order(Event::StepDown { to }).await
    }

    /// Starts a membership change. The view and the status show its progress.
    pub async fn change_membership(&self, mode: Mode, members: Vec<NodeId>) -> Result<(), OrderError> {
        self.order(Event::ChangeMembership { mode, members }).await
    }

    /// Cancels a membership change that still waits for new members to catch up.
    pub async fn abandon_change(&self) -> Result<(), OrderError> {
        self.order(Event::AbandonChange).await
    }

    /// Forces a membership that the operator has chosen because the write quorum is lost for good.
    pub async fn force_membership(&self, membership: Membership) -> Result<(), OrderError> {
        self.order(Event::ForceMembership { membership }).await
    }

    /// The time of the broker's monotonic clock, as in [`Status::at`].
    pub fn clock_now(&self) -> Moment {
        self.shared.clock.now()
    }

    /// Divergent log tails in quarantine on this node.
    pub fn quarantined(&self) -> Vec<QuarantineFile> {
        self.shared.log.quarantined()
    }

    /// Stops reporting a quarantine file whose messages have been published again.
    pub fn dismiss_quarantine_file(&self, file: &QuarantineFile) {
        self.shared.log.dismiss(file);
    }

    pub fn log(&self) -> &Log {
        &self.shared.log
    }

    pub fn log_metrics(&self) -> LogMetrics {
        self.shared.log.metrics()
    }

    /// Refuses new requests, and returns when all pending ones are answered.
    pub async fn drain(&self) {
        let _ = self.ask(Input::Drain).await;
    }

    /// Closes the log and ends the replica.
    pub async fn stop(&self) {
        let _ = self.ask(Input::Stop).await;
    }

    async fn order(&self, event: Event) -> Result<(), OrderError> {
        let (reply, answer) = oneshot::channel();
        self.shared.inputs.send(Input::Order { event, reply }).map_err(|_| OrderError::ShuttingDown)?;
        answer.await.unwrap_or(Err(OrderError::ShuttingDown))
    }

    async fn ask<R>(&self, input: impl FnOnce(oneshot::Sender<R>) -> Input) -> Option<R> {
        let (reply, answer) = oneshot::channel();
        self.shared.inputs.send(input(reply)).ok()?;
        answer.await.ok()
    }
}
