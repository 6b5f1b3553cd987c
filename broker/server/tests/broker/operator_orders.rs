//! Orders of the operator: campaigns in mode sync; forced promotions, leases and quarantine in mode async.

use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use mainstay_messaging::{Command, DeleteTopic, TopicName};
use mainstay_node::host::{ProposeError, Role};
use mainstay_proto::control::republish_quarantine_response::Content;
use mainstay_proto::control::{
    CampaignRequest, GrantLeaseRequest, PromoteRequest, RepublishQuarantineRequest, RepublishSummary,
    ShowQuarantineRequest, StatusRequest, StepDownRequest,
};
use mainstay_proto::rocketmq::Code;

use crate::disk::damage_newest_segment;
use crate::support::{
    Group, Plan, SHORT_LEASE, TIMEOUT, bodies, prepare_topic, publish, repeat_if_late, send, soon, until,
};

const VALID_MS: u64 = TIMEOUT.as_millis() as u64;
const SYNC: &str = "mode = \"sync\"\nmin_in_sync = 2";
/// No fixed timeout of an admin call, or of the sends that it makes, is shorter than this.
const ADMIN_TIMEOUT: Duration = Duration::from_secs(2);

async fn clock(group: &Group, index: usize) -> u64 {
    group.control(index).await.status(StatusRequest {}).await.unwrap().into_inner().clock_ms
}

/// Orders `index` to campaign, as soon as it accepts the order, and waits until the group has a new leader.
async fn campaign(group: &Group, index: usize, epoch: u64) {
    until("the order is accepted", async || {
        let request =
            CampaignRequest { epoch, valid_ms: VALID_MS, as_of_clock_ms: clock(group, index).await };
        let answer = group.control(index).await.campaign(request).await.unwrap().into_inner();
        answer.accepted.then_some(())
    })
    .await;
    until("it is elected", async || (group.view(group.leader().await).epoch.number >= epoch).then_some(()))
        .await;
}

/// Grants a lease like the operator, based on the node's status.
async fn grant_lease(group: &Group, index: usize, duration_ms: u64) -> GrantLeaseRequest {
    let mut control = group.control(index).await;
    let status = control.status(StatusRequest {}).await.unwrap().into_inner();
    let grant = GrantLeaseRequest { epoch: status.epoch, duration_ms, as_of_clock_ms: status.clock_ms };
    let answer = control.grant_lease(grant).await.unwrap().into_inner();
    assert!(answer.accepted, "{answer:?}");
    grant
}

/// Grants short leases to node 0 until it acknowledges a message under one of them. Returns the last grant. Each
/// attempt has its own id, because the broker would store a repeated one without adding it to the queue.
async fn send_under_short_lease(group: &Group) -> GrantLeaseRequest {
    let tries = AtomicU32::new(0);
    until("the leader acknowledges a message alone", async || {
        let grant = grant_lease(group, 0, SHORT_LEASE.as_millis() as u64).await;
        let body = format!("alone {}", tries.fetch_add(1, Ordering::Relaxed));
        group.handle(0).propose(publish("orders", &body), soon()).await.ok().map(|_| grant)
    })
    .await
}

