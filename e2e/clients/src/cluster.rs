//! Three broker processes of one group in mode `Raft`, behind one address for each protocol. Each can be killed.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};
use mainstay_checker::Moment;
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{Role, StatusRequest, StatusResponse};
use tokio::net::TcpSocket;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tonic::transport::{Channel, Endpoint};

use crate::broker::{Broker, Ports, address};
use crate::proxy::Proxy;

const MEMBERS: usize = 3;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The access that brokers give to clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    /// Clients need credentials, and topics must exist.
    Strict,
    /// As with a `dev` broker: no credentials, and the first send creates a topic.
    Open,
}

#[derive(Debug)]
pub(crate) struct Cluster {
    brokers: Vec<Option<Broker>>,
    ports: Vec<Ports>,
    channels: Vec<Channel>,
    program: PathBuf,
    folder: PathBuf,
    proxy: Proxy,
    classic_proxy: Proxy,
    leader_lost: watch::Receiver<Vec<Moment>>,
    _watching: JoinSet<()>,
    _reserved: Vec<Vec<TcpSocket>>,
}

impl Cluster {
    /// Starts new brokers with their files in `folder`.
    pub(crate) async fn start(program: &Path, folder: &Path, policy: Policy) -> Result<Self> {
        let (ports, reserved): (Vec<_>, Vec<_>) =
            (0..MEMBERS).map(|_| Ports::reserve()).collect::<Result<_>>()?;
        let listener = || TcpListener::bind("127.0.0.1:0");
        let proxy = Proxy::open(listener()?, ports.iter().map(|ports| ports.client).collect()).await?;
        let classic_proxy =
            Proxy::open(listener()?, ports.iter().map(|ports| ports.classic).collect()).await?;
        for number in 0..MEMBERS {
            let text = config(number, &ports, &folder.join(name(number)), [&proxy, &classic_proxy], policy);
            std::fs::write(config_path(folder, number), text)?;
        }
        let channel = |ports: &Ports| {
            let endpoint = Endpoint::from_shared(format!("http://{}", address(ports.internal)))?;
            Ok(endpoint.connect_lazy())
        };
        let channels = ports.iter().map(channel).collect::<Result<Vec<_>>>()?;
        let (lost, leader_lost) = watch::channel(Vec::new());
        let mut watching = JoinSet::new();
        watching.spawn(watch_leaders(channels.clone(), lost));
        let mut cluster = Self {
            brokers: (0..MEMBERS).map(|_| None).collect(),
            ports,
            channels,
            program: program.to_owned(),
            folder: folder.to_owned(),
            proxy,
            classic_proxy,
            leader_lost,
            _watching: watching,
            _reserved: reserved,
        };
        cluster.start_missing().await?;
        Ok(cluster)
    }

    /// Starts all brokers that are not running.
    pub(crate) async fn start_missing(&mut self) -> Result<()> {
        for number in 0..MEMBERS {
            if self.brokers[number].is_none() {
                let config = config_path(&self.folder, number);
                let log = self.folder.join(format!("{}.log", name(number)));
                let broker = Broker::member(&self.program, &config, self.ports[number], &log).await?;
                self.brokers[number] = Some(broker);
            }
        }
        Ok(())
    }

    /// Kills a broker with SIGKILL and waits until it is gone.
    pub(crate) async fn kill(&mut self, number: usize) -> Result<()> {
        if let Some(broker) = self.brokers[number].take() {
            broker.kill().await.with_context(|| format!("kill {}", name(number)))?;
        }
        Ok(())
    }

    /// The address for gRPC clients.
    pub(crate) fn endpoint(&self) -> String {
        address(self.proxy.port)
    }

    /// The address for classic clients.
    pub(crate) fn classic_endpoint(&self) -> String {
        address(self.classic_proxy.port)
    }

    pub(crate) fn internal(&self, number: usize) -> String {
        address(self.ports[number].internal)
    }

