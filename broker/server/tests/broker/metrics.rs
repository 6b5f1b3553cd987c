//! The metrics of topics and consumer groups.

use std::time::Duration;

use mainstay_messaging::{
    Command, CreateGroup, DeleteGroup, DeleteTopic, DeliveryOrder, RetryPolicy, StartPosition,
};

use crate::client::{handle, message, polling};
use crate::server::{self, Server};
use crate::support::until;

async fn of_group(server: &Server, name: &str) -> u64 {
    server.metric(&format!(r#"mainstay_{name}{{consumer_group="g",topic="t"}}"#)).await
}

/// A broker with five messages of 10 bytes, and a consumer group that tries each of them twice.
async fn start() -> Server {
    let server = server::start().await;
    server.create_topic("t", 2).await;
    let group = CreateGroup {
        name: "g".parse().unwrap(),
        start: StartPosition::Earliest,
        order: DeliveryOrder::Concurrent,
        max_attempts: 2,
        retry: RetryPolicy::default(),
        owner: None,
        settings: Default::default(),
    };
    server.propose(Command::CreateGroup(group)).await;
    assert_eq!(server.metric(r#"mainstay_messages_in_total{topic="t"}"#).await, 0);
    server.client().send_ok((0..5).map(|id| message("t", &id.to_string(), "0123456789")).collect()).await;
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn sends_count_once_and_failures_by_their_code() {
    let server = start().await;
    let client = server.client();
    client.send_ok(vec![message("t", "0", "0123456789")]).await;
    client.send(vec![message("t", "empty", "")]).await;
    client.send(vec![message("no such topic", "a", "a")]).await;
    for (name, expected) in [
        (r#"mainstay_messages_in_total{topic="t"}"#, 5),
        (r#"mainstay_messages_in_bytes_total{topic="t"}"#, 50),
        (r#"mainstay_sends_failed_total{topic="t",code="MESSAGE_BODY_EMPTY"}"#, 1),
        (r#"mainstay_sends_failed_total{topic="",code="ILLEGAL_TOPIC"}"#, 1),
    ] {
        assert_eq!(server.metric(name).await, expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_counted_as_lag_then_in_flight_then_as_a_retry_and_as_a_dead_letter() {
    let server = start().await;
    let client = server.client();
    let receive = async |batch_size| {
        let mut request = polling("g", "t", Duration::ZERO);
        request.batch_size = batch_size;
        client.receive(request).await.messages
    };
    let first = receive(2).await;
    assert_eq!(of_group(&server, "consumer_lag_messages").await, 3);
    assert_eq!(of_group(&server, "consumer_in_flight_messages").await, 2);
    until("the lag is a second old", async || {
        (of_group(&server, "consumer_lag_seconds").await >= 1).then_some(())
    })
    .await;
    assert_eq!(receive(32).await.len(), 3);
    assert_eq!(of_group(&server, "consumer_lag_seconds").await, 0);

    let soon = Duration::from_millis(10);
    client.change("g", "t", handle(&first[0]), soon).await;
    let again = until("the second attempt", async || receive(32).await.pop()).await;
    client.change("g", "t", handle(&again), soon).await;
    until("the dead letter", async || {
        receive(32).await;
        (of_group(&server, "consumer_dead_letters_total").await == 1).then_some(())
    })
    .await;
    for (name, expected) in [
        ("messages_out_total", 6),
        ("messages_out_bytes_total", 60),
        ("consumer_retries_total", 1),
        ("consumer_in_flight_messages", 4),
        ("consumer_lag_messages", 0),
    ] {
        assert_eq!(of_group(&server, name).await, expected, "{name}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn series_go_with_their_consumer_group_and_their_topic() {
    let server = start().await;
    server.client().receive(polling("g", "t", Duration::ZERO)).await;
    server.client().send(vec![message("t", "empty", "")]).await;
    assert!(server.metrics().await.contains(r#"consumer_group="g""#));
    server
        .propose(Command::DeleteGroup(DeleteGroup { name: "g".parse().unwrap(), with_dead_letters: true }))
        .await;
    let metrics = server.metrics().await;
    assert!(!metrics.contains("consumer_group=") && metrics.contains(r#"topic="t""#), "{metrics}");
    server.propose(Command::DeleteTopic(DeleteTopic { name: "t".parse().unwrap() })).await;
    assert!(!server.metrics().await.contains("topic="));
}
