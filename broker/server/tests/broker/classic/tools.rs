//! The questions of RocketMQ's tools: statistics, progress and connections.

use mainstay_proto::rocketmq::{Broker, Code, MessageQueue, QueryOffsetRequest};

use super::*;
use crate::client::{self, LONG, polling, resource};

fn stats(name: &str, key: &str) -> Frame {
    Frame::new(VIEW_BROKER_STATS_DATA).with("statsName", name).with("statsKey", key)
}

async fn text(client: &mut Classic, frame: Frame) -> String {
    String::from_utf8(client.ok(frame).await.body.to_vec()).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn statistics_count_the_messages_and_bytes_of_both_protocols() {
    let (server, mut classic) = start().await;
    classic.once(send("abc", "")).await;
    server.client().send_ok(vec![client::message("t", "id", "de")]).await;
    let mut pulled = 0;
    for queue in 0..2 {
        let response = classic.call(set(pull("t", 0), "queueId", queue)).await;
        pulled += messages(&response).len();
    }
    assert_eq!(pulled, 2);
    let sent = classic.ok(pull("t", 0)).await;
    classic.once(send_back(messages(&sent)[0].log_offset, 18)).await;
    let (again, bytes_again) = (bodies(&sent).len() as u64, bodies(&sent).concat().len() as u64);
    for (name, key, expected) in [
        ("TOPIC_PUT_NUMS", "t", 2),
        ("TOPIC_PUT_SIZE", "t", 5),
        ("BROKER_PUT_NUMS", "dev", 2),
        ("GROUP_GET_NUMS", "t@g", 2 + again),
        ("GROUP_GET_SIZE", "t@g", 5 + bytes_again),
        ("BROKER_GET_NUMS", "dev", 2 + again),
        ("SNDBCK_PUT_NUMS", "t@g", 1),
    ] {
        let day = classic.json(stats(name, key)).await["statsDay"].take();
        let sum = day["sum"].as_u64().unwrap();
        // After a timeout, a pull was repeated, or a command was not counted.
        assert!(
            (sum == expected && day["tps"].as_f64() > Some(0.0)) || classic.was_given_up,
            "{name}: {day}"
        );
    }
    for (name, key) in [("TOPIC_PUT_NUMS", "missing"), ("GROUP_GET_NUMS", "t@nobody"), ("OTHER", "t")] {
        let opaque = classic.begin(stats(name, key)).await;
        assert_eq!(classic.response(opaque).await.unwrap().code, SYSTEM_ERROR);
    }

    let table = classic.json(Frame::new(GET_BROKER_RUNTIME_INFO)).await["table"].take();
    let figure = |name: &str| table[name].as_str().unwrap().parse::<f64>().unwrap();
    assert!(figure("putMessageSizeTotal") == 5.0 || classic.was_given_up, "{table}");
    assert!(figure("earliestMessageTimeStamp") <= messages(&sent)[0].stored_at as f64, "{table}");
    // The tests use a few MiB of a volume that holds much more.
    let volume = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let used = (volume.f_blocks - volume.f_bfree) as f64;
    let ratio = used / (used + volume.f_bavail as f64);
    assert!((figure("commitLogDiskRatio") - ratio).abs() < 0.1, "{ratio}: {table}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_question_creates_nothing() {
    let (server, mut classic) = start().await;
    classic.ok(heartbeat("c")).await;
    classic.once(send("a", "")).await;
    let before = server.group().metadata();
    let of_nobody = |code| set(on_queue(code, "t"), "consumerGroup", "nobody").with("group", "nobody");
    let of_tool = |topic| set(pull(topic, 0), "consumerGroup", "TOOLS_CONSUMER");
    let tool = json!({ "clientID": "tool", "consumerDataSet": [{ "groupName": "TOOLS_CONSUMER" }] });
    for (question, expected) in [
        // A new consumer needs this route for its retries.
        (on_queue(GET_ROUTEINFO_BY_TOPIC, "%RETRY%nobody"), SUCCESS),
        (of_nobody(GET_CONSUME_STATS), SUBSCRIPTION_GROUP_NOT_EXIST),
        (of_nobody(QUERY_CONSUME_TIME_SPAN), SUBSCRIPTION_GROUP_NOT_EXIST),
        (of_nobody(GET_CONSUMER_CONNECTION_LIST), CONSUMER_NOT_ONLINE),
        (on_queue(GET_TOPIC_STATS_INFO, "%RETRY%nobody"), TOPIC_NOT_EXIST),
        (on_queue(GET_MAX_OFFSET, "%RETRY%nobody"), TOPIC_NOT_EXIST),
        (on_queue(GET_TOPIC_STATS_INFO, "%RETRY%g"), SUCCESS),
        (on_queue(GET_TOPIC_CONFIG, "%RETRY%g"), SUCCESS),
        (on_queue(GET_TOPIC_STATS_INFO, "RMQ_SYS_TRACE_TOPIC"), TOPIC_NOT_EXIST),
        (Frame::new(HEART_BEAT).with_body(tool.to_string()), SUCCESS),
        (of_tool("t"), SUCCESS),
        (of_tool("%RETRY%nobody"), TOPIC_NOT_EXIST),
    ] {
        let response = classic.call(question.clone()).await;
        assert_eq!(response.code, expected, "{question:?}: {}", response.remark);
    }
    assert_eq!(classic.call(of_nobody(GET_CONSUMER_LIST_BY_GROUP)).await.code, SYSTEM_ERROR);
    let queue = MessageQueue { topic: Some(resource("missing")), ..MessageQueue::default() };
    let mut grpc = server.client();
    let question = grpc.request(QueryOffsetRequest { message_queue: Some(queue), ..Default::default() });
    let status = grpc.grpc.query_offset(question).await.unwrap().into_inner().status;
    assert_eq!(client::code(&status), Code::TopicNotFound);
    assert_eq!(server.group().metadata(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_can_lock_its_retry_queue_after_its_first_heartbeat() {
    let (_server, mut classic) = start().await;
    let consumer = json!({ "groupName": "g", "subscriptionDataSet": [{ "topic": "%RETRY%g" }] });
    let body = json!({ "clientID": "c", "consumerDataSet": [consumer] });
    classic.ok(Frame::new(HEART_BEAT).with_body(body.to_string())).await;
    let queues = json!([{ "brokerName": "dev-0", "queueId": 0, "topic": "%RETRY%g" }]);
    let body = json!({ "clientId": "c", "consumerGroup": "g", "mqSet": queues });
    assert_eq!(
        classic.json(Frame::new(LOCK_BATCH_MQ).with_body(body.to_string())).await["lockOKMQSet"],
        queues
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grpc_consumer_is_online_whichever_broker_group_it_polls_and_whichever_is_asked() {
    let servers = server::start_pair().await;
    servers[0].create_topic("t", 2).await;
    let mut poll = polling("g", "t", LONG);
    poll.message_queue.as_mut().unwrap().broker =
        Some(Broker { name: "pair-1".to_owned(), ..Broker::default() });
    // The first broker forwards the polls.
    let consumer = servers[0].client();
    let polls = tokio::spawn(async move {
        loop {
            consumer.receive(poll.clone()).await;
        }
    });
    servers[1].until_polls_wait(1).await;
    for server in &servers {
        let mut tool = Classic::connect(server.classic()).await;
        let list = tool.json(on_queue(GET_CONSUMER_CONNECTION_LIST, "t")).await;
        let [connection] = &list["connectionSet"].as_array().unwrap()[..] else { panic!("{list}") };
        assert_eq!(connection["clientId"], client::CLIENT_ID);
        assert!(connection["clientAddr"].as_str().unwrap().starts_with("127.0.0.1:"), "{list}");
        assert_eq!(list["subscriptionTable"]["t"]["subString"], "*");
        let topics = tool.json(Frame::new(GET_ALL_TOPIC_LIST_FROM_NAMESERVER)).await;
        assert_eq!(topics["topicList"], json!(["%DLQ%g", "%RETRY%g", "t"]));
    }
    polls.abort();
    server::stop_pair(servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn offsets_can_be_cloned_and_are_shown_for_all_groups_with_their_times() {
    let (_server, mut classic) = start().await;
    for body in ["a", "b", "c"] {
        classic.once(send(body, "")).await;
    }
    let pulled = classic.ok(pull("t", 0)).await;
    let times: Vec<_> = messages(&pulled).iter().map(|message| message.stored_at).collect();
    classic.ok(commit(2)).await;
    classic.ok(Frame::new(CLONE_GROUP_OFFSET).with("srcGroup", "g").with("destGroup", "copy")).await;
    let copied = classic.ok(set(on_queue(QUERY_CONSUMER_OFFSET, "t"), "consumerGroup", "copy")).await;
    assert_eq!(number(&copied, "offset"), 2);

    let all = text(&mut classic, Frame::new(GET_BROKER_CONSUME_STATS).with("isOrder", false)).await;
    assert_eq!(all.matches(r#""topic":"t"}:{"brokerOffset":3,"consumerOffset":2,"#).count(), 2, "{all}");
    assert!(all.contains(r#"[{"copy":[{"#) && all.contains(r#""totalDiff":2,"#), "{all}");

    let spans = classic.json(on_queue(QUERY_CONSUME_TIME_SPAN, "t").with("group", "g")).await;
    let span = |queue: usize| {
        ["minTimeStamp", "consumeTimeStamp", "maxTimeStamp"]
            .map(|name| &spans["consumeTimeSpanSet"][queue][name])
    };
    assert_eq!([json!(span(0)), json!(span(1))], [json!(times), json!([-1, -1, -1])]);
}

#[tokio::test(flavor = "multi_thread")]
async fn tools_see_all_producers_and_the_offsets_in_the_memory_of_consumers() {
    let (server, mut member) = start().await;
    let mut tool = Classic::connect(server.classic()).await;
    let producers =
        json!({ "clientID": "p", "producerDataSet": [{ "groupName": "a" }, { "groupName": "b" }] });
    tool.ok(Frame::new(HEART_BEAT).with_body(producers.to_string())).await;
    let all = member.json(Frame::new(GET_ALL_PRODUCER_INFO)).await;
    assert_eq!(["a", "b"].map(|group| &all["data"][group][0]["clientId"]), ["p", "p"], "{all}");

    member.ok(heartbeat("c")).await;
    let table = r#"{{"brokerName":"dev-0","queueId":0,"topic":"t"}:5}"#;
    let answering = async {
        loop {
            let opaque = member.called(GET_CONSUMER_STATUS_FROM_CLIENT).await.opaque;
            let body = format!(r#"{{"consumerTable":{{}},"messageQueueTable":{table}}}"#);
            let answer = Frame { kind: FrameKind::Response, opaque, ..Frame::new(SUCCESS).with_body(body) };
            member.stream.write_all(&answer.encode()).await.unwrap();
        }
    };
    // A member whose answer is late is left out.
    let asking = until("the member's offsets are shown", async || {
        let shown =
            text(&mut tool, on_queue(INVOKE_BROKER_TO_GET_CONSUMER_STATUS, "t").with("group", "g")).await;
        (shown == format!(r#"{{"consumerTable":{{"c":{table}}}}}"#)).then_some(())
    });
    tokio::select! {
        () = answering => {}
        () = asking => {}
    }
}
