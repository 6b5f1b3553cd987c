//! Quotas, for both protocols.
//!
//! A quota of one byte a second lets one request pass. Its debt then lasts for longer than any test.

use std::num::{NonZeroU32, NonZeroU64};
use std::time::{Duration, Instant};

use futures::future::join_all;
use mainstay_messaging::{
    ChangeUser, Command, CreateTopic, QueueCount, RateLimits, Rights, TopicKind, UserQuota,
};
use mainstay_node::memory::MIN_BUDGET;
use mainstay_proto::control::admin_client::AdminClient;
use mainstay_proto::control::{self, UpdateTopicRequest};
use mainstay_proto::rocketmq::pull_message_response::Content;
use mainstay_proto::rocketmq::{Code, PullMessageRequest, SendMessageRequest, Status};
use tonic::transport::Endpoint;

use super::*;
use crate::client::{Client, LONG, SHORT, code, handle, message, polling};
use crate::server::read_metric;
use crate::support::{Group, Plan, repeat_if_late};
use crate::users;

const BODY: &[u8] = &[b'x'; 1000];

fn series(metric: &str, (kind, name): (&str, &str), quota: &str) -> String {
    format!(r#"mainstay_quota_{metric}{{kind="{kind}",name="{name}",quota="{quota}"}}"#)
}

async fn of_topic(server: &Server, metric: &str, quota: &str) -> u64 {
    server.metric(&series(metric, ("topic", "t"), quota)).await
}

async fn limit_topic(server: &Server, quota: control::RateLimits) {
    let admin =
        AdminClient::new(Endpoint::new(format!("http://{}", server.internal())).unwrap().connect_lazy());
    let request = UpdateTopicRequest { name: "t".to_owned(), quota: Some(quota), ..Default::default() };
    repeat_if_late(Duration::from_secs(1), async || admin.clone().update_topic(request.clone()).await).await;
}

/// Three brokers, of which the first leads, with the topic and the users `ann` and `bob`.
async fn start_group(quota: UserQuota) -> Group {
    let group = Group::start(Plan { auth: true, auto_create: true, ..Plan::raft() }).await;
    let topic = CreateTopic::new("t".parse().unwrap(), TopicKind::Mixed, QueueCount::new(1).unwrap());
    group.propose(Command::CreateTopic(topic)).await;
    for user in ["ann", "bob"] {
        group.propose(users::create(user, Rights::Admin)).await;
    }
    limit_ann(&group, quota).await;
    group
}

async fn limit_ann(group: &Group, quota: UserQuota) {
    let change = ChangeUser { name: "ann".parse().unwrap(), secret: None, rights: None, quota: Some(quota) };
    group.propose(Command::ChangeUser(change)).await;
    let is_applied = |node| group.handle(node).metadata().user("ann").is_some_and(|ann| ann.quota == quota);
    until("all brokers have the quota", async || (0..3).all(is_applied).then_some(())).await;
}

async fn of_ann(group: &Group, node: usize, metric: &str, quota: &str) -> u64 {
    read_metric(group.nodes[node].addresses.unwrap().http, &series(metric, ("user", "ann"), quota)).await
}

fn grpc_as(group: &Group, node: usize, user: &str) -> Client {
    Client::plain(group.nodes[node].addresses.unwrap().client.port()).signed(user, users::SECRET)
}

async fn classic_as(group: &Group, node: usize, user: &'static str) -> Classic {
    let mut client = failover::connect(group, node).await;
    client.user = Some(user);
    client
}

/// Sends with the broker's default deadline of 3 s, and claims to be `bob`.
async fn send_briefly(client: &Client) -> Status {
    let attempt = async || {
        let mut request = client.request(SendMessageRequest { messages: vec![message("t", "late", BODY)] });
        request.metadata_mut().remove("grpc-timeout");
        request.metadata_mut().insert("x-mainstay-user", "bob".parse().unwrap());
        let status = client.grpc.clone().send_message(request).await.unwrap().into_inner().status.unwrap();
        if status.code() == Code::ProxyTimeout { Err(status) } else { Ok(status) }
    };
    repeat_if_late(Duration::from_secs(2), attempt).await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_one_quota_for_all_brokers_and_protocols() {
    let rates = RateLimits { bytes_in: NonZeroU64::new(1), ..RateLimits::default() };
    let group = start_group(UserQuota { rates, ..UserQuota::default() }).await;
    let [on_leader, on_follower] = [0, 1].map(|node| grpc_as(&group, node, "ann"));
    let mut classic = classic_as(&group, 2, "ann").await;
    on_follower.send_ok(vec![message("t", "larger than the quota", BODY)]).await;

    let began = Instant::now();
    let (first, second, third) =
        tokio::join!(send_briefly(&on_leader), send_briefly(&on_follower), classic.call(send(BODY, "")));
    assert!(began.elapsed() > Duration::from_secs(1), "a client is slowed first");
    assert_eq!(
        (first.code(), second.code(), third.code),
        (Code::TooManyRequests, Code::TooManyRequests, SYSTEM_BUSY)
    );
    for text in [first.message, second.message, third.remark] {
        assert_eq!(text, "user 'ann' is over its quota for sending; nothing was stored");
    }
    assert_eq!(classic.max_offset().await, 1);
    assert_eq!(of_ann(&group, 0, "limit", "bytes_in").await, 1);
    assert_eq!(of_ann(&group, 0, "used_total", "bytes_in").await, 1000);
    assert_eq!(of_ann(&group, 1, "used_total", "bytes_in").await, 0);
    assert!(of_ann(&group, 0, "rejected_requests_total", "in").await >= 3);

    let sent = classic_as(&group, 1, "bob").await.ok(send(BODY, "")).await;
    for free in [set(send(BODY, ""), "b", "%RETRY%g"), send_back(log_offset(&sent), 0), commit(0)] {
        classic.ok(free).await;
    }

    let delayed = async || of_ann(&group, 0, "delayed_requests_total", "in").await;
    let before = delayed().await;
    tokio::join!(on_follower.send_ok(vec![message("t", "waits", BODY)]), async {
        until("the send waits", async || (delayed().await > before).then_some(())).await;
        limit_ann(&group, UserQuota::default()).await;
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn slowed_sends_of_one_connection_keep_their_order() {
    let (server, mut client) = start().await;
    limit_topic(&server, control::RateLimits { messages_in: 40, ..Default::default() }).await;
    let began = Instant::now();
    let batch = [&[0; 19][..], b"\x010\0\0"].concat().repeat(50);
    client.begin(Frame { code: SEND_BATCH_MESSAGE, ..send(batch, "") }).await;
    let mut last = 0;
    for number in 1..=21 {
        let kind = if number % 2 == 0 { FrameKind::OneWay } else { FrameKind::Request };
        last = client.begin(Frame { kind, ..send(format!("{number:02}"), "") }).await;
    }
    // A frozen machine makes sends run out of time.
    let is_stored = client.response(last).await.unwrap().code == SUCCESS;
    assert!(began.elapsed() >= Duration::from_millis(700), "30 messages were beyond the bucket");
    assert!(is_stored || began.elapsed() > Duration::from_millis(1500));
    let pulled = client.call(pull("t", 50)).await;
    assert!(bodies(&pulled).is_sorted(), "{:?}", bodies(&pulled));
    assert!(bodies(&pulled).len() == 21 || began.elapsed() > Duration::from_millis(1500));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_consumer_over_a_quota_gets_nothing_and_loses_no_attempt() {
    let (server, mut classic) = start().await;
    let client = server.client();
    client.send_ok((0..3).map(|id| message("t", &id.to_string(), BODY)).collect()).await;
    limit_topic(&server, control::RateLimits { bytes_out: 1, ..Default::default() }).await;
    let first = client.receive(polling("grpc", "t", LONG)).await.messages;
    assert_eq!(first.len(), 1);

    assert_eq!(client.receive(polling("grpc", "t", SHORT)).await.status.code(), Code::TooManyRequests);
    let mut like = polling("reader", "t", SHORT);
    like.message_queue.as_mut().unwrap().id = 0;
    let request = client.request(PullMessageRequest {
        group: like.group,
        message_queue: like.message_queue,
        batch_size: 32,
        long_polling_timeout: like.long_polling_timeout,
        ..Default::default()
    });
    let pulled = client.grpc.clone().pull_message(request).await.unwrap().into_inner().message().await;
    let content = pulled.unwrap().unwrap().content.unwrap();
    assert!(
        matches!(&content, Content::Status(status) if status.code() == Code::TooManyRequests),
        "{content:?}"
    );
    let pop = set(on_queue(POP_MESSAGE, "t"), "consumerGroup", "pop").with("maxMsgNums", 32);
    let peek = set(on_queue(PEEK_MESSAGE, "t"), "consumerGroup", "pop").with("maxMsgNums", 32);
    for request in [pop.with("invisibleTime", 600_000).with("pollTime", 100), pull("t", 0), peek] {
        let response = classic.call(request).await;
        assert_eq!(response.code, FLOW_CONTROL, "{}", response.remark);
    }
    assert_eq!(code(&client.acknowledge("grpc", "t", &[handle(&first[0])]).await.status), Code::Ok);
    assert_eq!(of_topic(&server, "used_total", "bytes_out").await, 1000);
    assert!(of_topic(&server, "rejected_requests_total", "out").await >= 4);

    limit_topic(&server, control::RateLimits { messages_out: 1000, ..Default::default() }).await;
    let rest = client.receive(polling("grpc", "t", LONG)).await.messages;
    let attempts = rest.iter().map(|message| message.system_properties.as_ref().unwrap().delivery_attempt());
    assert_eq!(attempts.collect::<Vec<_>>(), [1, 1]);
    let pulled = messages(&classic.ok(pull("t", 0)).await).len() as u64;
    assert!(of_topic(&server, "used_total", "messages_out").await >= 3 + pulled);
    limit_topic(&server, control::RateLimits::default()).await;
    assert!(!server.metrics().await.contains("mainstay_quota_"));
}

#[tokio::test(flavor = "multi_thread")]
async fn consumers_are_slowed_to_the_rate_of_their_user() {
    let rates = RateLimits { messages_out: NonZeroU64::new(10), ..RateLimits::default() };
    let group = start_group(UserQuota { rates, ..UserQuota::default() }).await;
    let (grpc, mut classic) = (grpc_as(&group, 1, "ann"), classic_as(&group, 2, "ann").await);
    grpc.send_ok((0..32).map(|id| message("t", &id.to_string(), "a")).collect()).await;
    let began = Instant::now();
    for offset in [0, 10] {
        assert_eq!(messages(&classic.ok(held_pull("t", offset)).await).len(), 10);
    }
    assert_eq!(grpc.receive(polling("grpc", "t", LONG)).await.messages.len(), 10);
    assert!(began.elapsed() >= Duration::from_millis(900), "10 messages were beyond the bucket");
    assert_eq!(grpc_as(&group, 1, "bob").receive(polling("bob", "t", LONG)).await.messages.len(), 32);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_sends_leave_the_memory_to_others() {
    const SENDERS: u64 = 12;
    let server = server::start_with(|config| config.limits.memory = MIN_BUDGET).await;
    server.create_topic("t", 1).await;
    limit_topic(&server, control::RateLimits { bytes_in: 1, ..Default::default() }).await;
    server.client().send_ok(vec![message("t", "first", BODY)]).await;
    let large = Bytes::from(vec![0; 1 << 20]);
    let loud = (0..SENDERS).map(async |id| {
        let began = Instant::now();
        let sent = server.client().send(vec![message("t", &id.to_string(), large.clone())]).await;
        let is_stored = code(&sent.status) == Code::Ok;
        assert!(is_stored || began.elapsed() >= Duration::from_secs(1), "a rejection is slow, too: {sent:?}");
        is_stored
    });
    let (stored, ()) = tokio::join!(join_all(loud), async {
        until("all sends wait or are rejected", async || {
            let rejected = of_topic(&server, "rejected_requests_total", "in").await;
            (rejected + of_topic(&server, "delayed_requests_total", "in").await >= SENDERS).then_some(())
        })
        .await;
        let memory =
            async |name| server.metric(&format!(r#"mainstay_memory_{name}_bytes{{share="requests"}}"#)).await;
        until("the memory is free", async || {
            (memory("used").await <= memory("limit").await / 4).then_some(())
        })
        .await;
        server.client().send_ok(vec![message("quiet", "quiet", large.clone())]).await;
        limit_topic(&server, control::RateLimits::default()).await;
    });
    assert_eq!(
        stored.into_iter().filter(|is_stored| *is_stored).count(),
        2,
        "a quarter of the share may wait"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn broker_groups_share_a_quota() {
    let pair = server::start_pair().await;
    pair[0].create_topic("t", 2).await;
    limit_topic(&pair[0], control::RateLimits { messages_in: 40, ..Default::default() }).await;
    let (client, began) = (pair[1].client(), Instant::now());
    client.send_ok((0..30).map(|id| message("t", &id.to_string(), "a")).collect()).await;
    client.send_ok(vec![message("t", "last", "a")]).await;
    assert!(began.elapsed() >= Duration::from_millis(450), "10 messages were beyond a bucket of 20");
    server::stop_pair(pair).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_has_a_number_of_connections_topics_and_groups() {
    let (one, connections) = (NonZeroU32::new(1), NonZeroU32::new(2));
    let group =
        start_group(UserQuota { connections, topics: one, groups: one, ..UserQuota::default() }).await;
    let (grpc, mut classic) = (grpc_as(&group, 1, "ann"), classic_as(&group, 1, "ann").await);
    grpc.send_ok(vec![message("own", "a", "a")]).await;
    classic.ok(set(send("a", ""), "b", "%RETRY%g")).await;

    let status = grpc.route("second").await.status.unwrap();
    assert_eq!(
        (status.code(), &*status.message),
        (Code::Forbidden, "user 'ann' is at its quota of 1 topics")
    );
    let status = grpc.receive(polling("second", "t", LONG)).await.status;
    assert_eq!(status.code(), Code::Forbidden, "{status:?}");
    for request in [set(send("a", ""), "b", "second"), set(commit(0), "consumerGroup", "second")] {
        let response = classic.call(request).await;
        assert_eq!(response.code, NO_PERMISSION, "{}", response.remark);
        assert!(response.remark.contains("is at its quota of 1"), "{}", response.remark);
    }
    assert_eq!(code(&grpc_as(&group, 1, "bob").route("second").await.status), Code::Ok);

    let status = grpc_as(&group, 1, "ann").route("t").await.status.unwrap();
    assert_eq!(status.code(), Code::TooManyRequests);
    assert_eq!(status.message, "user 'ann' is at its quota of 2 connections to this broker");
    assert_eq!(classic_as(&group, 1, "ann").await.call(send("a", "")).await.code, SYSTEM_BUSY);
    assert_eq!(of_ann(&group, 1, "rejected_requests_total", "connections").await, 2);
    for (quota, expected) in [("connections", 2), ("topics", 1), ("groups", 1)] {
        assert_eq!(of_ann(&group, 1, "in_use", quota).await, expected, "{quota}");
    }
    drop(classic);
    let mut next = classic_as(&group, 1, "ann").await;
    until("the closed connection makes room", async || {
        (next.call(send("a", "")).await.code == SUCCESS).then_some(())
    })
    .await;
}
