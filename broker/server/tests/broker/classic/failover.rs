//! Clients of followers, and a change of the leader.

use super::*;
use crate::support::{Group, Plan};

pub(super) async fn connect(group: &Group, node: usize) -> Classic {
    Classic::connect(group.nodes[node % 3].addresses.unwrap().classic.unwrap()).await
}

/// A group with the topic, and its leader.
pub(super) async fn start_group(plan: Plan) -> (Group, usize) {
    let group = Group::start(plan).await;
    let mut client = connect(&group, 0).await;
    client.expects_elections = true;
    until("the topic exists", async || (client.call(create_topic(1)).await.code == SUCCESS).then_some(()))
        .await;
    until("all replicas know the protocol", async || {
        (client.call(commit(0)).await.code == SUCCESS).then_some(())
    })
    .await;
    let leader = group.leader().await;
    (group, leader)
}

#[tokio::test(flavor = "multi_thread")]
async fn members_locks_offsets_and_held_pulls_survive_the_leader() {
    let (mut group, leader) = start_group(Plan::failover()).await;
    let (mut a, mut b) = (connect(&group, leader).await, connect(&group, leader + 1).await);
    (a.expects_elections, b.expects_elections) = (true, true);
    a.ok(heartbeat("a")).await;
    b.join("b").await;
    let end = number(&b.ok(send("before", "")).await, "queueOffset") + 1;
    b.ok(commit(end)).await;
    assert!(a.locks("a").await);
    let held = b.begin(held_pull("t", end)).await;

    group.kill(leader);
    group.leader().await;
    assert_eq!(b.members().await, json!(["a", "b"]));
    assert!(!b.locks("b").await);
    assert_eq!(number(&b.ok(on_queue(QUERY_CONSUMER_OFFSET, "t")).await, "offset"), end);
    b.ok(send("after", "")).await;
    assert_eq!(bodies(&b.response(held).await.unwrap())[0], "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_and_replies_reach_a_producer_on_another_replica_before_its_first_heartbeat() {
    let (group, leader) = start_group(Plan::raft()).await;
    let mut producer = connect(&group, leader + 1).await;
    producer
        .ok(send("half", "TRAN_MSG=true,PGROUP=p,CHECK_IMMUNITY_TIME_IN_SECONDS=1,REPLY_TO_CLIENT=asker"))
        .await;
    let check = producer.called(CHECK_TRANSACTION_STATE).await;
    // A follower repeats a decision whose answer it has missed.
    let decide = |decision| end_transaction(number(&check, "commitLogOffset"), decision);
    producer.ok(decide(8)).await;
    producer.ok(decide(8)).await;
    assert_eq!(producer.call(decide(12)).await.code, ILLEGAL_OPERATION);
    // The broker would have closed a connection that was silent while the check was due.
    let mut consumer = connect(&group, leader + 2).await;
    assert_eq!(bodies(&consumer.ok(pull("t", 0)).await), bodies(&check));

    // The broker tries only once to pass a reply on.
    repeat_if_stalled("a reply is passed on and confirmed", async |pass, stalls| {
        let body = format!("reply {pass}");
        let request = Frame { code: SEND_REPLY_MESSAGE_V2, ..send(body.clone(), "REPLY_TO_CLIENT=asker") };
        let replying = consumer.begin(request).await;
        let is_reply =
            |frame: &Frame| frame.code == PUSH_REPLY_MESSAGE_TO_CLIENT && frame.body == body.as_str();
        let reply = stalls.unless_seen(producer.next(is_reply)).await?.unwrap();
        producer.stream.write_all(&Frame::new(SUCCESS).answering(&reply).encode()).await.unwrap();
        (consumer.response(replying).await.unwrap().code == SUCCESS).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_quorum_neither_a_send_nor_a_send_back_is_confirmed() {
    let (mut group, leader) = start_group(Plan::raft()).await;
    let mut client = connect(&group, leader).await;
    let offset = log_offset(&client.ok(send("a", "")).await);
    assert_eq!(client.call(pull("%RETRY%g", 0)).await.code, PULL_NOT_FOUND);
    (1..3).for_each(|next| group.kill((leader + next) % 3));
    for opaque in [client.begin(send("b", "")).await, client.begin(send_back(offset, 0)).await] {
        assert!([SYSTEM_ERROR, SERVICE_NOT_AVAILABLE].contains(&client.response(opaque).await.unwrap().code));
    }
}
