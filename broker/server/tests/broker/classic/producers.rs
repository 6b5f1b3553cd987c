//! Routes, sends, delays, transactions, and finding what was sent.

use super::*;

fn query(key: &str) -> Frame {
    let frame = on_queue(QUERY_MESSAGE, "t").with("key", key).with("maxNum", 9);
    frame.with("beginTimestamp", 0).with("endTimestamp", i64::MAX)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_send_creates_its_topic_with_the_queues_of_the_default_route() {
    let server = server::start_with(|config| {
        config.groups[0].address = "broker:8081".to_owned();
        config.topics.queues = 4;
    })
    .await;
    let mut client = Classic::connect(server.classic()).await;
    let route = |topic| on_queue(GET_ROUTEINFO_BY_TOPIC, topic);
    for unknown in ["t", "SCHEDULE_TOPIC_XXXX", "%DLQ%g"] {
        assert_eq!(client.call(route(unknown)).await.code, TOPIC_NOT_EXIST);
    }
    client.ok(heartbeat("c")).await;
    for known in ["TBW102", "dev", "dev_REPLY_TOPIC", "%RETRY%g", "%DLQ%g", "RMQ_SYS_TRACE_TOPIC"] {
        client.ok(route(known)).await;
    }
    client.ok(set(send("a", ""), "e", 3)).await;
    assert_eq!(client.call(set(send("a", ""), "e", 4)).await.code, INVALID_PARAMETER);
    let expected = concat!(
        r#"{"brokerDatas":[{"brokerAddrs":{"0":"broker:PORT"},"brokerName":"dev-0","cluster":"dev"}],"#,
        r#""filterServerTable":{},"queueDatas":[{"brokerName":"dev-0","perm":6,"readQueueNums":4,"#,
        r#""topicSysFlag":0,"writeQueueNums":4}]}"#
    );
    assert_eq!(
        client.ok(route("t")).await.body,
        expected.replace("PORT", &server.classic().port().to_string())
    );
    client.ok(create_topic(5)).await;
    client.ok(set(send("a", ""), "e", 4)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_that_is_sent_twice_arrives_twice_and_unchanged() {
    let (_server, mut client) = start().await;
    for offset in 0..2 {
        let sent = client.once(send("a", "TAGS=x|y,KEYS=k1 k2 ,own=\t1")).await;
        let pulled = client.ok(pull("t", offset)).await;
        let message = &messages(&pulled)[0];
        assert_eq!((message.flag, message.born_at), (-7, 1000));
        if let Some(sent) = sent {
            assert_eq!((number(&sent, "queueOffset"), log_offset(&sent)), (offset, message.log_offset));
        }
        let values = ["UNIQ_KEY", "TAGS", "KEYS", "own", "CLUSTER"]
            .map(|name| property(message.properties, name).unwrap());
        assert_eq!(values, ["ID", "x|y", "k1 k2 ", "\t1", "dev"]);
        assert_eq!(
            client.ok(Frame::new(VIEW_MESSAGE_BY_ID).with("offset", message.log_offset)).await.body,
            pulled.body
        );
    }
    for illegal in [
        send(vec![0; (4 << 20) + 1], ""),
        send("a", &"k=v,".repeat(9000)),
        send("a", "TIMER_DELAY_SEC=9999999"),
    ] {
        assert_eq!(client.call(illegal).await.code, MESSAGE_ILLEGAL);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_is_stored_in_a_row_and_a_key_is_found_behind_it() {
    let (_server, mut client) = start().await;
    client.once(send("wanted", "KEYS=k1 k2")).await;
    let batch = [&[0; 19][..], b"\x01a\0\0"].concat().repeat(300);
    if let Some(sent) = client.once(Frame { code: SEND_BATCH_MESSAGE, ..send(batch, "") }).await {
        assert_eq!(
            (number(&sent, "queueOffset"), sent.fields.text("msgId").unwrap().split(',').count()),
            (1, 300)
        );
    }
    assert_eq!(bodies(&client.ok(query("k2")).await), ["wanted"]);
    assert_eq!(client.call(query("k")).await.code, QUERY_NOT_FOUND);
    let filtered = client.call(set(pull("t", 0), "sysFlag", 4).with("subscription", "TagA")).await;
    let offsets = ["nextBeginOffset", "minOffset", "maxOffset", "suggestWhichBrokerId"]
        .map(|name| number(&filtered, name));
    assert_eq!((filtered.code, offsets), (PULL_RETRY_IMMEDIATELY, [301, 0, 301, 0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_delayed_message_comes_late_or_is_recalled() {
    let (server, mut client) = start().await;
    let sent = client.ok(send("recalled", "TIMER_DELAY_SEC=600")).await;
    let delayed = async || server.group().query(|state| state.delayed_count()).await.unwrap();
    let with_recalled = delayed().await;
    client
        .once(on_queue(RECALL_MESSAGE, "t").with("recallHandle", sent.fields.text("recallHandle").unwrap()))
        .await;
    let before = std::time::Instant::now();
    client.once(send("late", "DELAY=1")).await;
    let pulled = client.ok(held_pull("t", 0)).await;
    assert_eq!((bodies(&pulled)[0], property(messages(&pulled)[0].properties, "DELAY")), ("late", Some("1")));
    assert!(before.elapsed().as_millis() >= 999);
    assert_eq!(delayed().await, with_recalled - 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_first_decision_about_the_right_half_message_counts() {
    let (_server, mut client) = start().await;
    let half = log_offset(&client.ok(send("half", "TRAN_MSG=true,PGROUP=p")).await);
    let end = |decision| end_transaction(half, decision);
    for (request, stored) in [
        (end(0), 0),
        (set(end(8), "msgId", "other"), 0),
        (set(end(8), "producerGroup", "other"), 0),
        (end(8), 1),
        (end(8), 1),
        (end(12), 1),
    ] {
        client.call(request).await;
        assert_eq!(client.max_offset().await, stored);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_and_properties_count_as_memory() {
    let (_server, mut client) = start().await;
    let keys = format!("{}last", "k ".repeat(5000));
    for _ in 0..20 {
        client.ok(send("a", &format!("KEYS={keys}"))).await;
    }
    let pulled = client.ok(pull("t", 0)).await;
    assert!(
        messages(&pulled).len() < 10,
        "their keys fill the memory of an answer, although the bodies are tiny"
    );
    assert_eq!(property(messages(&pulled)[0].properties, "KEYS"), Some(&*keys));
    assert_eq!(bodies(&client.ok(query("last")).await).len(), 9);

    let properties = "k\u{1}v\u{2}".repeat(4096);
    let message = [&[0; 19][..], b"\x01a\x40\0", properties.as_bytes()].concat();
    let batch = |messages| Frame { code: SEND_BATCH_MESSAGE, ..send(message.repeat(messages), "") };
    client.ok(batch(2)).await;
    let refused = client.call(batch(65)).await;
    assert_eq!(refused.code, MESSAGE_ILLEGAL);
    assert_eq!(refused.remark, "the batch has 266240 keys and properties, at most 262144 are allowed");
}
