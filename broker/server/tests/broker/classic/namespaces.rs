//! Clients with `namespaceV2`: they use bare names, and the broker knows them as `shop%NAME`.

use mainstay_messaging::TopicKind;

use super::*;
use crate::client::{LONG, polling};
use crate::users;

fn in_shop(frame: Frame) -> Frame {
    frame.with("nsd", true).with("ns", "shop")
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_sees_bare_names_and_shares_the_topic_with_grpc_clients() {
    let (server, mut client) = start().await;
    client.ok(in_shop(create_topic(1))).await;
    client.ok(in_shop(heartbeat("a"))).await;
    let sent = client.ok(in_shop(send("hello", ""))).await;
    assert_eq!(client.max_offset().await, 0);
    let metadata = server.group().metadata();
    assert!(metadata.group("shop%g").is_some() && metadata.group("g").is_none());

    let mut receive = polling("other", "t", LONG);
    receive.message_queue.as_mut().unwrap().topic.as_mut().unwrap().resource_namespace = "shop".to_owned();
    assert_eq!(&server.client().receive(receive).await.messages[0].body[..], b"hello");

    assert_eq!(messages(&client.ok(in_shop(pull("t", 0))).await)[0].topic, "t");
    assert_eq!(client.json(in_shop(lock(LOCK_BATCH_MQ, "a"))).await["lockOKMQSet"][0]["topic"], "t");
    client.ok(in_shop(send_back(log_offset(&sent), -1))).await;
    for (request, topic, origin) in
        [(in_shop(pull("%DLQ%g", 0)), "%DLQ%g", "t"), (pull("%DLQ%shop%g", 0), "%DLQ%shop%g", "shop%t")]
    {
        let pulled = client.ok(request).await;
        let dead = &messages(&pulled)[0];
        assert_eq!((dead.topic, property(dead.properties, "RETRY_TOPIC")), (topic, Some(origin)));
    }

    let reset = Frame::new(INVOKE_BROKER_TO_RESET_OFFSET).with("topic", "shop%t").with("group", "shop%g");
    let reset = reset.with("timestamp", 0).with("isForce", true);
    assert_eq!(client.call(in_shop(reset.clone())).await.code, INVALID_PARAMETER);
    let notice = repeat_if_stalled("the consumer hears of the reset", async |_, stalls| {
        client.ok(reset.clone()).await;
        stalls.unless_seen(client.called(RESET_CONSUMER_CLIENT_OFFSET)).await
    })
    .await;
    assert_eq!(["group", "topic"].map(|name| notice.fields.get(name)), [Some("g"), Some("t")]);
    assert!(String::from_utf8_lossy(&notice.body).contains(r#""topic":"t""#), "{notice:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_is_checked_with_a_producer_of_its_namespace() {
    let (server, mut outside) = start().await;
    let producer = json!({ "clientID": "outside", "producerDataSet": [{ "groupName": "p" }] });
    outside.ok(Frame::new(HEART_BEAT).with_body(producer.to_string())).await;
    let mut client = Classic::connect(server.classic()).await;
    client.ok(in_shop(create_topic(1))).await;
    client.once(in_shop(send("half", "TRAN_MSG=true,PGROUP=p,CHECK_IMMUNITY_TIME_IN_SECONDS=1"))).await;
    let check = client.called(CHECK_TRANSACTION_STATE).await;
    let half = &messages(&check)[0];
    assert_eq!((half.topic, property(half.properties, "PGROUP")), ("t", Some("p")));
    client.ok(in_shop(end_transaction(half.log_offset, 8))).await;
    let stored = outside.ok(pull("shop%t", 0)).await;
    assert_eq!(property(messages(&stored)[0].properties, "PGROUP"), Some("shop%p"));
}

#[tokio::test(flavor = "multi_thread")]
async fn rights_concern_the_full_names() {
    let server = server::start_with(users::with_auth).await;
    for topic in ["t", "shop%t"] {
        server.create_topic_of(TopicKind::Mixed, topic, 1).await;
    }
    let mut inside = access::user(&server, "inside", &["publish:topic:shop%t"]).await;
    let mut outside = access::user(&server, "outside", &["publish:topic:t"]).await;
    inside.ok(in_shop(send("a", ""))).await;
    assert_eq!(inside.call(send("a", "")).await.code, NO_PERMISSION);
    assert_eq!(outside.call(in_shop(send("a", ""))).await.code, NO_PERMISSION);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_body_that_full_names_would_multiply_is_rejected() {
    let (_server, mut client) = start().await;
    for objects in [1000, 5000] {
        let body = format!("[{}]", vec![r#"{"c":"a"}"#; objects].join(","));
        let request = Frame::new(HEART_BEAT).with("nsd", true).with("ns", "n".repeat(100)).with_body(body);
        let remark = client.call(request).await.remark;
        assert!(remark.contains("with full names") || remark.contains("with namespaceV2"), "{remark}");
    }
}
