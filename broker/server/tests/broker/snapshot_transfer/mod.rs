//! Snapshot transfers: a replica that needs batches which the leader's log no longer has receives the leader's log and
//! state, despite failures on either side.

mod damage;
mod marker;

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use mainstay_broker::host::{GroupHandle, Role};
use mainstay_consensus::Mode;
use mainstay_messaging::{
    Ack, Command, CreateTopic, GroupName, MessageKind, Outcome, Publish, QueueCount, QueueId, TopicKind,
    TopicName,
};
use mainstay_record::{LogIndex, Timestamp};
use mainstay_storage::{FileSystem, LogBase, MemFileSystem, TailFate};

use marker::{open_log, remove_snapshots, write_marker};

use crate::membership::until_members_are;
use crate::support::{
    Group, Plan, Stall, TIMEOUT, bodies, large, lead, prepare_topic, publish, random, receive, send, soon,
    until,
};

/// Settings with which the log is truncated soon.
const SHORT_RETENTION: &str = "snapshot_every = \"1MiB\"\nretention = {size = \"2MiB\"}";

async fn fill(handle: &GroupHandle, numbers: std::ops::Range<usize>) {
    for number in numbers {
        send(handle, &large(number)).await;
    }
}

async fn consume(handle: &GroupHandle, mut count: usize) {
    while count > 0 {
        let taken = handle.receive(receive("orders", "readers", 60_000), soon()).await.unwrap();
        count = count.saturating_sub(taken.len());
        let ack = Command::Ack(Ack {
            group: GroupName::new("readers").unwrap(),
            topic: TopicName::new("orders").unwrap(),
            handles: taken.iter().map(|delivery| delivery.handle).collect(),
            by: String::new(),
        });
        handle.propose(ack, soon()).await.unwrap();
    }
}

/// A group with a stopped follower that needs batches which the other logs no longer have. Returns the leader and the
/// follower.
async fn group_with_stale_follower(plan: Plan) -> (Group, usize, usize) {
    let mut group = Group::start(plan).await;
    let leader = match group.nodes.len() {
        2 => {
            lead(&group, 0, 1).await;
            0
        }
        _ => group.leader().await,
    };
    let behind = (leader + 1) % group.nodes.len();
    prepare_topic(&group.handle(leader)).await;
    fill(&group.handle(leader), 0..10).await;
    until("the follower has all messages", async || {
        (bodies(&group.handle(behind)).await.len() == 10).then_some(())
    })
    .await;
    let last = group.status(behind).await.applied;
    group.kill(behind);
    if group.nodes.len() == 2 {
        extend_lease(&group, leader).await;
    }
    advance_log_start(&group, leader, 10..130, last).await;
    (group, leader, behind)
}

/// Sends and consumes messages until the logs of all running nodes start after `last`.
async fn advance_log_start(group: &Group, leader: usize, numbers: std::ops::Range<usize>, last: LogIndex) {
    let (handle, running) = (group.handle(leader), group.running());
    let count = numbers.len();
    fill(&handle, numbers).await;
    consume(&handle, count - 20).await;
    until("the logs are truncated", async || {
        for node in &running {
            if group.status(*node).await.first <= last.next() {
                return None;
            }
        }
        Some(())
    })
    .await;
}

/// Promotes the node by force, and waits until it serves.
async fn promote_by_force(group: &Group, node: usize) {
    let handle = group.handle(node);
    until("it is promoted", async || {
        let _ = handle.promote(2, handle.clock_now().plus(TIMEOUT)).await;
        (group.view(node).role == Role::Leader).then_some(())
    })
    .await;
    extend_lease(group, node).await;
    until("it serves", async || group.view(node).serving.then_some(())).await;
}

/// Extends the operator's lease of the leader.
async fn extend_lease(group: &Group, node: usize) {
    let handle = group.handle(node);
    let until_then = handle.clock_now().plus(TIMEOUT * 4);
    handle.grant_lease(group.view(node).epoch, until_then).await.unwrap();
}

