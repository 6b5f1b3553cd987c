//! Consumers that run while their topic is created again, their group is reset, or their log is cut or damaged.

use mainstay_messaging::{Command, DeleteTopic, RaiseVersion, TopicKind};
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{ResetConsumerGroupRequest, StartPosition};
use tonic::transport::Endpoint;

use super::*;

async fn store(client: &mut Classic, bodies: &[&'static str]) {
    for body in bodies {
        client.once(send(*body, "")).await;
    }
}

async fn group_offset(client: &mut Classic) -> u64 {
    number(&client.ok(on_queue(QUERY_CONSUMER_OFFSET, "t")).await, "offset")
}

async fn assert_moved(client: &mut Classic, from: u64, to: u64) {
    let pulled = client.call(pull("t", from)).await;
    assert_eq!((pulled.code, number(&pulled, "nextBeginOffset")), (PULL_OFFSET_MOVED, to));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_of_a_deleted_topic_gets_all_messages_of_the_new_one() {
    let (server, mut client) = start().await;
    store(&mut client, &["old"]).await;
    let next = number(&client.ok(pull("t", 0)).await, "nextBeginOffset");
    server.propose(Command::DeleteTopic(DeleteTopic { name: "t".parse().unwrap() })).await;
    server.create_topic_of(TopicKind::Mixed, "t", 2).await;
    store(&mut client, &["a", "b"]).await;
    client.ok(commit(next)).await;
    assert_eq!(bodies(&client.ok(pull("t", next)).await), ["a", "b"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offset_beyond_a_seam_counts_only_after_a_pull_from_before_it() {
    let (server, mut client) = start().await;
    store(&mut client, &["kept"]).await;
    client.ok(commit(1)).await;
    // The consumer has read a second message, which the new leader lacks.
    server.propose(Command::RaiseVersion(RaiseVersion { epoch: 9 })).await;
    store(&mut client, &["a", "b"]).await;
    assert_eq!(client.call(commit(2)).await.code, ILLEGAL_OPERATION);
    assert_moved(&mut client, 2, 1).await;
    assert_eq!(bodies(&client.ok(pull("t", 1)).await), ["a", "b"]);
    client.ok(commit(3)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_reset_by_the_admin_api_is_announced_and_moves_a_consumer_that_ignores_that() {
    let (server, mut client) = start().await;
    store(&mut client, &["a", "b"]).await;
    client.ok(heartbeat("a")).await;
    client.ok(commit(2)).await;
    let channel = Endpoint::new(format!("http://{}", server.internal())).unwrap().connect().await.unwrap();
    // The broker tries only once to announce a reset.
    repeat_if_stalled("a reset is announced", async |_, stalls| {
        let (group, topic, to) = ("g".to_owned(), "t".to_owned(), StartPosition::Earliest.into());
        let reset = ResetConsumerGroupRequest { group, topic, to, to_time_ms: None, to_offset: None };
        AdminClient::new(channel.clone()).reset_consumer_group(reset).await.ok()?;
        stalls.unless_seen(client.called(RESET_CONSUMER_CLIENT_OFFSET)).await
    })
    .await;
    assert_eq!(client.call(commit(2)).await.code, ILLEGAL_OPERATION);
    assert_moved(&mut client, 2, 0).await;
    assert_eq!(group_offset(&mut client).await, 0);
    assert_eq!(bodies(&client.ok(pull("t", 0)).await), ["a", "b"]);
    client.ok(commit(2)).await;
    assert_eq!(group_offset(&mut client).await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_that_would_take_a_refusal_for_a_missing_offset_gets_no_response() {
    let (_server, mut client) = start().await;
    let refused = || on_queue(QUERY_CONSUMER_OFFSET, "not a topic");
    client.begin(Frame { version: 409, ..refused() }).await;
    assert_ne!(client.call(refused()).await.code, SUCCESS);
    store(&mut client, &["a"]).await;
    client.ok(Frame { version: 409, ..on_queue(QUERY_CONSUMER_OFFSET, "t") }).await;
    assert_eq!(client.unread, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_message_becomes_a_dead_letter_and_the_next_one_is_delivered() {
    let server = server::start_with(|config| config.storage.cache_bytes = 0).await;
    let mut client = Classic::connect(server.classic()).await;
    client.ok(create_topic(1)).await;
    store(&mut client, &["created", "invoiced", "shipped"]).await;
    server.damage("invoiced");
    assert_eq!(bodies(&client.ok(pull("t", 0)).await), ["created"]);
    let next = until("the pull passes the message", async || {
        let pulled = client.call(pull("t", 1)).await;
        (pulled.code == PULL_RETRY_IMMEDIATELY).then(|| number(&pulled, "nextBeginOffset"))
    })
    .await;
    assert_eq!(bodies(&client.ok(pull("t", next)).await), ["shipped"]);
    assert!(number(&client.ok(on_queue(GET_MAX_OFFSET, "%DLQ%g")).await, "offset") > 0);
}
