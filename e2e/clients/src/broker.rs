//! A broker process on this machine.

use std::fs::OpenOptions;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use tokio::net::{TcpSocket, TcpStream};
use tokio::process::{Child, Command};

use crate::HANG_LIMIT;

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The ports of a broker, all on the loopback address.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ports {
    pub(crate) client: u16,
    pub(crate) classic: u16,
    pub(crate) internal: u16,
    pub(crate) http: u16,
}

impl Ports {
    /// Lets the system choose free ports, and reserves them for as long as the sockets live. Otherwise one of the many
    /// clients could take a port while its broker is down. The sockets do not listen, so the broker can.
    pub(crate) fn reserve() -> Result<(Self, Vec<TcpSocket>)> {
        let mut sockets = Vec::new();
        let mut reserve = |wanted: u16| {
            let socket = TcpSocket::new_v4()?;
            socket.bind((Ipv4Addr::LOCALHOST, wanted).into())?;
            // Set before the bind, this would allow a port that somebody else has reserved.
            socket.set_reuseaddr(true)?;
            let port = socket.local_addr()?.port();
            sockets.push(socket);
            anyhow::Ok(port)
        };
        // A broker also listens on its VIP port, two below the classic one.
        let classic = loop {
            let classic = reserve(0)?;
            if reserve(classic - 2).is_ok() {
                break classic;
            }
        };
        let ports = Self { client: reserve(0)?, classic, internal: reserve(0)?, http: reserve(0)? };
        Ok((ports, sockets))
    }
}

pub(crate) fn address(port: u16) -> String {
    format!("127.0.0.1:{port}")
}

/// A running broker. It is killed on drop.
#[derive(Debug)]
pub(crate) struct Broker {
    child: Child,
    pub(crate) ports: Ports,
    log: PathBuf,
}

impl Broker {
    /// Starts a broker without replicas, with a new data folder in `folder`, and waits until it listens. It is like
    /// `mainstay-broker dev`, but its timeouts outlast a freeze of the machine.
    ///
    /// # Errors
    /// If it ends or does not listen in time. The error names the log file.
    pub(crate) async fn single(program: &Path, folder: &Path, name: &str, auth: bool) -> Result<Self> {
        let (ports, _reserved) = Ports::reserve()?;
        let data = folder.join(name);
        let config = data.with_extension("toml");
        std::fs::write(&config, single_config(&data, ports, auth))?;
        Self::member(program, &config, ports, &data.with_extension("log")).await
    }

    /// Starts `mainstay-broker run` with a configuration that contains these ports, and waits until it listens.
    ///
    /// # Errors
    /// If it ends or does not listen in time. The error names the log file.
    pub(crate) async fn member(program: &Path, config: &Path, ports: Ports, log: &Path) -> Result<Self> {
        // The clients have hundreds of threads, and would starve the broker. Without root, `nice` only warns.
        let mut command = Command::new("nice");
        command.args(["-n", "-10"]).arg(program).args(["run", "--config"]).arg(config);
        let output = OpenOptions::new()
            .create(true)
            .append(true)
            .open(log)
            .with_context(|| format!("open {}", log.display()))?;
        command.stdin(Stdio::null()).stdout(output.try_clone()?).stderr(output).kill_on_drop(true);
        let child = command.spawn().context("start the broker")?;
        let mut broker = Self { child, ports, log: log.to_owned() };
        broker.wait_listening().await?;
        Ok(broker)
    }

    /// Kills the process with SIGKILL and waits until it is gone.
    pub(crate) async fn kill(mut self) -> Result<()> {
        Ok(self.child.kill().await?)
    }

    async fn wait_listening(&mut self) -> Result<()> {
        let began = Instant::now();
        for port in [self.ports.client, self.ports.classic, self.ports.internal] {
            while TcpStream::connect(address(port)).await.is_err() {
                let ended = self.child.try_wait()?;
                ensure!(ended.is_none(), "the broker ended ({ended:?}); see {}", self.log.display());
                ensure!(
                    began.elapsed() < HANG_LIMIT,
                    "the broker does not listen; see {}",
                    self.log.display()
                );
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }
}

fn single_config(data: &Path, ports: Ports, auth: bool) -> String {
    let [client, classic, internal, http] =
        [ports.client, ports.classic, ports.internal, ports.http].map(address);
    format!(
        r#"cluster = "dev"
group = 0
member = "dev"
data = "{data}"

[replication]
mode = "none"
ack_timeout = "30s"

[flush]
timeout = "30s"

[auth]
enabled = {auth}

[topics]
auto_create = true

[listen]
client = "{client}"
classic = "{classic}"
internal = "{internal}"
http = "{http}"

[[groups]]
id = 0
address = "{client}"
members = [{{ name = "dev", address = "{internal}" }}]
"#,
        data = data.display(),
    )
}
