//! Three broker processes of one group in mode `Raft`, behind one address for each protocol. Each can be killed.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use mainstay_proto::control::control_client::ControlClient;
use mainstay_proto::control::{Role, StatusRequest, StatusResponse};
use tokio::net::TcpSocket;
use tonic::transport::{Channel, Endpoint};

use crate::broker::{Broker, Ports, address};
use crate::proxy::Proxy;

const MEMBERS: usize = 3;
const CALL_TIMEOUT: Duration = Duration::from_millis(700);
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
            Ok(endpoint.connect_timeout(CALL_TIMEOUT).connect_lazy())
        };
        let channels = ports.iter().map(channel).collect::<Result<Vec<_>>>()?;
        let mut cluster = Self {
            brokers: (0..MEMBERS).map(|_| None).collect(),
            ports,
            channels,
            program: program.to_owned(),
            folder: folder.to_owned(),
            proxy,
            classic_proxy,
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
        let began = Instant::now();
        loop {
            for number in 0..MEMBERS {
                let status = self.status(number).await;
                if status
                    .is_some_and(|status| status.role() == Role::Leader && status.serving && status.writable)
                {
                    return Ok(number);
                }
            }
            if began.elapsed() > limit {
                bail!("there is no leader after {limit:?}");
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn status(&self, number: usize) -> Option<StatusResponse> {
        self.brokers[number].as_ref()?;
        let mut client = ControlClient::new(self.channels[number].clone());
        let answer = tokio::time::timeout(CALL_TIMEOUT, client.status(StatusRequest {})).await;
        Some(answer.ok()?.ok()?.into_inner())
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
