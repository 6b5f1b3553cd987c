//! The sync of metadata to other broker groups, for large metadata and after a data loss.

use std::fs;
use std::path::Path;

use mainstay_messaging::{Command, CreateUser, MAX_GRANTS, Outcome, Revision, Rights, UserName, UserSecret};

use crate::client::message;
use crate::server;
use crate::server::Server;
use crate::support::{soon, until};

/// The default size limit of gRPC messages.
const GRPC_DEFAULT_LIMIT: usize = 4 << 20;
const LOG_BYTES: &str = "mainstay_log_bytes_total";

/// Users with the maximum number of grants, each for a topic with a long name: more than [`GRPC_DEFAULT_LIMIT`] in
/// total.
fn large_metadata() -> Vec<Command> {
    let grants = |user: usize| {
        let grant = |n: usize| format!("publish:topic:{:x<120}", format!("{user}-{n}-")).parse().unwrap();
        (0..MAX_GRANTS).map(grant).collect()
    };
    let secret = || UserSecret::new("a-secret-key").unwrap();
    let user = |n: usize| CreateUser {
        name: UserName::new(&format!("user-{n}")).unwrap(),
        secret: secret(),
        rights: Rights::granted(grants(n)).unwrap(),
        quota: Default::default(),
    };
    let users = GRPC_DEFAULT_LIMIT / (MAX_GRANTS * 120) + 10;
    (0..users).map(user).map(Command::CreateUser).collect()
}

async fn until_synced(server: &Server, version: Revision) {
    until("the metadata is synced", async || (server.group().metadata().version >= version).then_some(()))
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn large_metadata_is_synced_and_its_changes_are_small() {
    let servers = server::start_pair().await;
    let [metadata_group, follower] = &servers;
    let commands = large_metadata();
    let expected = commands.len();
    let outcomes = metadata_group.group().propose_many(commands, soon()).await.unwrap();
    assert!(outcomes.iter().all(|outcome| *outcome == Outcome::UserCreated { created: true }));
    until_synced(follower, metadata_group.group().metadata().version).await;
    assert_eq!(follower.group().metadata().users.len(), expected);
    // A slow follower writes the users twice. It has finished once it has a later change.
    metadata_group.create_topic("later", 2).await;
    until_synced(follower, metadata_group.group().metadata().version).await;
    let before = follower.metric(LOG_BYTES).await;
    for n in 0..20 {
        // Each topic is created by its first use, through a broker of the other group.
        follower.client().send_ok(vec![message(&format!("topic-{n}"), "m", "x")]).await;
    }
    assert!(follower.group().metadata().topic("topic-19").is_some());
    let written = follower.metric(LOG_BYTES).await - before;
    assert!(written < GRPC_DEFAULT_LIMIT as u64, "{written} bytes for 20 topics");
    server::stop_pair(servers).await;
}

/// Copies a folder.
fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap().map(Result::unwrap) {
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn other_groups_drop_metadata_that_the_metadata_group_has_lost() {
    let [metadata_group, follower] = server::start_pair().await;
    metadata_group.create_topic("kept", 2).await;
    until_synced(&follower, metadata_group.group().metadata().version).await;
    let saved = tempfile::tempdir().unwrap();
    let keep = |data: &Path| copy(data, saved.path());
    let metadata_group = metadata_group.restart_after(keep).await;
    metadata_group.create_topic("lost", 2).await;
    let lost = metadata_group.group().metadata().version;
    until_synced(&follower, lost).await;
    assert!(follower.group().metadata().topic("lost").is_some());
    let lose = |data: &Path| {
        fs::remove_dir_all(data).unwrap();
        copy(saved.path(), data);
    };
    // The first epoch after the loss has the same number as the lost one. After an election this could not happen.
    let metadata_group = metadata_group.restart_after(lose).await.restart_after(|_| {}).await;
    until("the lost topic is dropped", async || {
        follower.group().metadata().topic("lost").is_none().then_some(())
    })
    .await;
    assert!(follower.group().metadata().topic("kept").is_some());
    metadata_group.create_topic("new", 2).await;
    let version = metadata_group.group().metadata().version;
    assert!(version > lost, "{version:?} was used before");
    until_synced(&follower, version).await;
    assert_eq!(*follower.group().metadata(), *metadata_group.group().metadata());
    server::stop_pair([metadata_group, follower]).await;
}
