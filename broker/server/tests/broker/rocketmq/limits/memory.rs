//! Clients that exceed a small memory budget wait or have to retry, without affecting others.

use std::time::{Duration, Instant};

use mainstay_proto::rocketmq::Code;
use mainstay_proto::rocketmq::receive_message_response::Content;
use tonic::transport::Endpoint;

use crate::client::{Client, LONG, code, handle, ids, message, polling};
use crate::server;

const MIB: usize = 1 << 20;
/// After this time, the broker may close the connection of a slow reader to free its memory.
const MIN_READ_TIME: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn many_large_sends_on_one_connection_do_not_block_small_calls() {
    let server = server::start_with(|config| config.limits.memory = 64 << 20).await;
    let client = server.client();
    client.send_ok(vec![message("t", "small", "x")]).await;
    let body = bytes::Bytes::from(vec![7; MIB]);
    let sends = (0..60).map(|number| {
        let (client, body) = (client.clone(), body.clone());
        async move { code(&client.send(vec![message("large", &number.to_string(), body)]).await.status) }
    });
    let others = async {
        let answer = client.receive(polling("g", "t", LONG)).await;
        let acknowledged = client.acknowledge("g", "t", &[handle(&answer.messages[0])]).await;
        code(&acknowledged.status)
    };
    let (codes, acknowledged) = tokio::join!(futures::future::join_all(sends), others);
    assert_eq!(acknowledged, Code::Ok);
    let taken = codes.iter().filter(|code| **code == Code::Ok).count();
    let refused = codes.iter().filter(|code| **code == Code::TooManyRequests).count();
    assert_eq!(taken + refused, codes.len(), "{codes:?}");
    assert!(taken >= 30, "{codes:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_cannot_be_loaded_for_lack_of_memory_is_redelivered_soon() {
    let server = server::start_with(|config| config.limits.memory = 64 << 20).await;
    let client = server.client();
    client.send_ok(vec![message("t", "m", vec![7; 3 * MIB])]).await;
    // This client reads only the status. Its message holds memory without which no other large message can be loaded.
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", server.client_port())).unwrap();
    let slow = Client::over(endpoint.initial_stream_window_size(64 << 10).connect_lazy()).named("slow");
    let began = Instant::now();
    let request = slow.request(polling("slow", "t", LONG));
    let mut unread = slow.grpc.clone().receive_message(request).await.unwrap().into_inner();
    let first = unread.message().await.unwrap().unwrap().content;
    assert!(matches!(first, Some(Content::Status(_))), "{first:?}");

    let mut received = client.receive(polling("g", "t", LONG)).await;
    if received.status.code() == Code::TooManyRequests {
        assert!(received.messages.is_empty());
        drop(unread);
        // Long before the visibility timeout.
        received = client.receive(polling("g", "t", LONG)).await;
    } else {
        assert!(began.elapsed() >= MIN_READ_TIME, "{:?}", received.status);
    }
    assert_eq!(ids(&received.messages), ["m"]);
    let attempt = received.messages[0].system_properties.as_ref().unwrap().delivery_attempt;
    assert_eq!(attempt, Some(1), "the first delivery did not reach a consumer");
    server.stop().await;
}
