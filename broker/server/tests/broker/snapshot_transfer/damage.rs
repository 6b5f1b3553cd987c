//! Damaged snapshots: a leader replaces them, and a broker without an intact one does not start.

use std::path::Path;
use std::sync::Arc;

use mainstay_storage::{FileSystem, MemFileSystem};

use super::{group_with_stale_follower, until_caught_up};
use crate::support::Plan;

fn damage_snapshots(fs: &MemFileSystem) {
    let folder = Path::new("/data/snapshot");
    for name in fs.list(folder).unwrap() {
        // A running broker may just have replaced the file.
        let _ = fs.flip_bit(&folder.join(name), 700, 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_follower_catches_up_although_the_leaders_snapshots_are_damaged() {
    let (mut group, leader, behind) = group_with_stale_follower(Plan::failover()).await;
    damage_snapshots(&group.nodes[leader].fs);
    group.start_node(behind).await;
    until_caught_up(&group, behind).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_broker_without_an_intact_snapshot_does_not_start() {
    let (mut group, leader, behind) = group_with_stale_follower(Plan::raft()).await;
    let third = 3 - leader - behind;
    group.kill(third);
    damage_snapshots(&group.nodes[third].fs);
    let fs = Arc::new(group.nodes[third].fs.clone());
    let error = group.start_node_on(third, fs).await.unwrap_err().to_string();
    assert!(error.contains("no intact snapshot"), "{error}");
}
