//! The environment of a scenario: the network, a folder, a log, and random numbers.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::Result;
use mainstay_checker::{Moment, timing};
use rand::SeedableRng;
use rand::rngs::StdRng;

use crate::broker::Setup;
use crate::client::produce::Load;
use crate::group::{Disks, Group};
use crate::log::{Log, seconds};
use crate::network::Network;
use crate::traffic::{CheckResult, Traffic};

/// The subject of recorded pauses.
pub(crate) const PRODUCER: &str = "grpc producer";
/// The benchmark's bound for the time from a fault to the next acknowledged send, or to recovered brokers.
pub(crate) const MAX_RECOVERY: Duration = Duration::from_secs(30);
/// A history with fewer acknowledged sends proves too little.
const MIN_ACKNOWLEDGED: usize = 300;

/// The broker programs.
#[derive(Debug)]
pub(crate) struct Programs {
    pub(crate) tested: PathBuf,
    /// The tested version, linked dynamically.
    pub(crate) dynamic: PathBuf,
    /// The version that upgrades start from.
    pub(crate) previous: PathBuf,
}

/// The environment for one run of a scenario.
#[derive(Debug)]
pub(crate) struct World<'a> {
    pub(crate) network: &'a mut Network,
    pub(crate) log: &'a Log,
    pub(crate) rng: StdRng,
    /// Minimum time for the faults, in scenarios that can run for any time.
    pub(crate) min_time: Duration,
    pub(crate) programs: &'a Programs,
    folder: PathBuf,
}

impl<'a> World<'a> {
    pub(crate) fn new(
        network: &'a mut Network,
        log: &'a Log,
        programs: &'a Programs,
        folder: PathBuf,
        seed: u64,
        min_time: Duration,
    ) -> Result<Self> {
        match std::fs::remove_dir_all(&folder) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => return Err(error.into()),
            _ => {}
        }
        std::fs::create_dir_all(&folder)?;
        Ok(Self { network, log, rng: StdRng::seed_from_u64(seed), min_time, programs, folder })
    }

    /// Starts new brokers and waits for a leader.
    pub(crate) async fn group(&mut self, setup: impl Into<Setup>, disks: Disks) -> Result<Group> {
        let setup = setup.into();
        let program = if setup.clocks { &self.programs.dynamic } else { &self.programs.tested };
        Group::start(program, &self.folder, setup, disks, self.log).await
    }

    /// Starts new brokers of the previous version and waits for a leader.
    pub(crate) async fn previous_group(&self, setup: impl Into<Setup>) -> Result<Group> {
        Group::start(&self.programs.previous, &self.folder, setup.into(), Disks::Real, self.log).await
    }

    /// Starts the clients and waits for the first acknowledged messages.
    pub(crate) async fn traffic(&mut self, group: &Group, load: &Load) -> Result<Traffic> {
        let traffic = Traffic::start(group, load)?;
        traffic.acknowledge_more(50).await?;
        Ok(traffic)
    }

    /// Waits until a send that began after `event` is acknowledged, and records the pause. `moment` must be taken after
    /// the event, or a send from before it could count.
    pub(crate) async fn record_pause(&self, traffic: &Traffic, event: &str, moment: Moment) -> Result<()> {
        let took = traffic.acknowledged_after(moment).await?;
        self.log.print(format!("{event}: first acknowledgement after {}", seconds(took)));
        timing::record(event, PRODUCER, took, MAX_RECOVERY);
        Ok(())
    }

    /// Checks that everything recovers after the last fault: the group accepts messages, all acknowledged messages
    /// arrive, and all brokers have the same log. The result of the history checker is returned.
    pub(crate) async fn recover_and_check(
        &mut self,
        group: &mut Group,
        traffic: Traffic,
    ) -> Result<CheckResult> {
        self.record_pause(&traffic, "end of a scenario", Moment::now()).await?;
        let lacking = MIN_ACKNOWLEDGED.saturating_sub(traffic.progress().counts().acknowledged);
        traffic.acknowledge_more(lacking.max(50)).await?;
        let result = traffic.finish(self.log).await?;
        let index = group.wait_converged().await?;
        self.log.print(format!("all three brokers have the same log with {index} entries"));
        group.stop(self.network).await?;
        Ok(result)
    }
}
