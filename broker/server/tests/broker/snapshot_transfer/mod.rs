//! Snapshot transfers: a replica that needs batches which the leader's log no longer has receives the leader's log and
//! state, despite failures on either side.
//!
//! A leader waits for one lease before it sends another snapshot to the same follower. So tests with a second transfer
//! need short leases, as those with a failover do, and the helpers expect that any node may lead.

mod damage;
mod marker;

use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use mainstay_consensus::Mode;
use mainstay_messaging::{
    Ack, Command, CreateTopic, GroupName, MessageKind, Outcome, Publish, QueueCount, QueueId, ResetGroup,
    ResetTo, TopicKind, TopicName,
};
use mainstay_node::host::Role;
use mainstay_record::{LogIndex, Timestamp};
use mainstay_storage::{FileSystem, LogBase, MemFileSystem, TailFate};

use marker::{open_log, remove_snapshots, write_marker};

use crate::membership::change_members;
use crate::support::{Group, Plan, Stall, bodies, large, publish, random, receive, soon, until};

/// Settings with which the log is truncated soon.
const SHORT_RETENTION: &str = "snapshot_every = \"1MiB\"\nretention = {size = \"2MiB\"}";

async fn fill(group: &Group, numbers: std::ops::Range<usize>) {
    for number in numbers {
        group.send(&large(number)).await;
    }
}

async fn consume(group: &Group, mut count: usize) {
    let (readers, topic) = (GroupName::new("readers").unwrap(), TopicName::new("orders").unwrap());
    while count > 0 {
        let leader = group.handle(group.leader().await);
        let Ok(taken) = leader.receive(receive("orders", "readers", 600_000), soon()).await else {
            // The lost answer may have had messages, which would stay invisible and keep the log.
            group
                .propose(Command::ResetGroup(ResetGroup { group: readers, topic, to: ResetTo::Latest }))
                .await;
            return;
        };
        assert!(!taken.is_empty(), "{count} messages are missing");
        count = count.saturating_sub(taken.len());
        let handles = taken.iter().map(|delivery| delivery.handle).collect();
        let ack = Ack { group: readers.clone(), topic: topic.clone(), handles, by: String::new() };
        group.propose(Command::Ack(ack)).await;
    }
}

/// A group with a stopped follower that needs batches which the other logs no longer have. Returns the leader and the
/// follower.
async fn group_with_stale_follower(plan: Plan) -> (Group, usize, usize) {
    let mut group = Group::start(Plan { storage: SHORT_RETENTION, ..plan }).await;
    let behind = 1;
    group.prepare_topic().await;
    fill(&group, 0..10).await;
    group.until_replicated(behind).await;
    let last = last_batch(&group, behind).await;
    group.kill(behind);
    advance_log_start(&group, 10..130, last).await;
    let leader = group.leader().await;
    (group, leader, behind)
}

async fn last_batch(group: &Group, node: usize) -> LogIndex {
    group.status(node).await.consensus.unwrap().last.index
}

/// Sends and consumes messages until the logs of all running nodes start after `last`.
async fn advance_log_start(group: &Group, numbers: std::ops::Range<usize>, last: LogIndex) {
    let count = numbers.len();
    fill(group, numbers).await;
    consume(group, count - 20).await;
    until_truncated(group, &group.running(), last).await;
}

async fn until_truncated(group: &Group, nodes: &[usize], last: LogIndex) {
    for node in nodes {
        until("the log is truncated", async || (group.status(*node).await.first > last.next()).then_some(()))
            .await;
    }
}

