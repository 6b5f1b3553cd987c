//! How a group starts for the first time, and which nodes do not join it.

use std::time::{Duration, Instant};

use mainstay_node::host::Role;
use mainstay_proto::control::StatusRequest;
use mainstay_storage::MemFileSystem;

use crate::support::{Group, Plan, SECRET, TIMEOUT, bodies, control, prepare_topic, send, until};

/// How long a follower stays ready without a leader.
const FAILOVER_GRACE: Duration = Duration::from_secs(10);

#[tokio::test(flavor = "multi_thread")]
async fn a_group_starts_when_all_members_are_connected() {
    let mut group = Group::prepare(Plan::failover()).await;
    group.start_node(0).await;
    group.start_node(1).await;
    until("it reports the missing member", async || {
        let view = group.view(0);
        let waits = view.role == Role::Bootstrapping && view.problem.ends_with("missing: node-2");
        waits.then_some(())
    })
    .await;
    let status = group.control(0).await.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!(status.role(), mainstay_proto::control::Role::Bootstrapping);
    group.start_node(2).await;
    let members = group.status(group.leader().await).await.consensus.unwrap().membership;
    for index in 0..3 {
        assert!(members.contains(group.view(index).node));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_with_a_new_volume_waits_until_it_becomes_a_member() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    send(&group.handle(leader), "kept").await;
    let lost = (leader + 1) % 3;
    group.kill(lost);
    group.nodes[lost].fs = MemFileSystem::new(99);
    group.start_node(lost).await;
    until("it waits as a learner", async || {
        let view = group.view(lost);
        (view.role == Role::Learner && view.problem.contains("not a member")).then_some(())
    })
    .await;
    send(&group.handle(group.leader().await), "more").await;
    assert_eq!(bodies(&group.handle(group.leader().await)).await, ["kept", "more"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn the_internal_port_requires_the_secret() {
    let group = Group::start(Plan::single()).await;
    group.leader().await;
    let address = group.nodes[0].addresses.unwrap().internal;
    for wrong in [None, Some(""), Some("a-test-secre"), Some("a-test-secret2")] {
        let refused = control(address, wrong).await.status(StatusRequest {}).await.unwrap_err();
        assert_eq!(refused.code(), tonic::Code::Unauthenticated, "{wrong:?}");
    }
    let status = control(address, Some(SECRET)).await.status(StatusRequest {}).await.unwrap().into_inner();
    assert_eq!((status.cluster.as_str(), status.member.as_str(), status.serving), ("test", "node-0", true));
    assert!(status.writable && status.write_quorum == 1 && status.problem.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn probes_show_whether_calls_can_be_answered() {
    let mut group = Group::start(Plan::failover()).await;
    for index in 0..3 {
        until("every broker is ready", async || {
            (probe(&group, index, "/readyz").await.0 == 200).then_some(())
        })
        .await;
        assert_eq!(probe(&group, index, "/livez").await.0, 200);
    }
    let expected = [
        "200 OK",
        "mainstay_group_leader 1",
        "mainstay_log_syncs_total",
        "mainstay_group_follower_lag_batches{follower=",
        "mainstay_client_connections 0",
        "mainstay_replica_connections 2",
    ];
    let leader = until(&format!("the leader's metrics show {expected:?}"), async || {
        let leader = group.leader().await;
        let (_, text) = probe(&group, leader, "/metrics").await;
        expected.iter().all(|name| text.contains(name)).then_some(leader)
    })
    .await;
    for index in 0..3 {
        if index != leader {
            group.kill(index);
        }
    }
    until("it is not ready without a quorum", async || {
        (probe(&group, leader, "/readyz").await.0 == 503).then_some(())
    })
    .await;
    assert_eq!(probe(&group, leader, "/livez").await.0, 200);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_stays_ready_for_the_time_of_a_failover() {
    let mut group = Group::start(Plan::raft()).await;
    let follower = (group.leader().await + 1) % 3;
    let wait_for = async |group: &Group, what, path, expected: &str| {
        until(what, async || probe(group, follower, path).await.1.contains(expected).then_some(())).await;
    };
    let start = Instant::now();
    wait_for(&group, "it is ready", "/readyz", "200 OK").await;
    (0..3).filter(|index| *index != follower).for_each(|index| group.kill(index));
    wait_for(&group, "it has lost the others", "/metrics", "mainstay_replica_connections 0").await;
    wait_for(&group, "it gives up", "/readyz", "503 Service").await;
    assert!(start.elapsed() >= FAILOVER_GRACE, "{:?}", start.elapsed());
}

/// Sends an HTTP request. Returns the status code and the response.
async fn probe(group: &Group, index: usize, path: &str) -> (u16, String) {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let address = group.nodes[index].addresses.unwrap().http;
    let mut stream = tokio::net::TcpStream::connect(address).await.unwrap();
    let request = format!("GET {path} HTTP/1.1\r\nhost: test\r\nconnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).await.unwrap();
    let mut text = String::new();
    let read = tokio::time::timeout(TIMEOUT, stream.read_to_string(&mut text));
    read.await.unwrap().unwrap();
    (text[9..12].parse().unwrap(), text)
}
