//! The state file that marks an unfinished snapshot transfer. A start that finds it clears the log only after it has
//! counted the data loss. The marker is removed once it is obsolete.

use std::path::Path;
use std::sync::Arc;

use mainstay_consensus::{LogIntegrity, Membership, Mode};
use mainstay_record::{GroupId, LogIndex};
use mainstay_storage::{
    FileSystem, Flush, Log, LogBase, LogOptions, MemFileSystem, Recovered, StateFile, TailFate,
};

use super::{
    consume, fill, group_with_divergent_leader, group_with_stale_follower, last_batch, until_caught_up,
    until_truncated,
};
use crate::support::{Group, Plan, bodies, soon, until};

/// Writes the marker of a transfer that resets the log to start after `log_base`.
pub(crate) fn write_marker(fs: &MemFileSystem, log_base: &LogBase, membership: &Membership) {
    let membership = membership.encode();
    let mut value = vec![1];
    value.extend((membership.len() as u32).to_le_bytes());
    value.extend(&membership);
    value.extend(&log_base.to_bytes());
    StateFile::open(Arc::new(fs.clone()), Path::new("/data/refill")).unwrap().store(&value).unwrap();
}

/// Removes the snapshots of a stopped node.
pub(crate) fn remove_snapshots(fs: &MemFileSystem) {
    let folder = Path::new("/data/snapshot");
    for name in fs.list(folder).unwrap() {
        fs.remove(&folder.join(name)).unwrap();
    }
    fs.sync_dir(folder).unwrap();
}

/// Opens the log of a stopped node.
pub(crate) fn open_log(fs: &MemFileSystem) -> (Log, Recovered) {
    let options = LogOptions {
        directory: "/data".into(),
        group: GroupId(0),
        segment_bytes: 1 << 20,
        flush: Flush::Sync,
        cache_bytes: 1 << 20,
    };
    Log::open(Arc::new(fs.clone()), options, Box::new(|_| {})).unwrap()
}

/// Reads a state file.
fn load(fs: &MemFileSystem, name: &str) -> Vec<u8> {
    let file = StateFile::open(Arc::new(fs.clone()), Path::new("/data").join(name)).unwrap();
    file.load().unwrap().unwrap_or_default()
}

async fn membership(group: &Group, node: usize) -> Membership {
    group.status(node).await.consensus.unwrap().membership.non_empty().unwrap()
}

async fn integrity(group: &Group, node: usize) -> LogIntegrity {
    group.status(node).await.consensus.unwrap().integrity
}

/// A group in which a follower has caught up by a snapshot transfer. Its log may contain acknowledged messages. Returns
/// the leader and the follower.
async fn group_after_transfer(plan: Plan) -> (Group, usize, usize) {
    let (mut group, leader, behind) = group_with_stale_follower(plan).await;
    group.start_node(behind).await;
    until_caught_up(&group, behind).await;
    (group, leader, behind)
}

/// Starts the node alone, so that it cannot catch up, and checks that it has counted another data loss.
async fn assert_loss_counted(mut group: Group, node: usize, losses: u64) {
    group.start_node(node).await;
    let integrity = integrity(&group, node).await;
    assert!(!integrity.caught_up && integrity.losses > losses, "{integrity:?} after {losses} losses");
}

