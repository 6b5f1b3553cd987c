//! Network partitions: a broker is isolated, packets are lost in one direction, one connection is broken, or partitions
//! change all the time.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use mainstay_checker::{Durability, Moment};
use rand::Rng;
use rand::seq::IndexedRandom;

use crate::broker::{Flush, Mode};
use crate::client::produce::Load;
use crate::group::{Disks, Group, MEMBERS, RECOVERY_TIMEOUT};
use crate::log::seconds;
use crate::network::{Host, Link, both_directions};
use crate::traffic::Traffic;
use crate::world::World;

/// How long a partition lasts. It is longer than lease and election timeout together.
const PARTITION_TIME: Duration = Duration::from_secs(4);

async fn begin(world: &mut World<'_>) -> Result<(Group, Traffic)> {
    let group = world.group((Mode::Raft, Flush::Sync), Disks::Real).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    Ok((group, traffic))
}

fn others(broker: usize) -> impl Iterator<Item = Host> {
    (0..MEMBERS).filter(move |other| *other != broker).map(Host::Broker)
}

/// Blocks these links for a while and checks that the group recovers. With `new_leader`, another broker must become the
/// leader.
async fn partition(
    world: &mut World<'_>,
    group: &mut Group,
    traffic: &Traffic,
    (leader, new_leader): (usize, bool),
    links: Vec<Link>,
    what: &str,
) -> Result<()> {
    let began = Instant::now();
    world.network.block_only(links)?;
    // An earlier moment would count a send that was acknowledged before the partition.
    let moment = Moment::now();
    world.log.print(format!("partitioned: {what} ({})", group.name(leader)));
    if new_leader {
        let new = group.wait_other_leader(leader, RECOVERY_TIMEOUT).await?;
        world.log.print(format!("{} is the new leader after {}", group.name(new), seconds(began.elapsed())));
    }
    let took = traffic.acknowledged_after(moment, RECOVERY_TIMEOUT).await?;
    world.log.print(format!("first acknowledgement after {}", seconds(took)));
    tokio::time::sleep(PARTITION_TIME.saturating_sub(began.elapsed())).await;
    world.network.unblock_all()?;
    let reconnected = Moment::now();
    group.wait_healthy(RECOVERY_TIMEOUT).await?;
    let took = traffic.acknowledged_after(reconnected, RECOVERY_TIMEOUT).await?;
    world.log.print(format!("reconnected; first acknowledgement after {}", seconds(took)));
    traffic.acknowledge_more(50, RECOVERY_TIMEOUT).await
}

pub(super) async fn leader_cut_off(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    for from_clients in [false, true] {
        let leader = group.wait_leader(RECOVERY_TIMEOUT).await?;
        let own = Host::Broker(leader);
        let mut links: Vec<Link> = others(leader).flat_map(|other| both_directions(own, other)).collect();
        let mut what = "the leader from the other brokers";
        if from_clients {
            links.extend(both_directions(own, Host::Clients));
            what = "the leader from the other brokers and the clients";
        }
        // The clients cannot see which broker leads, so the other brokers must report the new leader.
        partition(world, &mut group, &traffic, (leader, true), links, what).await?;
    }
    world.recover_and_check(&mut group, traffic, Durability::Full).await?.ensure_clean(300)
}

pub(super) async fn one_way(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    for send_only in [true, false] {
        let leader = group.wait_leader(RECOVERY_TIMEOUT).await?;
        let own = Host::Broker(leader);
        let (links, what): (Vec<Link>, _) = if send_only {
            (others(leader).map(|other| (other, own)).collect(), "the leader can send but not receive")
        } else {
            (others(leader).map(|other| (own, other)).collect(), "the leader can receive but not send")
        };
        partition(world, &mut group, &traffic, (leader, true), links, what).await?;
    }
    world.recover_and_check(&mut group, traffic, Durability::Full).await?.ensure_clean(300)
}

pub(super) async fn broken_link(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    let leader = group.wait_leader(RECOVERY_TIMEOUT).await?;
    let followers: Vec<Host> = others(leader).collect();
    let follower = *followers.choose(&mut world.rng).unwrap_or(&followers[0]);
    let links = both_directions(Host::Broker(leader), follower).to_vec();
    let epoch = |group: &Group| {
        let control = group.control.clone();
        async move {
            let statuses = control.all().await;
            statuses
                .iter()
                .flatten()
                .filter_map(|status| status.epoch.as_ref())
                .map(|epoch| epoch.number)
                .max()
        }
    };
    let before = epoch(&group).await;
    partition(world, &mut group, &traffic, (leader, false), links, "the leader from one follower").await?;
    let after = epoch(&group).await;
    world.log.print(format!("epoch {before:?} before the fault, {after:?} after it"));
    // A leader with a majority must stay the leader. A broker without a majority must not start one election after
    // another.
    let rise = after.unwrap_or(0).saturating_sub(before.unwrap_or(0));
    ensure!(rise <= 2, "one broken link led to {rise} new epochs");
    world.recover_and_check(&mut group, traffic, Durability::Full).await?.ensure_clean(300)
}

pub(super) async fn flapping(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    let time = world.min_time.max(Duration::from_secs(8));
    world.log.print(format!("other links are blocked every 300 ms for {}", seconds(time)));
    let before = traffic.progress().counts();
    let until = Instant::now() + time;
    while Instant::now() < until {
        let mut links = Vec::new();
        for from in 0..MEMBERS {
            for to in (0..MEMBERS).filter(|to| *to != from) {
                if world.rng.random_ratio(1, 4) {
                    links.push((Host::Broker(from), Host::Broker(to)));
                }
            }
        }
        world.network.block_only(links)?;
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    world.network.unblock_all()?;
    let after = traffic.progress().counts();
    world.log.print(format!("{} sends acknowledged in this time", after.acknowledged - before.acknowledged));
    group.wait_healthy(RECOVERY_TIMEOUT).await?;
    world.recover_and_check(&mut group, traffic, Durability::Full).await?.ensure_clean(100)
}
