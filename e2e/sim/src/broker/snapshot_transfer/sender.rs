//! The leader's side of a snapshot transfer.

use mainstay_consensus::Moment;
use mainstay_record::NodeId;
use mainstay_replica::{SnapshotTransfer, TransferContent, TransferFailure, TransferReader};

use super::{Content, STREAM_TIMEOUT, put};
use crate::broker::Context;

type Done = Box<dyn FnOnce(Result<(), TransferFailure>) + Send>;

pub(super) struct OutgoingTransfer {
    pub(super) number: u64,
    pub(super) to: NodeId,
    pub(super) times_out_at: Moment,
    reader: TransferReader,
    ended: bool,
    done: Done,
}

impl OutgoingTransfer {
    pub(super) fn begin(number: u64, transfer: SnapshotTransfer, context: &mut Context<'_>) -> Option<Self> {
        let SnapshotTransfer { to, offer, log, store, snapshot, done, .. } = transfer;
        let reader = match TransferReader::open(&offer, log, &store, &snapshot) {
            Ok(reader) => reader,
            Err(error) => {
                done(Err(error.into()));
                return None;
            }
        };
        put(to, number, Content::Begin(Box::new(offer)), context);
        Some(Self { number, to, times_out_at: context.now.plus(STREAM_TIMEOUT), reader, ended: false, done })
    }

    /// Sends the next part. Returns false if the follower has installed everything.
    pub(super) fn next_part(&mut self, context: &mut Context<'_>) -> Result<bool, TransferFailure> {
        if std::mem::replace(&mut self.ended, false) {
            return Ok(false);
        }
        let content = match self.reader.read(context.plan.transfer_part)? {
            Some(TransferContent::Batches(batches)) => Content::Batches(batches),
            Some(TransferContent::Snapshot(bytes)) => Content::Snapshot(bytes),
            None => Content::End,
        };
        self.ended = matches!(content, Content::End);
        self.times_out_at = context.now.plus(STREAM_TIMEOUT);
        put(self.to, self.number, content, context);
        Ok(true)
    }

    pub(super) fn end(self, result: Result<(), TransferFailure>) {
        (self.done)(result);
    }
}
