//! The follower's side: resets its log, appends the batches that the leader sends, and installs the snapshot.

use std::time::Instant;

use mainstay_consensus::{Event, Membership, Moment, PrefixSummary, StepError};
use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, EntryId, Epoch, GroupId, LogIndex, LogPosition};
use mainstay_storage::{LogBase, LogEvent, Snapshot};
use tokio::sync::oneshot;
use tracing::{info, warn};

use super::{SnapshotOffer, TransferError, TransferId, TransferStep};
use crate::replica::Replica;
use crate::snapshots::LoadedState;

type Reply = oneshot::Sender<Result<(), TransferError>>;

/// A running transfer. Meanwhile, the log belongs to the transfer; the consensus core works with an empty log.
#[derive(Debug)]
pub(crate) struct IncomingTransfer {
    offer: SnapshotOffer,
    /// The last batch that was appended to the log.
    last: EntryId,
    end: LogPosition,
    /// The last entry that the log has reported as durable since the transfer began.
    durable: Option<EntryId>,
    /// Answers the last batches once `last` is written.
    waiting: Option<Reply>,
    /// Everything has arrived. The transfer completes once `last` is durable.
    ending: Option<(Snapshot, Reply)>,
}

impl IncomingTransfer {
    pub(super) fn new(offer: SnapshotOffer) -> Self {
        let (last, end) = (offer.log_base.last, offer.log_base.position);
        Self { offer, last, end, durable: None, waiting: None, ending: None }
    }

    /// Checks that the batch is the next one of the offered log.
    fn accept(&mut self, group: GroupId, batch: &Batch) -> Result<(), TransferError> {
        let header = batch.header();
        let last = self.last;
        let next = header.id.index == last.index.next() && header.id.epoch >= last.epoch;
        if header.group != group || !next || header.position != self.end {
            return Err(TransferError::Malformed("a batch does not follow the previous one"));
        }
        if header.id.index > self.offer.snapshot_base.last.index {
            return Err(TransferError::Malformed("a batch comes after the snapshot"));
        }
        self.last = header.id;
        self.end = header.end_position();
        Ok(())
    }

    /// The log has written `last`. Returns the end of the transfer if the transfer can complete now.
    fn written(&mut self, last: EntryId, is_durable: bool) -> Option<(Snapshot, Reply)> {
        if last != self.last {
            return None;
        }
        if let Some(waiting) = self.waiting.take() {
            let _ = waiting.send(Ok(()));
        }
        self.durable = is_durable.then_some(last).or(self.durable);
        self.ending.take_if(|_| self.durable == Some(last))
    }

    /// Describes the progress, for operators.
    pub(crate) fn describe(&self) -> String {
        let SnapshotOffer { log_base, snapshot_base, .. } = &self.offer;
        let bytes = |to: LogPosition| to.0.saturating_sub(log_base.position.0) >> 20;
        let (received, all) = (bytes(self.end), bytes(snapshot_base.position));
        format!(
            "receives log and snapshot from the leader, since its own log is too far behind: {received} of {all} MiB"
        )
    }
}

impl Replica {
    pub(crate) fn handle_transfer_step(&mut self, step: TransferStep, now: Instant) {
        match step {
            TransferStep::Begin { offer, reply } => {
                let _ = reply.send(self.begin_transfer(*offer, now));
            }
            TransferStep::Batches { id, batches, reply } => {
                let group = self.identity.group;
                let Some(transfer) = self.transfers.current(id) else {
                    return drop(reply.send(Err(TransferError::Superseded)));
                };
                match batches.iter().try_for_each(|batch| transfer.accept(group, batch)) {
                    Ok(()) => {
                        transfer.waiting = Some(reply);
                        self.log.append(batches);
                    }
                    Err(error) => drop(reply.send(Err(error))),
                }
            }
            TransferStep::End { id, snapshot, reply } => self.end_transfer(id, *snapshot, reply, now),
            TransferStep::Abandon { id } => {
                if self.transfers.current(id).is_some() {
                    self.abandon_transfer();
                }
            }
        }
    }

