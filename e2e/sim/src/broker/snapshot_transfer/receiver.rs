//! The follower's side of a snapshot transfer: passes the parts to the replica, one after the other.

use mainstay_consensus::Moment;
use mainstay_record::NodeId;
use mainstay_replica::{Input, Inputs, SnapshotOffer, TransferError, TransferId, TransferStep};
use mainstay_storage::{SnapshotReceiver, SnapshotStore};
use tokio::sync::oneshot::{self, Receiver, error::TryRecvError};

use super::{Content, STREAM_TIMEOUT, put};
use crate::broker::Context;

/// The step that the replica has not answered yet.
#[derive(Debug)]
enum PendingTransferStep {
    Nothing,
    Begin(Receiver<Result<TransferId, TransferError>>),
    Step(Receiver<Result<(), TransferError>>),
    /// When this is answered, everything is installed.
    End(Receiver<Result<(), TransferError>>),
}

#[derive(Debug)]
pub(super) struct IncomingTransfer {
    pub(super) number: u64,
    pub(super) from: NodeId,
    pub(super) times_out_at: Moment,
    /// Known once the replica has accepted the offer.
    id: Option<TransferId>,
    snapshot: Option<SnapshotReceiver>,
    request: PendingTransferStep,
}

impl IncomingTransfer {
    pub(super) fn begin(
        number: u64,
        from: NodeId,
        offer: Box<SnapshotOffer>,
        inputs: &Inputs,
        now: Moment,
    ) -> Self {
        let (reply, answer) = oneshot::channel();
        let _ = inputs.send(Input::SnapshotTransfer(TransferStep::Begin { offer, reply }));
        let times_out_at = now.plus(STREAM_TIMEOUT);
        Self {
            number,
            from,
            times_out_at,
            id: None,
            snapshot: None,
            request: PendingTransferStep::Begin(answer),
        }
    }

    /// Returns false if the stream ends here.
    pub(super) fn take(
        &mut self,
        content: Content,
        store: &SnapshotStore,
        inputs: &Inputs,
        context: &mut Context<'_>,
    ) -> bool {
        self.times_out_at = context.now.plus(STREAM_TIMEOUT);
        let taken = self.take_content(content, store, inputs);
        let continues = taken.is_ok();
        if !matches!(taken, Ok(false)) {
            put(self.from, self.number, Content::Answer(taken.map(drop)), context);
        }
        continues
    }

    /// Returns false if the answer comes later.
    fn take_content(
        &mut self,
        content: Content,
        store: &SnapshotStore,
        inputs: &Inputs,
    ) -> Result<bool, String> {
        let id = self.id.ok_or("the transfer has not started")?;
        if self.snapshot.is_none() {
            self.snapshot = Some(store.receive().map_err(|error| error.to_string())?);
        }
        let (reply, answer) = oneshot::channel();
        match content {
            Content::Batches(batches) => {
                let _ = inputs.send(Input::SnapshotTransfer(TransferStep::Batches { id, batches, reply }));
                self.request = PendingTransferStep::Step(answer);
                Ok(false)
            }
            Content::Snapshot(bytes) => {
                let receiver = self.snapshot.as_mut().ok_or("there is no file for the snapshot")?;
                receiver.write(&bytes).map_err(|error| error.to_string())?;
                Ok(true)
            }
            _ => {
                let receiver = self.snapshot.take().ok_or("there is no snapshot")?;
                let snapshot = Box::new(receiver.finish().map_err(|error| error.to_string())?);
                let _ = inputs.send(Input::SnapshotTransfer(TransferStep::End { id, snapshot, reply }));
                self.request = PendingTransferStep::End(answer);
                Ok(false)
            }
        }
    }

    /// Forwards the replica's answer to the sender, if there is one. Returns false if the stream ends with it.
    pub(super) fn forward_answers(&mut self, context: &mut Context<'_>) -> bool {
        let (answer, ends) = match &mut self.request {
            PendingTransferStep::Nothing => return true,
            PendingTransferStep::Begin(answer) => {
                let begun = answer.try_recv().map(|begun| begun.map(|id| self.id = Some(id)));
                (begun, false)
            }
            PendingTransferStep::Step(answer) => (answer.try_recv(), false),
            PendingTransferStep::End(answer) => (answer.try_recv(), true),
        };
        let answer = match answer {
            Ok(answer) => answer.map_err(|error| error.to_string()),
            Err(TryRecvError::Empty) => return true,
            Err(TryRecvError::Closed) => Err("this replica has not joined yet, or has ended".to_owned()),
        };
        self.request = PendingTransferStep::Nothing;
        let continues = answer.is_ok() && !ends;
        put(self.from, self.number, Content::Answer(answer), context);
        continues
    }

    /// Tells the replica that the transfer has ended. Does nothing after a complete transfer.
    pub(super) fn abandon(self, inputs: &Inputs) {
        if let Some(id) = self.id {
            let _ = inputs.send(Input::SnapshotTransfer(TransferStep::Abandon { id }));
        }
    }
}
