//! Tests of the tests: something is wrong on purpose, and the history checker must notice it.

use anyhow::{Result, ensure};
use mainstay_checker::Violation;

use crate::broker::{Flush, Mode};
use crate::client::produce::Load;
use crate::disk::FsyncMode;
use crate::group::{Disks, Group, MEMBERS};
use crate::traffic::Traffic;
use crate::world::World;

async fn check_loss_is_found(world: &mut World<'_>, group: &mut Group, mut traffic: Traffic) -> Result<()> {
    traffic.expect_loss();
    group.wait_healthy().await?;
    let result = traffic.finish(world.log).await?;
    let lost =
        result.report.violations.iter().filter(|wrong| matches!(wrong, Violation::Lost { .. })).count();
    ensure!(lost > 0, "messages were lost on purpose, but the history checker did not notice");
    world.log.print(format!("as expected, the history checker found {lost} lost messages"));
    group.stop(world.network).await
}

/// Disks that report a successful fsync but keep nothing.
pub(super) async fn lying_disks(world: &mut World<'_>) -> Result<()> {
    let mut group = world.group((Mode::Raft, Flush::Sync), Disks::Simulated).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    (0..MEMBERS).for_each(|broker| group.disk(broker).set_fsync(FsyncMode::Lies));
    traffic.acknowledge_more(100).await?;
    let all: Vec<usize> = (0..MEMBERS).collect();
    let unsynced = group.cut_power(&all, None).await?;
    world.log.print(format!("all disks lied about fsync; power cut: {} pages lost", unsynced.lost));
    (0..MEMBERS).for_each(|broker| group.disk(broker).set_fsync(FsyncMode::Works));
    group.start_stopped()?;
    check_loss_is_found(world, &mut group, traffic).await
}

/// A client that records messages as acknowledged before the broker has answered.
pub(super) async fn early_acknowledgements(world: &mut World<'_>) -> Result<()> {
    let mut group = world.group((Mode::Raft, Flush::Sync), Disks::Real).await?;
    let load = Load { acknowledge_early: true, ..Load::default() };
    let traffic = world.traffic(&group, &load).await?;
    let all: Vec<usize> = (0..MEMBERS).collect();
    group.kill(&all).await?;
    world.log.print("killed all brokers while sends were recorded as acknowledged too early");
    traffic.acknowledge_more(50).await?;
    group.start_stopped()?;
    check_loss_is_found(world, &mut group, traffic).await
}
