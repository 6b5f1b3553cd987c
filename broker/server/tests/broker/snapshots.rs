//! Snapshots and log retention: a restart replays only the log after the newest snapshot, old messages are deleted, and
//! retained messages are neither lost nor moved.

use std::io::IoSlice;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_messaging::{Ack, Command, GroupName, Outcome, PublishTarget, QueueId, QueueOffset, TopicName};
use mainstay_node::host::GroupHandle;
use mainstay_record::{GroupId, LogIndex};
use mainstay_storage::{FileSystem, Snapshot, SnapshotStore, Unsynced};

use crate::support::{
    Group, Plan, TIMEOUT, bodies, large, prepare_topic, publish, random, receive, send, soon, until,
};

const FREQUENT_SNAPSHOTS: &str = "snapshot_every = \"1MiB\"";
/// Longer than the one second between two retention checks. A check that deletes nothing cannot be observed.
const RETENTION_CHECK: Duration = Duration::from_millis(1500);

async fn single(storage: &'static str) -> Group {
    let group = Group::start(Plan { storage, ..Plan::single() }).await;
    group.leader().await;
    prepare_topic(&group.handle(0)).await;
    group
}

/// Sends `count` messages, numbered from `from`.
async fn fill(handle: &GroupHandle, from: usize, count: usize) {
    for number in from..from + count {
        send(handle, &large(number)).await;
    }
}

async fn snapshot_after(group: &Group, node: usize, index: LogIndex) -> LogIndex {
    until("a snapshot", async || group.status(node).await.snapshot.filter(|at| *at > index)).await
}

