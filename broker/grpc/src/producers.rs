//! Producers that are connected to this broker and can be asked about their half messages.
//!
//! The broker learns the topics of a producer from the settings on its Telemetry stream, and from its calls if the
//! settings arrive late. Clients without an open stream are not kept.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicUsize, Ordering};

use mainstay_proto::rocketmq::telemetry_command::Command;
use mainstay_proto::rocketmq::{Message, RecoverOrphanedTransactionCommand, TelemetryCommand};
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tonic::Status;

use crate::clients::ClientKey;
use crate::rejection::ok;

/// Topics that are stored for one client at most.
const MAX_TOPICS: usize = 1024;

/// Whether the user of a stream may currently publish to a topic, given by its full name. Only such users may see the
/// half messages of the topic, whatever topics the client claims to publish.
pub(crate) type MayPublish = Box<dyn Fn(&str) -> bool + Send + Sync>;

pub(crate) type Commands = mpsc::Sender<Result<TelemetryCommand, Status>>;

/// Asks a producer whether to commit this half message.
#[derive(Debug, Clone)]
pub(crate) struct TransactionCheck {
    pub(crate) transaction_id: String,
    /// In the form in which consumers would receive it.
    pub(crate) message: Message,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StreamId(u64);

#[derive(Debug, Default)]
pub(crate) struct ProducerStreams {
    clients: Mutex<OpenStreams>,
    /// Counter for asking the producers of a topic in turn.
    next_producer: AtomicUsize,
}

#[derive(Debug, Default)]
struct OpenStreams {
    opened: u64,
    by_client: BTreeMap<ClientKey<'static>, ProducerClient>,
}

#[derive(Debug, Default)]
struct ProducerClient {
    topics: BTreeSet<String>,
    streams: Vec<Stream>,
}

struct Stream {
    id: StreamId,
    commands: Commands,
    may_publish: MayPublish,
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Stream").field("id", &self.id).finish_non_exhaustive()
    }
}

impl ProducerStreams {
    pub(crate) fn opened(
        &self,
        client: &ClientKey<'_>,
        commands: Commands,
        may_publish: MayPublish,
    ) -> StreamId {
        let mut open = self.clients.lock();
        open.opened += 1;
        let id = StreamId(open.opened);
        open.by_client.entry(client.to_owned()).or_default().streams.push(Stream {
            id,
            commands,
            may_publish,
        });
        id
    }

    pub(crate) fn closed(&self, client: &ClientKey<'_>, id: StreamId) {
        let mut open = self.clients.lock();
        if let Some(known) = open.by_client.get_mut::<str>(client.borrow()) {
            known.streams.retain(|stream| stream.id != id);
            if known.streams.is_empty() {
                open.by_client.remove::<str>(client.borrow());
            }
        }
    }

    /// Records that the client publishes to a topic, given by its full name.
    pub(crate) fn record_topic(&self, client: &ClientKey<'_>, topic: &str) {
        if let Some(known) = self.clients.lock().by_client.get_mut::<str>(client.borrow())
            && known.topics.len() < MAX_TOPICS
            && !known.topics.contains(topic)
        {
            known.topics.insert(topic.to_owned());
        }
    }

    /// Sends each check to one producer of `topic`, in turn. Returns for each check whether it was sent.
    pub(crate) fn send_checks(&self, topic: &str, checks: &[TransactionCheck]) -> Vec<bool> {
        let producers = self.streams_for(topic);
        checks.iter().map(|check| self.send_check(&producers, check)).collect()
    }

    fn send_check(&self, producers: &[Vec<Commands>], check: &TransactionCheck) -> bool {
        if producers.is_empty() {
            return false;
        }
        let first = self.next_producer.fetch_add(1, Ordering::Relaxed) % producers.len();
        let in_turn = producers[first..].iter().chain(&producers[..first]);
        // Streams with a full queue are skipped, because their client does not read.
        in_turn.flatten().any(|commands| commands.try_send(Ok(command(check))).is_ok())
    }

    /// For each client that publishes `topic`: its streams whose user may do so.
    fn streams_for(&self, topic: &str) -> Vec<Vec<Commands>> {
        let open = self.clients.lock();
        let publishing = open.by_client.values().filter(|client| client.topics.contains(topic));
        publishing
            .map(|client| {
                let permitted = client.streams.iter().filter(|stream| (stream.may_publish)(topic));
                permitted.map(|stream| stream.commands.clone()).collect::<Vec<_>>()
            })
            .filter(|streams| !streams.is_empty())
            .collect()
    }
}

