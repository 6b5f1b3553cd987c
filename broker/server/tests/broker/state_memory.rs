//! A state that fills its memory: new messages are refused while consumers go on, until there is memory again.

use std::time::{Duration, Instant};

use bytes::Bytes;
use mainstay_messaging::{
    Ack, ChangeInvisible, Command, CreateTopic, Publish, QueueCount, TopicKind, TopicName,
};
use mainstay_node::host::{GroupHandle, ProposeError};
use mainstay_proto::control::StatusRequest;

use crate::server::read_metric;
use crate::support::{Group, Plan, create_topic, prepare_topic, publish, receive, soon, until};

const LIMIT: u64 = 256 << 10;
/// Messages of one proposal.
const BATCH: usize = 50;

/// A message with a tag of its own. It has no id, which the state would remember for a minute.
fn tagged(number: usize) -> Command {
    let Command::Publish(plain) = publish("orders", "") else { unreachable!() };
    Command::Publish(Publish { tag: Some(number.to_string()), body: Bytes::from_static(&[7; 2000]), ..plain })
}

/// Sends messages until they are refused. Returns the number of acknowledged ones.
async fn fill(broker: &GroupHandle) -> usize {
    for sent in (0..5000).step_by(BATCH) {
        match broker.propose_many((sent..sent + BATCH).map(tagged).collect(), soon()).await {
            Ok(_) => {}
            Err(ProposeError::NoMemory) => return sent,
            Err(error) => panic!("{error}"),
        }
    }
    panic!("never refused");
}

async fn accepts_again(broker: &GroupHandle) {
    until("messages are accepted again", async || broker.propose(tagged(0), soon()).await.ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_state_refuses_messages_until_retention_has_deleted_consumed_ones() {
    let storage = "retention = {size = \"1MiB\"}";
    let group = Group::start(Plan { storage, state_memory: Some(LIMIT), ..Plan::single() }).await;
    group.leader().await;
    let broker = group.handle(0);
    prepare_topic(&broker).await;
    let sent = fill(&broker).await;

    let status = group.control(0).await.status(StatusRequest {}).await.unwrap().into_inner();
    assert!(status.short_of_space && status.problem.is_empty(), "{status:?}");
    assert_eq!(status.short_of_memory.as_deref(), Some("node-0"));
    let http = group.nodes[0].addresses.unwrap().http;
    assert_eq!(read_metric(http, "mainstay_state_short_of_memory").await, 1);
    assert_eq!(read_metric(http, "mainstay_state_memory_limit_bytes").await, LIMIT);
    let used = read_metric(http, "mainstay_state_memory_bytes").await;
    assert!((LIMIT..LIMIT * 5 / 4).contains(&used), "{used}");

    let mut consumed = 0;
    while consumed < sent {
        let next = receive("orders", "readers", 600_000);
        let deliveries = broker.receive(next.clone(), soon()).await.unwrap();
        assert!(!deliveries.is_empty(), "{consumed} of {sent}");
        consumed += deliveries.len();
        let handles = deliveries.iter().map(|delivery| delivery.handle).collect();
        let ack = Ack { group: next.group, topic: next.topic, handles, by: String::new() };
        broker.propose(Command::Ack(ack), soon()).await.unwrap();
    }
    accepts_again(&broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_smallest_limit_of_the_members_counts_even_while_its_member_is_away() {
    let mut group = Group::prepare(Plan::raft()).await;
    for (node, limit) in [None, None, Some(LIMIT)].into_iter().enumerate() {
        group.plan.state_memory = limit;
        group.start_node(node).await;
    }
    group.lead(0).await;
    group.until_all_follow().await;
    let broker = group.handle(0);
    prepare_topic(&broker).await;
    group.until_replicated(2).await;
    group.kill(2);
    fill(&broker).await;
    assert_eq!(group.view(0).short_of_memory.as_deref(), Some("node-2"));

    group.plan.state_memory = None;
    group.start_node(2).await;
    accepts_again(&broker).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_that_do_not_acknowledge_cannot_fill_the_memory() {
    const SENT: usize = 3000;
    let group = Group::start(Plan { state_memory: Some(LIMIT), ..Plan::single() }).await;
    group.leader().await;
    let broker = group.handle(0);
    prepare_topic(&broker).await;
    broker.propose_many(vec![publish("orders", ""); SENT], soon()).await.unwrap();
    let next = receive("orders", "readers", 600_000);
    let mut handles = Vec::new();
    // The state passes its limit by a quarter with about 1100 messages in flight.
    loop {
        let deliveries = broker.receive(next.clone(), Instant::now() + Duration::from_millis(100)).await;
        match deliveries.unwrap_or_default() {
            none if none.is_empty() && group.view(0).short_of_space => break,
            deliveries => handles.extend(deliveries.iter().map(|delivery| delivery.handle)),
        }
    }
    assert!(handles.len() < SENT / 2, "{} messages are in flight", handles.len());

    let (group, topic, by) = (next.group.clone(), next.topic.clone(), String::new());
    let handle = handles.remove(0);
    let change = ChangeInvisible {
        group: group.clone(),
        topic: topic.clone(),
        handle,
        invisible_ms: 0,
        at_least_retry_delay: false,
        by,
    };
    broker.propose(Command::ChangeInvisible(change), soon()).await.unwrap();
    let again = broker.receive(next.clone(), soon()).await.unwrap();
    assert!(again.iter().any(|delivery| delivery.attempt == 2), "expired messages are still delivered");
    broker.propose(Command::Ack(Ack { group, topic, handles, by: String::new() }), soon()).await.unwrap();
    assert!(!broker.receive(next, soon()).await.unwrap().is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn topics_cannot_fill_the_memory_either() {
    let group = Group::start(Plan { state_memory: Some(LIMIT), ..Plan::single() }).await;
    group.leader().await;
    let broker = group.handle(0);
    prepare_topic(&broker).await;
    for name in ["a", "b"] {
        let (name, queues) = (TopicName::new(name).unwrap(), QueueCount::new(1024).unwrap());
        let large = Command::CreateTopic(CreateTopic::new(name, TopicKind::Normal, queues));
        broker.propose(large, soon()).await.unwrap();
    }
    let mut number = 0;
    until("new topics are refused", async || {
        number += 1;
        let answer = broker.propose(create_topic(&format!("t-{number}")), soon()).await;
        matches!(answer, Err(ProposeError::NoMemory)).then_some(())
    })
    .await;
    broker.propose(create_topic("orders"), soon()).await.expect("this topic exists");
}
