//! A broker group with three replicas and flush Sync, all on the same disk.

use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::bail;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{Role, StatusRequest};
use tonic::transport::Endpoint;

use crate::config::{Flush, Ports};
use crate::cost::Server;
use crate::process::BrokerProcess;

pub(crate) const REPLICAS: usize = 3;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(20);

/// A Raft group whose leader serves clients.
#[derive(Debug)]
pub(crate) struct BrokerGroup {
    leader: String,
    members: Vec<BrokerProcess>,
}

impl BrokerGroup {
    pub(crate) async fn start(program: &Path, directory: &Path) -> anyhow::Result<Self> {
        let ports = Ports::free(REPLICAS)?;
        let mut members = Vec::new();
        for member in 0..REPLICAS {
            members.push(BrokerProcess::spawn(program, directory, Flush::Sync, &ports, member)?);
        }
        let leader = wait_for_leader(&ports).await?;
        for member in &mut members {
            member.wait_ready().await?;
        }
        Ok(Self { leader: format!("127.0.0.1:{}", leader.client), members })
    }

    pub(crate) fn server(&self) -> Server {
        Server::new(&self.leader, self.members.iter().map(BrokerProcess::process))
    }

    /// Address of the leader's client port.
    pub(crate) fn leader(&self) -> &str {
        &self.leader
    }
}

async fn wait_for_leader(ports: &[Ports]) -> anyhow::Result<Ports> {
    let started = Instant::now();
    while started.elapsed() < ELECTION_TIMEOUT {
        for ports in ports {
            if is_serving_leader(ports.internal).await {
                return Ok(*ports);
            }
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    bail!("the replicas have not elected a leader after {ELECTION_TIMEOUT:?}")
}

/// Whether the broker with this internal port is the leader and serves clients.
pub(crate) async fn is_serving_leader(port: u16) -> bool {
    let ask = async {
        let channel = Endpoint::from_shared(format!("http://127.0.0.1:{port}")).ok()?.connect().await.ok()?;
        let status = ControlClient::new(channel).status(StatusRequest {}).await.ok()?.into_inner();
        Some(status.role() == Role::Leader && status.serving)
    };
    ask.await.unwrap_or(false)
}
