//! Message ids and attempt ids are claims of clients: different clients may use the same ones.

use bytes::Bytes;
use mainstay_messaging::classic::ClassicFields;
use mainstay_messaging::{
    Command, CreateGroup, CreateTopic, Decision, DeliveryOrder, Encoding, EndTransaction, FeatureLevel,
    Fingerprint, MessageKind, Outcome, Publish, PublishTarget, QueueCount, QueueId, RaiseFeatures, Recall,
    Receive, TopicKind,
};
use mainstay_record::Timestamp;

use crate::log::{GROUP, Log, TOPIC, defined_group, message, receive, topic};

fn log_at(level: FeatureLevel, order: DeliveryOrder) -> Log {
    let mut log = Log::empty(0, 1);
    log.apply(Command::RaiseFeatures(RaiseFeatures { to: level }));
    let queues = QueueCount::new(2).unwrap();
    log.apply(Command::CreateTopic(CreateTopic::new(topic(TOPIC), TopicKind::Mixed, queues)));
    log.apply(Command::CreateGroup(CreateGroup { order, ..defined_group(GROUP) }));
    log
}

fn latest_log() -> Log {
    log_at(FeatureLevel::LATEST, DeliveryOrder::Concurrent)
}

/// Returns where the message is, and whether it was dropped as a duplicate.
fn send(log: &mut Log, client: &str, message: Publish) -> (PublishTarget, bool) {
    let fingerprint = Some(Fingerprint::of(&[client], &message));
    match log.apply(Command::Publish(Publish { fingerprint, ..message })) {
        Outcome::Published { target, duplicate } => (target, duplicate),
        other => panic!("{other:?}"),
    }
}

fn properties(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

#[test]
fn a_message_with_a_known_id_is_stored_if_its_sender_or_content_differs() {
    let mut log = latest_log();
    let plain = || message(0, None);
    let fifo = |name: &str| MessageKind::Fifo { message_group: name.to_owned() };
    let delay = |millis| MessageKind::Delay { deliver_at: Timestamp(millis) };
    let messages = [
        ("app", plain()),
        ("sidecar", plain()),
        ("app", Publish { body: Bytes::from_static(b"bodY"), ..plain() }),
        ("app", Publish { encoding: Encoding::Gzip, ..plain() }),
        ("app", Publish { born_host: "there".to_owned(), ..plain() }),
        ("app", message(0, Some("red"))),
        ("app", Publish { keys: Vec::new(), ..plain() }),
        ("app", Publish { properties: properties(&[("p", "w")]), ..plain() }),
        ("app", Publish { properties: properties(&[("pv", "")]), ..plain() }),
        ("app", Publish { kind: fifo("a"), ..plain() }),
        ("app", Publish { kind: fifo("b"), ..plain() }),
        ("app", Publish { kind: delay(2_000_000), ..plain() }),
        ("app", Publish { kind: delay(2_000_001), ..plain() }),
    ];
    let mut targets = Vec::new();
    for (client, message) in &messages {
        let (target, duplicate) = send(&mut log, client, message.clone());
        assert!(!duplicate, "{client}: {message:?}");
        targets.push(target);
    }
    log.assert_replays(0, 1);
    log.state = crate::snapshot::copy_of(&log.state);
    for ((client, message), target) in messages.into_iter().zip(targets) {
        assert_eq!(send(&mut log, client, message), (target, true), "a retry gets its own first answer");
    }
}

#[test]
fn a_retry_may_have_another_queue_time_of_birth_trace_context_and_order_of_properties() {
    let mut log = latest_log();
    let first = Publish { properties: properties(&[("a", "1"), ("b", "2")]), ..message(0, None) };
    let retry = Publish {
        queue: QueueId(1),
        born_at: Timestamp(3000),
        trace_context: Some("another span".to_owned()),
        properties: properties(&[("b", "2"), ("a", "1")]),
        ..first.clone()
    };
    let (target, _) = send(&mut log, "app", first);
    assert_eq!(send(&mut log, "app", retry), (target, true));
}

#[test]
fn a_classic_message_is_never_a_duplicate() {
    let mut log = latest_log();
    let classic = Publish { classic: Some(ClassicFields::default()), ..message(0, None) };
    log.apply(Command::Publish(message(0, None)));
    log.apply(Command::Publish(classic.clone()));
    log.apply(Command::Publish(classic));
    assert_eq!(log.receive(receive(10)).len(), 3);
}

#[test]
fn a_decision_or_recall_hits_only_its_own_message_among_those_with_the_same_id() {
    let mut log = latest_log();
    let half = Publish { kind: MessageKind::Transaction { check_after_ms: None }, ..message(0, None) };
    let halves = ["app", "sidecar"].map(|client| match send(&mut log, client, half.clone()) {
        (PublishTarget::Half(transaction), false) => transaction,
        other => panic!("{other:?}"),
    });
    for (transaction, decision) in halves.into_iter().zip([Decision::Rollback, Decision::Commit]) {
        let end = EndTransaction { topic: topic(TOPIC), transaction, decision, by: String::new() };
        assert!(matches!(log.apply(Command::EndTransaction(end)), Outcome::TransactionEnded(Ok(_))));
    }
    let delivered: Vec<_> = log.receive(receive(10)).iter().map(|delivery| delivery.record).collect();
    assert_eq!(delivered, [halves[1].record()]);

    let kind = MessageKind::Delay { deliver_at: log.now.plus_millis(1000) };
    let delayed = Publish { kind, ..message(0, None) };
    send(&mut log, "app", delayed.clone());
    let (PublishTarget::Delayed(handle), false) = send(&mut log, "sidecar", delayed) else {
        panic!("the second message is not stored as a delayed one");
    };
    let recall = Recall { topic: topic(TOPIC), handle, by: String::new() };
    assert_eq!(log.apply(Command::Recall(recall)), Outcome::Recalled(Ok(handle.record())));
    assert_eq!(log.state.delayed_count(), 1);
}

#[test]
fn an_attempt_id_repeats_only_the_receives_of_its_own_client() {
    let attempt = |by: &str| Receive { attempt_id: Some("1".to_owned()), by: by.to_owned(), ..receive(1) };
    for (level, expected) in [(FeatureLevel::CLASSIC, [0, 0, 0]), (FeatureLevel::EDGES, [0, 1, 0])] {
        let mut log = log_at(level, DeliveryOrder::Fifo);
        for name in ["a", "b"] {
            let kind = MessageKind::Fifo { message_group: name.to_owned() };
            log.apply(Command::Publish(Publish { kind, message_id: name.to_owned(), ..message(0, None) }));
        }
        let offsets = ["app", "sidecar", "app"].map(|by| log.receive(attempt(by))[0].offset.0);
        assert_eq!(offsets, expected, "{level:?}");
    }
}
