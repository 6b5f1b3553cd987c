//! Errors when a message cannot be stored safely: slow disk, slow replicas, too few replicas, lost leadership.
//!
//! Each error has its own status code, arrives in time, and tells whether the message may have been stored.

use std::time::{Duration, Instant};

use mainstay_broker::host::Role;
use mainstay_proto::rocketmq::*;

use crate::client::{Client, code, ids, message, polling};
use crate::support::{Group, Plan, Stall, TIMEOUT, create_topic, soon, until};

const LONG: Duration = Duration::from_secs(15);
/// Most timeouts of these broker groups are 300 ms. The rest allows for a busy machine.
const IN_TIME: Duration = Duration::from_secs(3);

fn client(group: &Group, node: usize) -> Client {
    Client::plain(group.nodes[node].addresses.unwrap().client.port())
}

/// Sends one message, expects the status code `expected` in time, and returns the error text.
async fn refused(client: &Client, id: &str, expected: Code) -> String {
    let start = Instant::now();
    let answer = client.send(vec![message("t", id, "x")]).await;
    let (took, entry) = (start.elapsed(), &answer.entries[0]);
    assert_eq!((code(&answer.status), code(&entry.status)), (expected, expected), "{answer:?}");
    assert!(took < IN_TIME, "answered after {took:?}");
    entry.status.clone().unwrap().message
}

async fn create(group: &Group, leader: usize) {
    group.handle(leader).propose(create_topic("t"), soon()).await.unwrap();
    for node in group.running() {
        let handle = group.handle(node);
        until("the topic is known", async || handle.metadata().topic("t").map(drop)).await;
    }
}

/// Receives until `expected` messages have arrived, and returns their ids.
async fn drain(client: &Client, expected: usize) -> Vec<String> {
    let mut found = Vec::new();
    while found.len() < expected {
        let received = client.receive(polling("g", "t", LONG)).await;
        assert_eq!(received.status.code(), Code::Ok, "{found:?}");
        found.extend(ids(&received.messages));
    }
    found.sort();
    found
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_disk() {
    let stall = Stall::default();
    let plan = Plan { flush: "type = \"sync\"\ntimeout = \"300ms\"", ..Plan::single() };
    let mut group = Group::prepare(plan).await;
    group.start_stalling(0, &stall).await;
    group.leader().await;
    create(&group, 0).await;
    let client = client(&group, 0);
    stall.set(true);
    let error = refused(&client, "late", Code::MasterPersistenceTimeout).await;
    assert!(error.contains("disk") && error.ends_with("outcome unknown"), "{error}");
    stall.set(false);
    client.send_ok(vec![message("t", "in-time", "x")]).await;
    assert_eq!(drain(&client, 2).await, ["in-time", "late"], "stored late, but not lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_replicas() {
    let stall = Stall::default();
    let plan = Plan {
        replication: "mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"300ms\"",
        members: 2,
        ..Plan::raft()
    };
    let mut group = Group::prepare(plan).await;
    group.start_node(0).await;
    group.start_stalling(1, &stall).await;
    lead(&group, 0).await;
    create(&group, 0).await;
    stall.set(true);
    for (node, id) in [(0, "at-leader"), (1, "at-follower")] {
        let error = refused(&client(&group, node), id, Code::SlavePersistenceTimeout).await;
        assert!(error.contains("replicas") && error.ends_with("outcome unknown"), "{error}");
    }
    stall.set(false);
    assert_eq!(drain(&client(&group, 1), 2).await, ["at-follower", "at-leader"], "stored late, but not lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_few_replicas() {
    let plan = Plan {
        replication: "mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"300ms\"",
        members: 2,
        ..Plan::raft()
    };
    let mut group = Group::start(plan).await;
    lead(&group, 0).await;
    create(&group, 0).await;
    let client = client(&group, 0);
    client.send_ok(vec![message("t", "before", "x")]).await;
    group.kill(1);
    until("the leader notices the loss", async || (!group.view(0).writable).then_some(())).await;
    let last = group.status(0).await.consensus.unwrap().last;
    for number in 0..5 {
        let error = refused(&client, &format!("refused-{number}"), Code::HaNotAvailable).await;
        assert!(error.contains("too few replicas") && error.ends_with("nothing was stored"), "{error}");
    }
    assert_eq!(group.status(0).await.consensus.unwrap().last, last, "nothing was appended to the log");
    assert_eq!(code(&client.route("t").await.status), Code::Ok, "calls without writes still work");
    group.start_node(1).await;
    let back = Instant::now();
    until("writes resume", async || {
        let answer = client.send(vec![message("t", "after", "x")]).await;
        (code(&answer.status) == Code::Ok).then_some(())
    })
    .await;
    println!("acknowledged again {:?} after the replica came back", back.elapsed());
    assert_eq!(drain(&client, 2).await, ["after", "before"], "refused messages are not stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quorum_lost_while_a_message_is_replicated() {
    let plan = Plan {
        replication: "mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"1500ms\"",
        members: 2,
        ..Plan::raft()
    };
    let group = Group::start(plan).await;
    lead(&group, 0).await;
    create(&group, 0).await;
    group.network.isolate(1).await;
    // The leader has not noticed the loss yet, so it appends the message to its log.
    let error = refused(&client(&group, 0), "unknown", Code::HaNotAvailable).await;
    assert!(error.contains("too few replicas") && error.ends_with("outcome unknown"), "{error}");
    group.network.heal(1);
    assert_eq!(drain(&client(&group, 0), 1).await, ["unknown"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_leadership() {
    let plan = Plan { replication: "mode = \"raft\"\nack_timeout = \"20s\"", ..Plan::raft() };
    let group = Group::start(plan).await;
    let leader = group.leader().await;
    create(&group, leader).await;
    group.network.isolate(leader).await;
    let error = refused(&client(&group, leader), "unknown", Code::ProxyTimeout).await;
    assert!(error.contains("leadership was lost") && error.ends_with("outcome unknown"), "{error}");
}

/// Makes `node` the leader of a group in which the operator orders elections.
async fn lead(group: &Group, node: usize) {
    let deadline = Instant::now() + TIMEOUT;
    until("all nodes are followers", async || {
        group.running().into_iter().all(|node| group.view(node).role == Role::Follower).then_some(())
    })
    .await;
    for epoch in 1.. {
        let handle = group.handle(node);
        let expires = handle.clock_now().plus(Duration::from_secs(2));
        let _ = handle.campaign(epoch, expires).await;
        let mut view = handle.watch();
        let leads = view.wait_for(|view| view.is_leader() && view.serving);
        if tokio::time::timeout(Duration::from_secs(2), leads).await.is_ok() {
            return;
        }
        assert!(Instant::now() < deadline, "node {node} does not lead: {:?}", group.view(node));
    }
}
