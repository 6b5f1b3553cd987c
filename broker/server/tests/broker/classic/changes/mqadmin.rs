//! The requests with which RocketMQ's tools create and change topics and consumer groups.

use mainstay_messaging::{StartPosition, TopicKind};

use super::*;
use crate::users;

async fn topic_config(client: &mut Classic, name: &str) -> Value {
    client.json(on_queue(GET_TOPIC_CONFIG, name)).await
}

async fn group_config(client: &mut Classic, name: &str) -> Value {
    client.json(Frame::new(GET_SUBSCRIPTIONGROUP_CONFIG).with("group", name)).await
}

fn import_topics(configs: &Value) -> Frame {
    Frame::new(UPDATE_AND_CREATE_TOPIC_LIST).with_body(json!({ "topicConfigList": configs }).to_string())
}

fn import_groups(configs: &Value) -> Frame {
    Frame::new(UPDATE_AND_CREATE_SUBSCRIPTIONGROUP_LIST)
        .with_body(json!({ "groupConfigList": configs }).to_string())
}

async fn assert_refused(client: &mut Classic, request: Frame, reason: &str) {
    let response = client.call(request).await;
    assert!([ILLEGAL_OPERATION, INVALID_PARAMETER].contains(&response.code), "{reason}: {response:?}");
    assert!(response.remark.contains(reason), "{reason}: {response:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tool_that_sends_back_what_it_has_read_changes_only_what_it_has_changed() {
    let servers = server::start_pair().await;
    servers[0].create_topic_of(TopicKind::Mixed, "t", 5).await;
    let mut clients =
        [Classic::connect(servers[0].classic()).await, Classic::connect(servers[1].classic()).await];
    for client in &mut clients {
        client
            .ok(update_topic("t", 3, 3, 4).with("attributes", "+message.type=UNSPECIFIED,+reserve.time=48"))
            .await;
    }
    assert_eq!(route(&mut clients[1], "t").await, [[3, 3, 4], [2, 2, 4]]);
    let version = servers[0].group().metadata().version;
    for client in &mut clients {
        let config = topic_config(client, "t").await;
        assert_eq!(config["attributes"], json!({ "reserve.time": "48" }));
        client.ok(import_topics(&json!([config]))).await;
    }
    assert_eq!(servers[0].group().metadata().version, version);

    let [client, _] = &mut clients;
    let with = |attributes| update_topic("t", 3, 3, 4).with("attributes", attributes);
    for (request, reason) in [
        (update_topic("t", 2, 3, 6), "readQueueNums"),
        (update_topic("t", 3, 3, 0), "perm"),
        (with("+message.type=NORMAL"), "wider"),
        (with("+cleanup.policy=COMPACTION"), "cleanup.policy"),
        (with("+reserve.time=soon"), "hours"),
    ] {
        assert_refused(client, request, reason).await;
    }
    client.ok(with("-reserve.time")).await;
    assert_eq!(topic_config(client, "t").await["attributes"], json!({}));

    client.ok(update_topic("ordered", 2, 2, 6).with("order", true)).await;
    assert_eq!(topic_config(client, "ordered").await["order"], true);
    let order = |code| Frame::new(code).with("namespace", "ORDER_TOPIC_CONFIG").with("key", "ordered");
    client.ok(order(PUT_KV_CONFIG).with("value", "pair-1:2;pair-0:2")).await;
    assert_eq!(client.ok(order(GET_KV_CONFIG)).await.fields.get("value"), Some("pair-0:2;pair-1:2"));
    assert_refused(client, order(PUT_KV_CONFIG).with("value", "pair-0:9"), "updateTopic").await;
    server::stop_pair(servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_setting_of_a_group_takes_effect_or_is_refused() {
    let (server, mut client) = start().await;
    let delays = json!({ "initial": 10, "max": 500, "multiplier": 3 });
    let asked = json!({
        "groupName": "g",
        "attributes": { "consume.start": "latest" },
        "consumeBroadcastEnable": false,
        "consumeEnable": false,
        "consumeFromMinEnable": false,
        "consumeMessageOrderly": true,
        "groupRetryPolicy": { "type": "EXPONENTIAL", "exponentialRetryPolicy": delays },
        "retryMaxTimes": 3,
    });
    client.ok(update_group(&json!({ "groupName": "g", "consumeFromMinEnable": false }))).await;
    assert_eq!(server.group().metadata().group("g").unwrap().start, StartPosition::Earliest);
    assert_eq!(group_config(&mut client, "g").await["consumeFromMinEnable"], false);
    client.ok(update_group(&asked)).await;
    let mut reported = group_config(&mut client, "g").await;
    assert!(asked.as_object().unwrap().iter().all(|(key, value)| reported[key] == *value), "{reported}");
    reported["groupName"] = "copy".into();
    client.ok(import_groups(&json!([reported]))).await;
    assert_eq!(group_config(&mut client, "copy").await, reported);
    client.ok(update_group(&json!({ "groupName": "copy", "consumeFromMinEnable": true }))).await;
    assert_eq!(group_config(&mut client, "copy").await["consumeFromMinEnable"], true);

    for (key, value, reason) in [
        ("retryQueueNums", json!(2), "retryQueueNums"),
        ("notifyConsumerIdsChangedEnable", json!(false), "rebalance"),
        ("brokerId", json!(1), "leader"),
        ("attributes", json!({ "+other": "1" }), "other"),
        ("groupRetryPolicy", json!({ "customizedRetryPolicy": { "next": [] } }), "0 retry delays"),
    ] {
        assert_refused(&mut client, update_group(&json!({ "groupName": "new", key: value })), reason).await;
    }
    assert!(server.group().metadata().group("new").is_none());

    let consumer = json!({ "groupName": "g", "messageModel": "BROADCASTING" });
    client
        .ok(Frame::new(HEART_BEAT)
            .with_body(json!({ "clientID": "a", "consumerDataSet": [consumer] }).to_string()))
        .await;
    assert_eq!(client.call(pull("t", 0)).await.code, NO_PERMISSION);
    client.ok(update_group(&json!({ "groupName": "g", "consumeBroadcastEnable": true }))).await;
    assert_eq!(client.call(pull("t", 0)).await.code, PULL_NOT_FOUND);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_export_of_a_rocketmq_cluster_is_imported_through_any_broker_group() {
    let servers = server::start_pair().await;
    let mut client = Classic::connect(servers[1].classic()).await;
    let topic = |name: &str, perm: u8| json!({ "topicName": name, "perm": perm, "readQueueNums": 4, "writeQueueNums": 4, "attributes": {} });
    let skipped =
        ["TBW102", "SCHEDULE_TOPIC_XXXX", "RMQ_SYS_TRANS_HALF_TOPIC", "rmq_sys_wheel_timer", "%RETRY%gone"];
    let mut topics: Vec<_> = (0..100).map(|number| topic(&format!("t{number}"), 6)).collect();
    topics.extend(skipped.map(|name| topic(name, 7)));
    topics.push(topic("%DLQ%g", 2));
    topics[0]["attributes"] = json!({ "message.type": "DELAY", "queue.type": "SimpleCQ" });
    let group = |name| json!({ "groupName": name, "retryQueueNums": 2, "groupRetryPolicy": { "type": "CUSTOMIZED" } });

    assert_refused(&mut client, import_topics(&json!([topics[0], topic("bad", 0)])), "'bad'").await;
    assert!(servers[0].group().metadata().topics.is_empty());
    client.ok(import_groups(&json!([group("g"), group("TOOLS_CONSUMER"), group("CID_RMQ_SYS_TRANS")]))).await;
    client.ok(import_topics(&json!(topics))).await;
    let metadata = servers[1].group().metadata();
    assert_eq!((metadata.topics.len(), metadata.groups.len()), (101, 1));
    assert_eq!(
        metadata.topic("t0").map(|topic| (topic.kind, topic.queues.get())),
        Some((TopicKind::Delay, 8))
    );
    server::stop_pair(servers).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_right_to_manage_creates_and_owns_a_topic_but_does_not_change_it() {
    let server = server::start_with(users::with_auth).await;
    let mut manager = access::user(&server, "manager", &["manage:topic:t"]).await;
    let mut other = access::user(&server, "other", &["publish,subscribe:topic:*", "subscribe:group:g"]).await;
    manager.ok(update_topic("t", 1, 1, 6)).await;
    let before = server.group().metadata();
    assert_eq!(before.topic("t").unwrap().owner.as_ref().unwrap().as_str(), "manager");
    let config = |name| json!({ "topicName": name, "perm": 6, "readQueueNums": 2, "writeQueueNums": 2 });
    manager.ok(update_topic("t", 1, 1, 6)).await;
    assert_eq!(manager.call(update_topic("t", 2, 2, 6)).await.code, NO_PERMISSION);
    assert_eq!(manager.call(import_topics(&json!([config("t"), config("u")]))).await.code, NO_PERMISSION);
    let group = json!({ "groupName": "g" });
    for request in [
        update_topic("t", 2, 2, 6),
        import_topics(&json!([config("t")])),
        update_group(&group),
        import_groups(&json!([group])),
        on_queue(DELETE_TOPIC_IN_BROKER, "%DLQ%g"),
    ] {
        assert_eq!(other.call(request.clone()).await.code, NO_PERMISSION, "{request:?}");
    }
    assert_eq!(server.group().metadata().version, before.version);
}
