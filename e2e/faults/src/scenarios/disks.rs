//! Disks that fail, are full, or are slow.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mainstay_checker::{Moment, timing};

use crate::broker::{Flush, Mode, Setup};
use crate::client::produce::Load;
use crate::disk::{Disk, FsyncMode};
use crate::group::{Disks, Group, MEMBERS};
use crate::log::seconds;
use crate::traffic::{GROUP, Traffic};
use crate::world::{MAX_RECOVERY, PRODUCER, World};

/// The benchmark's bound for a broker to report that its disk failed, and end.
const MAX_STOP_TIME: Duration = Duration::from_secs(10);
/// The benchmark's bound for a send on slow disks.
const MAX_SLOW_SEND: Duration = Duration::from_secs(4);

/// Retention time in the test with the full disk. It is longer than it takes to fill the disk and to receive all
/// messages.
const RETENTION: Duration = Duration::from_secs(25);
/// Free space in the test with the full disk, at the start.
const FREE_BYTES: usize = 28 << 20;

/// A description of the fault, and how to inject it.
type Fault = (&'static str, fn(&Disk));

async fn begin(world: &mut World<'_>, load: &Load) -> Result<(Group, Traffic)> {
    let group = world.group((Mode::Raft, Flush::Sync), Disks::Simulated).await?;
    let traffic = world.traffic(&group, load).await?;
    Ok((group, traffic))
}

/// Injects a fault. The broker must end with an error, and work again after the disk is repaired.
async fn broker_stops(
    world: &mut World<'_>,
    group: &mut Group,
    traffic: &Traffic,
    broker: usize,
    (what, fault): Fault,
) -> Result<()> {
    let name = group.name(broker);
    fault(group.disk(broker));
    let began = Instant::now();
    world.log.print(format!("{what} on {name}"));
    let status = group.brokers[broker].wait_exit().await?;
    timing::record("failing disk", "end of the broker", began.elapsed(), MAX_STOP_TIME);
    let log_end = group.brokers[broker].log_end(3);
    world.log.print(format!(
        "{name} ended after {} ({status}): {}",
        seconds(began.elapsed()),
        last_line(&log_end)
    ));
    ensure!(status.code().is_some_and(|code| code != 0), "{name} ended with {status}, not with an error");
    ensure!(log_end.contains("os error 5"), "{name} did not report that its disk failed: {log_end}");
    // A broker may acknowledge sends until it notices the fault.
    world.record_pause(traffic, "broker ended by a failing disk", Moment::now()).await?;
    traffic.acknowledge_more(50).await?;
    // The machine is restarted, so data from a failed sync that was still in its cache is lost.
    group.disk(broker).set_fsync(FsyncMode::Works);
    group.disk(broker).fail_writes(false);
    let unsynced = group.cut_power(&[broker], None).await?;
    group.start_stopped()?;
    group.wait_healthy().await?;
    world.log.print(format!("{name} is running again; {} unsynced pages were lost", unsynced.lost));
    traffic.acknowledge_more(50).await
}

fn last_line(text: &str) -> &str {
    text.lines().last().unwrap_or_default()
}

pub(super) async fn failing_disk(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world, &Load::default()).await?;
    let faults: [(bool, Fault); 3] = [
        (false, ("every fsync fails", |disk| disk.set_fsync(FsyncMode::Fails))),
        (true, ("one fsync fails, later ones seem to work", |disk| disk.set_fsync(FsyncMode::FailsOnce))),
        (true, ("every write fails", |disk| disk.fail_writes(true))),
    ];
    for (on_leader, fault) in faults {
        let leader = group.wait_leader().await?;
        let broker = if on_leader { leader } else { (leader + 1) % MEMBERS };
        broker_stops(world, &mut group, &traffic, broker, fault).await?;
    }
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

pub(super) async fn full_disk(world: &mut World<'_>) -> Result<()> {
    let setup = Setup { retention: Some(RETENTION), patient: true, ..(Mode::Raft, Flush::Sync).into() };
    let load = Load { size: 32 << 10, rate: 200, ..Load::default() };
    let mut group = world.group(setup, Disks::Simulated).await?;
    let mut traffic = world.traffic(&group, &load).await?;
    traffic.without_audit();
    let leader = group.wait_leader().await?;
    let before = traffic.progress().counts();
    group.disk(leader).limit_free_space(FREE_BYTES);
    world.log.print(format!(
        "{} MiB are free on the disk of {}, the leader",
        FREE_BYTES >> 20,
        group.name(leader)
    ));
    // On a slow machine, sends are also rejected for other reasons.
    let is_no_space = |refusal: &String| refusal.starts_with("TooManyRequests");
    let refusal = traffic
        .wait("a send to fail with TooManyRequests", |progress| progress.last_refusal().filter(is_no_space))
        .await?;
    let fitted = traffic.progress().counts().acknowledged - before.acknowledged;
    let (free, refused) = (group.disk(leader).free_bytes(), group.disk(leader).counts().no_space);
    world.log.print(format!("after {fitted} more sends, with {} KiB free: {refusal}", free >> 10));
    ensure!(fitted > 300, "only {fitted} sends of {} KiB were accepted", load.size >> 10);
    ensure!(refused == 0 && free > 0, "{refused} writes failed before the broker rejected sends");
    // Messages on a full disk can still be received and acknowledged.
    let (began, wanted) = (Instant::now(), traffic.progress().counts().acknowledged);
    let unconfirmed = traffic
        .wait("all messages on the full disk to be received", |progress| {
            let counts = progress.counts();
            let is_done =
                counts.confirmed + counts.unconfirmed >= wanted && progress.missing(GROUP).is_empty();
            is_done.then_some(counts.unconfirmed)
        })
        .await?;
    timing::record("full disk", "receiving all messages", began.elapsed(), RETENTION);
    timing::record_count("full disk", "acknowledgements without an answer", unconfirmed as u64, 0);
    world.log.print(format!("all {wanted} messages are received and acknowledged on the full disk"));
    // Retention deletes old messages, without any action from outside.
    let took = traffic.acknowledged_after(Moment::now()).await?;
    timing::record("full disk", "retention frees space", took, RETENTION + MAX_RECOVERY);
    let after = seconds(took);
    world.log.print(format!("retention freed space: first acknowledgement after {after}, without a restart"));
    traffic.acknowledge_more(200).await?;
    let leads = group.wait_leader().await?;
    ensure!(
        leads == leader,
        "{} is the leader, but a full disk must not cause an election",
        group.name(leads)
    );
    group.disk(leader).restore_capacity();
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

pub(super) async fn slow_disk(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world, &Load::default()).await?;
    // A power cut between two writes loses nothing, and then nothing was tested.
    while !cut_power_of_slow_disks(world, &mut group, &traffic).await? {}
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

/// Returns whether the power cut lost data.
async fn cut_power_of_slow_disks(world: &World<'_>, group: &mut Group, traffic: &Traffic) -> Result<bool> {
    let delay = Duration::from_millis(400);
    (0..MEMBERS).for_each(|broker| group.disk(broker).delay_fsync(delay));
    world.log.print(format!("every fsync takes {delay:?} longer on every disk"));
    timing::record("slow disks", PRODUCER, traffic.acknowledged_after(Moment::now()).await?, MAX_SLOW_SEND);
    traffic.acknowledge_more(24).await?;
    // This shows whether a broker has acknowledged a message before it was synced.
    let all: Vec<usize> = (0..MEMBERS).collect();
    let unsynced = group.cut_power(&all, None).await?;
    world.log.print(format!("power cut of all: {} unsynced pages lost", unsynced.lost));
    (0..MEMBERS).for_each(|broker| group.disk(broker).delay_fsync(Duration::ZERO));
    group.start_stopped()?;
    group.wait_healthy().await?;
    Ok(unsynced.lost > 0)
}