    fn begin_transfer(&mut self, offer: SnapshotOffer, now: Instant) -> Result<TransferId, TransferError> {
        if let Some(reason) = self.consensus.fenced() {
            return Err(TransferError::Fenced(reason.to_string()));
        }
        let quarantine_after = self.check_offer(&offer, self.host.clock.moment(now))?;
        // The old log may be waiting for space in quarantine. Under a new marker, a restart could take it for this
        // transfer's and delete it.
        if self.transfers.pending_resets > 0 {
            self.log.exempt_from_quarantine(offer.snapshot_base.history());
            return Err(TransferError::ResetPending);
        }
        self.abandon_transfer();
        if let Err(reason) = self.reset(&offer.log_base, quarantine_after, now) {
            self.fence(&reason);
            return Err(TransferError::Fenced(reason));
        }
        let (from, through) = (offer.from, offer.snapshot_base.last);
        info!(group = %self.identity.group, from = self.name_of(from), %through, "log reset; receiving a snapshot from the leader");
        let id = self.transfers.begin(offer);
        self.publish();
        Ok(id)
    }

    /// Checks that the offer comes from the current leader and is needed. In mode `async`, returns the last entry that
    /// this log shares with the leader's, if there is a divergent tail to quarantine.
    fn check_offer(&mut self, offer: &SnapshotOffer, now: Moment) -> Result<Option<LogIndex>, TransferError> {
        let view = self.consensus().view(now);
        let SnapshotOffer { from, epoch, log_base, snapshot_base, .. } = offer;
        let follows = view.leader == Some(*from) && view.epoch == *epoch && *from != self.identity.node;
        if !follows {
            return Err(TransferError::NotTheLeader { from: *from, epoch: *epoch });
        }
        if log_base.last.index > snapshot_base.last.index {
            return Err(TransferError::Malformed("the snapshot ends before the log starts"));
        }
        let shared = self.consensus().shared_with(&epochs(snapshot_base), snapshot_base.last.index);
        let overlaps = shared >= log_base.last.index.max(view.base.index);
        // A leader that has received a snapshot itself streams only the entries after it, although its log is longer.
        let can_stream = self.consensus().matches_leader() || shared >= snapshot_base.last.index;
        if !self.is_receiving_snapshot() && overlaps && can_stream {
            return Err(TransferError::NotNeeded);
        }
        if view.membership.can_lose_commits() {
            return Ok((shared < view.last.index).then_some(shared));
        }
        if shared < view.commit.min(snapshot_base.last.index) {
            let error = StepError::CommittedConflict { from: *from, index: shared.next() };
            self.fence(&error.to_string());
            return Err(error.into());
        }
        Ok(None)
    }

    /// Resets the log, which then starts after `log_base`, and the state. From here on this node counts as one that has
    /// lost its log, and says so durably.
    pub(crate) fn reset(
        &mut self,
        log_base: &LogBase,
        quarantine_after: Option<LogIndex>,
        now: Instant,
    ) -> Result<(), String> {
        let mut view = self.consensus().view(self.host.clock.moment(now));
        if view.last != EntryId::ZERO && !planted(Fault::ResetUncounted) {
            view.integrity = view.integrity.after_loss();
        }
        self.files.record_reset(&self.host, &view, log_base)?;
        if planted(Fault::ClearMarkerEarly) {
            self.clear_marker();
        }
        let quarantine_after = quarantine_after.filter(|_| !planted(Fault::DropResetTail));
        self.transfers.reset_log(&self.log, log_base.clone(), quarantine_after);
        self.consensus.forget_log(view.integrity, self.host.clock.moment(now));
        self.snapshots.discard();
        self.retention.log_was_reset();
        // The published metadata stays: it is outdated, not wrong.
        self.take_state(LoadedState::empty(self.identity));
        self.progress.uncommit_after(LogIndex::ZERO);
        self.progress.log_replaced(LogIndex::ZERO, LogPosition(0));
        self.tenure.set_caught_up(false);
        self.refresh_view();
        Ok(())
    }

    /// Cancels the incoming transfer, if there is one, and leaves an empty log.
    pub(crate) fn abandon_transfer(&mut self) {
        if let Some(transfer) = self.transfers.incoming.take() {
            warn!(group = %self.identity.group, from = self.name_of(transfer.offer.from), "snapshot transfer aborted");
            self.transfers.reset_log(&self.log, LogBase::default(), None);
            self.publish();
        }
    }

