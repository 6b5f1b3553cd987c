//! Snapshot transfers over simulated streams, with the same steps as between real brokers: the leader sends its log up
//! to the end of the snapshot, and then the snapshot.

mod receiver;
mod sender;

use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::Moment;
use mainstay_record::{Batch, NodeId};
use mainstay_replica::{Inputs, SnapshotOffer, TransferFailure};
use mainstay_storage::SnapshotStore;

use self::receiver::IncomingTransfer;
use self::sender::OutgoingTransfer;
use super::host::StartedTransfer;
use super::{Context, Effect};

/// A stream breaks if nothing was received on it for this long.
const STREAM_TIMEOUT: Duration = Duration::from_secs(4);

/// A message on the stream of one transfer. No other transfer has the same number.
#[derive(Debug, Clone)]
pub(crate) struct TransferPart {
    number: u64,
    content: Content,
}

#[derive(Debug, Clone)]
enum Content {
    Begin(Box<SnapshotOffer>),
    Batches(Vec<Batch>),
    Snapshot(Bytes),
    End,
    /// Tells the sender whether the last part was accepted.
    Answer(Result<(), String>),
    /// The sender has cancelled the transfer.
    Cancelled,
}

impl TransferPart {
    /// Whether this is the first part of a transfer.
    pub(crate) const fn begins(&self) -> bool {
        matches!(self.content, Content::Begin(_))
    }

    /// The answer to the sender if the receiving process does not run.
    pub(crate) fn refused(&self) -> Option<Self> {
        let answer = Content::Answer(Err("the receiver does not run".to_owned()));
        let expected = !matches!(self.content, Content::Answer(_) | Content::Cancelled);
        expected.then_some(Self { number: self.number, content: answer })
    }
}

/// The running transfers of this process.
#[derive(Default)]
pub(super) struct Transfers {
    sending: Vec<OutgoingTransfer>,
    receiving: Vec<IncomingTransfer>,
}

impl Transfers {
    /// Starts and cancels transfers as the replica has requested.
    pub(super) fn begin(
        &mut self,
        (begun, cancelled): (Vec<StartedTransfer>, Vec<u64>),
        context: &mut Context<'_>,
    ) {
        for (number, transfer) in begun {
            self.sending.extend(OutgoingTransfer::begin(number, transfer, context));
        }
        for sending in self.sending.extract_if(.., |sending| cancelled.contains(&sending.number)) {
            put(sending.to, sending.number, Content::Cancelled, context);
        }
    }

    pub(super) fn take(
        &mut self,
        from: NodeId,
        part: TransferPart,
        store: &SnapshotStore,
        inputs: &Inputs,
        context: &mut Context<'_>,
    ) {
        let TransferPart { number, content } = part;
        let receiving = self.receiving.iter().position(|receiving| receiving.number == number);
        match content {
            Content::Answer(answer) => self.answered(number, answer, context),
            Content::Cancelled => {
                if let Some(at) = receiving {
                    self.receiving.remove(at).abandon(inputs);
                }
            }
            Content::Begin(offer) => {
                self.receiving.push(IncomingTransfer::begin(number, from, offer, inputs, context.now));
            }
            content => match receiving {
                Some(at) => {
                    if !self.receiving[at].take(content, store, inputs, context) {
                        self.receiving.remove(at).abandon(inputs);
                    }
                }
                None => put(from, number, Content::Answer(Err("the stream has ended".to_owned())), context),
            },
        }
    }

    /// Sends the next part after an answer.
    fn answered(&mut self, number: u64, answer: Result<(), String>, context: &mut Context<'_>) {
        let Some(at) = self.sending.iter().position(|sending| sending.number == number) else { return };
        match answer.map_err(TransferFailure::Aborted).and_then(|()| self.sending[at].next_part(context)) {
            Ok(true) => {}
            Ok(false) => self.sending.remove(at).end(Ok(())),
            Err(why) => self.sending.remove(at).end(Err(why)),
        }
    }

    /// Forwards the replica's answers to the senders.
    pub(super) fn forward_answers(&mut self, inputs: &Inputs, context: &mut Context<'_>) {
        for receiving in self.receiving.extract_if(.., |receiving| !receiving.forward_answers(context)) {
            receiving.abandon(inputs);
        }
    }

    /// Ends transfers whose peer is gone or silent.
    pub(super) fn end_broken(&mut self, gone: Option<NodeId>, inputs: &Inputs, context: &mut Context<'_>) {
        let now = context.now;
        let broken = |peer: NodeId, at: Moment| gone == Some(peer) || at <= now;
        for sending in self.sending.extract_if(.., |one| broken(one.to, one.times_out_at)) {
            put(sending.to, sending.number, Content::Cancelled, context);
            sending.end(Err(TransferFailure::Aborted("the stream is broken".to_owned())));
        }
        for receiving in self.receiving.extract_if(.., |one| broken(one.from, one.times_out_at)) {
            receiving.abandon(inputs);
        }
    }

    pub(super) fn next(&self) -> Option<Moment> {
        let sending = self.sending.iter().map(|sending| sending.times_out_at);
        sending.chain(self.receiving.iter().map(|receiving| receiving.times_out_at)).min()
    }
}

fn put(to: NodeId, number: u64, content: Content, context: &mut Context<'_>) {
    context.effects.push(Effect::Transfer { to, part: TransferPart { number, content } });
}