fn command(check: &TransactionCheck) -> TelemetryCommand {
    let recover = RecoverOrphanedTransactionCommand {
        message: Some(check.message.clone()),
        transaction_id: check.transaction_id.clone(),
    };
    TelemetryCommand {
        status: Some(ok()),
        command: Some(Command::RecoverOrphanedTransactionCommand(recover)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Received = mpsc::Receiver<Result<TelemetryCommand, Status>>;

    fn key(id: &str) -> ClientKey<'_> {
        ClientKey::new(None, id)
    }

    fn check(id: &str) -> TransactionCheck {
        TransactionCheck { transaction_id: id.to_owned(), message: Message::default() }
    }

    fn open(producers: &ProducerStreams, client: &str, ahead: usize) -> (StreamId, Received) {
        let (commands, received) = mpsc::channel(ahead);
        (producers.opened(&key(client), commands, Box::new(|_| true)), received)
    }

    fn asked(received: &mut Received) -> Vec<String> {
        let mut ids = Vec::new();
        while let Ok(Ok(TelemetryCommand { command, .. })) = received.try_recv() {
            let Some(Command::RecoverOrphanedTransactionCommand(recover)) = command else { panic!() };
            ids.push(recover.transaction_id);
        }
        ids
    }

    #[test]
    fn only_producers_of_the_topic_are_asked_in_turn() {
        let producers = ProducerStreams::default();
        let (_, mut one) = open(&producers, "one", 8);
        let (_, mut two) = open(&producers, "two", 8);
        let (_, mut other) = open(&producers, "other", 8);
        producers.record_topic(&key("one"), "orders");
        producers.record_topic(&key("two"), "orders");
        producers.record_topic(&key("other"), "letters");
        producers.record_topic(&key("unknown"), "orders");
        assert_eq!(producers.send_checks("orders", &["a", "b", "c", "d"].map(check)), [true; 4]);
        assert_eq!(
            (asked(&mut one), asked(&mut two)),
            (vec!["a".into(), "c".into()], vec!["b".into(), "d".into()])
        );
        assert!(asked(&mut other).is_empty());
        assert_eq!(producers.send_checks("parcels", &[check("x")]), [false]);
    }

    #[test]
    fn full_and_closed_streams_are_skipped() {
        let producers = ProducerStreams::default();
        let (_, gone) = open(&producers, "one", 1);
        drop(gone);
        let (_, mut narrow) = open(&producers, "one", 1);
        let (_, mut wide) = open(&producers, "two", 8);
        producers.record_topic(&key("one"), "orders");
        producers.record_topic(&key("two"), "orders");
        assert_eq!(producers.send_checks("orders", &["a", "b", "c"].map(check)), [true; 3]);
        assert_eq!((asked(&mut narrow), asked(&mut wide)), (vec!["a".into()], vec!["b".into(), "c".into()]));
        drop((narrow, wide));
        assert_eq!(producers.send_checks("orders", &[check("d")]), [false]);
    }

    #[test]
    fn a_stream_gets_checks_only_for_topics_that_its_user_may_publish() {
        let producers = ProducerStreams::default();
        let (commands, mut stranger) = mpsc::channel(8);
        producers.opened(&key("one"), commands, Box::new(|topic| topic == "letters"));
        let (_, mut own) = open(&producers, "one", 8);
        producers.record_topic(&key("one"), "orders");
        producers.record_topic(&key("one"), "letters");
        assert_eq!(producers.send_checks("orders", &["a", "b"].map(check)), [true; 2]);
        assert_eq!((asked(&mut stranger), asked(&mut own).len()), (vec![], 2));
        producers.send_checks("letters", &[check("c")]);
        assert_eq!(asked(&mut stranger), ["c"]);
        let alone = ProducerStreams::default();
        let (commands, _stranger) = mpsc::channel(8);
        alone.opened(&key("one"), commands, Box::new(|_| false));
        alone.record_topic(&key("one"), "orders");
        assert_eq!(
            alone.send_checks("orders", &[check("d")]),
            [false],
            "the check is left to another broker"
        );
    }

    #[test]
    fn a_client_is_kept_while_one_of_its_streams_is_open() {
        let producers = ProducerStreams::default();
        let (first, _one) = open(&producers, "c", 8);
        let (second, mut two) = open(&producers, "c", 8);
        producers.record_topic(&key("c"), "orders");
        producers.closed(&key("c"), first);
        assert_eq!(producers.send_checks("orders", &[check("a")]), [true]);
        assert_eq!(asked(&mut two), ["a"]);
        producers.closed(&key("c"), second);
        producers.closed(&key("c"), second);
        assert_eq!(producers.send_checks("orders", &[check("b")]), [false]);
        assert!(producers.clients.lock().by_client.is_empty());
    }
}