/// Waits until `node` has caught up with `leader`, and checks that both have the same messages.
async fn until_caught_up(group: &Group, node: usize, leader: usize) {
    let before = bodies(&group.handle(leader)).await;
    until("it has all messages", async || {
        // Retention may delete consumed messages meanwhile.
        let expected = bodies(&group.handle(leader)).await;
        assert!(before.ends_with(&expected) && expected.last() == before.last());
        let status = group.status(node).await;
        let caught_up = status.consensus.is_some_and(|view| view.integrity.caught_up);
        (caught_up && bodies(&group.handle(node)).await == expected).then_some(())
    })
    .await;
    let ranges = [node, leader].map(async |of| {
        let range = group.handle(of).query(|state| state.queue_range("orders", QueueId(0))).await.unwrap();
        range.unwrap()
    });
    let [own, other] = futures::future::join_all(ranges).await.try_into().unwrap();
    assert_eq!(own, other);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_far_behind_receives_a_snapshot() {
    let (mut group, leader, behind) =
        group_with_stale_follower(Plan { storage: SHORT_RETENTION, ..Plan::raft() }).await;
    let third = 3 - leader - behind;
    group.start_node(behind).await;
    until_caught_up(&group, behind, leader).await;
    assert!(group.status(behind).await.first > LogIndex(1));
    fill(&group.handle(leader), 130..140).await;
    group.kill(leader);
    let next = group.leader().await;
    let held = bodies(&group.handle(next)).await;
    assert_eq!(held.last(), Some(&large(139)), "nothing acknowledged is lost");
    send(&group.handle(next), "with the restored follower").await;
    // The restored follower is now the only one that can bring the restarted node up to date.
    group.kill(third);
    group.start_node(leader).await;
    let next = group.leader().await;
    send(&group.handle(next), "after").await;
    until_caught_up(&group, behind, next).await;
    group.kill(behind);
    group.start_node(behind).await;
    until_caught_up(&group, behind, next).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_on_the_follower_do_not_prevent_the_transfer() {
    let (mut group, leader, behind) =
        group_with_stale_follower(Plan { storage: SHORT_RETENTION, ..Plan::raft() }).await;
    let (mut interrupted, mut last) = (0, LogIndex(20));
    for round in 0..6 {
        let change = random(round) % 120;
        println!("round {round}: the power fails at change {change}");
        group.nodes[behind].fs.cut_power_at(change);
        let fs = Arc::new(group.nodes[behind].fs.clone());
        if group.start_node_on(behind, fs).await.is_ok() {
            let broker = group.nodes[behind].broker.as_ref().unwrap();
            let done = until("the transfer is complete", async || {
                let status = broker.group().status().await?;
                (status.first > last && status.consensus?.integrity.caught_up).then_some(())
            });
            tokio::select! {
                _ = broker.failed() => interrupted += 1,
                () = done => {}
            }
        }
        group.nodes[behind].broker = None;
        group.nodes[behind].fs = group.nodes[behind].fs.crash();
        group.start_node(behind).await;
        until_caught_up(&group, behind, leader).await;
        last = group.status(behind).await.applied;
        group.kill(behind);
        let from = 130 + 100 * round as usize;
        advance_log_start(&group, leader, from..from + 100, last).await;
    }
    assert!(interrupted > 1, "only {interrupted} transfers were interrupted");
}

#[tokio::test(flavor = "multi_thread")]
async fn leftovers_of_an_earlier_transfer_are_removed() {
    let (mut group, leader, behind) =
        group_with_stale_follower(Plan { storage: SHORT_RETENTION, ..Plan::raft() }).await;
    group.start_node(behind).await;
    until_caught_up(&group, behind, leader).await;
    let before = group.status(behind).await.consensus.unwrap().integrity.losses;
    group.kill(behind);
    // Simulates a power cut at the start of a second transfer: its marker is written, but the log still has the batches
    // of the first one, which was never completed.
    let fs = group.nodes[behind].fs.clone();
    remove_snapshots(&fs);
    let membership = group.status(leader).await.consensus.unwrap().membership.non_empty().unwrap();
    write_marker(&fs, &LogBase::default(), &membership);
    group.start_node(behind).await;
    let losses = group.status(behind).await.consensus.unwrap().integrity.losses;
    assert_eq!(losses, before + 1, "the log may have had acknowledged messages");
    until_caught_up(&group, behind, leader).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_sends_the_snapshot_when_the_first_one_dies() {
    let (mut group, leader, behind) =
        group_with_stale_follower(Plan { storage: SHORT_RETENTION, ..Plan::raft() }).await;
    let held = bodies(&group.handle(leader)).await;
    // The follower's disk hangs, so that the transfer cannot end before the test has seen it.
    let stall = Stall::default();
    group.network.isolate(behind).await;
    group.start_stalling(behind, &stall).await;
    stall.set(true);
    group.network.heal(behind);
    until("the transfer starts", async || {
        group.view(behind).problem.contains("receives log and snapshot").then_some(())
    })
    .await;
    group.kill(leader);
    stall.set(false);
    group.start_node(leader).await;
    let next = group.leader().await;
    until_caught_up(&group, behind, next).await;
    assert_eq!(bodies(&group.handle(next)).await.last(), held.last());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_divergent_tail_of_the_follower_is_quarantined() {
    let plan = Plan { replication: "mode = \"async\"", storage: SHORT_RETENTION, members: 2, ..Plan::raft() };
    let mut group = Group::start(plan).await;
    lead(&group, 0, 1).await;
    prepare_topic(&group.handle(0)).await;
    fill(&group.handle(0), 0..5).await;
    until("the messages are replicated", async || (bodies(&group.handle(1)).await.len() == 5).then_some(()))
        .await;
    group.network.isolate(0).await;
    extend_lease(&group, 0).await;
    send(&group.handle(0), "only here").await;
    group.kill(0);
    group.network.heal(0);
    let handle = group.handle(1);
    promote_by_force(&group, 1).await;
    fill(&handle, 5..130).await;
    consume(&handle, 100).await;
    until("its log is truncated", async || (group.status(1).await.first > LogIndex(20)).then_some(())).await;
    group.start_node(0).await;
    until_caught_up(&group, 0, 1).await;
    let quarantined = group.nodes[0].fs.list(Path::new("/data/quarantine")).unwrap_or_default();
    let quarantined: Vec<_> =
        quarantined.into_iter().filter(|name| !name.to_string_lossy().ends_with(".tmp")).collect();
    assert_eq!(quarantined.len(), 1, "{quarantined:?}");
}

/// Sends a message that is delivered in an hour. Its body keeps the log from being truncated any further.
async fn pin_log_start(handle: &GroupHandle) {
    let (name, queues) = (TopicName::new("later").unwrap(), QueueCount::new(1).unwrap());
    let topic = Command::CreateTopic(CreateTopic { name, kind: TopicKind::Delay, queues });
    let Command::Publish(message) = publish("later", "kept") else { unreachable!("it publishes") };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64;
    let kind = MessageKind::Delay { deliver_at: Timestamp(now + 3_600_000) };
    for command in [topic, Command::Publish(Publish { kind, ..message })] {
        let outcome = handle.propose(command, soon()).await.unwrap();
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
}

/// Two replicas in mode Async with truncated logs. Node 0 leads alone until its snapshots cover only batches that no
/// other replica has. Then it is killed, and node 1 is promoted. Returns the last batch that both have.
async fn group_with_divergent_leader() -> (Group, LogIndex) {
    let plan = Plan { replication: "mode = \"async\"", storage: SHORT_RETENTION, members: 2, ..Plan::raft() };
    let mut group = Group::start(plan).await;
    lead(&group, 0, 1).await;
    prepare_topic(&group.handle(0)).await;
    fill(&group.handle(0), 0..100).await;
    consume(&group.handle(0), 100).await;
    until("both logs are truncated", async || {
        let firsts = [group.status(0).await.first, group.status(1).await.first];
        (firsts.iter().all(|first| *first > LogIndex(1))).then_some(())
    })
    .await;
    pin_log_start(&group.handle(0)).await;
    let sent = group.status(0).await.applied;
    until("everything is replicated", async || (group.status(1).await.applied >= sent).then_some(())).await;
    group.network.isolate(0).await;
    extend_lease(&group, 0).await;
    fill(&group.handle(0), 100..200).await;
    until("all its snapshots cover unreplicated batches", async || {
        (group.status(0).await.snapshot? > sent.next()).then_some(())
    })
    .await;
    assert!(group.status(0).await.first <= sent, "the replicated part of the log is kept");
    let replicated = group.status(1).await.applied;
    group.kill(0);
    let handle = group.handle(1);
    promote_by_force(&group, 1).await;
    send(&handle, "after").await;
    (group, replicated)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_truncated_below_its_oldest_snapshot_is_reset() {
    let (mut group, _) = group_with_divergent_leader().await;
    group.network.heal(0);
    group.start_node(0).await;
    until_caught_up(&group, 0, 1).await;
    assert_eq!(bodies(&group.handle(0)).await.last().unwrap(), "after");
    assert!(group.status(0).await.consensus.unwrap().integrity.losses > 0, "it has counted the data loss");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_truncated_before_a_power_cut_is_reset_at_the_next_start() {
    let (mut group, replicated) = group_with_divergent_leader().await;
    // Simulates a power cut right after the truncation.
    let (log, _) = open_log(&group.nodes[0].fs);
    log.truncate(replicated, TailFate::Quarantine);
    log.close().unwrap();
    group.network.heal(0);
    group.start_node(0).await;
    until_caught_up(&group, 0, 1).await;
    assert_eq!(bodies(&group.handle(0)).await.last().unwrap(), "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_volume_receives_a_snapshot() {
    let (mut group, leader, behind) =
        group_with_stale_follower(Plan { storage: SHORT_RETENTION, ..Plan::raft() }).await;
    group.nodes[behind].fs = MemFileSystem::new(77);
    group.start_node(behind).await;
    until("it waits as a learner", async || (group.view(behind).role == Role::Learner).then_some(())).await;
    let voters = (0..3).map(|node| group.view(node).node).collect();
    group.handle(leader).change_membership(Mode::Raft, voters).await.unwrap();
    until_caught_up(&group, behind, leader).await;
    until("it is a voter", async || (group.view(behind).role == Role::Follower).then_some(())).await;
    // Before the change is complete, the leader needs a majority of the old voters, too.
    until_members_are(&group, &[0, 1, 2]).await;
    group.kill(3 - leader - behind);
    send(&group.handle(leader), "with the new one").await;
    // The transferred state contains the current membership.
    group.kill(behind);
    group.start_node(behind).await;
    // The last leader steps down if the start takes longer than its leases.
    until("a leader accepts a message", async || {
        let handle = group.handle(group.leader().await);
        handle.propose(publish("orders", "again"), soon()).await.ok()
    })
    .await;
    let newest = group.leader().await;
    until_caught_up(&group, if newest == leader { behind } else { leader }, newest).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_has_received_a_snapshot_serves_a_follower_from_before_it() {
    let plan = Plan { storage: SHORT_RETENTION, members: 5, ..Plan::raft() };
    let (mut group, leader, behind) = group_with_stale_follower(plan).await;
    let late = (behind + 1) % 5;
    let last = group.status(leader).await.applied;
    group.kill(late);
    fill(&group.handle(leader), 130..160).await;
    until("a newer snapshot", async || group.status(leader).await.snapshot.filter(|at| *at > last)).await;
    group.start_node(behind).await;
    until_caught_up(&group, behind, leader).await;
    until("the receiver leads", async || {
        let leader = group.leader().await;
        if leader != behind {
            let _ = group.handle(leader).step_down(Some(group.view(behind).node)).await;
        }
        (leader == behind).then_some(())
    })
    .await;
    group.start_node(late).await;
    until_caught_up(&group, late, behind).await;
}
