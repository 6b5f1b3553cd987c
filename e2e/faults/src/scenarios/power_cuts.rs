//! Power cuts: machines lose all data that was not synced.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mainstay_checker::{Durability, History, Moment, Options, Outcome, Role, check_with, timing};
use rand::Rng;

use crate::broker::{FLUSH_INTERVAL, Flush, Mode};
use crate::client::produce::Load;
use crate::disk::FsyncMode;
use crate::group::{Disks, Group, MEMBERS};
use crate::log::seconds;
use crate::traffic::{AUDIT, Traffic};
use crate::world::World;

/// With flush `Async`, messages that were acknowledged in this time before a power cut of all machines may be lost. It
/// is twice the flush interval, because a flush takes time.
const WINDOW: Duration = Duration::from_secs(FLUSH_INTERVAL.as_secs() * 2);
/// This many syncs of one disk include a whole flush of the log, which syncs more than one file.
const SYNCS_WITH_A_FLUSH: u64 = 5;

async fn begin(world: &mut World<'_>, flush: Flush) -> Result<(Group, Traffic)> {
    let group = world.group((Mode::Raft, flush), Disks::Simulated).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    Ok((group, traffic))
}

async fn cut_power(
    world: &mut World<'_>,
    group: &mut Group,
    traffic: &Traffic,
    which: &[usize],
    keep_some: bool,
) -> Result<()> {
    let rng = keep_some.then_some(&mut world.rng);
    let unsynced = group.cut_power(which, rng).await?;
    let moment = Moment::now();
    let names: Vec<_> = which.iter().map(|number| group.name(*number)).collect();
    world.log.print(format!(
        "power cut of {}: {} unsynced pages lost, {} had reached the disk",
        names.join(", "),
        unsynced.lost,
        unsynced.kept
    ));
    if which.len() == 1 {
        world.record_pause(traffic, "power cut of one broker", moment).await?;
    }
    group.start_stopped()?;
    let started = Moment::now();
    group.wait_healthy().await?;
    world.record_pause(traffic, "restart after a power cut", started).await?;
    traffic.acknowledge_more(100).await
}