fn files(group: &Group, node: usize) -> Vec<PathBuf> {
    let folder = Path::new("/data/snapshot");
    let names = group.nodes[node].fs.list(folder).unwrap();
    let snapshots = names.into_iter().filter(|name| name.to_string_lossy().ends_with(".snap"));
    snapshots.map(|name| folder.join(name)).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_restart_replays_only_the_log_after_the_newest_snapshot() {
    let mut group = single(FREQUENT_SNAPSHOTS).await;
    let handle = group.handle(0);
    fill(&handle, 0, 60).await;
    let taken = handle.receive(receive("orders", "readers", 60_000), soon()).await.unwrap();
    let ack = Command::Ack(Ack {
        group: GroupName::new("readers").unwrap(),
        topic: TopicName::new("orders").unwrap(),
        handles: taken.iter().map(|delivery| delivery.handle).collect(),
        by: String::new(),
    });
    handle.propose(ack, soon()).await.unwrap();
    let acked = group.status(0).await.applied;
    fill(&handle, 60, 30).await;
    let snapshot = snapshot_after(&group, 0, acked).await;
    let before = group.status(0).await;
    assert!(before.applied.0 > 90, "{before:?}");
    group.kill(0);
    group.start_node(0).await;
    group.leader().await;
    let after = group.status(0).await;
    assert!(after.snapshot >= Some(snapshot));
    assert!(after.replayed <= after.applied.0 - snapshot.0, "nothing before the snapshot: {after:?}");
    assert!(after.replayed < 60, "less than the whole log: {after:?}");
    assert!(group.handle(0).metadata().topic("orders").is_some());
    assert_eq!(bodies(&group.handle(0)).await, (0..90).map(large).collect::<Vec<_>>());
    let next = group.handle(0).receive(receive("orders", "readers", 60_000), soon()).await.unwrap();
    assert_eq!(next[0].offset.0 as usize, taken.len(), "acknowledged messages stay acknowledged");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_large_state_is_saved_less_often() {
    let group = single("segment_bytes = \"16MiB\"\nsnapshot_every = \"1MiB\"").await;
    let handle = group.handle(0);
    // The state keeps these tags, so a snapshot has 1.2 MB.
    let tagged = |number: usize| {
        let Command::Publish(mut message) = publish("orders", "") else { unreachable!() };
        message.tag = Some(format!("{number:01000}"));
        Command::Publish(message)
    };
    handle.propose_many((0..1200).map(tagged).collect(), soon()).await.unwrap();
    let first = snapshot_after(&group, 0, LogIndex(0)).await;
    // Each of these records has 100 kB, because its id is as long as its body.
    fill(&handle, 0, 60).await;
    let second = snapshot_after(&group, 0, first).await;
    assert!(second.0 >= first.0 + 48, "{first:?}, then {second:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_snapshot_is_skipped() {
    let mut group = single(FREQUENT_SNAPSHOTS).await;
    fill(&group.handle(0), 0, 30).await;
    let first = snapshot_after(&group, 0, LogIndex(0)).await;
    fill(&group.handle(0), 30, 40).await;
    snapshot_after(&group, 0, first).await;
    group.kill(0);
    let newest = files(&group, 0).pop().unwrap();
    group.nodes[0].fs.flip_bit(&newest, 700, 3).unwrap();
    let damaged = group.nodes[0].fs.contents(&newest).unwrap();
    group.start_node(0).await;
    group.leader().await;
    assert_eq!(bodies(&group.handle(0)).await, (0..70).map(large).collect::<Vec<_>>());
    // The replay may write an intact snapshot of the same name.
    let is_kept = group.nodes[0].fs.contents(&newest).is_ok_and(|content| content == damaged);
    assert!(!is_kept, "it must not count as one of the two retained snapshots");
    for file in files(&group, 0) {
        let _ = group.nodes[0].fs.flip_bit(&file, 700, 3);
    }
    group.kill(0);
    group.start_node(0).await;
    group.leader().await;
    assert_eq!(bodies(&group.handle(0)).await.len(), 70, "the log still has all batches");
}

#[tokio::test(flavor = "multi_thread")]
async fn above_its_size_limit_the_log_loses_consumed_messages() {
    let mut group = single("snapshot_every = \"1MiB\"\nretention = {size = \"2MiB\"}").await;
    let handle = group.handle(0);
    fill(&handle, 0, 100).await;
    tokio::time::sleep(RETENTION_CHECK).await;
    let range = handle.query(|state| state.queue_range("orders", QueueId(0)).unwrap()).await.unwrap();
    assert_eq!(range, QueueOffset(0)..QueueOffset(100), "nothing is consumed yet");
    let mut consumed = 0;
    while consumed < 90 {
        let taken = handle.receive(receive("orders", "readers", 60_000), soon()).await.unwrap();
        consumed += taken.len();
        let ack = Command::Ack(Ack {
            group: GroupName::new("readers").unwrap(),
            topic: TopicName::new("orders").unwrap(),
            handles: taken.iter().map(|delivery| delivery.handle).collect(),
            by: String::new(),
        });
        handle.propose(ack, soon()).await.unwrap();
    }
    let start = until("messages are deleted", async || {
        let range = handle.query(|state| state.queue_range("orders", QueueId(0)).unwrap()).await.unwrap();
        assert_eq!(range.end, QueueOffset(100));
        (range.start.0 >= 40).then_some(range.start.0)
    })
    .await;
    assert!(start as usize <= consumed, "unconsumed messages stay");
    let first = until("the log is truncated", async || {
        let status = group.status(0).await;
        (status.first > LogIndex(30)).then_some(status.first)
    })
    .await;
    drop(handle);
    group.kill(0);
    group.start_node(0).await;
    group.leader().await;
    assert!(group.status(0).await.first >= first);
    let held = bodies(&group.handle(0)).await;
    assert_eq!(held.last().unwrap(), &large(99));
    assert_eq!(held.first().unwrap(), &large(100 - held.len()), "no gap");
    send(&group.handle(0), "after").await;
}

fn intact_snapshots(group: &Group) -> Vec<Snapshot> {
    let fs = Arc::new(group.nodes[0].fs.clone());
    SnapshotStore::open(fs, Path::new("/data"), GroupId(0)).unwrap().list().unwrap()
}

/// Cuts the power at random writes to the disk, while snapshots are written and the log's prefix is truncated. In every
/// other round, the newest snapshot is damaged, too.
async fn power_cuts(storage: &'static str) {
    let mut group = single(storage).await;
    let mut acknowledged: Vec<(u64, String)> = Vec::new();
    let (mut number, mut log_start) = (0, 0);
    for round in 0..12 {
        let handle = group.handle(0);
        let change = 50 + random(round) % 800;
        println!("round {round}: the power fails at change {change}");
        if round % 3 == 2 {
            // On a fast machine, the power would always fail before any message is old enough to be deleted.
            let (first, deadline) = (group.status(0).await.first, Instant::now() + TIMEOUT);
            while group.status(0).await.first == first {
                let text = large(number);
                let stored = handle.propose(publish("orders", &text), soon()).await;
                let Some(offset) = stored.as_ref().ok().and_then(Outcome::offset) else {
                    panic!("{stored:?}")
                };
                acknowledged.push((offset.0, text));
                number += 1;
                assert!(Instant::now() < deadline, "the log is not truncated");
            }
        }
        group.nodes[0].fs.cut_power_at(change);
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let text = large(number);
            match handle.propose(publish("orders", &text), soon()).await {
                Ok(Outcome::Published { target: PublishTarget::Queue { offset, .. }, .. }) => {
                    acknowledged.push((offset.0, text))
                }
                Ok(other) => panic!("{other:?}"),
                Err(_) => break,
            }
            number += 1;
            assert!(Instant::now() < deadline, "the power does not fail");
        }
        drop(handle);
        group.nodes[0].broker = None;
        group.nodes[0].fs = group.nodes[0].fs.crash();
        if round % 2 == 0
            && let [.., _, newest] = &intact_snapshots(&group)[..]
        {
            // An older snapshot covers the truncated part of the log.
            println!("round {round}: the newest snapshot is damaged");
            group.nodes[0].fs.flip_bit(&newest.path, newest.file_bytes - 1, 3).unwrap();
        }
        group.start_node(0).await;
        group.leader().await;
        let handle = group.handle(0);
        let range =
            async || handle.query(|state| state.queue_range("orders", QueueId(0)).unwrap()).await.unwrap();
        let (range, held) = until("retention deletes nothing while the messages are read", async || {
            let (before, held) = (range().await, bodies(&handle).await);
            (range().await == before).then_some((before, held))
        })
        .await;
        for (offset, text) in acknowledged.iter().filter(|(offset, _)| *offset >= range.start.0) {
            let at = (*offset - range.start.0) as usize;
            assert_eq!(
                held.get(at).map(|held| &held[..5]),
                Some(&text[..5]),
                "round {round}, offset {offset}"
            );
        }
        // The last message was not acknowledged. It may be in the log or not.
        number += 1;
        log_start = log_start.max(group.status(0).await.first.0);
    }
    assert!(log_start > 1, "the log was truncated meanwhile");
}

#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_neither_lose_nor_move_retained_messages() {
    power_cuts("snapshot_every = \"1MiB\"\nretention = {time = \"200ms\"}").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn power_cuts_lose_nothing_when_snapshots_serve_retention_only() {
    power_cuts("snapshot_every = \"1GiB\"\nretention = {time = \"200ms\"}").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn with_flush_async_a_snapshot_matches_the_log_after_a_power_cut() {
    let flush = "type = \"async\"\ninterval = \"1h\"";
    // A full segment is synced, so all messages must fit into one.
    let storage = "segment_bytes = \"16MiB\"\nsnapshot_every = \"1MiB\"";
    let mut group = Group::start(Plan { flush, storage, ..Plan::single() }).await;
    group.leader().await;
    prepare_topic(&group.handle(0)).await;
    let mut snapshots = vec![LogIndex(0)];
    for round in 0..3 {
        fill(&group.handle(0), 30 * round, 30).await;
        snapshots.push(snapshot_after(&group, 0, snapshots[round]).await);
    }
    let fs = group.nodes[0].fs.crash_with(Unsynced::Lost);
    (group.nodes[0].broker, group.nodes[0].fs) = (None, fs);
    group.start_node(0).await;
    group.leader().await;
    assert!(group.status(0).await.snapshot >= Some(snapshots[2]), "of {snapshots:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshots_of_a_truncated_tail_are_not_used() {
    let mut group = Group::start(Plan { storage: FREQUENT_SNAPSHOTS, ..Plan::async_pair() }).await;
    group.lead(0).await;
    group.prepare_topic().await;
    group.send("shipped").await;
    group.until_replicated(1).await;
    let replicated = group.status(0).await.applied;
    group.network.isolate(0).await;
    group.grant_long_lease(0).await;
    fill(&group.handle(0), 0, 60).await;
    snapshot_after(&group, 0, replicated).await;
    group.promote(1).await;
    let overtaken = files(&group, 0).pop().unwrap();
    let content = group.nodes[0].fs.contents(&overtaken).unwrap();
    group.network.heal(0);
    send(&group.handle(1), "after").await;
    let expected = ["shipped".to_owned(), "after".to_owned()];
    until("the state is rolled back", async || (bodies(&group.handle(0)).await == expected).then_some(()))
        .await;
    assert!(!files(&group, 0).contains(&overtaken), "snapshots of the truncated tail are removed");
    group.kill(0);
    // Restores the snapshot, as if the process had died before its removal.
    let file = group.nodes[0].fs.create(&overtaken).unwrap();
    file.write_all_at(&[IoSlice::new(&content)], 0).unwrap();
    group.start_node(0).await;
    until("the state is the same after a restart", async || {
        (bodies(&group.handle(0)).await == expected).then_some(())
    })
    .await;
    // The log has other batches now where the old snapshots ended, but not enough of them for a new snapshot.
    for number in 0..100 {
        send(&group.handle(1), &number.to_string()).await;
    }
    until("the follower has all", async || (bodies(&group.handle(0)).await.len() == 102).then_some(())).await;
    group.kill(0);
    group.start_node(0).await;
    let expected = bodies(&group.handle(1)).await;
    until("it has the leader's messages after another restart", async || {
        (bodies(&group.handle(0)).await == expected).then_some(())
    })
    .await;
}