/// Waits until `node` has caught up with the leader, and checks that both have the same messages at the same offsets.
async fn until_caught_up(group: &Group, node: usize) {
    let before = group.bodies().await;
    let range =
        async |of| group.handle(of).query(|state| state.queue_range("orders", QueueId(0))).await.unwrap();
    until("it has all messages", async || {
        let leader = group.leader().await;
        let caught_up = group.status(node).await.consensus?.integrity.caught_up;
        if !caught_up || range(node).await != range(leader).await {
            return None;
        }
        // Retention may delete consumed messages meanwhile.
        let expected = bodies(&group.handle(leader)).await;
        assert!(before.ends_with(&expected) && expected.last() == before.last());
        (bodies(&group.handle(node)).await == expected).then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_that_is_far_behind_receives_a_snapshot() {
    let (mut group, leader, behind) = group_with_stale_follower(Plan::failover()).await;
    let third = 3 - leader - behind;
    group.start_node(behind).await;
    until_caught_up(&group, behind).await;
    assert!(group.status(behind).await.first > LogIndex(1));
    fill(&group, 130..140).await;
    group.kill(leader);
    let held = group.bodies().await;
    assert_eq!(held.last(), Some(&large(139)), "nothing acknowledged is lost");
    group.send("with the restored follower").await;
    // The restored follower is now the only one that can bring the restarted node up to date.
    group.kill(third);
    group.start_node(leader).await;
    group.send("after").await;
    until_caught_up(&group, behind).await;
    group.kill(behind);
    group.start_node(behind).await;
    until_caught_up(&group, behind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_on_the_follower_do_not_prevent_the_transfer() {
    let (mut group, _, behind) = group_with_stale_follower(Plan::failover()).await;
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
        until_caught_up(&group, behind).await;
        last = last_batch(&group, behind).await;
        group.kill(behind);
        let from = 130 + 100 * round as usize;
        advance_log_start(&group, from..from + 100, last).await;
    }
    assert!(interrupted > 1, "only {interrupted} transfers were interrupted");
}

#[tokio::test(flavor = "multi_thread")]
async fn leftovers_of_an_earlier_transfer_are_removed() {
    let (mut group, leader, behind) = group_with_stale_follower(Plan::failover()).await;
    group.start_node(behind).await;
    until_caught_up(&group, behind).await;
    let before = group.status(behind).await.consensus.unwrap().integrity.losses;
    group.kill(behind);
    // Simulates a power cut at the start of a second transfer: its marker is written, but the log still has the batches
    // of the first one, which was never completed.
    let fs = group.nodes[behind].fs.clone();
    remove_snapshots(&fs);
    let membership = group.status(leader).await.consensus.unwrap().membership.non_empty().unwrap();
    write_marker(&fs, &LogBase::default(), &membership);
    group.network.isolate(behind).await;
    group.start_node(behind).await;
    let losses = group.status(behind).await.consensus.unwrap().integrity.losses;
    assert_eq!(losses, before + 1, "the log may have had acknowledged messages");
    group.network.heal(behind);
    until_caught_up(&group, behind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_leader_sends_the_snapshot_when_the_first_one_dies() {
    let (mut group, _, behind) = group_with_stale_follower(Plan::failover()).await;
    let held = group.bodies().await;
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
    let leader = group.leader().await;
    group.kill(leader);
    stall.set(false);
    group.start_node(leader).await;
    until_caught_up(&group, behind).await;
    assert_eq!(group.bodies().await.last(), held.last());
}

#[tokio::test(flavor = "multi_thread")]
async fn the_divergent_tail_of_the_follower_is_quarantined() {
    let mut group = Group::start(Plan { storage: SHORT_RETENTION, ..Plan::async_pair() }).await;
    group.lead(0).await;
    group.prepare_topic().await;
    fill(&group, 0..5).await;
    group.until_replicated(1).await;
    group.network.isolate(0).await;
    group.grant_long_lease(0).await;
    group.send("only here").await;
    group.kill(0);
    group.network.heal(0);
    group.promote(1).await;
    fill(&group, 5..130).await;
    consume(&group, 100).await;
    until("its log is truncated", async || (group.status(1).await.first > LogIndex(20)).then_some(())).await;
    group.start_node(0).await;
    until_caught_up(&group, 0).await;
    let quarantined = group.nodes[0].fs.list(Path::new("/data/quarantine")).unwrap_or_default();
    let quarantined: Vec<_> =
        quarantined.into_iter().filter(|name| !name.to_string_lossy().ends_with(".tmp")).collect();
    assert_eq!(quarantined.len(), 1, "{quarantined:?}");
}

/// Sends a message that is delivered in an hour. Its body keeps the log from being truncated any further.
async fn pin_log_start(group: &Group) {
    let (name, queues) = (TopicName::new("later").unwrap(), QueueCount::new(1).unwrap());
    let topic = Command::CreateTopic(CreateTopic::new(name, TopicKind::Delay, queues));
    let Command::Publish(message) = publish("later", "kept") else { unreachable!("it publishes") };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_millis() as u64;
    let kind = MessageKind::Delay { deliver_at: Timestamp(now + 3_600_000) };
    for command in [topic, Command::Publish(Publish { kind, ..message })] {
        let outcome = group.propose(command).await;
        assert!(!matches!(outcome, Outcome::Refused(_)), "{outcome:?}");
    }
}

/// Two replicas in mode Async with truncated logs. Node 0 leads alone until its snapshots cover only batches that no
/// other replica has. Then it is killed, and node 1 is promoted. Returns the last batch that both have.
async fn group_with_divergent_leader() -> (Group, LogIndex) {
    let mut group = Group::start(Plan { storage: SHORT_RETENTION, ..Plan::async_pair() }).await;
    group.lead(0).await;
    group.prepare_topic().await;
    fill(&group, 0..100).await;
    consume(&group, 100).await;
    until("both logs are truncated", async || {
        let firsts = [group.status(0).await.first, group.status(1).await.first];
        (firsts.iter().all(|first| *first > LogIndex(1))).then_some(())
    })
    .await;
    pin_log_start(&group).await;
    let sent = group.status(0).await.applied;
    group.until_replicated(1).await;
    group.network.isolate(0).await;
    group.grant_long_lease(0).await;
    fill(&group, 100..200).await;
    until("all its snapshots cover unreplicated batches", async || {
        (group.status(0).await.snapshot? > sent.next()).then_some(())
    })
    .await;
    assert!(group.status(0).await.first <= sent, "the replicated part of the log is kept");
    let replicated = group.status(1).await.applied;
    group.kill(0);
    group.promote(1).await;
    group.send("after").await;
    (group, replicated)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_log_truncated_below_its_oldest_snapshot_is_reset() {
    let (mut group, _) = group_with_divergent_leader().await;
    group.network.heal(0);
    group.start_node(0).await;
    until_caught_up(&group, 0).await;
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
    until_caught_up(&group, 0).await;
    assert_eq!(bodies(&group.handle(0)).await.last().unwrap(), "after");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_volume_receives_a_snapshot() {
    let (mut group, leader, behind) = group_with_stale_follower(Plan::raft()).await;
    group.nodes[behind].fs = MemFileSystem::new(77);
    group.start_node(behind).await;
    until("it waits as a learner", async || (group.view(behind).role == Role::Learner).then_some(())).await;
    change_members(&group, Mode::Raft, &[0, 1, 2]).await;
    until_caught_up(&group, behind).await;
    until("it is a voter", async || (group.view(behind).role == Role::Follower).then_some(())).await;
    group.kill(3 - leader - behind);
    group.send("with the new one").await;
    // The transferred state contains the current membership.
    group.kill(behind);
    group.start_node(behind).await;
    group.send("again").await;
    until_caught_up(&group, behind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_has_received_a_snapshot_serves_a_follower_from_before_it() {
    let plan = Plan { members: 5, ..Plan::raft() };
    let (mut group, leader, behind) = group_with_stale_follower(plan).await;
    let late = (behind + 1) % 5;
    let last = group.status(leader).await.applied;
    group.kill(late);
    fill(&group, 130..160).await;
    until("a newer snapshot", async || group.status(leader).await.snapshot.filter(|at| *at > last)).await;
    group.start_node(behind).await;
    until_caught_up(&group, behind).await;
    group.lead(behind).await;
    group.start_node(late).await;
    until_caught_up(&group, late).await;
}