/// Cuts the power of one machine at a time. With flush `Sync`, also of all machines at once.
async fn repeated_cuts(world: &mut World<'_>, flush: Flush) -> Result<()> {
    let (mut group, traffic) = begin(world, flush).await?;
    let began = Instant::now();
    let mut round = 0;
    while round < 4 || began.elapsed() < world.min_time {
        let leader = group.wait_leader().await?;
        let which = match (flush, round % 3) {
            (Flush::Sync, 1) => (0..MEMBERS).collect(),
            (_, 0) => vec![leader],
            _ => vec![(leader + world.rng.random_range(1..MEMBERS)) % MEMBERS],
        };
        cut_power(world, &mut group, &traffic, &which, round % 2 == 1).await?;
        round += 1;
    }
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

pub(super) async fn flush_sync(world: &mut World<'_>) -> Result<()> {
    repeated_cuts(world, Flush::Sync).await
}

pub(super) async fn flush_async(world: &mut World<'_>) -> Result<()> {
    repeated_cuts(world, Flush::Async).await
}

/// Only two brokers have the newest messages. One of them loses its unflushed data in a power cut, the other one is
/// down. The first one must not elect a leader together with the third, which never had the messages.
pub(super) async fn forgetful_voter(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world, Flush::Async).await?;
    // A flush just before the power cut leaves nothing to lose, and then nothing was tested.
    while !forget(world, &mut group, &traffic).await? {}
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

/// Returns whether the power cut lost data.
async fn forget(world: &World<'_>, group: &mut Group, traffic: &Traffic) -> Result<bool> {
    let leader = group.wait_leader().await?;
    let (behind, forgetful) = ((leader + 1) % MEMBERS, (leader + 2) % MEMBERS);
    group.brokers[behind].pause()?;
    traffic.acknowledge_more(200).await?;
    let unsynced = group.cut_power(&[forgetful], None).await?;
    group.kill(&[leader]).await?;
    world.log.print(format!(
        "{} was paused; {} lost {} unsynced pages in a power cut; {}, the leader, was killed",
        group.name(behind),
        group.name(forgetful),
        unsynced.lost,
        group.name(leader)
    ));
    group.brokers[behind].resume()?;
    group.brokers[forgetful].start()?;
    // Enough time for a wrong election.
    tokio::time::sleep(Duration::from_secs(5)).await;
    group.start_stopped()?;
    group.wait_healthy().await?;
    Ok(unsynced.lost > 0)
}

/// With flush `Async`, all machines lose power. Only messages of the last moments may be lost, and the brokers must
/// agree afterwards.
pub(super) async fn flush_window(world: &mut World<'_>) -> Result<()> {
    let (mut group, mut traffic) = begin(world, Flush::Async).await?;
    traffic.expect_loss();
    traffic.acknowledge_more(250).await?;
    let flushed_until = Moment::now();
    let syncs = |broker| group.disk(broker).counts().syncs;
    let so_far: Vec<u64> = (0..MEMBERS).map(syncs).collect();
    // Only messages that are older than the window can break its bound.
    tokio::time::sleep(WINDOW).await;
    let has_flushed = |broker: usize| syncs(broker) >= so_far[broker] + SYNCS_WITH_A_FLUSH;
    traffic.wait("a flush on every disk", |_| (0..MEMBERS).all(has_flushed).then_some(())).await?;
    // The disks keep nothing from here on. Otherwise, a flush just before the brokers die could leave nothing to lose.
    let set_fsync = |group: &Group, mode| (0..MEMBERS).for_each(|broker| group.disk(broker).set_fsync(mode));
    set_fsync(&group, FsyncMode::Lies);
    let before = Moment::now();
    traffic.acknowledge_more(50).await?;
    let all: Vec<usize> = (0..MEMBERS).collect();
    let unsynced = group.cut_power(&all, None).await?;
    let cut = Moment::now();
    world.log.print(format!("power cut of all: {} unsynced pages lost", unsynced.lost));
    set_fsync(&group, FsyncMode::Works);
    group.start_stopped()?;
    group.wait_healthy().await?;
    let result = world.recover_and_check(&mut group, traffic).await?;
    let lost: BTreeSet<String> = result.report.lost().into_iter().map(str::to_owned).collect();
    let sends = || result.histories.iter().flat_map(|history| &history.sends);
    let first_lost =
        sends().filter(|send| lost.contains(&send.id)).filter_map(|send| send.call.completed).min();
    let first_lost = first_lost.context("no message was lost, so nothing was tested")?;
    let oldest = before.since(first_lost);
    world.log.print(format!(
        "{} acknowledged messages lost, the oldest was acknowledged {} before the power cut",
        lost.len(),
        seconds(oldest)
    ));
    ensure!(first_lost > flushed_until, "a message was lost although every disk had flushed it");
    timing::record("power cut of all brokers", "age of the oldest lost message", oldest, WINDOW);
    // Apart from the lost messages there must be no violation: every offset has one message, and all consumer groups
    // see the same.
    let quarantined = lost.into_iter().chain(unacknowledged_and_gone(&result.histories, cut)).collect();
    let options =
        Options { durability: Durability::TailMayBeTruncated { quarantined }, ..Options::default() };
    let report = check_with(&result.histories, &options);
    ensure!(report.passed(), "there are violations besides the lost messages:\n{report}");
    Ok(())
}

/// The ids of sends that a power cut has interrupted and dropped. A consumer may have received such a message before
/// the cut, at an offset that another message has afterwards.
fn unacknowledged_and_gone(histories: &[History], cut: Moment) -> Vec<String> {
    let audits = histories
        .iter()
        .filter(|history| matches!(&history.client.role, Role::Consumer { group, .. } if group == AUDIT));
    let kept: BTreeSet<&String> =
        audits.flat_map(|audit| &audit.deliveries).filter_map(|delivery| delivery.id.as_ref()).collect();
    histories
        .iter()
        .flat_map(|history| &history.sends)
        .filter(|send| matches!(send.outcome, Outcome::Unknown(_)) && send.call.invoked < cut)
        .filter(|send| !kept.contains(&send.id))
        .map(|send| send.id.clone())
        .collect()
}
