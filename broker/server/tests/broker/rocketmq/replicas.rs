//! A group of replicas with topic `t`, and clients of its nodes.

use mainstay_messaging::{Command, CreateTopic, QueueCount, TopicKind, TopicName};

use crate::client::Client;
use crate::support::{Group, Plan, until};

pub(super) fn client(group: &Group, node: usize) -> Client {
    Client::plain(group.nodes[node % group.nodes.len()].addresses.unwrap().client.port())
}

/// Creates the topic, and waits until each node has applied it.
pub(super) async fn create_topic(group: &Group, kind: TopicKind) {
    let (name, queues) = (TopicName::new("t").unwrap(), QueueCount::new(4).unwrap());
    group.propose(Command::CreateTopic(CreateTopic::new(name, kind, queues))).await;
    for node in group.running() {
        let handle = group.handle(node);
        until("the topic is known", async || handle.metadata().topic("t").map(drop)).await;
    }
}

/// Starts the group with the topic. Returns the index of the leader, too.
pub(super) async fn start(plan: Plan, kind: TopicKind) -> (Group, usize) {
    let group = Group::start(plan).await;
    create_topic(&group, kind).await;
    let leader = group.leader().await;
    (group, leader)
}

/// The number of messages that have entered the queues of a topic. Consumer group `g` must exist.
pub(super) async fn queued(group: &Group, topic: &'static str) -> u64 {
    let leader = group.handle(group.leader().await);
    let queues = leader.query(move |state| state.progress("g", topic)).await.unwrap().unwrap();
    queues.iter().map(|queue| queue.end.0).sum()
}
