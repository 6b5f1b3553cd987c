//! The changes that drop or repeat messages on purpose, each on a topic of its own beside the load. They send to the
//! second broker group, which learns of every change from the first.

use std::time::Duration;

use mainstay_proto::control::{
    DeliveryOrder, PurgeTopicRequest, QueuePlace, ResetConsumerGroupRequest, SkipOneMessageRequest,
    UpdateConsumerGroupRequest, UpdateTopicRequest,
};
use mainstay_proto::rocketmq::{Message, ReceiveMessageRequest};

use super::cluster::Cluster;
use super::*;
use crate::client::{LONG, SHORT, handle, ids, message, polling, repeatable};

pub(super) fn ordered(topic: &str, id: &str) -> Message {
    let mut message = message(topic, id, id.to_owned());
    message.system_properties.as_mut().unwrap().message_group = Some("key".to_owned());
    message
}

/// Creates a topic with one queue in each broker group, and a consumer group of the same name.
async fn create(cluster: &Cluster, name: &str) {
    cluster.mqadmin(update_topic(name, 1, 1, 6)).await;
    cluster.mqadmin(update_group(&json!({ "groupName": name }))).await;
}

/// Skips a message and resets to an offset for both protocols, and then purges the topic.
pub(super) async fn move_and_purge(cluster: &Cluster) {
    const TOPIC: &str = "moved";
    create(cluster, TOPIC).await;
    cluster.mqadmin(update_group(&json!({ "groupName": "pulling" }))).await;
    let (grpc, mut classic) = (cluster.grpc(1), cluster.classic(1).await);
    grpc.send_until_ok(["0", "1", "2"].map(|id| message(TOPIC, id, id)).into()).await;
    cluster.grpc(0).send_until_ok(vec![message(TOPIC, "elsewhere", "x")]).await;
    let place = |offset| Some(QueuePlace { group: 1, queue: 0, offset });
    for group in [TOPIC, "pulling"] {
        let skip =
            SkipOneMessageRequest { group: group.to_owned(), topic: TOPIC.to_owned(), place: place(1) };
        let admin = cluster.groups[0].admin(2).await;
        // A skip that is repeated after a timeout finds its message settled.
        let is_done = |status: tonic::Status| status.code() == tonic::Code::FailedPrecondition;
        until("it skips", async || {
            admin.clone().skip_one_message(skip.clone()).await.err().is_none_or(is_done).then_some(())
        })
        .await;
    }
    let of_classic = |frame| set(frame, "consumerGroup", "pulling");
    assert_eq!(ids(&grpc.consume_many(polling(TOPIC, TOPIC, LONG), 2).await), ["0", "2"]);
    assert_eq!(bodies(&classic.ok(of_classic(pull(TOPIC, 0))).await), ["0", "2"]);
    classic.ok(of_classic(on_queue(UPDATE_CONSUMER_OFFSET, TOPIC).with("commitOffset", 3))).await;

    for group in [TOPIC, "pulling"] {
        let (group, topic) = (group.to_owned(), TOPIC.to_owned());
        let reset = ResetConsumerGroupRequest { group, topic, to_offset: place(2), ..Default::default() };
        cluster.call(async |admin| admin.reset_consumer_group(reset.clone()).await).await;
    }
    assert_eq!(ids(&grpc.consume_many(polling(TOPIC, TOPIC, LONG), 1).await), ["2"]);
    assert_eq!(number(&classic.ok(of_classic(on_queue(QUERY_CONSUMER_OFFSET, TOPIC))).await, "offset"), 2);

    assert_eq!(cluster.stored(TOPIC).await, [1, 3]);
    cluster.call(async |admin| admin.purge_topic(PurgeTopicRequest { name: TOPIC.to_owned() }).await).await;
    assert_eq!(cluster.stored(TOPIC).await, [0, 0]);
    grpc.send_until_ok(vec![message(TOPIC, "3", "3")]).await;
    assert_eq!(ids(&grpc.consume_many(polling(TOPIC, TOPIC, LONG), 1).await), ["3"]);
}

