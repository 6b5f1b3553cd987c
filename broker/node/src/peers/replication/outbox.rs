//! Send queues to the other replicas. A message to a replica that is not connected, or that reads too slowly, is
//! dropped: the consensus core repeats what matters.
//!
//! Invariant: the bytes that a follower has received but not yet written are bounded, so that a slow disk
//! cannot fill the follower's memory.

use std::collections::BTreeMap;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering;

use mainstay_consensus::AppendResponse;
use mainstay_consensus::Message;
use mainstay_record::LogIndex;
use mainstay_record::NodeId;
use mainstay_replica::PeerHealth;
use mainstay_replica::stays_in_flight;
use parking_lot::Mutex;
use parking_lot::RwLock;
use tokio::sync::mpsc;

/// Bytes that a message takes in addition to its batches.
const MESSAGE_OVERHEAD: usize = 128;

/// The send queues of all connections, shared by the replica and the [`Connector`](super::Connector).
#[derive(Debug, Clone)]
pub struct Outbox {
    queues: Arc<RwLock<BTreeMap<NodeId, SendQueue>>>,
    /// Maximum number of bytes in flight to one replica.
    window: usize,
}

#[derive(Debug)]
struct SendQueue {
    messages: mpsc::UnboundedSender<(PeerHealth, Message)>,
    queued_bytes: Arc<AtomicUsize>,
    in_flight: Mutex<InFlight>,
}

/// Batches that were sent to a follower, and that it has not reported as written.
#[derive(Debug, Default)]
struct InFlight {
    /// The index of the last batch in each message, and the size of the message.
    messages: VecDeque<(LogIndex, usize)>,
    bytes: usize,
}

/// The receiving end of a [`SendQueue`], for the connection that sends the messages.
#[derive(Debug)]
pub(crate) struct SendQueueReceiver {
    messages: mpsc::UnboundedReceiver<(PeerHealth, Message)>,
    queued_bytes: Arc<AtomicUsize>,
}

impl InFlight {
    fn sent(&mut self, message: &Message) {
        if let Message::Append(append) = message
            && let Some(last) = append.batches.last()
        {
            let bytes = size_of_message(message);
            self.messages.push_back((last.index(), bytes));
            self.bytes += bytes;
        }
    }

    fn answered(&mut self, response: &AppendResponse) {
        self.messages.retain(|(last, _)| stays_in_flight(*last, response));
        self.bytes = self.messages.iter().map(|(_, bytes)| bytes).sum();
    }
}

impl Outbox {
    pub(crate) fn new(window: usize) -> Self {
        Self { queues: Arc::default(), window }
    }

    /// Opens the send queue for a new connection to `node`, and closes the previous one.
    pub(crate) fn connect(&self, node: NodeId) -> SendQueueReceiver {
        let (sender, receiver) = mpsc::unbounded_channel();
        let queued_bytes = Arc::new(AtomicUsize::new(0));
        let in_flight = Mutex::default();
        let queue = SendQueue { messages: sender, queued_bytes: Arc::clone(&queued_bytes), in_flight };
        self.queues.write().insert(node, queue);
        SendQueueReceiver { messages: receiver, queued_bytes }
    }

    pub(crate) fn disconnect(&self, node: NodeId) {
        self.queues.write().remove(&node);
    }

    pub fn is_connected(&self, node: NodeId) -> bool {
        self.queues.read().contains_key(&node)
    }

    pub(crate) fn connections(&self) -> usize {
        self.queues.read().len()
    }

    /// Whether more batches may be sent to the replica. The last message may exceed the limit.
    pub(crate) fn has_room(&self, to: NodeId) -> bool {
        let queues = self.queues.read();
        queues.get(&to).is_some_and(|queue| {
            queue.queued_bytes.load(Ordering::Relaxed) < self.window
                && queue.in_flight.lock().bytes < self.window
        })
    }

    /// Clears the batches in flight: those of the new epoch replace them.
    pub(crate) fn epoch_changed(&self) {
        self.queues.read().values().for_each(|queue| *queue.in_flight.lock() = InFlight::default());
    }

    /// Removes the batches that a follower has written or refused from those in flight.
    pub(crate) fn answered(&self, from: NodeId, response: &AppendResponse) {
        if let Some(queue) = self.queues.read().get(&from) {
            queue.in_flight.lock().answered(response);
        }
    }

    /// Queues a message, together with the condition of this replica.
    pub(crate) fn send(&self, to: NodeId, health: PeerHealth, message: Message) {
        let queues = self.queues.read();
        let Some(queue) = queues.get(&to) else { return };
        let size = size_of_message(&message);
        queue.in_flight.lock().sent(&message);
        if queue.queued_bytes.fetch_add(size, Ordering::Relaxed) > 2 * self.window
            || queue.messages.send((health, message)).is_err()
        {
            queue.queued_bytes.fetch_sub(size, Ordering::Relaxed);
        }
    }
}

impl SendQueueReceiver {
    pub(crate) async fn recv(&mut self) -> Option<(PeerHealth, Message)> {
        let (health, message) = self.messages.recv().await?;
        self.queued_bytes.fetch_sub(size_of_message(&message), Ordering::Relaxed);
        Some((health, message))
    }
}

fn size_of_message(message: &Message) -> usize {
    let batches = match message {
        Message::Append(append) => append.batches.iter().map(|batch| batch.bytes().len()).sum(),
        _ => 0,
    };
    MESSAGE_OVERHEAD + batches
}

#[cfg(test)]
mod tests {
    use mainstay_consensus::{Append, AppendHeader, LogIntegrity};
    use mainstay_record::{BatchBuilder, BatchKind, EntryId, Epoch, GroupId, LogPosition, Timestamp};

    use super::*;

    fn entry(index: u64) -> EntryId {
        EntryId { epoch: Epoch::ZERO, index: LogIndex(index) }
    }

    fn append(index: u64, bytes: usize) -> Message {
        let mut builder = BatchBuilder::with_capacity(bytes);
        builder.push(&vec![7; bytes]);
        let batch = builder.seal(BatchKind::Data, GroupId(0), entry(index), LogPosition(0), Timestamp(0));
        let (epoch, prev, commit) = (Epoch::ZERO, entry(index - 1), LogIndex(0));
        let header = AppendHeader { epoch, membership: 0, prev, commit, losses: 0, round: 0, lease: None };
        Message::Append(Append { header, batches: vec![batch] })
    }

    #[tokio::test]
    async fn bytes_in_flight_to_a_slow_follower_are_bounded() {
        let (outbox, node) = (Outbox::new(100 << 10), NodeId::new(2).unwrap());
        let mut queue = outbox.connect(node);
        for index in 1..=2 {
            assert!(outbox.has_room(node));
            outbox.send(node, PeerHealth::default(), append(index, 60 << 10));
            queue.recv().await.expect("the message is queued");
        }
        assert!(!outbox.has_room(node), "everything was sent, but the follower has written nothing");
        let integrity = LogIntegrity { losses: 0, caught_up: true };
        let mut response = AppendResponse {
            epoch: Epoch::ZERO,
            accepted: true,
            round: 0,
            index: LogIndex(1),
            index_epoch: Epoch::ZERO,
            floor: false,
            integrity,
        };
        outbox.answered(node, &response);
        assert!(outbox.has_room(node));
        outbox.send(node, PeerHealth::default(), append(3, 60 << 10));
        assert!(!outbox.has_room(node));
        response.accepted = false;
        outbox.answered(node, &response);
        assert!(outbox.has_room(node), "the follower does not keep refused batches");
    }
}
