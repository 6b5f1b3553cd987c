//! The brokers of a scenario with their disks, and functions that wait for a certain state.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use mainstay_checker::timing;
use mainstay_proto::control::StatusResponse;
use rand::rngs::StdRng;

use crate::broker::{Broker, Mode, Setup};
use crate::control::{self, Control, describe};
use crate::disk::{Disk, UnsyncedPages};
use crate::log::{Log, seconds};
use crate::network::Network;
use crate::wait::HANG_LIMIT;
use crate::world::MAX_RECOVERY;

pub(crate) const MEMBERS: usize = 3;

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Where the brokers store their data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Disks {
    /// A folder of this machine.
    Real,
    /// A simulated disk with fault injection.
    Simulated,
}

/// A broker group with three members, or with one in mode `None`.
#[derive(Debug)]
pub(crate) struct Group {
    pub(crate) brokers: Vec<Broker>,
    pub(crate) control: Control,
    disks: Vec<Disk>,
    folder: PathBuf,
}

impl Group {
    /// Starts new brokers with their files in `folder`, and waits for a leader.
    pub(crate) async fn start(
        program: &Path,
        folder: &Path,
        setup: Setup,
        disks: Disks,
        log: &Log,
    ) -> Result<Self> {
        let members = if setup.mode == Mode::None { 1 } else { MEMBERS };
        let mut group = Self {
            brokers: Vec::new(),
            control: Control::new(members)?,
            disks: Vec::new(),
            folder: folder.to_owned(),
        };
        for number in 0..members {
            let own = folder.join(format!("broker{number}"));
            let mut data = own.join("data");
            if disks == Disks::Simulated {
                let disk = Disk::mount(&own.join("disk"))?;
                data = disk.folder().join("data");
                group.disks.push(disk);
            }
            group.brokers.push(Broker::new(program, &own, &data, number, members, setup)?);
        }
        for broker in &mut group.brokers {
            broker.start()?;
        }
        let began = Instant::now();
        if setup.patient && members > 1 {
            group.control.elect_first_leader().await?;
        }
        let leader = group.wait_leader().await?;
        log.print(format!(
            "brokers started: {members} ({:?}, flush {:?}); {} is the leader after {}",
            setup.mode,
            setup.flush,
            group.brokers[leader].name(),
            seconds(began.elapsed())
        ));
        Ok(group)
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn disk(&self, broker: usize) -> &Disk {
        &self.disks[broker]
    }

    pub(crate) fn name(&self, broker: usize) -> String {
        self.brokers[broker].name()
    }

    /// Waits for a writable leader.
    pub(crate) async fn wait_leader(&mut self) -> Result<usize> {
        self.wait("a writable leader", |statuses| {
            control::leader(statuses).map(Ok).unwrap_or_else(|| Err("there is none".to_owned()))
        })
        .await
    }

    /// Waits for a writable leader other than `other`.
    pub(crate) async fn wait_other_leader(&mut self, other: usize) -> Result<usize> {
        self.wait("another writable leader", |statuses| match control::leader(statuses) {
            Some(leader) if leader != other => Ok(leader),
            _ => Err("there is no other one".to_owned()),
        })
        .await
    }

    /// Waits until all brokers answer, and returns the number of the newest epoch.
    pub(crate) async fn epoch(&mut self) -> Result<u64> {
        self.wait("the epochs of all brokers", |statuses| {
            statuses.iter().try_fold(0, |newest: u64, status| {
                let status = status.as_ref().ok_or("a broker does not answer")?;
                Ok(newest.max(status.epoch.as_ref().map_or(0, |epoch| epoch.number)))
            })
        })
        .await
    }

    /// Waits until all brokers have the same log, committed and applied. This only works after all clients have
    /// stopped.
    pub(crate) async fn wait_converged(&mut self) -> Result<u64> {
        self.wait("all brokers to have the same log", |statuses| match control::difference(statuses) {
            None => Ok(statuses[0].as_ref().map_or(0, |status| status.commit_index)),
            Some(difference) => Err(difference),
        })
        .await
    }

    /// Waits until every broker answers, knows the leader, reports no problem, and has caught up after a power cut.
    pub(crate) async fn wait_healthy(&mut self) -> Result<()> {
        self.wait("all brokers to be healthy", |statuses| {
            let unhealthy = statuses.iter().position(|status| {
                status.as_ref().is_none_or(|status| {
                    !status.problem.is_empty() || status.catching_up || status.leader_node_id.is_none()
                })
            });
            unhealthy.map_or(Ok(()), |number| Err(format!("broker {number} is not")))
        })
        .await
    }

    async fn wait<T>(
        &mut self,
        what: &str,
        mut condition: impl FnMut(&[Option<StatusResponse>]) -> Result<T, String>,
    ) -> Result<T> {
        let began = Instant::now();
        loop {
            let statuses = self.control.all().await;
            let missing = match condition(&statuses) {
                Ok(found) => {
                    timing::record("wait for brokers", what, began.elapsed(), MAX_RECOVERY);
                    return Ok(found);
                }
                Err(missing) => missing,
            };
            self.check_running()?;
            if began.elapsed() > HANG_LIMIT {
                let described: Vec<String> = statuses.iter().flatten().map(describe).collect();
                bail!(
                    "timed out after {HANG_LIMIT:?} waiting for {what}: {missing}\n{}",
                    described.join("\n")
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Fails if a broker has ended by itself.
    fn check_running(&mut self) -> Result<()> {
        for broker in &mut self.brokers {
            if let Some(status) = broker.exit_status()? {
                bail!("{} ended by itself ({status}):\n{}", broker.name(), broker.log_end(8));
            }
        }
        Ok(())
    }

    /// Kills several brokers at the same time.
    pub(crate) async fn kill(&mut self, which: &[usize]) -> Result<()> {
        let chosen = self.brokers.iter_mut().enumerate().filter(|(number, _)| which.contains(number));
        futures::future::try_join_all(chosen.map(|(_, broker)| broker.kill())).await?;
        Ok(())
    }

    /// Starts all brokers that are not running.
    pub(crate) fn start_stopped(&mut self) -> Result<()> {
        self.brokers.iter_mut().filter(|broker| !broker.is_running()).try_for_each(Broker::start)
    }

    /// Cuts the power of these brokers' machines at the same time. Processes and unsynced data are lost.
    pub(crate) async fn cut_power(
        &mut self,
        which: &[usize],
        mut rng: Option<&mut StdRng>,
    ) -> Result<UnsyncedPages> {
        ensure!(!self.disks.is_empty(), "a power cut needs simulated disks");
        self.kill(which).await?;
        let mut unsynced = UnsyncedPages::default();
        for &number in which {
            let from_disk = self.disks[number].cut_power(rng.as_deref_mut());
            unsynced.lost += from_disk.lost;
            unsynced.kept += from_disk.kept;
            self.brokers[number].change_boot_id();
        }
        Ok(unsynced)
    }

    /// Kills all brokers.
    pub(crate) async fn stop(&mut self, network: &mut Network) -> Result<()> {
        network.unblock_all()?;
        self.kill(&(0..MEMBERS).collect::<Vec<_>>()).await.context("stop the brokers")
    }
}