/// Fewer attempts and other delays for messages that have failed before, and emptying the dead-letter queue.
pub(super) async fn change_attempts(cluster: &Cluster) {
    const TOPIC: &str = "failing";
    create(cluster, TOPIC).await;
    let (grpc, mut classic) = (cluster.grpc(1), cluster.classic(1).await);
    grpc.send_until_ok(vec![message(TOPIC, "once", "x")]).await;
    let held = grpc.receive(repeatable(polling(TOPIC, TOPIC, LONG))).await.messages;
    cluster
        .update_group(TOPIC, UpdateConsumerGroupRequest { max_attempts: Some(1), ..Default::default() })
        .await;
    grpc.change(TOPIC, TOPIC, handle(&held[0]), Duration::ZERO).await;
    until("the message is a dead letter", async || {
        assert!(grpc.receive(polling(TOPIC, TOPIC, SHORT)).await.messages.is_empty());
        (cluster.stored("%DLQ%failing").await == [0, 1]).then_some(())
    })
    .await;
    cluster.mqadmin(on_queue(DELETE_TOPIC_IN_BROKER, "%DLQ%failing")).await;
    classic.ok(on_queue(DELETE_TOPIC_IN_NAMESRV, "%DLQ%failing")).await;
    assert_eq!(cluster.stored("%DLQ%failing").await, [0, 0]);

    // By default, the eleventh retry would come after 9 minutes, and five more would follow.
    let policy = json!({ "type": "CUSTOMIZED", "customizedRetryPolicy": { "next": [1] } });
    cluster.mqadmin(update_group(&json!({ "groupName": "back" }))).await;
    cluster
        .mqadmin(update_group(
            &json!({ "groupName": "back", "retryMaxTimes": 11, "groupRetryPolicy": policy }),
        ))
        .await;
    let back = |offset| set(set(send_back(offset, 0), "group", "back"), "maxReconsumeTimes", 16);
    let sent = classic.ok(set(send("again", ""), "b", TOPIC).with("j", 10)).await;
    classic.ok(back(log_offset(&sent))).await;
    let retry = until("the retry comes", async || {
        let pulled = classic.call(set(pull("%RETRY%back", 0), "consumerGroup", "back")).await;
        messages(&pulled).first().map(|retry| retry.log_offset)
    })
    .await;
    classic.ok(back(retry)).await;
    assert_ne!(cluster.stored("%DLQ%back").await, [0, 0]);
}

/// A group that becomes ordered waits for a message that it has received before.
pub(super) async fn change_order(cluster: &Cluster) {
    const TOPIC: &str = "reordered";
    create(cluster, TOPIC).await;
    cluster.grpc(1).send_until_ok(["0", "1", "2"].map(|id| ordered(TOPIC, id)).into()).await;
    let grpc = cluster.grpc(usize::from(cluster.stored(TOPIC).await[0] == 0));
    let one = |wait| ReceiveMessageRequest { batch_size: 1, ..polling(TOPIC, TOPIC, wait) };
    let order =
        |order: DeliveryOrder| UpdateConsumerGroupRequest { order: order.into(), ..Default::default() };
    let first = grpc.receive(repeatable(one(LONG))).await.messages;
    assert_eq!(ids(&first), ["0"]);
    cluster.update_group(TOPIC, order(DeliveryOrder::InOrder)).await;
    assert!(grpc.receive(one(SHORT)).await.messages.is_empty());
    grpc.acknowledge(TOPIC, TOPIC, &[handle(&first[0])]).await;
    assert_eq!(ids(&grpc.receive(repeatable(one(LONG))).await.messages), ["1"]);
    cluster.update_group(TOPIC, order(DeliveryOrder::Concurrent)).await;
    assert_eq!(ids(&grpc.receive(one(LONG)).await.messages), ["2"]);
}

/// One topic loses its messages by age, and one those that are consumed and above its size.
pub(super) async fn retain(cluster: &Cluster) {
    const SENT: u64 = 6;
    let grpc = cluster.grpc(1);
    for topic in ["aging", "capped"] {
        create(cluster, topic).await;
        for number in 0..SENT {
            grpc.send_until_ok(vec![message(topic, &number.to_string(), vec![0; 8 << 10])]).await;
        }
    }
    cluster
        .update_topic("capped", UpdateTopicRequest { retention_bytes: Some(20 << 10), ..Default::default() })
        .await;
    cluster.update_topic("aging", UpdateTopicRequest { retention_ms: Some(1), ..Default::default() }).await;
    let until_fewer = async |topic, limit| {
        until("retention deletes messages", async || {
            tokio::time::sleep(SHORT).await;
            Some(cluster.stored(topic).await[1]).filter(|stored| *stored < limit)
        })
        .await
    };
    until_fewer("aging", 1).await;
    assert_eq!(cluster.stored("capped").await, [0, SENT], "nothing is consumed");
    grpc.consume_many(polling("capped", "capped", LONG), SENT as usize).await;
    assert!(until_fewer("capped", 4).await >= 2, "the newest messages fit into the limit");
}
