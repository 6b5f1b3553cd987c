//! Wall clocks are set while delayed messages are waiting.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::{Moment, timing};
use mainstay_proto::control::TopicType;

use crate::broker::{Broker, Flush, Mode, Setup};
use crate::client::produce::{Kind, Load};
use crate::group::{Disks, Group, MEMBERS};
use crate::traffic::{CheckResult, GROUP, Traffic};
use crate::wait::eventually;
use crate::world::{MAX_RECOVERY, PRODUCER, World};

const TOPIC: &str = "later";
const DELAY: Duration = Duration::from_secs(2);
const HOUR: i64 = 3600;
/// Sends per second. The dynamically linked broker is not optimised, so each message takes much CPU time.
const RATE: u32 = 40;
/// After this many sends, all messages that were waiting when the clock was set are due.
const SENDS_PER_CLOCK: usize = 100;
/// The benchmark's bound for how late messages are without a failover.
const MAX_LATENESS: Duration = Duration::from_millis(250);

pub(super) async fn set(world: &mut World<'_>) -> Result<()> {
    let setup = Setup { clocks: true, ..Setup::from((Mode::Raft, Flush::Sync)) };
    let mut group = world.group(setup, Disks::Real).await?;
    group.control.create_topic(TOPIC, TopicType::Delay).await?;
    let load = Load { topic: TOPIC.to_owned(), rate: RATE, kind: Kind::Delay(DELAY), ..Load::default() };
    let traffic = world.traffic(&group, &load).await?;
    for hours in [1, -1] {
        let leader = group.wait_leader().await?;
        let broker = &group.brokers[leader];
        // The same clock is set back even after an election, because the group only survives one wrong clock.
        for hours in [hours, 0] {
            broker.set_clock(hours * HOUR)?;
            world.log.print(format!("the clock of {} is off by {hours:+} h", broker.name()));
            traffic.acknowledge_more(SENDS_PER_CLOCK).await?;
            // A delayed broker could otherwise miss the whole time in which its clock is wrong.
            wait_clock_noticed(broker).await?;
        }
    }
    for hours in [1, -1] {
        wrong_from_the_start(world, &mut group, &traffic, hours).await?;
    }
    let result = world.recover_and_check(&mut group, traffic).await?;
    check_lateness(world, &result)
}

async fn wait_clock_noticed(broker: &Broker) -> Result<()> {
    eventually("the broker to notice its clock", async || {
        ensure!(
            broker.has_logged("wall clock"),
            "{} did not notice its clock, so nothing was tested; a static program needs --dynamic-broker",
            broker.name()
        );
        Ok(())
    })
    .await
}

/// A broker whose clock was wrong from its start becomes the leader.
async fn wrong_from_the_start(
    world: &mut World<'_>,
    group: &mut Group,
    traffic: &Traffic,
    hours: i64,
) -> Result<()> {
    let leader = group.wait_leader().await?;
    let wrong = (leader + 1) % MEMBERS;
    group.kill(&[wrong]).await?;
    group.brokers[wrong].set_clock(hours * HOUR)?;
    group.start_stopped()?;
    group.wait_healthy().await?;
    traffic.acknowledge_more(50).await?;
    let ordered = Moment::now();
    group.control.transfer_leadership(wrong).await?;
    let transferred = Moment::now();
    world.log.print(format!("a broker with a clock off by {hours:+} h is the leader"));
    // The old leader may have acknowledged a send that began during the transfer.
    let took = transferred.since(ordered) + traffic.acknowledged_after(transferred).await?;
    timing::record("new leader with a wrong clock", PRODUCER, took, MAX_RECOVERY);
    traffic.acknowledge_more(SENDS_PER_CLOCK).await?;
    group.brokers[wrong].set_clock(0)?;
    Ok(())
}

fn check_lateness(world: &World<'_>, result: &CheckResult) -> Result<()> {
    result.ensure_clean()?;
    let counts = result.report.groups.get(&format!("{TOPIC}/{GROUP}"));
    let late = counts.map(|counts| counts.lateness.as_slice()).unwrap_or_default();
    let of = |percent: usize| late.get(late.len() * percent / 100).copied().context("no message arrived");
    let (half, most) = (of(50)?, of(90)?);
    world.log.print(format!(
        "messages were late by {half:?} (median) and {most:?} (90th percentile), never early"
    ));
    timing::record("wall clocks set", "median lateness of delayed messages", half, MAX_LATENESS);
    // The remaining messages may be delayed by a failover.
    timing::record("wall clocks set", "lateness of nine in ten delayed messages", most, 4 * MAX_LATENESS);
    Ok(())
}