    /// Waits for a writable leader.
    pub(crate) async fn leader(&self, limit: Duration) -> Result<usize> {
        let found = tokio::time::timeout(limit, find_leader(&self.channels, 0)).await;
        Ok(found.with_context(|| format!("there is no leader after {limit:?}"))?.0)
    }

    /// Waits until every broker has applied all that is committed now. All brokers must be running.
    pub(crate) async fn wait_applied(&self, limit: Duration) -> Result<()> {
        let applied = async {
            let mut committed = 0;
            for channel in &self.channels {
                committed = status_of(channel).await.commit_index.max(committed);
            }
            for channel in &self.channels {
                while status_of(channel).await.applied_index < committed {
                    tokio::time::sleep(POLL_INTERVAL).await;
                }
            }
        };
        let applied = tokio::time::timeout(limit, applied).await;
        applied.with_context(|| format!("a broker still lags after {limit:?}"))
    }

    /// Moments at which a leader may have been lost, for the history checker. A slow machine causes elections, too.
    pub(crate) fn leader_lost(&self) -> Vec<Moment> {
        self.leader_lost.borrow().clone()
    }
}

/// Asks a broker until it answers.
async fn status_of(channel: &Channel) -> StatusResponse {
    loop {
        if let Ok(status) = ControlClient::new(channel.clone()).status(StatusRequest {}).await {
            return status.into_inner();
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Waits for a writable leader, and asks broker `first` first. Returns its number, its epoch, and a moment before it
/// answered.
async fn find_leader(channels: &[Channel], first: usize) -> (usize, u64, Moment) {
    loop {
        for number in (first..first + MEMBERS).map(|number| number % MEMBERS) {
            let asked = Moment::now();
            let Ok(status) = ControlClient::new(channels[number].clone()).status(StatusRequest {}).await
            else {
                continue;
            };
            let status = status.into_inner();
            if status.role() == Role::Leader && status.serving && status.writable {
                return (number, status.epoch.unwrap_or_default().number, asked);
            }
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Notes each change of the epoch. Its exact moment is unknown, so the notes cover the time from the last sight of the
/// old leader to the first sight of the new one.
async fn watch_leaders(channels: Vec<Channel>, lost: watch::Sender<Vec<Moment>>) {
    let mut last = find_leader(&channels, 0).await;
    loop {
        tokio::time::sleep(POLL_INTERVAL * 2).await;
        let (leader, epoch, seen) = last;
        last = find_leader(&channels, leader).await;
        if last.1 != epoch {
            let moments = (seen.0..Moment::now().0).step_by(POLL_INTERVAL.subsec_nanos() as usize);
            lost.send_modify(|lost| lost.extend(moments.map(Moment)));
        }
    }
}

pub(crate) fn name(number: usize) -> String {
    format!("broker{number}")
}

fn config_path(folder: &Path, number: usize) -> PathBuf {
    folder.join(format!("{}.toml", name(number)))
}

fn config(number: usize, all: &[Ports], data: &Path, proxies: [&Proxy; 2], policy: Policy) -> String {
    let own = all[number];
    let [route, classic_route] = proxies.map(|proxy| address(proxy.port));
    let members: Vec<String> = all
        .iter()
        .enumerate()
        .map(|(member, ports)| {
            format!("{{ name = \"{}\", address = \"{}\" }}", name(member), address(ports.internal))
        })
        .collect();
    format!(
        r#"cluster = "clients"
group = 0
member = "{member}"
data = "{data}"

[replication]
mode = "raft"

[auth]
enabled = {auth}

[topics]
auto_create = {auto_create}

[listen]
client = "{client}"
classic = "{classic}"
internal = "{internal}"
http = "{http}"

[[groups]]
id = 0
address = "{route}"
classic_address = "{classic_route}"
members = [{members}]
"#,
        member = name(number),
        data = data.display(),
        client = address(own.client),
        auth = policy == Policy::Strict,
        auto_create = policy == Policy::Open,
        classic = address(own.classic),
        internal = address(own.internal),
        http = address(own.http),
        members = members.join(", "),
    )
}
