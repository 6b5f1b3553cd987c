//! Property filters with several replicas: the leader evaluates each message once. All replicas apply the results, and
//! the next leader uses them.

use std::sync::Arc;
use std::time::Duration;

use mainstay_messaging::sql::SqlExpression;
use mainstay_messaging::{
    Ack, Command, Delivery, FeatureLevel, Filter, GroupName, MAX_TAG_BYTES, Outcome, Publish, QueueProgress,
    Receive, TopicName,
};
use mainstay_node::host::GroupHandle;

use crate::support::{Group, Plan, TIMEOUT, bodies_of, prepare_topic, publish, receive, soon, until};

/// A visibility timeout that does not end during a test.
const INVISIBLE_MS: u64 = 600_000;

fn condition(text: &str) -> Arc<SqlExpression> {
    Arc::new(SqlExpression::parse(text).unwrap())
}

async fn send_numbers(handle: &GroupHandle, numbers: std::ops::Range<u32>) {
    let numbered = |n: u32| {
        let Command::Publish(publish) = publish("orders", &n.to_string()) else { unreachable!() };
        Command::Publish(Publish { properties: vec![("n".to_owned(), n.to_string())], ..publish })
    };
    let outcomes = handle.propose_many(numbers.map(numbered).collect(), soon()).await.unwrap();
    assert!(outcomes.iter().all(|outcome| matches!(outcome, Outcome::Published { .. })));
}

async fn take(handle: &GroupHandle, text: &str, wait: Duration) -> Vec<Delivery> {
    let until = std::time::Instant::now() + wait;
    handle.receive_where(receive("orders", "readers", INVISIBLE_MS), condition(text), until).await.unwrap()
}

async fn progress(handle: &GroupHandle) -> Vec<QueueProgress> {
    handle.query(|state| state.progress("readers", "orders")).await.unwrap().unwrap_or_default()
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_results_are_replicated_and_used_by_the_next_leader() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    let handle = group.handle(leader);
    prepare_topic(&handle).await;
    send_numbers(&handle, 0..100).await;
    let first = take(&handle, "n >= 90", TIMEOUT).await;
    let bodies = bodies_of(&handle, &first).await;
    assert_eq!(bodies, (90..100).map(|n| n.to_string()).collect::<Vec<_>>());
    let there = progress(&handle).await;
    assert_eq!((there[0].next.0, there[0].in_flight), (100, 10));
    for index in group.running() {
        until("the replica has applied it", async || {
            (progress(&group.handle(index)).await == there).then_some(())
        })
        .await;
    }

    let next = (leader + 1) % 3;
    group.lead(next).await;
    group.kill(leader);
    let handle = group.handle(next);
    let ack = |handle| {
        let (group, topic) = (GroupName::new("readers").unwrap(), TopicName::new("orders").unwrap());
        Command::Ack(Ack { group, topic, handles: vec![handle], by: String::new() })
    };
    for delivery in &first {
        let outcome = handle.propose(ack(delivery.handle), soon()).await.unwrap();
        assert_eq!(outcome, Outcome::Acked(vec![Ok(())]));
    }
    assert!(
        take(&handle, "TRUE", Duration::from_millis(100)).await.is_empty(),
        "filtered messages are settled"
    );
    send_numbers(&handle, 100..110).await;
    let second = take(&handle, "n = 105", TIMEOUT).await;
    assert_eq!(bodies_of(&handle, &second).await, ["105"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn filter_results_survive_a_restart() {
    let mut group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    send_numbers(&handle, 0..50).await;
    assert!(take(&handle, "FALSE", Duration::from_millis(300)).await.is_empty());
    let there = progress(&handle).await;
    assert!(there[0].next.0 > 0);
    group.kill(0);
    group.start_node(0).await;
    let handle = group.handle(group.leader().await);
    assert_eq!(progress(&handle).await, there);
    send_numbers(&handle, 50..51).await;
    assert_eq!(bodies_of(&handle, &take(&handle, "n = 50", TIMEOUT).await).await, ["50"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_poll_writes_nothing_to_the_log() {
    let group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    send_numbers(&handle, 0..40).await;
    let poll = tokio::spawn({
        let handle = handle.clone();
        async move { take(&handle, "n = 1000", TIMEOUT).await }
    });
    let settled = async |end: u64| {
        until("all messages are evaluated", async || {
            (progress(&handle).await[0].next.0 == end).then_some(())
        })
        .await;
    };
    settled(40).await;
    let applied = group.status(0).await.applied;
    for _ in 0..50 {
        handle.query(|_| ()).await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    assert_eq!(group.status(0).await.applied, applied, "a waiting poll writes no records");
    send_numbers(&handle, 999..1001).await;
    let found = poll.await.unwrap();
    assert_eq!(bodies_of(&handle, &found).await, ["1000"]);
    assert!(group.status(0).await.applied.0 <= applied.0 + 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_poll_leaves_no_message_invisible() {
    let group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    for round in 0..8 {
        let receive = receive("orders", "readers", INVISIBLE_MS);
        let mut cancelled = Box::pin(handle.receive_where(receive, condition("TRUE"), soon()));
        assert!(futures::poll!(&mut cancelled).is_pending());
        send_numbers(&handle, round..round + 1).await;
        // Each round cancels the poll at a different point of the evaluation and the receive.
        for _ in 0..round {
            handle.query(|_| ()).await.unwrap();
        }
        drop(cancelled);
        let found = take(&handle, "TRUE", TIMEOUT).await;
        assert_eq!(bodies_of(&handle, &found).await, [round.to_string()]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_message_is_found_by_a_tag_that_did_not_fit_into_the_tag_table() {
    const LARGE: usize = 4 << 20;
    let group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    until("the feature level is raised", async || {
        let level = handle.query(|state| state.features()).await.unwrap();
        (level == FeatureLevel::LATEST).then_some(())
    })
    .await;
    let send_tagged = async |body: &str, tag: String| {
        let Command::Publish(publish) = publish("orders", body) else { unreachable!() };
        let tagged = Command::Publish(Publish { tag: Some(tag), ..publish });
        let outcome = handle.propose(tagged, soon()).await.unwrap();
        assert!(matches!(outcome, Outcome::Published { .. }), "{body}: {outcome:?}");
    };
    // A few large tags fill the table sooner than many small ones.
    for number in 0..MAX_TAG_BYTES / LARGE {
        send_tagged(&number.to_string(), format!("{number:08}").repeat(LARGE / 8)).await;
    }
    for body in ["red", "green", "blue"] {
        send_tagged(body, body.to_owned()).await;
    }
    assert!(handle.query(|state| state.has_unlisted_tags("orders")).await.unwrap());
    let filter = Filter::Tags(vec!["green".to_owned()]);
    let green = Receive { filter, ..receive("orders", "readers", INVISIBLE_MS) };
    let found = handle.receive(green, soon()).await.unwrap();
    assert_eq!(bodies_of(&handle, &found).await, ["green"]);
}
