//! The token of the internal port is replaced on one broker after the other.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use mainstay_proto::control::{StatusRequest, StatusResponse};
use mainstay_proto::token::{self, MAX_TOKEN_BYTES, Token};

use crate::support::{Group, Plan, SECRET, bodies, control, prepare_topic, send, until};

const NEW: &str = "another-test-secret";
/// Time between two messages, so that all of them can be compared at the end.
const PAUSE: Duration = Duration::from_millis(5);

/// Asks a broker for its status. `None` if it knows none of these tokens.
async fn status(group: &Group, node: usize, tokens: &[&str]) -> Option<StatusResponse> {
    let tokens: Vec<Token> = tokens.iter().filter_map(|text| Token::new(text)).collect();
    let mut request = tonic::Request::new(StatusRequest {});
    token::attach(&tokens, request.metadata_mut());
    let address = group.nodes[node].addresses.unwrap().internal;
    control(address, None).await.status(request).await.ok().map(tonic::Response::into_inner)
}

/// Closes the connections of a follower. Returns when it has opened them again and follows its leader.
async fn reconnect(group: &Group, follower: usize, leader: usize) {
    group.network.isolate(follower).await;
    let before = group.status(leader).await.applied;
    let has_more = async |node: usize| (group.status(node).await.applied > before).then_some(());
    until("the others go on", async || has_more(leader).await).await;
    group.network.heal(follower);
    until("it follows again", async || has_more(follower).await).await;
}

/// The leader gets the new token at this position.
async fn replace_while_messages_are_sent(position: usize) {
    let group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    let stop = Arc::new(AtomicBool::new(false));
    let (handle, stopped) = (group.handle(leader), Arc::clone(&stop));
    let sending = tokio::spawn(async move {
        let mut sent = Vec::new();
        while !stopped.load(Ordering::Relaxed) {
            let body = sent.len().to_string();
            send(&handle, &body).await;
            sent.push(body);
            tokio::time::sleep(PAUSE).await;
        }
        sent
    });
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    let mut order = followers.to_vec();
    order.insert(position, leader);
    for node in order {
        group.set_token(node, NEW);
        until("it accepts the new token", async || status(&group, node, &[NEW]).await).await;
        for follower in followers {
            reconnect(&group, follower, leader).await;
        }
    }
    stop.store(true, Ordering::Relaxed);
    let sent = sending.await.unwrap();
    for node in 0..3 {
        let handle = group.handle(node);
        until("it has every message", async || (bodies(&handle).await == sent).then_some(())).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_flow_while_the_leader_gets_a_new_token_first() {
    replace_while_messages_are_sent(0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_flow_while_the_leader_gets_a_new_token_second() {
    replace_while_messages_are_sent(1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_flow_while_the_leader_gets_a_new_token_last() {
    replace_while_messages_are_sent(2).await;
}

/// Otherwise, long tokens would disconnect the brokers as soon as one of them knows several.
#[tokio::test(flavor = "multi_thread")]
async fn the_longest_tokens_fit_into_one_call() {
    let group = Group::start(Plan::single()).await;
    let [a, b, c] = ["a", "b", "c"].map(|letter| letter.repeat(MAX_TOKEN_BYTES));
    assert!(status(&group, 0, &[&a, &b, &c, SECRET]).await.is_some());
    assert!(status(&group, 0, &[&a, &b, &c]).await.is_some(), "it has learnt the caller's current token");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restarted_broker_with_a_new_token_is_accepted_once_the_others_have_heard_of_it() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    let others = [leader, (leader + 1) % 3];
    let restarted = (leader + 2) % 3;
    group.kill(restarted);
    group.set_token(restarted, NEW);
    group.start_node(restarted).await;
    until("it reports that it is refused", async || {
        let problem = status(&group, restarted, &[NEW]).await?.problem;
        problem.contains("credentials are refused by node-").then_some(())
    })
    .await;
    send(&group.handle(leader), "kept").await;
    // Both are checked first: once one of them knows the new token, the other one can learn it from a broker.
    for node in others {
        assert!(status(&group, node, &[NEW]).await.is_none());
    }
    // The operator knows both tokens, and calls all brokers all the time.
    for node in others {
        assert!(status(&group, node, &[NEW, SECRET]).await.is_some());
        assert!(status(&group, node, &[NEW]).await.is_some());
    }
    let handle = group.handle(restarted);
    until("it has the message", async || (bodies(&handle).await == ["kept"]).then_some(())).await;
}
