//! Errors when a message cannot be stored safely: slow disk, slow replicas, too few replicas, lost leadership.
//!
//! Each error has its own status code, arrives in time, and tells whether the message may have been stored.

use std::time::{Duration, Instant};

use mainstay_checker::timing;
use mainstay_messaging::TopicKind;
use mainstay_proto::rocketmq::*;

use super::replicas::{self, client, create_topic};
use crate::client::{Client, EARLY, LONG, code, ids, message, polling};
use crate::support::{Group, Plan, SHORT_LEASE, Stall, until};

/// Most timeouts of these broker groups are 300 ms.
const IN_TIME: Duration = Duration::from_secs(3);

/// A send that was refused.
struct Refused {
    code: Code,
    text: String,
    took: Duration,
}

impl Refused {
    async fn send(client: &Client, id: &str) -> Self {
        let start = Instant::now();
        let answer = client.send(vec![message("t", id, "x")]).await;
        let status = answer.entries[0].status.clone().unwrap();
        assert_eq!(code(&answer.status), status.code(), "{answer:?}");
        Self { code: status.code(), text: status.message, took: start.elapsed() }
    }

    /// Checks the code, the cause and the outcome that the text names, and that the call did not last to its deadline.
    fn assert(&self, event: &str, code: Code, cause: &str, outcome: &str) {
        let Self { text, took, .. } = self;
        assert_eq!(self.code, code, "{text}");
        assert!(text.contains(cause) && text.ends_with(outcome), "{text}");
        assert!(*took < EARLY, "answered after {took:?}");
        timing::record(event, "refusal of a send", *took, IN_TIME);
    }
}

const UNKNOWN: &str = "outcome unknown";
const NOT_STORED: &str = "nothing was stored";

/// The ids of the first `count` messages.
async fn drain(client: &Client, count: usize) -> Vec<String> {
    ids(&client.consume_many(polling("g", "t", LONG), count).await)
}

/// Two replicas in mode sync. Node 0 leads, and notices within a second that the other one is gone.
async fn sync_pair(replication: &'static str) -> Group {
    let group = Group::start(Plan { replication, members: 2, lease: SHORT_LEASE, ..Plan::raft() }).await;
    group.lead(0).await;
    create_topic(&group, TopicKind::Normal).await;
    group
}

#[tokio::test(flavor = "multi_thread")]
async fn a_slow_disk_is_reported_in_time() {
    let stall = Stall::default();
    let plan = Plan { flush: "type = \"sync\"\ntimeout = \"300ms\"", ..Plan::single() };
    let mut group = Group::prepare(plan).await;
    group.start_stalling(0, &stall).await;
    create_topic(&group, TopicKind::Normal).await;
    let client = client(&group, 0);
    stall.set(true);
    let refused = Refused::send(&client, "late").await;
    stall.set(false);
    refused.assert("slow disk", Code::MasterPersistenceTimeout, "disk", UNKNOWN);
    client.send_until_ok(vec![message("t", "in-time", "x")]).await;
    assert_eq!(drain(&client, 2).await, ["in-time", "late"], "stored late, but not lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_replicas_are_reported_in_time() {
    let stall = Stall::default();
    let plan = Plan {
        replication: "mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"300ms\"",
        members: 2,
        ..Plan::raft()
    };
    let mut group = Group::prepare(plan).await;
    group.start_node(0).await;
    group.start_stalling(1, &stall).await;
    group.lead(0).await;
    create_topic(&group, TopicKind::Normal).await;
    stall.set(true);
    let mut refusals = Vec::new();
    for (node, id) in [(0, "at-leader"), (1, "at-follower")] {
        refusals.push(Refused::send(&client(&group, node), id).await);
    }
    stall.set(false);
    for refused in refusals {
        refused.assert("slow replica", Code::SlavePersistenceTimeout, "replicas", UNKNOWN);
    }
    assert_eq!(drain(&client(&group, 1), 2).await, ["at-follower", "at-leader"], "stored late, but not lost");
}

#[tokio::test(flavor = "multi_thread")]
async fn too_few_replicas_are_reported_in_time() {
    let mut group = sync_pair("mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"300ms\"").await;
    let client = client(&group, 0);
    client.send_until_ok(vec![message("t", "before", "x")]).await;
    group.kill(1);
    // The last answers of the killed replica may still be on their way.
    group.network.isolate(1).await;
    tokio::time::sleep(SHORT_LEASE).await;
    until("the leader notices the loss", async || {
        (!group.status(0).await.consensus?.quorum_reachable && !group.view(0).writable).then_some(())
    })
    .await;
    let last = group.status(0).await.consensus.unwrap().last;
    for number in 0..5 {
        let refused = Refused::send(&client, &format!("refused-{number}")).await;
        refused.assert("too few replicas", Code::HaNotAvailable, "too few replicas", NOT_STORED);
    }
    assert_eq!(group.status(0).await.consensus.unwrap().last, last, "nothing was appended to the log");
    assert_eq!(code(&client.route("t").await.status), Code::Ok, "calls without writes still work");
    group.network.heal(1);
    group.start_node(1).await;
    client.send_until_ok(vec![message("t", "after", "x")]).await;
    assert_eq!(drain(&client, 2).await, ["after", "before"]);
    assert_eq!(replicas::queued(&group, "t").await, 2, "refused messages are not stored");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_quorum_lost_while_a_message_is_replicated_is_reported_in_time() {
    let group = sync_pair("mode = \"sync\"\nmin_in_sync = 2\nack_timeout = \"1500ms\"").await;
    let refused = until("the leader appends a message before it notices the loss", async || {
        // The leader serves without the other replica, which needs time to connect again after an attempt.
        until("the leader hears the other replica", async || group.view(0).writable.then_some(())).await;
        group.network.isolate(1).await;
        let refused = Refused::send(&client(&group, 0), "unknown").await;
        group.network.heal(1);
        (!refused.text.ends_with(NOT_STORED)).then_some(refused)
    })
    .await;
    refused.assert("quorum lost", Code::HaNotAvailable, "too few replicas", UNKNOWN);
    assert_eq!(drain(&client(&group, 0), 1).await, ["unknown"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lost_leadership_is_reported_in_time() {
    let (group, _) = replicas::start(Plan::failover(), TopicKind::Normal).await;
    let refused = until("the leader appends a message before it steps down", async || {
        let leader = group.leader().await;
        group.network.isolate(leader).await;
        let refused = Refused::send(&client(&group, leader), "unknown").await;
        group.network.heal(leader);
        (!refused.text.ends_with("nothing was done")).then_some(refused)
    })
    .await;
    refused.assert("leader isolated", Code::ProxyTimeout, "leadership was lost", UNKNOWN);
}
