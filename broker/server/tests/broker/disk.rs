//! Disks that fail, hang or lose data: no write is acknowledged falsely, and the errors name the cause.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_checker::timing;
use mainstay_messaging::{Command, Publish};
use mainstay_node::host::{ProposeError, Role};
use mainstay_storage::{FileSystem, MemFileSystem, Operation, Unsynced};

use crate::support::{
    Group, Plan, SHORT_LEASE, Stall, TIMEOUT, bodies, prepare_topic, publish, send, soon, until,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_failed_fdatasync_stops_the_broker_and_acknowledges_nothing() {
    let mut group = Group::start(Plan::single()).await;
    group.leader().await;
    prepare_topic(&group.handle(0)).await;
    send(&group.handle(0), "kept").await;
    group.nodes[0].fs.fail(Operation::SyncData, ".seg", 0, ErrorKind::Other);
    let answer = group.handle(0).propose(publish("orders", "lost"), soon()).await;
    let Err(error @ ProposeError::Fenced(_)) = answer else { panic!("{answer:?}") };
    assert!(error.to_string().contains("outcome unknown"), "{error}");
    let reason = group.failure(0).await;
    assert!(reason.contains("the log failed") && reason.contains(".seg"), "{reason}");
    assert_eq!(group.view(0).role, Role::Fenced);
    let answer = group.handle(0).propose(publish("orders", "later"), soon()).await;
    assert!(matches!(answer, Err(ProposeError::Fenced(_))), "later writes fail, too: {answer:?}");
    group.nodes[0].broker = None;
    group.nodes[0].fs = group.nodes[0].fs.crash();
    group.start_node(0).await;
    group.leader().await;
    assert_eq!(bodies(&group.handle(0)).await[0], "kept");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_power_cut_keeps_what_was_acknowledged() {
    for seed in 0..10 {
        let mut group = Group::prepare(Plan::single()).await;
        group.nodes[0].fs = MemFileSystem::new(seed);
        group.start_node(0).await;
        group.leader().await;
        prepare_topic(&group.handle(0)).await;
        let mut senders = Vec::new();
        for sender in 0..4 {
            let handle = group.handle(0);
            senders.push(tokio::spawn(async move {
                let mut acknowledged = Vec::new();
                for number in 0..1000 {
                    let body = format!("{sender}-{number}");
                    if handle.propose(publish("orders", &body), soon()).await.is_err() {
                        break;
                    }
                    acknowledged.push(body);
                }
                acknowledged
            }));
        }
        let handle = group.handle(0);
        until("some are stored", async || (bodies(&handle).await.len() > 50).then_some(())).await;
        let fs = group.nodes[0].fs.crash();
        group.nodes[0].broker = None;
        group.nodes[0].fs = fs;
        let mut acknowledged = Vec::new();
        for sender in senders {
            acknowledged.extend(sender.await.unwrap());
        }
        group.start_node(0).await;
        group.leader().await;
        let held = bodies(&group.handle(0)).await;
        let lost: Vec<_> = acknowledged.iter().filter(|body| !held.contains(body)).collect();
        assert!(lost.is_empty(), "seed {seed}: {} acknowledged, lost {lost:?}", acknowledged.len());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_hanging_disk_is_distinguished_from_slow_replicas() {
    let stall = Stall::default();
    let plan = Plan { flush: "type = \"sync\"\ntimeout = \"300ms\"", ..Plan::single() };
    let mut group = Group::prepare(plan).await;
    group.start_stalling(0, &stall).await;
    group.prepare_topic().await;
    stall.set(true);
    let answer = group.handle(0).propose(publish("orders", "slow"), soon()).await;
    assert!(matches!(answer, Err(ProposeError::FlushTimeout)), "{answer:?}");
    // These are more than the log accepts while the disk hangs, so some wait in front of it.
    for _ in 0..8 {
        let answer = group.handle(0).propose(publish("orders", "slower"), soon()).await;
        let is_expected = matches!(answer, Err(ProposeError::FlushTimeout | ProposeError::NotTaken));
        assert!(is_expected, "{answer:?}");
    }
    stall.set(false);
    group.send("fast").await;
    let held = bodies(&group.handle(0)).await;
    assert_eq!(held.first().map(String::as_str), Some("slow"), "delayed, not lost");
    assert_eq!(held.last().map(String::as_str), Some("fast"));
}

#[tokio::test(flavor = "multi_thread")]
async fn full_batches_wait_for_a_hanging_disk_up_to_a_bound_in_bytes() {
    let stall = Stall::default();
    let plan = Plan { flush: "type = \"sync\"\ntimeout = \"1s\"", ..Plan::single() };
    let mut group = Group::prepare(plan).await;
    group.start_stalling(0, &stall).await;
    group.prepare_topic().await;
    let handle = group.handle(0);
    stall.set(true);
    let first = handle.propose(publish("orders", "first"), soon()).await;
    assert!(matches!(first, Err(ProposeError::FlushTimeout)), "{first:?}");
    // A writer that is late would take some of the next batches along, and they would not count as queued.
    until("the writer has written the first message", async || {
        let (fs, folder) = (&group.nodes[0].fs, std::path::Path::new("/data/log"));
        let names = fs.list(folder).unwrap();
        let segment = names.iter().filter(|name| name.to_string_lossy().ends_with(".seg")).min().unwrap();
        fs.contents(&folder.join(segment)).unwrap().windows(5).position(|bytes| bytes == b"first")
    })
    .await;
    let mebibyte = |number: u32| {
        let Command::Publish(small) = publish("orders", &number.to_string()) else { unreachable!() };
        handle.propose(Command::Publish(Publish { body: vec![0; 1 << 20].into(), ..small }), soon())
    };
    let answers = futures::future::join_all((0..20).map(mebibyte)).await;
    stall.set(false);
    let queued = answers.iter().filter(|answer| matches!(answer, Err(ProposeError::FlushTimeout))).count();
    assert_eq!(queued, 16, "{answers:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_replicas_are_distinguished_from_a_hanging_disk() {
    let stall = Stall::default();
    let plan = Plan { replication: "mode = \"raft\"\nack_timeout = \"300ms\"", ..Plan::raft() };
    let mut group = Group::prepare(plan).await;
    group.start_node(0).await;
    for index in 1..3 {
        group.start_stalling(index, &stall).await;
    }
    group.lead(0).await;
    group.prepare_topic().await;
    stall.set(true);
    let answer = group.handle(0).propose(publish("orders", "slow"), soon()).await;
    assert!(matches!(answer, Err(ProposeError::ReplicaTimeout)), "{answer:?}");
    stall.set(false);
    group.send("fast").await;
    assert_eq!(bodies(&group.handle(0)).await, ["slow", "fast"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_with_a_hanging_disk_transfers_leadership_in_time() {
    let run = async |event, replication| {
        let stall = Stall::default();
        let mut group = Group::prepare(Plan { replication, ..Plan::failover() }).await;
        group.start_stalling(0, &stall).await;
        for index in 1..3 {
            group.start_node(index).await;
        }
        group.lead(0).await;
        group.prepare_topic().await;
        // A slow machine may have caused an election meanwhile.
        group.lead(0).await;
        stall.set(true);
        let (hung, first) = (Instant::now(), group.handle(0));
        tokio::spawn(async move { first.propose(publish("orders", "slow"), soon()).await });
        until("another replica accepts messages", async || {
            let leader = (1..3).find(|index| group.view(*index).is_leader())?;
            group.handle(leader).propose(publish("orders", "fast"), soon()).await.ok()
        })
        .await;
        timing::record(event, "time until another acknowledges", hung.elapsed(), Duration::from_secs(15));
        stall.set(false);
    };
    tokio::join!(
        run("leader's disk hangs, raft", "mode = \"raft\""),
        run("leader's disk hangs, sync", "mode = \"sync\"\nmin_in_sync = 2"),
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_vote_survives_a_power_cut_although_its_epoch_is_not_in_the_log() {
    let stall = Stall::default();
    let plan = Plan { replication: "mode = \"sync\"\nmin_in_sync = 2", ..Plan::raft() };
    let mut group = Group::prepare(plan).await;
    for index in [0, 2] {
        group.start_node(index).await;
    }
    group.start_stalling(1, &stall).await;
    until("all replicas are connected", async || {
        (0..3).all(|index| group.view(index).role == Role::Follower).then_some(())
    })
    .await;
    stall.set(true);
    until("the replica has voted", async || {
        // The first vote request may be lost, because connections may still be opening.
        let _ = group.handle(0).campaign(7, group.handle(0).clock_now().plus(TIMEOUT)).await;
        (group.status(1).await.consensus?.voted_epoch.number == 7).then_some(())
    })
    .await;
    group.network.isolate(1).await;
    let fs = group.nodes[1].fs.crash_with(Unsynced::Lost);
    stall.set(false);
    group.nodes[1].broker = None;
    group.nodes[1].fs = fs;
    group.start_node(1).await;
    let after = until("it has started", async || group.status(1).await.consensus).await;
    assert_eq!(after.last.epoch.number, 0, "its log has no entry of the epoch");
    assert_eq!(after.voted_epoch.number, 7);
    let stale = group.handle(1).campaign(7, group.handle(1).clock_now().plus(TIMEOUT)).await;
    assert!(stale.is_err(), "it does not vote twice");
}

/// Starts three replicas that flush once an hour. Only the first one, which leads, and the second one have the message
/// `kept`. Then `lose` damages the second one, which restarts, and the first one is killed. From then on, elections
/// start quickly.
async fn group_after_data_loss(lose: impl FnOnce(&mut Group)) -> Group {
    let plan = Plan { flush: "type = \"async\"\ninterval = \"1h\"", ..Plan::raft() };
    let mut group = Group::start(plan).await;
    prepare_topic(&group.handle(0)).await;
    until("the third replica has the topic", async || group.handle(2).metadata().topic("orders").map(drop))
        .await;
    group.network.isolate(2).await;
    send(&group.handle(0), "kept").await;
    lose(&mut group);
    group.kill(0);
    group.kill(2);
    group.plan = group.plan.clone().with_lease(SHORT_LEASE);
    group.start_node(1).await;
    group.start_node(2).await;
    group.network.heal(2);
    group
}

fn lose_power(group: &mut Group) {
    let fs = group.nodes[1].fs.crash_with(Unsynced::Lost);
    group.nodes[1].broker = None;
    group.nodes[1].fs = fs;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_may_have_lost_entries_does_not_vote_until_it_has_caught_up() {
    let mut group = group_after_data_loss(lose_power).await;
    let integrity = group.status(1).await.consensus.unwrap().integrity;
    assert_eq!((integrity.losses, integrity.caught_up), (1, false));
    group.assert_no_election("the two running replicas are a majority, but neither has the message").await;
    group.start_node(0).await;
    assert_eq!(group.bodies().await, ["kept"]);
    until("it has caught up", async || group.status(1).await.consensus?.integrity.caught_up.then_some(()))
        .await;
    group.kill(1);
    group.start_node(1).await;
    let integrity = until("it is back", async || Some(group.status(1).await.consensus?.integrity)).await;
    assert_eq!((integrity.losses, integrity.caught_up), (1, true), "a killed process loses nothing");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_administrator_accepts_one_data_loss_and_no_later_one() {
    let mut group = group_after_data_loss(lose_power).await;
    let last = group.status(1).await.consensus.unwrap().last.index;
    for (accepted, votes) in [(last.next(), false), (last, true)] {
        group.kill(1);
        let fs = &group.nodes[1].fs;
        mainstay_storage::DataFolder::open(fs, "/data").unwrap().accept_data_loss(fs, accepted).unwrap();
        group.start_node(1).await;
        let integrity = until("it is back", async || Some(group.status(1).await.consensus?.integrity)).await;
        assert_eq!(integrity.caught_up, votes, "the log ends at {last}, and {accepted} was accepted");
    }
    assert_eq!(group.bodies().await, [""; 0], "only the lost replica had the message");
    group.kill(2);
    lose_power(&mut group);
    group.start_node(1).await;
    let integrity = until("it is back", async || Some(group.status(1).await.consensus?.integrity)).await;
    assert!(!integrity.caught_up, "the decision counts for one start");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replica_that_lost_its_log_does_not_vote_until_it_has_caught_up() {
    let mut group = group_after_data_loss(|group| {
        group.kill(1);
        let (fs, folder) = (&group.nodes[1].fs, std::path::Path::new("/data/log"));
        for name in fs.list(folder).unwrap() {
            fs.remove(&folder.join(name)).unwrap();
        }
    })
    .await;
    let integrity = group.status(1).await.consensus.unwrap().integrity;
    assert_eq!((integrity.losses, integrity.caught_up), (1, false));
    group.start_node(0).await;
    until("it has caught up", async || {
        (bodies(&group.handle(1)).await == group.bodies().await
            && group.status(1).await.consensus?.integrity.caught_up)
            .then_some(())
    })
    .await;
    assert_eq!(bodies(&group.handle(1)).await, ["kept"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lost_log_is_counted_even_if_the_start_fails() {
    let mut group = Group::start(Plan::raft()).await;
    let gone = (group.leader().await + 1) % 3;
    group.kill(gone);
    let folder = std::path::Path::new("/data/log");
    for name in group.nodes[gone].fs.list(folder).unwrap() {
        group.nodes[gone].fs.remove(&folder.join(name)).unwrap();
    }
    group.nodes[gone].fs.sync_dir(folder).unwrap();
    let mut change = 0;
    while {
        group.nodes[gone].fs.cut_power_at(change);
        let fs: Arc<dyn FileSystem> = Arc::new(group.nodes[gone].fs.clone());
        group.start_node_on(gone, fs).await.is_err()
    } {
        group.nodes[gone].fs = group.nodes[gone].fs.crash();
        change += 1;
    }
    println!("the start failed {change} times");
    assert!(change > 5);
    group.nodes[gone].broker = None;
    group.nodes[gone].fs = group.nodes[gone].fs.crash();
    group.start_node(gone).await;
    let integrity =
        until("it has joined", async || Some(group.status(gone).await.consensus?.integrity)).await;
    assert!(integrity.losses > 0, "{integrity:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_damaged_log_is_restored_by_other_replicas_but_a_single_broker_does_not_start() {
    let mut group = Group::start(Plan::raft()).await;
    let leader = group.leader().await;
    prepare_topic(&group.handle(leader)).await;
    for number in 0..20 {
        send(&group.handle(leader), &format!("m-{number}")).await;
    }
    let damaged = (leader + 1) % 3;
    until("the follower has all", async || (bodies(&group.handle(damaged)).await.len() == 20).then_some(()))
        .await;
    group.until_replicated(damaged).await;
    group.kill(damaged);
    damage_newest_segment(&group.nodes[damaged].fs);
    group.start_node(damaged).await;
    until("it has caught up", async || {
        (bodies(&group.handle(damaged)).await.len() == 20
            && group.status(damaged).await.consensus?.integrity.caught_up)
            .then_some(())
    })
    .await;

    let mut alone = Group::start(Plan::single()).await;
    alone.leader().await;
    prepare_topic(&alone.handle(0)).await;
    for number in 0..20 {
        send(&alone.handle(0), &format!("m-{number}")).await;
    }
    alone.kill(0);
    damage_newest_segment(&alone.nodes[0].fs);
    let fs: Arc<dyn FileSystem> = Arc::new(alone.nodes[0].fs.clone());
    let refused = alone.start_node_on(0, fs).await.unwrap_err().to_string();
    assert!(refused.contains("is damaged at byte") && refused.contains("mainstay log repair"), "{refused}");
}

/// Corrupts one byte of a message in the middle of the newest segment.
pub(crate) fn damage_newest_segment(fs: &MemFileSystem) {
    let folder = std::path::Path::new("/data/log");
    let names = fs.list(folder).unwrap();
    let newest = names.iter().filter(|name| name.to_string_lossy().ends_with(".seg")).max().unwrap();
    let change = |bytes: &mut Vec<u8>| {
        let at = bytes.windows(4).position(|bytes| bytes == b"m-10").expect("the message is in this segment");
        bytes[at] = b'x';
    };
    fs.corrupt(&folder.join(newest), change).unwrap();
}
