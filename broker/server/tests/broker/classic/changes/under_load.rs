//! Every kind of change while messages flow, through followers and across a change of both leaders. The checker judges
//! what the clients have seen.

use futures::future::{join, join3};
use mainstay_checker::{Moment, Options, check_with};
use mainstay_proto::control::{TopicPermission, TopicType, UpdateConsumerGroupRequest, UpdateTopicRequest};
use mainstay_proto::rocketmq::{Code, Permission};

use super::cluster::Cluster;
use super::load::{CLASSIC_GROUP, GRPC_GROUP, Load};
use super::*;
use crate::client::{code, message};

#[tokio::test(flavor = "multi_thread")]
async fn no_change_loses_or_reorders_a_message() {
    let (cluster, load) = (Cluster::start().await, Load::default());
    cluster.mqadmin(update_topic("t", 2, 2, 6).with("attributes", "+message.type=FIFO")).await;
    for group in [GRPC_GROUP, CLASSIC_GROUP] {
        cluster.mqadmin(update_group(&json!({ "groupName": group, "consumeMessageOrderly": true }))).await;
    }
    let changes = async {
        load.until_more_is_sent().await;
        let handover = Box::pin(grow(&cluster, &load)).await;
        Box::pin(shrink(&cluster, &load)).await;
        Box::pin(restrict(&cluster, &load)).await;
        Box::pin(join(beside_load::change_attempts(&cluster), beside_load::change_order(&cluster))).await;
        Box::pin(join3(
            widen(&cluster),
            beside_load::move_and_purge(&cluster),
            beside_load::retain(&cluster),
        ))
        .await;
        load.stops.set(true);
        handover
    };
    let (histories, handover) = join(load.run(&cluster), Box::pin(changes)).await;

    let options = Options {
        queues_may_change: true,
        leader_lost: vec![handover],
        slow_stops: true,
        ..Options::default()
    };
    let report = check_with(&histories, &options);
    assert!(report.passed(), "{report}");
    let queues = cluster.queues("t").await;
    assert!(queues.iter().all(|queue| queue.min_offset == 0), "the retention of other topics: {queues:?}");
}

/// A follower applies a change a moment after its leader.
async fn until_routed(cluster: &Cluster, expected: [[u64; 3]; 2]) {
    let mut client = cluster.classic(1).await;
    until(&format!("the route is {expected:?}"), async || {
        (route(&mut client, "t").await == expected).then_some(())
    })
    .await;
}

async fn set_paused(cluster: &Cluster, is_paused: bool) {
    cluster
        .update_group(
            GRPC_GROUP,
            UpdateConsumerGroupRequest { paused: Some(is_paused), ..Default::default() },
        )
        .await;
    cluster.mqadmin(update_group(&json!({ "groupName": CLASSIC_GROUP, "consumeEnable": !is_paused }))).await;
}

/// Paused consumers leave messages of each message group in its old and in its new queue. Returns when the leaders
/// began to change.
async fn grow(cluster: &Cluster, load: &Load) -> Moment {
    set_paused(cluster, true).await;
    let before = load.acknowledged();
    load.until_more_is_sent().await;
    let held = &load.acknowledged() - &before;

    let (began, admin) = (Moment::now(), cluster.groups[1].admin(2).await);
    let update = UpdateTopicRequest { name: "t".to_owned(), queues: Some(7), ..Default::default() };
    let updating = until("the topic grows", async || admin.clone().update_topic(update.clone()).await.ok());
    join3(cluster.groups[0].lead(1), cluster.groups[1].lead(1), updating).await;
    until_routed(cluster, [[4, 4, 6], [3, 3, 6]]).await;
    until("all queues get messages", async || {
        load.until_more_is_sent().await;
        cluster.queues("t").await.iter().all(|queue| queue.max_offset > 0).then_some(())
    })
    .await;

    for side in [&load.grpc, &load.classic] {
        // Each producer may have had one send in progress when the groups were paused.
        assert!(side.consumed.borrow().intersection(&held).count() <= 2, "a paused group gets nothing");
    }
    set_paused(cluster, false).await;
    load.until_consumed().await;
    began
}

async fn shrink(cluster: &Cluster, load: &Load) {
    set_paused(cluster, true).await;
    load.until_more_is_sent().await;
    cluster.mqadmin(update_topic("t", 4, 1, 6)).await;
    load.has_shrunk.set(true);
    load.until_more_is_sent().await;
    let retired = async || {
        let queues = cluster.queues("t").await.into_iter().filter(|queue| queue.queue > 0);
        queues.map(|queue| queue.max_offset).collect::<Vec<_>>()
    };
    let ends = retired().await;
    cluster.mqadmin(update_topic("t", 1, 1, 6)).await;
    load.until_more_is_sent().await;
    assert_eq!(retired().await, ends, "a retired queue takes nothing new");
    until_routed(cluster, [[4, 1, 6], [3, 1, 6]]).await;
    let routed = async || {
        let queues = cluster.grpc(1).route("t").await.message_queues;
        let count = |wanted| queues.iter().filter(|queue| queue.permission() == wanted).count();
        (count(Permission::ReadWrite), count(Permission::Read))
    };
    assert_eq!(routed().await, (2, 5));

    set_paused(cluster, false).await;
    load.until_consumed().await;
    until("consumed queues leave the routes", async || {
        load.until_more_is_sent().await;
        (route(&mut cluster.classic(1).await, "t").await == [[1, 1, 6], [1, 1, 6]]).then_some(())
    })
    .await;
    assert_eq!(routed().await, (2, 0));
}

async fn restrict(cluster: &Cluster, load: &Load) {
    let sides = [&load.grpc, &load.classic];
    assert!(sides.iter().all(|side| side.refused_sends.get() + side.refused_reads.get() == 0));
    cluster.mqadmin(update_topic("t", 1, 1, 4)).await;
    until_routed(cluster, [[1, 1, 4], [1, 1, 4]]).await;
    let refused = cluster.grpc(1).send_again_if_late(vec![beside_load::ordered("t", "refused")]).await;
    assert!(refused.entries[0].status.as_ref().unwrap().message.contains("read-only"), "{refused:?}");
    until("sends are refused", async || sides.iter().all(|side| side.refused_sends.get() > 1).then_some(()))
        .await;
    load.until_consumed().await;

    let permission = |permission: TopicPermission| UpdateTopicRequest {
        permission: permission.into(),
        ..Default::default()
    };
    cluster.update_topic("t", permission(TopicPermission::WriteOnly)).await;
    until_routed(cluster, [[1, 1, 2], [1, 1, 2]]).await;
    load.until_more_is_sent().await;
    until("reads are refused", async || sides.iter().all(|side| side.refused_reads.get() > 1).then_some(()))
        .await;
    cluster.update_topic("t", permission(TopicPermission::ReadWrite)).await;
    load.until_consumed().await;
}

/// The checker would not know the message of a new type in `t`, so another topic gets it.
async fn widen(cluster: &Cluster) {
    cluster.mqadmin(update_topic("narrow", 1, 1, 6).with("attributes", "+message.type=FIFO")).await;
    let send = async || {
        code(&cluster.grpc(1).send_again_if_late(vec![message("narrow", "normal", "x")]).await.status)
    };
    assert_eq!(send().await, Code::MessagePropertyConflictWithType);
    for topic in ["t", "narrow"] {
        cluster
            .update_topic(topic, UpdateTopicRequest { r#type: TopicType::Mixed.into(), ..Default::default() })
            .await;
    }
    assert_eq!(send().await, Code::Ok);
}
