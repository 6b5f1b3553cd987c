//! Brokers that are killed or paused, or left alone for comparison.

use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use mainstay_checker::{Moment, timing};
use rand::Rng;
use rand::seq::SliceRandom;

use crate::broker::{Flush, Mode};
use crate::client::produce::Load;
use crate::group::{Disks, Group, MEMBERS};
use crate::log::seconds;
use crate::traffic::Traffic;
use crate::world::{PRODUCER, World};

/// Longer than lease and election timeout together.
const LONG_PAUSE: Duration = Duration::from_millis(3500);

/// Which brokers a fault affects.
#[derive(Debug, Clone, Copy)]
enum Victims {
    Leader,
    Follower,
    Majority,
    All,
}

impl Victims {
    const fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
            Self::Majority => "majority",
            Self::All => "all brokers",
        }
    }

    fn choose(self, leader: usize, rng: &mut impl Rng) -> Vec<usize> {
        let mut others: Vec<usize> = (0..MEMBERS).filter(|number| *number != leader).collect();
        others.shuffle(rng);
        match self {
            Self::Leader => vec![leader],
            Self::Follower => others[..1].to_vec(),
            Self::Majority => vec![leader, others[0]],
            Self::All => (0..MEMBERS).collect(),
        }
    }
}

/// First every kind once, then random ones.
fn next(round: usize, rng: &mut impl Rng) -> Victims {
    let all = [Victims::Leader, Victims::All, Victims::Follower, Victims::Majority];
    let at = if round < all.len() { round } else { rng.random_range(0..all.len()) };
    all[at]
}

pub(super) async fn undisturbed(world: &mut World<'_>) -> Result<()> {
    let mut group = world.group((Mode::Raft, Flush::Sync), Disks::Real).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    traffic.acknowledge_more(2000).await?;
    let result = world.recover_and_check(&mut group, traffic).await?;
    timing::record("undisturbed", PRODUCER, result.longest_pause()?, None);
    result.ensure_clean()
}

pub(super) async fn kills(world: &mut World<'_>) -> Result<()> {
    let mut group = world.group((Mode::Raft, Flush::Sync), Disks::Real).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    let began = Instant::now();
    let mut round = 0;
    while round < 4 || began.elapsed() < world.min_time {
        let victims = next(round, &mut world.rng);
        kill(world, &mut group, &traffic, victims).await?;
        round += 1;
    }
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}

async fn kill(world: &mut World<'_>, group: &mut Group, traffic: &Traffic, victims: Victims) -> Result<()> {
    let leader = group.wait_leader().await?;
    let which = victims.choose(leader, &mut world.rng);
    let names: Vec<_> = which.iter().map(|number| group.name(*number)).collect();
    group.kill(&which).await?;
    let killed = Moment::now();
    world.log.print(format!("killed {victims:?}: {}", names.join(", ")));
    // With one broker down, the others must continue without it. With more down, they need it back.
    if which.len() == 1 {
        world.record_pause(traffic, &format!("{} killed", victims.name()), killed).await?;
    } else {
        tokio::time::sleep(Duration::from_millis(world.rng.random_range(0..1500))).await;
    }
    group.start_stopped()?;
    let started = Moment::now();
    group.wait_healthy().await.context("after the restart")?;
    world.record_pause(traffic, &format!("{} restarted", victims.name()), started).await?;
    traffic.acknowledge_more(100).await
}

pub(super) async fn pauses(world: &mut World<'_>) -> Result<()> {
    let mut group = world.group((Mode::Raft, Flush::Sync), Disks::Real).await?;
    let traffic = world.traffic(&group, &Load::default()).await?;
    let began = Instant::now();
    let mut round = 0;
    while round < 3 || began.elapsed() < world.min_time {
        let victims = match round {
            0 => Victims::Leader,
            1 => Victims::Majority,
            round => next(round, &mut world.rng),
        };
        let leader = group.wait_leader().await?;
        let which = victims.choose(leader, &mut world.rng);
        which.iter().try_for_each(|number| group.brokers[*number].pause())?;
        let paused = Moment::now();
        world.log.print(format!("paused {victims:?} for {}", seconds(LONG_PAUSE)));
        tokio::time::sleep(LONG_PAUSE).await;
        if which.len() == 1 {
            world.record_pause(&traffic, &format!("{} paused", victims.name()), paused).await?;
        }
        which.iter().try_for_each(|number| group.brokers[*number].resume())?;
        let resumed = Moment::now();
        world.record_pause(&traffic, &format!("{} resumed", victims.name()), resumed).await?;
        traffic.acknowledge_more(50).await?;
        round += 1;
    }
    world.recover_and_check(&mut group, traffic).await?.ensure_clean()
}
