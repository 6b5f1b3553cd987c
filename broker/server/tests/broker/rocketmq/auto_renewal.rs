//! Messages of a push consumer stay invisible while it is alive, and are redelivered if it dies or loses its rights.

use std::time::{Duration, Instant};

use mainstay_checker::timing;
use mainstay_messaging::Command;
use mainstay_proto::rocketmq::receive_message_response::Content;
use mainstay_proto::rocketmq::*;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;
use tonic::transport::Endpoint;

use crate::client::{Client, LONG, SHORT, code, handle, ids, message, polling, resource};
use crate::server;
use crate::server::{Server, repeat_if_stalled};
use crate::users::{
    NEW_SECRET, SECRET, admin, change_rights, change_secret, create, delete, rights, with_auth,
};

/// Twice the interval of the automatic renewal.
const TWO_RENEWAL_PERIODS: Duration = Duration::from_secs(10);

/// A receive call like that of a push consumer, with automatic renewal.
fn push_request(group: &str, topic: &str) -> ReceiveMessageRequest {
    ReceiveMessageRequest { auto_renew: true, invisible_duration: None, ..polling(group, topic, LONG) }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receive_call_alone_makes_a_client_a_live_push_consumer() {
    let server = server::start().await;
    let (fresh, other) = (server.client().named("fresh"), server.client().named("other"));
    other.send_ok(vec![message("t", "m", "x")]).await;
    let held = fresh.receive(push_request("g", "t")).await;
    assert_eq!(ids(&held.messages), ["m"]);
    let none = other.receive(polling("g", "t", TWO_RENEWAL_PERIODS)).await;
    assert_eq!(none.status.code(), Code::MessageNotFound, "{none:?}");

    // After a failure of a push consumer, the retry delay of its group applies (at least one second).
    let failed = Instant::now();
    let changed = fresh.change("g", "t", handle(&held.messages[0]), Duration::ZERO).await;
    assert_eq!(code(&changed.status), Code::Ok, "the handle is still valid: {changed:?}");
    let again = fresh.receive(push_request("g", "t")).await;
    assert_eq!(ids(&again.messages), ["m"]);
    assert_eq!(again.messages[0].system_properties.as_ref().unwrap().delivery_attempt, Some(2));
    assert!(failed.elapsed() >= Duration::from_millis(900), "{:?}", failed.elapsed());
    let acknowledged = fresh.acknowledge("g", "t", &[handle(&again.messages[0])]).await;
    assert_eq!(code(&acknowledged.status), Code::Ok, "{acknowledged:?}");
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_comes_again_if_its_consumer_repeats_the_attempt() {
    let server = server::start().await;
    let client = server.client();
    client.send_ok(vec![message("t", "m", "x")]).await;
    let request = ReceiveMessageRequest {
        attempt_id: Some("timed out".to_owned()),
        long_polling_timeout: TWO_RENEWAL_PERIODS.try_into().ok(),
        ..push_request("g", "t")
    };
    while client.receive(request.clone()).await.messages.is_empty() {}
    // The polls keep the consumer alive, so only the end of the renewal can bring the message back.
    let again = async { while client.receive(request.clone()).await.messages.is_empty() {} };
    tokio::time::timeout(Duration::from_secs(150), again).await.expect("the message is still renewed");
    server.stop().await;
}

async fn send_heartbeat(client: &Client) {
    let heartbeat =
        HeartbeatRequest { group: Some(resource("g")), client_type: ClientType::PushConsumer as i32 };
    let heartbeat = client.grpc.clone().heartbeat(client.request(heartbeat)).await.unwrap().into_inner();
    assert_eq!(code(&heartbeat.status), Code::Ok);
}

/// Starts to receive, and reads only the status and the first message.
async fn begin_receive(client: &Client, request: ReceiveMessageRequest) -> Streaming<ReceiveMessageResponse> {
    let mut stream = client.grpc.clone().receive_message(client.request(request)).await.unwrap().into_inner();
    for _ in 0..2 {
        let read = stream.message().await.unwrap().unwrap().content.unwrap();
        assert!(matches!(read, Content::Status(_) | Content::Message(_)), "{read:?}");
    }
    stream
}

/// Receives until all of `expected` have arrived, and returns their delivery attempts.
async fn receive_all(client: &Client, request: ReceiveMessageRequest, expected: &[String]) -> Vec<i32> {
    let (mut found, mut attempts) = (Vec::new(), Vec::new());
    while found.len() < expected.len() {
        let received = client.receive(request.clone()).await;
        assert_eq!(received.status.code(), Code::Ok, "{found:?} of {expected:?}");
        found.extend(ids(&received.messages));
        let system = received.messages.iter().map(|message| message.system_properties.as_ref().unwrap());
        attempts.extend(system.map(|system| system.delivery_attempt()));
    }
    found.sort();
    assert_eq!(found, expected);
    attempts
}

/// Sends eight messages with bodies of this many bytes, and returns their ids.
async fn send_eight_messages(client: &Client, bytes: usize) -> Vec<String> {
    let ids: Vec<_> = (0..8).map(|number| number.to_string()).collect();
    for id in &ids {
        client.send_ok(vec![message("t", id, vec![7; bytes])]).await;
    }
    ids
}

/// Drops the stream of a live client. The other client then receives all messages, long before their visibility
/// timeout. Returns their delivery attempts.
async fn break_stream(
    stream: Streaming<ReceiveMessageResponse>,
    [leaving, staying]: [&Client; 2],
    request: ReceiveMessageRequest,
    expected: &[String],
) -> Vec<i32> {
    send_heartbeat(leaving).await;
    drop(stream);
    let started = Instant::now();
    let attempts = receive_all(staying, request, expected).await;
    timing::record(
        "receive stream broken",
        "time until redelivery",
        started.elapsed(),
        Duration::from_secs(15),
    );
    attempts
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_broken_stream_are_redelivered_in_time() {
    let server = server::start().await;
    let (leaving, staying) = (server.client().named("leaving"), server.client().named("staying"));
    // More than a connection buffers.
    let expected = send_eight_messages(&staying, 3 << 20).await;
    for request in [push_request("push", "t"), polling("simple", "t", LONG)] {
        let stream = begin_receive(&leaving, request.clone()).await;
        let attempts = break_stream(stream, [&leaving, &staying], request, &expected).await;
        assert!(attempts.contains(&2), "{attempts:?}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_broken_relayed_stream_are_redelivered_in_time() {
    let [first, second] = server::start_pair().await;
    let staying = second.client().named("staying");
    // Several messages fit into one response of the other broker, but only few into the client's flow-control window.
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", first.client_port())).unwrap();
    let leaving = Client::over(endpoint.initial_stream_window_size(64 << 10).connect_lazy()).named("leaving");
    assert_eq!(code(&staying.route("t").await.status), Code::Ok);
    let expected = send_eight_messages(&staying, 300 << 10).await;
    for is_push in [true, false] {
        // The relaying broker asks the other one only once to release the messages.
        let attempts = repeat_if_stalled("the messages are released", async |pass, stalls| {
            let mut request = if is_push {
                push_request(&format!("push-{pass}"), "t")
            } else {
                polling(&format!("simple-{pass}"), "t", LONG)
            };
            let broker = Broker { name: "pair-1".to_owned(), ..Broker::default() };
            request.message_queue.as_mut().unwrap().broker = Some(broker);
            let stream = begin_receive(&leaving, request.clone()).await;
            stalls.unless_seen(break_stream(stream, [&leaving, &staying], request, &expected)).await
        })
        .await;
        assert!(attempts.contains(&2), "{attempts:?}");
    }
    server::stop_pair([first, second]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_last_message_that_was_not_sent_completely_is_redelivered_in_time() {
    let server = server::start().await;
    let staying = server.client().named("staying");
    let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{}", server.client_port())).unwrap();
    let leaving = Client::over(endpoint.initial_stream_window_size(64 << 10).connect_lazy()).named("leaving");
    staying.send_ok(vec![message("t", "m", vec![7; 3 << 20])]).await;
    for request in [push_request("push", "t"), polling("simple", "t", LONG)] {
        let mut grpc = leaving.grpc.clone();
        let mut stream = grpc.receive_message(leaving.request(request.clone())).await.unwrap().into_inner();
        let first = stream.message().await.unwrap().unwrap().content;
        assert!(matches!(first, Some(Content::Status(_))), "{first:?}");
        assert_eq!(break_stream(stream, [&leaving, &staying], request, &["m".to_owned()]).await, [2]);
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_may_cancel_its_call_once_it_has_the_delivery_timestamp() {
    let server = server::start().await;
    let client = server.client().named("impatient");
    for round in 0..300 {
        client.send_ok(vec![message("t", &round.to_string(), "x")]).await;
        let request = client.request(polling("g", "t", LONG));
        let mut stream = client.grpc.clone().receive_message(request).await.unwrap().into_inner();
        let mut handles = Vec::new();
        loop {
            match stream.message().await.unwrap().unwrap().content.unwrap() {
                Content::Message(message) => handles.push(handle(&message).to_owned()),
                Content::DeliveryTimestamp(_) => break,
                Content::Status(status) => assert_eq!(status.code(), Code::Ok, "round {round}"),
            }
        }
        drop(stream);
        let handles: Vec<&str> = handles.iter().map(String::as_str).collect();
        let answer = client.acknowledge("g", "t", &handles).await;
        assert_eq!(code(&answer.status), Code::Ok, "round {round}: {answer:?}");
    }
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_may_be_lost_with_its_connection_is_redelivered_after_its_visibility_timeout() {
    let server = server::start().await;
    let (living, other) = (server.client().named("living"), server.client().named("other"));
    other.send_ok(vec![message("t", "m", "x")]).await;
    let connection = server.client().named("living");
    let started = Instant::now();
    assert_eq!(ids(&connection.receive(push_request("g", "t")).await.messages), ["m"]);
    let delivered = Instant::now();
    drop(connection);
    let again = loop {
        send_heartbeat(&living).await;
        let received = other.receive(polling("g", "t", TWO_RENEWAL_PERIODS)).await;
        if !received.messages.is_empty() {
            break received.messages;
        }
        // The visibility timeout is 60 s, and a single renewal would make it 90 s.
        assert!(delivered.elapsed() < Duration::from_secs(75), "not redelivered");
    };
    assert_eq!(ids(&again), ["m"]);
    assert!(
        started.elapsed() > Duration::from_secs(58),
        "{:?}: before its visibility timeout",
        started.elapsed()
    );
    server.stop().await;
}

/// A broker where user `ann` may consume topic `t` with group `g`.
async fn start_with_user() -> Server {
    let server = server::start_with(with_auth).await;
    server.propose(create("ann", rights(&["subscribe:topic:t", "subscribe:group:g"]))).await;
    server
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_receive_call_gets_no_messages_after_its_right_is_revoked() {
    for revoke in [change_rights("ann", rights(&[])), change_secret("ann"), delete("ann")] {
        let server = start_with_user().await;
        let admin = admin(&server).named("admin");
        let ann = server.client().named("ann").signed("ann", SECRET);
        admin.receive(polling("g", "t", SHORT)).await;
        let polls: Vec<_> = [push_request("g", "t"), polling("g", "t", LONG)]
            .map(|request| {
                let ann = ann.clone();
                tokio::spawn(async move { ann.receive(request).await })
            })
            .into();
        server.until_polls_wait(2).await;
        server.propose(revoke.clone()).await;
        for id in ["1", "2"] {
            admin.send_ok(vec![message("t", id, "x")]).await;
        }
        for poll in polls {
            let received = poll.await.unwrap();
            assert_eq!(received.status.code(), Code::Unauthorized, "{revoke:?}: {received:?}");
            assert!(received.messages.is_empty());
        }
        // Long before the visibility timeouts of the messages that the two calls had received.
        receive_all(&admin, polling("g", "t", LONG), &["1".to_owned(), "2".to_owned()]).await;
        server.stop().await;
    }
}

/// After `revoke`, the message of `ann` is redelivered to another consumer, although her client is still alive.
async fn assert_redelivered_after(revoke: Command, secret: &str) {
    let server = start_with_user().await;
    let admin = admin(&server).named("admin");
    let ann = server.client().named("ann").signed("ann", SECRET);
    admin.send_ok(vec![message("t", "m", "x")]).await;
    assert_eq!(ids(&ann.receive(push_request("g", "t")).await.messages), ["m"]);
    let started = Instant::now();
    server.propose(revoke).await;
    let (_commands, outgoing) = tokio::sync::mpsc::channel(4);
    let mut telemetry = ann.signed("ann", secret).request(ReceiverStream::new(outgoing));
    telemetry.metadata_mut().remove("grpc-timeout");
    let _open = ann.grpc.clone().telemetry(telemetry).await.unwrap();
    assert_eq!(ids(&admin.consume_many(polling("g", "t", LONG), 1).await), ["m"]);
    // The first renewal, which releases the message instead, is due after 30 to 35 s. The visibility timeout is 60 s.
    assert!(started.elapsed() < Duration::from_secs(50), "{:?}", started.elapsed());
    timing::record("right revoked", "time until redelivery", started.elapsed(), Duration::from_secs(45));
    server.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_push_consumer_are_redelivered_in_time_after_its_right_is_revoked() {
    assert_redelivered_after(change_rights("ann", rights(&[])), SECRET).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_of_a_push_consumer_are_redelivered_in_time_after_its_secret_has_changed() {
    assert_redelivered_after(change_secret("ann"), NEW_SECRET).await;
}
