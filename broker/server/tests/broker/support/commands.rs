//! Commands for the topic `orders` and others, and helpers that send and read messages through one node.

use bytes::Bytes;
use mainstay_messaging::{
    Command, CreateGroup, CreateTopic, Delivery, DeliveryOrder, Encoding, Filter, GroupName, MessageKind,
    Outcome, Publish, QueueCount, QueueId, QueueOffset, QueueSelection, Receive, RetryPolicy, StartPosition,
    TopicKind, TopicName,
};
use mainstay_node::host::GroupHandle;
use mainstay_record::Timestamp;

use super::{soon, until};

pub(crate) fn create_topic(name: &str) -> Command {
    let name = TopicName::new(name).unwrap();
    Command::CreateTopic(CreateTopic::new(name, TopicKind::Normal, QueueCount::new(1).unwrap()))
}

pub(crate) fn create_group(name: &str) -> Command {
    let name = GroupName::new(name).unwrap();
    Command::CreateGroup(CreateGroup {
        name,
        start: StartPosition::Earliest,
        order: DeliveryOrder::Concurrent,
        max_attempts: 3,
        retry: RetryPolicy::default(),
        owner: None,
        settings: Default::default(),
    })
}

pub(crate) fn publish(topic: &str, body: &str) -> Command {
    Command::Publish(Publish {
        topic: TopicName::new(topic).unwrap(),
        queue: QueueId(0),
        kind: MessageKind::Normal,
        tag: None,
        message_id: body.to_owned(),
        keys: Vec::new(),
        properties: Vec::new(),
        classic: None,
        fingerprint: None,
        trace_context: None,
        born_at: Timestamp(0),
        born_host: String::new(),
        encoding: Encoding::Identity,
        body: Bytes::from(body.to_owned()),
    })
}

pub(crate) fn receive(topic: &str, group: &str, invisible_ms: u64) -> Receive {
    Receive {
        group: GroupName::new(group).unwrap(),
        topic: TopicName::new(topic).unwrap(),
        queues: QueueSelection::All,
        max: 32,
        filter: Filter::All,
        invisible_ms,
        attempt_id: None,
        by: String::new(),
    }
}

/// Creates topic `orders` and consumer group `readers`.
pub(crate) async fn prepare_topic(handle: &GroupHandle) {
    for command in [create_topic("orders"), create_group("readers")] {
        let outcome = handle.propose(command, soon()).await.unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
}

pub(crate) async fn send(handle: &GroupHandle, body: &str) {
    let outcome = handle.propose(publish("orders", body), soon()).await.unwrap();
    assert!(matches!(outcome, Outcome::Published { .. }), "{outcome:?}");
}

/// The bodies of all messages in `orders` on this node, in order. Retries if the log is truncated meanwhile.
pub(crate) async fn bodies(handle: &GroupHandle) -> Vec<String> {
    until("every message can be read", async || {
        let located = handle.query(|state| {
            let range = state.queue_range("orders", QueueId(0));
            let range = range.map_or(0..0, |range| range.start.0..range.end.0);
            let locate = |at| state.locate("orders", QueueId(0), QueueOffset(at)).unwrap();
            range.map(locate).collect::<Vec<_>>()
        });
        let mut bodies = Vec::new();
        for record in located.await.unwrap() {
            let publish = handle.load(record).await.ok()?;
            bodies.push(String::from_utf8(publish.body.to_vec()).unwrap());
        }
        Some(bodies)
    })
    .await
}

pub(crate) async fn bodies_of(handle: &GroupHandle, deliveries: &[Delivery]) -> Vec<String> {
    let mut bodies = Vec::new();
    for delivery in deliveries {
        let publish = handle.load(delivery.record).await.unwrap();
        bodies.push(String::from_utf8(publish.body.to_vec()).unwrap());
    }
    bodies
}

/// A large message body that starts with `number`.
pub(crate) fn large(number: usize) -> String {
    format!("{number:05}-{}", "x".repeat(50_000))
}