#[tokio::test(flavor = "multi_thread")]
async fn clearing_a_log_counts_a_data_loss() {
    let (mut group, replicated) = group_with_divergent_leader().await;
    let membership = membership(&group, 1).await;
    group.kill(1);
    let fs = &group.nodes[0].fs;
    let (log, _) = open_log(fs);
    log.truncate(replicated, TailFate::Quarantine);
    log.close().unwrap();
    write_marker(fs, &LogBase::default(), &membership);
    assert_loss_counted(group, 0, 0).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_next_to_an_intact_log_counts_a_data_loss() {
    let (mut group, leader, behind) = group_after_transfer(Plan::raft()).await;
    let membership = membership(&group, leader).await;
    let losses = integrity(&group, behind).await.losses;
    (0..3).for_each(|node| group.kill(node));
    let fs = &group.nodes[behind].fs;
    remove_snapshots(fs);
    write_marker(fs, &LogBase::default(), &membership);
    assert_loss_counted(group, behind, losses).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_marker_at_the_log_start_offset_counts_a_data_loss() {
    let (mut group, leader, behind) = group_after_transfer(Plan::raft()).await;
    let membership = membership(&group, leader).await;
    let losses = integrity(&group, behind).await.losses;
    (0..3).for_each(|node| group.kill(node));
    let fs = &group.nodes[behind].fs;
    let (log, recovered) = open_log(fs);
    log.close().unwrap();
    write_marker(fs, &recovered.base, &membership);
    assert_loss_counted(group, behind, losses).await;
}

/// The transfer was marked, but the node caught up without it.
#[tokio::test(flavor = "multi_thread")]
async fn a_start_with_the_complete_log_removes_the_marker() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    group.prepare_topic().await;
    fill(&group, 0..10).await;
    let follower = (leader + 1) % 3;
    until("the follower has all messages", async || {
        (bodies(&group.handle(follower)).await.len() == 10).then_some(())
    })
    .await;
    group.until_replicated(follower).await;
    let membership = membership(&group, leader).await;
    group.kill(follower);
    let fs = &group.nodes[follower].fs;
    let (log, _) = open_log(fs);
    let base = log.base_at(LogIndex(4)).unwrap();
    log.close().unwrap();
    write_marker(fs, &base, &membership);
    group.start_node(follower).await;
    fill(&group, 10..20).await;
    until_caught_up(&group, follower).await;
    group.kill(follower);
    let file =
        StateFile::open(Arc::new(group.nodes[follower].fs.clone()), Path::new("/data/refill")).unwrap();
    let left = file.load().unwrap().unwrap_or_default();
    assert!(left.is_empty(), "a later start might clear an intact log");
}

/// While the log is empty, only the marker contains the current membership.
#[tokio::test(flavor = "multi_thread")]
async fn the_membership_survives_when_log_and_marker_are_cleared() {
    let (mut group, leader, behind) = group_after_transfer(Plan::raft()).await;
    let first = membership(&group, leader).await;
    let later = Membership::new(first.version() + 1, Mode::Raft, first.members().to_vec()).unwrap();
    (0..3).for_each(|node| group.kill(node));
    let (log, recovered) = open_log(&group.nodes[behind].fs);
    log.close().unwrap();
    write_marker(&group.nodes[behind].fs, &recovered.base, &later);
    group.start_node(behind).await;
    until("the marker is removed", async || load(&group.nodes[behind].fs, "refill").is_empty().then_some(()))
        .await;
    let kept = Membership::decode(&load(&group.nodes[behind].fs, "membership")).unwrap();
    assert_eq!(kept, later);
}

#[tokio::test(flavor = "multi_thread")]
async fn metadata_stays_available_during_a_snapshot_transfer() {
    let (group, leader, behind) = group_after_transfer(Plan::failover()).await;
    let handle = group.handle(behind);
    assert!(handle.metadata().topic("orders").is_some());
    // The running follower is isolated while the other logs are truncated.
    group.network.isolate(behind).await;
    let had = last_batch(&group, behind).await;
    fill(&group, 130..260).await;
    consume(&group, 110).await;
    until_truncated(&group, &[leader, 3 - leader - behind], had).await;
    group.network.heal(behind);
    let (mut checks, deadline) = (0, soon());
    while group.status(behind).await.applied <= had {
        assert!(std::time::Instant::now() < deadline, "there is no snapshot transfer");
        assert!(handle.metadata().topic("orders").is_some(), "unknown after {checks} checks");
        checks += 1;
    }
}
