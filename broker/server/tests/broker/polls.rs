//! Cancelled long polls: their messages are soon delivered to another consumer.

use std::task::Poll;

use mainstay_messaging::{
    Command, CreateGroup, DeliveryOrder, GroupName, Receive, RetryPolicy, StartPosition,
};
use mainstay_node::host::{ProposeError, ReceiveError};

use crate::support::{Group, Plan, Stall, bodies_of, prepare_topic, receive, send, soon, until};

/// A visibility timeout that does not end during a test.
const INVISIBLE_MS: u64 = 600_000;

#[tokio::test(flavor = "multi_thread")]
async fn deliveries_to_a_cancelled_poll_are_repeated() {
    let group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    let mut cancelled = Box::pin(handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()));
    assert!(futures::poll!(&mut cancelled).is_pending());
    send(&handle, "x").await;
    until("the message is in flight", async || {
        let progress = handle.query(|state| state.progress("readers", "orders")).await.unwrap()?;
        progress.iter().any(|queue| queue.in_flight == 1).then_some(())
    })
    .await;
    drop(cancelled);
    let deliveries = handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()).await.unwrap();
    assert_eq!(bodies_of(&handle, &deliveries).await, ["x"]);
    assert_eq!(deliveries[0].attempt, 1, "the first delivery did not reach a consumer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_cancelled_during_a_disk_write_loses_no_message() {
    let stall = Stall::default();
    let mut group = Group::prepare(Plan::single()).await;
    group.start_stalling(0, &stall).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    send(&handle, "x").await;
    stall.set(true);
    let mut cancelled = Box::pin(handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()));
    assert!(futures::poll!(&mut cancelled).is_pending());
    // The replica handles the poll in the same step as the first query, and that step ends before the second query.
    for _ in 0..2 {
        handle.query(|_| ()).await.unwrap();
    }
    drop(cancelled);
    stall.set(false);
    let deliveries = handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()).await.unwrap();
    assert_eq!(bodies_of(&handle, &deliveries).await, ["x"]);
    assert_eq!(deliveries[0].attempt, 1, "the first delivery did not reach a consumer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_refused_because_of_a_slow_disk_loses_no_message() {
    let stall = Stall::default();
    let plan = Plan { flush: "type = \"sync\"\ntimeout = \"300ms\"", ..Plan::single() };
    let mut group = Group::prepare(plan).await;
    group.start_stalling(0, &stall).await;
    let handle = group.handle(group.leader().await);
    group.prepare_topic().await;
    group.send("x").await;
    stall.set(true);
    let refused = handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()).await;
    let late = ReceiveError::Propose(ProposeError::FlushTimeout);
    assert_eq!(refused.unwrap_err().to_string(), late.to_string());
    stall.set(false);
    let deliveries = until("a poll is on disk within the flush timeout", async || {
        handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()).await.ok()
    })
    .await;
    assert_eq!(bodies_of(&handle, &deliveries).await, ["x"]);
    assert_eq!(deliveries[0].attempt, 1, "the first delivery did not reach a consumer");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cancelled_poll_leaves_no_message_invisible() {
    const MESSAGES: usize = 60;
    let group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    let name = GroupName::new("patient").unwrap();
    let patient = CreateGroup {
        name,
        start: StartPosition::Earliest,
        order: DeliveryOrder::Concurrent,
        max_attempts: 1000,
        retry: RetryPolicy::default(),
        owner: None,
        settings: Default::default(),
    };
    handle.propose(Command::CreateGroup(patient), soon()).await.unwrap();
    let mut left = MESSAGES;
    for number in 0..MESSAGES {
        let mut cancelled = Box::pin(handle.receive(receive("orders", "patient", INVISIBLE_MS), soon()));
        // It may already get messages that earlier polls returned.
        if let Poll::Ready(found) = futures::poll!(&mut cancelled) {
            left -= found.unwrap().len();
        }
        let body = number.to_string();
        let mut sending = Box::pin(send(&handle, &body));
        // Each round cancels the poll at a different point of the message's path.
        for _ in 0..=number {
            if futures::poll!(&mut sending).is_ready() {
                break;
            }
            tokio::task::yield_now().await;
        }
        drop(cancelled);
    }
    while left > 0 {
        let found = handle.receive(receive("orders", "patient", INVISIBLE_MS), soon()).await.unwrap();
        assert!(!found.is_empty(), "{left} messages stay hidden");
        left -= found.len();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_poll_larger_than_a_batch_is_refused() {
    let group = Group::start(Plan::single()).await;
    let handle = group.handle(group.leader().await);
    prepare_topic(&handle).await;
    let attempt_id = Some("a".repeat(200 << 20));
    let huge = Receive { attempt_id, ..receive("orders", "readers", INVISIBLE_MS) };
    let answer = handle.receive(huge, soon()).await;
    assert!(matches!(answer, Err(ReceiveError::Propose(ProposeError::TooLarge))), "{answer:?}");
    send(&handle, "x").await;
    assert_eq!(handle.receive(receive("orders", "readers", INVISIBLE_MS), soon()).await.unwrap().len(), 1);
}
