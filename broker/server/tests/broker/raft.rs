//! Mode raft with three replicas: acknowledged messages survive every kind of leader failure.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mainstay_checker::timing;
use mainstay_consensus::ElectionRole;
use mainstay_messaging::Outcome;
use mainstay_node::host::{ProposeError, Role};
use mainstay_record::{BatchKind, LogIndex};
use mainstay_replica::STEP_DOWN_TIMEOUT;
use tokio::task::JoinHandle;

use crate::support::{Group, Plan, bodies, prepare_topic, publish, send, soon, until};

async fn until_all_have(group: &Group, expected: &[String]) {
    for index in group.running() {
        let handle = group.handle(index);
        until("every replica has every message", async || (bodies(&handle).await == expected).then_some(()))
            .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicas_agree_on_members_leader_and_messages() {
    let group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    let expected: Vec<_> = (0..100).map(|n| n.to_string()).collect();
    for body in &expected {
        send(&group.handle(leader), body).await;
    }
    until_all_have(&group, &expected).await;
    let node = group.view(leader).node;
    for index in group.running() {
        until("all replicas know the leader's name", async || {
            let view = group.view(index);
            let known = view.leader.filter(|known| known.node == node)?;
            (known.member.as_deref() == Some(&*group.nodes[leader].name)).then_some(())
        })
        .await;
        let consensus = group.status(index).await.consensus.unwrap();
        assert_eq!(consensus.membership.members().len(), 3);
    }
    let follower = (leader + 1) % 3;
    let answer = group.handle(follower).propose(publish("orders", "x"), soon()).await;
    assert!(matches!(answer, Err(ProposeError::NotLeader { leader: Some(l) }) if l == node), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn nothing_acknowledged_is_lost_when_the_leader_is_killed_under_load() {
    let mut group = Group::start(Plan::failover()).await;
    group.prepare_topic().await;
    let stop = Arc::new(AtomicBool::new(false));
    let senders: Vec<_> = (0..8).map(|sender| keep_sending(&group, sender, &stop)).collect();
    until("enough is in flight", async || (group.bodies().await.len() > 200).then_some(())).await;
    let first = group.leader().await;
    group.kill(first);
    stop.store(true, Ordering::Relaxed);
    let mut acknowledged = BTreeSet::from(["after".to_owned()]);
    for sender in senders {
        acknowledged.extend(sender.await.unwrap());
    }
    group.send("after").await;
    let held = group.bodies().await;
    let held_set: BTreeSet<_> = held.iter().cloned().collect();
    assert_eq!(held_set.len(), held.len(), "no message is stored twice");
    let lost: Vec<_> = acknowledged.difference(&held_set).collect();
    assert!(lost.is_empty(), "{} acknowledged, lost {lost:?}", acknowledged.len());
    group.start_node(first).await;
    until_all_have(&group, &held).await;
}

/// Sends each message once until `stop`, and changes to the next node after an error. Returns the acknowledged messages.
fn keep_sending(group: &Group, sender: usize, stop: &Arc<AtomicBool>) -> JoinHandle<Vec<String>> {
    let (mut handles, stop) = ([0, 1, 2].map(|node| group.handle(node)), Arc::clone(stop));
    tokio::spawn(async move {
        let mut acknowledged = Vec::new();
        for number in (0..).take_while(|_| !stop.load(Ordering::Relaxed)) {
            let body = format!("{sender}-{number}");
            match handles[0].propose(publish("orders", &body), soon()).await {
                Ok(Outcome::Published { .. }) => acknowledged.push(body),
                Ok(other) => panic!("{other:?}"),
                Err(_) => {
                    handles.rotate_left(1);
                    tokio::time::sleep(Duration::from_millis(5)).await;
                }
            }
        }
        acknowledged
    })
}

/// Isolates the leader, and gets a message into its log. Returns the leader, and the pending send.
async fn isolate_leader_and_send(group: &Group) -> (usize, JoinHandle<Result<Outcome, ProposeError>>) {
    until("an isolated leader has the message in its log", async || {
        let old = group.leader().await;
        group.network.isolate(old).await;
        let before = group.status(old).await.consensus.unwrap();
        let handle = group.handle(old);
        let sending = tokio::spawn(async move { handle.propose(publish("orders", "lost"), soon()).await });
        let is_stored = until("the message is stored or refused", async || {
            let is_answered = sending.is_finished();
            let has_grown = group.status(old).await.consensus?.last.index > before.last.index;
            let is_stored = before.role == ElectionRole::Leader && has_grown;
            (is_stored || is_answered).then_some(is_stored)
        })
        .await;
        // On a slow machine, the lease may end before the message arrives.
        if !is_stored {
            group.network.heal(old);
        }
        is_stored.then_some((old, sending))
    })
    .await
}

async fn until_replaced(group: &Group, old: usize) {
    until("another replica leads", async || (0..3).find(|node| *node != old && group.serves(*node))).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn an_isolated_leader_acknowledges_nothing_and_steps_down_in_time() {
    let group = Group::start(Plan::failover()).await;
    group.prepare_topic().await;
    group.send("kept").await;
    let start = Instant::now();
    let (old, sending) = isolate_leader_and_send(&group).await;
    let answer = sending.await.unwrap();
    // A send that had waited for its timeout would get another error.
    assert!(matches!(answer, Err(ProposeError::LeadershipLost)), "{answer:?}");
    timing::record("leader isolated", "answer to a pending send", start.elapsed(), Duration::from_secs(10));
    until_replaced(&group, old).await;
    assert!(!group.view(old).serving, "no two leaders serve");
    group.send("new").await;
    group.network.heal(old);
    let expected = vec!["kept".to_owned(), "new".to_owned()];
    until_all_have(&group, &expected).await;
    group.until_all_follow().await;
    assert!(group.handle(old).quarantined().is_empty(), "uncommitted entries are not kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_in_flight_when_leadership_is_lost_have_an_unknown_outcome() {
    let group = Group::start(Plan::failover()).await;
    group.prepare_topic().await;
    let (old, sending) = isolate_leader_and_send(&group).await;
    until_replaced(&group, old).await;
    group.network.heal(old);
    let answer = sending.await.unwrap();
    assert!(matches!(answer, Err(ProposeError::LeadershipLost)), "{answer:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_graceful_stop_transfers_leadership_in_time() {
    let mut group = Group::start(Plan::raft()).await;
    group.prepare_topic().await;
    group.send("before").await;
    // This broker goes on running, so that only a transfer can replace it.
    group.nodes[0].broker.as_ref().unwrap().prepare_stop().await;
    until_replaced(&group, 0).await;
    group.until_all_follow().await;

    let old = group.leader().await;
    let start = Instant::now();
    let watching = (0..3).filter(|index| *index != old).map(|index| {
        let mut view = group.handle(index).watch();
        tokio::spawn(async move { view.wait_for(|view| view.is_leader()).await.map(|_| start.elapsed()) })
    });
    let watching: Vec<_> = watching.collect();
    group.stop(old).await;
    let stopped = start.elapsed();
    let mut has_successor = false;
    for node in group.running() {
        has_successor |= group.status(node).await.consensus.unwrap().role == ElectionRole::Leader;
    }
    assert!(
        has_successor || stopped >= STEP_DOWN_TIMEOUT,
        "it has stopped after {stopped:?} without a successor"
    );
    group.send("after").await;
    let took = futures::future::select_all(watching).await.0.unwrap().unwrap();
    // An election after a timeout would take a second with the default settings.
    timing::record("leader stopped", "time until another leads", took, Duration::from_millis(900));
    group.start_node(old).await;
    until_all_have(&group, &["before".to_owned(), "after".to_owned()]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_group_recovers_after_all_replicas_were_killed() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    for number in 0..20 {
        send(&group.handle(leader), &number.to_string()).await;
    }
    for index in 0..3 {
        group.kill(index);
    }
    group.plan = Plan::failover();
    for index in 0..3 {
        group.start_node(index).await;
    }
    group.leader().await;
    until_all_have(&group, &(0..20).map(|n| n.to_string()).collect::<Vec<_>>()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_stops_when_a_leader_contradicts_its_committed_log() {
    let group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    let (target, liar) = ((leader + 1) % 3, group.view((leader + 2) % 3).node);
    let view = until("something is committed there", async || {
        let view = group.status(target).await.consensus.unwrap();
        (view.commit > LogIndex(1)).then_some(view)
    })
    .await;
    group.append_first(target, liar, view.highest.number + 1, BatchKind::Epoch, b"").await;
    let reason = group.failure(target).await;
    assert!(reason.contains("conflicts with the committed entry 1"), "{reason}");
    assert_eq!((group.view(target).role, group.view(target).problem), (Role::Fenced, reason));
}