    /// Handles log events of a transfer or a reset. Returns whether the event was one, and so none of the core's log.
    pub(crate) fn handle_transfer_event(&mut self, event: &LogEvent, now: Instant) -> bool {
        let last = match *event {
            LogEvent::Written { last } | LogEvent::Durable { last } => last,
            LogEvent::Failed(_) | LogEvent::Space(_) => return false,
            LogEvent::Reset => {
                if self.transfers.confirm_reset() {
                    self.finish_log_reset();
                }
                return true;
            }
        };
        if self.transfers.pending_resets > 0 {
            return true;
        }
        let Some(transfer) = &mut self.transfers.incoming else { return false };
        if let Some((snapshot, reply)) = transfer.written(last, matches!(event, LogEvent::Durable { .. })) {
            let _ = reply.send(self.complete_transfer(snapshot, now));
        }
        true
    }

    fn end_transfer(&mut self, id: TransferId, snapshot: Snapshot, reply: Reply, now: Instant) {
        let Some(transfer) = self.transfers.current(id) else {
            return drop(reply.send(Err(TransferError::Superseded)));
        };
        if snapshot.base != transfer.offer.snapshot_base || transfer.last != snapshot.base.last {
            self.abandon_transfer();
            let error = TransferError::Malformed("log and snapshot do not end with the same entry");
            return drop(reply.send(Err(error)));
        }
        if transfer.durable == Some(transfer.last) {
            let _ = reply.send(self.complete_transfer(snapshot, now));
        } else {
            transfer.ending = Some((snapshot, reply));
        }
    }

    fn complete_transfer(&mut self, snapshot: Snapshot, now: Instant) -> Result<(), TransferError> {
        let Some(transfer) = &self.transfers.incoming else { return Err(TransferError::Superseded) };
        let SnapshotOffer { from, epoch, round, snapshot_base, .. } = &transfer.offer;
        let base = consensus_base(snapshot_base, &self.view().membership);
        let base = base.ok_or(TransferError::Malformed("its membership cannot be read"))?;
        let event = Event::SnapshotArrived { from: *from, epoch: *epoch, base, round: *round };
        self.log.keep_room_for_snapshot(snapshot.file_bytes);
        self.snapshots.use_received(snapshot);
        let answer = self.consensus.step(event, self.host.clock.moment(now));
        self.execute(now);
        if !self.is_receiving_snapshot() {
            return Ok(());
        }
        self.snapshots.discard();
        self.abandon_transfer();
        Err(answer.err().map_or(TransferError::Superseded, TransferError::Refused))
    }

    /// Executes [`mainstay_consensus::Action::InstallSnapshot`].
    pub(crate) fn install_snapshot(&mut self, base: EntryId) -> Result<(), String> {
        let Some(transfer) = self.transfers.incoming.take().filter(|transfer| transfer.last == base) else {
            return Err(format!("snapshot {base} is to be installed, but was not received"));
        };
        let loaded = self.load_state(base.index).map_err(|error| error.to_string())?;
        self.take_state(loaded);
        // The snapshot may need deleted segments until the leader's later batches are applied.
        self.retention.mark_verified(transfer.offer.epoch);
        self.progress.log_replaced(base.index, transfer.end);
        self.log_clock.observe_timestamp(transfer.offer.snapshot_base.timestamp, self.host.clock.now().0);
        self.clear_marker();
        self.publisher.set_metadata(&self.state);
        self.publish();
        info!(group = %self.identity.group, through = %base, "snapshot installed");
        Ok(())
    }

    /// Called when the log is empty and belongs to the core again. The latest membership was only in the marker, so it
    /// is stored in its own file before the marker is cleared.
    fn finish_log_reset(&mut self) {
        match self.files.store_membership(&self.host, &self.consensus.view().membership) {
            Ok(()) => self.clear_marker(),
            Err(reason) => self.fence(&reason),
        }
    }

    fn clear_marker(&mut self) {
        if let Err(reason) = self.files.clear_marker(&self.host) {
            self.fence(&reason);
        }
    }
}

fn epochs(base: &LogBase) -> Vec<(Epoch, LogIndex)> {
    base.epochs.iter().map(|start| (start.epoch, start.first)).collect()
}

/// `known` is the membership to use if the log has none yet.
fn consensus_base(base: &LogBase, known: &Membership) -> Option<PrefixSummary> {
    let (membership_at, membership) = match &base.membership {
        Some(batch) => (batch.index(), Membership::decode(&batch.record(0)?).ok()?),
        None => (LogIndex::ZERO, known.clone()),
    };
    Some(PrefixSummary { last: base.last, epochs: epochs(base), membership, membership_at })
}
