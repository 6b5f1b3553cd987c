//! Network partitions: a broker is isolated, packets are lost in one direction, one connection is broken, or partitions
//! change all the time.

use std::time::{Duration, Instant};

use anyhow::Result;
use mainstay_checker::{Moment, timing};
use rand::Rng;
use rand::seq::IndexedRandom;

use crate::broker::{Flush, Mode};
use crate::client::produce::Load;
use crate::control::Control;
use crate::group::{Disks, Group, MEMBERS};
use crate::log::seconds;
use crate::network::{Host, Link, both_directions};
use crate::traffic::Traffic;
use crate::wait::POLL_INTERVAL;
use crate::world::World;

/// How long a partition lasts. It is longer than lease and election timeout together.
const PARTITION_TIME: Duration = Duration::from_secs(4);
/// How often the blocked links change at least in `flapping`.
const FLAPS: usize = 24;

async fn begin(world: &mut World<'_>) -> Result<(Group, Traffic)> {
    let group = world.group((Mode::Raft, Flush::Sync), Disks::Real).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    Ok((group, traffic))
}

fn others(broker: usize) -> impl Iterator<Item = Host> {
    (0..MEMBERS).filter(move |other| *other != broker).map(Host::Broker)
}

/// Blocks these links for a while and checks that the group recovers. With `new_leader`, another broker must become the
/// leader. Returns whether `leader` was seen to store new entries within the partition and its lease.
async fn partition(
    world: &mut World<'_>,
    group: &mut Group,
    traffic: &Traffic,
    (leader, new_leader): (usize, bool),
    links: Vec<Link>,
    what: &str,
) -> Result<bool> {
    let began = Instant::now();
    world.network.block_only(links)?;
    let moment = Moment::now();
    world.log.print(format!("{what} ({})", group.name(leader)));
    let (control, log) = (group.control.clone(), world.log);
    let election = async {
        if new_leader {
            let new = group.wait_other_leader(leader).await?;
            log.print(format!("{} is the new leader after {}", group.name(new), seconds(began.elapsed())));
        }
        anyhow::Ok(())
    };
    let (stored, ()) = tokio::try_join!(stores_within_lease(&control, traffic, leader), election)?;
    world.record_pause(traffic, what, moment).await?;
    tokio::time::sleep(PARTITION_TIME.saturating_sub(began.elapsed())).await;
    world.network.unblock_all()?;
    let reconnected = Moment::now();
    group.wait_healthy().await?;
    world.record_pause(traffic, "end of a partition", reconnected).await?;
    traffic.acknowledge_more(50).await?;
    Ok(stored)
}

/// Sends a message to `leader`, and returns whether its durable log grew while it still served. The producer's sessions
/// are not enough for that: after failed sends, all of them may be using other brokers.
async fn stores_within_lease(control: &Control, traffic: &Traffic, leader: usize) -> Result<bool> {
    let Some(before) = control.status(leader).await else { return Ok(false) };
    let stores = async {
        // Consumers add entries too, so the send gets a head start.
        tokio::time::sleep(Duration::from_millis(100)).await;
        while let Some(status) = control.status(leader).await.filter(|status| status.serving) {
            if status.persisted_index > before.last_index {
                return true;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        false
    };
    let (sent, stored) = tokio::join!(traffic.send_to(leader), stores);
    sent.map(|()| stored)
}

pub(super) async fn leader_cut_off(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    // A leader that is cut off must acknowledge nothing while its lease lasts. A freeze of the machine can use up the
    // lease before any send is stored, and then the partition has not tested that.
    while !cut_off(world, &mut group, &traffic, false).await? {}
    cut_off(world, &mut group, &traffic, true).await?;
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

async fn cut_off(
    world: &mut World<'_>,
    group: &mut Group,
    traffic: &Traffic,
    from_clients: bool,
) -> Result<bool> {
    let leader = group.wait_leader().await?;
    let own = Host::Broker(leader);
    let mut links: Vec<Link> = others(leader).flat_map(|other| both_directions(own, other)).collect();
    let mut what = "leader cut off from brokers";
    if from_clients {
        links.extend(both_directions(own, Host::Clients));
        what = "leader cut off from brokers and clients";
    }
    // The clients cannot see which broker leads, so the other brokers must report the new leader.
    partition(world, group, traffic, (leader, true), links, what).await
}

pub(super) async fn one_way(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    for send_only in [true, false] {
        let leader = group.wait_leader().await?;
        let own = Host::Broker(leader);
        let (links, what): (Vec<Link>, _) = if send_only {
            (others(leader).map(|other| (other, own)).collect(), "leader cannot receive")
        } else {
            (others(leader).map(|other| (own, other)).collect(), "leader cannot send")
        };
        partition(world, &mut group, &traffic, (leader, true), links, what).await?;
    }
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

pub(super) async fn broken_link(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    let leader = group.wait_leader().await?;
    let followers: Vec<Host> = others(leader).collect();
    let follower = *followers.choose(&mut world.rng).unwrap_or(&followers[0]);
    let links = both_directions(Host::Broker(leader), follower).to_vec();
    let event = "leader cut off from one follower";
    let before = group.epoch().await?;
    partition(world, &mut group, &traffic, (leader, false), links, event).await?;
    let after = group.epoch().await?;
    world.log.print(format!("epoch {before} before the fault, {after} after it"));
    // A leader with a majority must stay the leader. A broker without a majority must not start one election after
    // another.
    timing::record_count(event, "new epochs", after.saturating_sub(before), 2);
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

pub(super) async fn flapping(world: &mut World<'_>) -> Result<()> {
    let (mut group, traffic) = begin(world).await?;
    world.log.print("other links are blocked every 300 ms");
    let before = traffic.progress().counts();
    let began = Instant::now();
    let mut round = 0;
    while round < FLAPS || began.elapsed() < world.min_time {
        round += 1;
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
    group.wait_healthy().await?;
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}