/// Two replicas in mode async, of which the first leads. Both have the topic and `bodies`. From here on they are cut
/// off from each other.
async fn isolated_leader(bodies: &[&str]) -> Group {
    let group = Group::start(Plan::async_pair()).await;
    campaign(&group, 0, 1).await;
    group.prepare_topic().await;
    for body in bodies {
        group.send(body).await;
    }
    group.until_replicated(1).await;
    group.network.isolate(0).await;
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn in_sync_mode_a_replica_campaigns_only_on_the_operators_order() {
    let mut group = Group::start(Plan { replication: SYNC, ..Plan::raft() }).await;
    for index in 0..3 {
        until("all replicas are connected", async || {
            (group.view(index).role == Role::Follower).then_some(())
        })
        .await;
    }
    campaign(&group, 1, 5).await;
    assert_eq!((group.leader().await, group.view(1).epoch.number), (1, 5));
    prepare_topic(&group.handle(1)).await;
    send(&group.handle(1), "one").await;
    group.until_replicated(2).await;
    let as_of_clock_ms = clock(&group, 2).await;
    let stale = CampaignRequest { epoch: 5, valid_ms: VALID_MS, as_of_clock_ms };
    let answer = group.control(2).await.campaign(stale).await.unwrap().into_inner();
    assert!(!answer.accepted && answer.reason.contains("stale"), "{answer:?}");
    (0..3).for_each(|node| group.kill(node));
    group.plan = Plan { replication: SYNC, ..Plan::failover() };
    for node in [0, 2] {
        group.start_node(node).await;
    }
    group.assert_no_election("no replica campaigns without an order").await;
    campaign(&group, 2, 6).await;
    group.send("two").await;
    assert_eq!(group.bodies().await, ["one", "two"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn in_sync_mode_too_few_replicas_are_reported() {
    // A send times out after the follower has been silent for a whole lease.
    let replication = "mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"1500ms\"";
    let group = Group::start(Plan { replication, lease: SHORT_LEASE, members: 2, ..Plan::raft() }).await;
    campaign(&group, 0, 1).await;
    group.prepare_topic().await;
    let answer = until("the message is stored before the leader notices the loss", async || {
        group.network.heal(1);
        group.send("with both").await;
        group.network.isolate(1).await;
        let answer = group.handle(0).propose(publish("orders", "x"), soon()).await;
        (!matches!(answer, Err(ProposeError::NoQuorum))).then_some(answer)
    })
    .await;
    assert!(matches!(answer, Err(ProposeError::TooFewReplicas)), "{answer:?}");
    assert!(answer.unwrap_err().to_string().contains("outcome unknown"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_forced_promotion_quarantines_what_the_old_leader_had_not_replicated() {
    let group = isolated_leader(&["shipped"]).await;
    // In this mode one copy is enough for an acknowledgement.
    send_under_short_lease(&group).await;
    // Each message has its own id. A repeated one would be stored and dropped.
    let tries = AtomicU32::new(0);
    until("the old leader's lease ends", async || {
        let body = format!("too late {}", tries.fetch_add(1, Ordering::Relaxed));
        let answer = group.handle(0).propose(publish("orders", &body), soon()).await;
        matches!(answer, Err(ProposeError::NotServing | ProposeError::NotLeader { .. })).then_some(())
    })
    .await;
    let not_shipped = bodies(&group.handle(0)).await.len() - 1;
    let as_of_clock_ms = clock(&group, 1).await;
    let late = PromoteRequest { epoch: 2, valid_ms: 1, as_of_clock_ms };
    until("the order has expired", async || (clock(&group, 1).await > as_of_clock_ms + 1).then_some(()))
        .await;
    let answer = group.control(1).await.promote(late).await.unwrap().into_inner();
    assert!(!answer.accepted && answer.reason.contains("expired"), "{answer:?}");
    let request = PromoteRequest { valid_ms: VALID_MS, ..late };
    let answer = group.control(1).await.promote(request).await.unwrap().into_inner();
    assert!(answer.accepted, "{answer:?}");
    until("the promoted replica leads", async || (group.view(1).role == Role::Leader).then_some(())).await;
    let answer = group.handle(1).propose(publish("orders", "without lease"), soon()).await;
    assert!(
        matches!(answer, Err(ProposeError::NotServing)),
        "without followers it needs the operator's lease: {answer:?}"
    );
    group.grant_long_lease(1).await;
    assert!(!group.view(0).serving, "no two leaders serve");
    send(&group.handle(1), "after").await;
    group.network.heal(0);
    until("the old leader has what the new one has", async || {
        (bodies(&group.handle(0)).await == ["shipped", "after"]).then_some(())
    })
    .await;
    // The state is rolled back at once, but the log's writer moves the tail later.
    until("the old leader has persisted the new leader's batches", async || {
        let view = group.status(0).await.consensus?;
        (view.persisted == view.last.index).then_some(())
    })
    .await;
    let status = group.control(0).await.status(StatusRequest {}).await.unwrap().into_inner();
    let records: u64 = status.quarantined.iter().map(|file| file.records).sum();
    assert_eq!(records as usize, not_shipped, "{:?}", status.quarantined);
}

#[tokio::test(flavor = "multi_thread")]
async fn messages_after_a_damaged_batch_are_quarantined() {
    let mut group = isolated_leader(&[]).await;
    group.grant_long_lease(0).await;
    for number in 0..20 {
        send(&group.handle(0), &format!("m-{number}")).await;
    }
    group.kill(0);
    damage_newest_segment(&group.nodes[0].fs);
    group.start_node(0).await;
    let status = group.control(0).await.status(StatusRequest {}).await.unwrap().into_inner();
    let records: u64 = status.quarantined.iter().map(|file| file.records).sum();
    assert_eq!(records, 9, "the messages after the damaged batch: {:?}", status.quarantined);
}

/// Two replicas, of which the second leads, and the first has quarantined `bodies` in a file of this name.
async fn group_with_quarantine(bodies: &[&str]) -> (Group, String) {
    let group = isolated_leader(&[]).await;
    group.grant_long_lease(0).await;
    for body in bodies {
        send(&group.handle(0), body).await;
    }
    group.promote(1).await;
    group.network.heal(0);
    let file = until("the tail is in quarantine", async || group.handle(0).quarantined().pop()).await;
    group.until_all_follow().await;
    (group, file.path.file_name().unwrap().to_str().unwrap().to_owned())
}

/// Publishes the messages of a quarantine file again. Returns the result of each message, and the summary.
async fn republish(group: &Group, node: usize, file: &str) -> (Vec<(String, Code)>, RepublishSummary) {
    repeat_if_late(ADMIN_TIMEOUT, async || {
        let request = RepublishQuarantineRequest { member: "node-0".to_owned(), file: file.to_owned() };
        let mut results = group.admin(node).await.republish_quarantine(request).await.unwrap().into_inner();
        let mut codes = Vec::new();
        let summary = loop {
            match results.message().await.unwrap().unwrap().content.unwrap() {
                Content::Message(message) => {
                    codes.push((message.message_id, Code::try_from(message.code).unwrap()));
                }
                Content::Summary(summary) => break summary,
            }
        };
        let is_decided = codes.iter().all(|(_, code)| matches!(code, Code::Ok | Code::TopicNotFound));
        if is_decided { Ok((codes, summary)) } else { Err(codes) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn quarantined_messages_can_be_shown_and_published_again() {
    let (mut group, file) = group_with_quarantine(&["one", "two"]).await;
    let request =
        ShowQuarantineRequest { member: "node-0".to_owned(), file: file.clone(), skip: 1, limit: 10 };
    let show = async || group.admin(1).await.show_quarantine(request.clone()).await;
    let shown = repeat_if_late(ADMIN_TIMEOUT, &show).await.into_inner();
    assert_eq!((shown.total, shown.messages.len()), (2, 1));
    assert_eq!((&*shown.messages[0].message_id, &*shown.messages[0].topic), ("two", "orders"));

    // The broker that gets the call does not have the file.
    let (codes, summary) = republish(&group, 1, &file).await;
    assert_eq!(codes, [("one".to_owned(), Code::Ok), ("two".to_owned(), Code::Ok)]);
    assert_eq!((summary.acknowledged, summary.refused, summary.done), (2, 0, true));
    assert_eq!(bodies(&group.handle(1)).await, ["one", "two"]);
    assert!(group.handle(0).quarantined().is_empty(), "it is no longer reported");
    repeat_if_late(ADMIN_TIMEOUT, async || match show().await {
        Err(gone) if gone.code() == tonic::Code::NotFound => Ok(()),
        other => Err(other),
    })
    .await;
    group.kill(0);
    group.start_node(0).await;
    assert!(group.handle(0).quarantined().is_empty(), "not even after a restart");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quarantine_file_is_kept_until_all_its_messages_are_acknowledged() {
    let (group, file) = group_with_quarantine(&["one"]).await;
    let delete = DeleteTopic { name: TopicName::new("orders").unwrap() };
    group.handle(1).propose(Command::DeleteTopic(delete), soon()).await.unwrap();
    let (codes, summary) = republish(&group, 0, &file).await;
    assert_eq!(codes, [("one".to_owned(), Code::TopicNotFound)]);
    assert_eq!((summary.acknowledged, summary.refused, summary.done), (0, 1, false));
    assert_eq!(group.handle(0).quarantined().len(), 1);
    prepare_topic(&group.handle(1)).await;
    let (_, summary) = republish(&group, 0, &file).await;
    assert!(summary.done);
    assert_eq!(bodies(&group.handle(1)).await, ["one"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn in_async_mode_a_leader_without_followers_needs_the_operators_lease() {
    let group = isolated_leader(&[]).await;
    until("the followers' lease ends", async || (!group.view(0).serving).then_some(())).await;
    let answer = group.handle(0).propose(publish("orders", "x"), soon()).await;
    assert!(matches!(answer, Err(ProposeError::NotServing)), "{answer:?}");
    let grant = send_under_short_lease(&group).await;
    until("the operator's lease ends", async || (!group.view(0).serving).then_some(())).await;
    let wrong = GrantLeaseRequest {
        epoch: Some(mainstay_proto::control::Epoch { number: 99, candidate: 1 }),
        ..grant
    };
    let mut control = group.control(0).await;
    let answer = control.grant_lease(wrong).await.unwrap().into_inner();
    assert!(!answer.accepted, "a lease for another epoch");
    let future = GrantLeaseRequest { as_of_clock_ms: grant.as_of_clock_ms + 1_000_000, ..grant };
    let answer = control.grant_lease(future).await.unwrap().into_inner();
    assert!(!answer.accepted && answer.reason.contains("future"), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn step_down_returns_the_new_leader() {
    let group = Group::start(Plan { replication: SYNC, ..Plan::raft() }).await;
    campaign(&group, 0, 1).await;
    prepare_topic(&group.handle(0)).await;
    let target = group.view(2).node.get();
    group.until_all_follow().await;
    let request = StepDownRequest { to_node_id: Some(target), timeout_ms: 30_000 };
    let answer = group.control(0).await.step_down(request).await.unwrap().into_inner();
    assert_eq!((answer.accepted, answer.new_leader_node_id), (true, Some(target)), "{answer:?}");
    let new = group.leader().await;
    assert_eq!(new, 2);
    send(&group.handle(2), "after").await;
    let answer = group.control(0).await.step_down(request).await.unwrap().into_inner();
    assert!(!answer.accepted, "only a leader can step down");
}
