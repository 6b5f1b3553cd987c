//! Runs Apache RocketMQ from its jars: a name server, and a broker with the gRPC proxy in the same process.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant};

use anyhow::{Context, bail};
use serde_json::json;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

use crate::config::{Flush, Ports};
use crate::connection::Connection;
use crate::cost::Server;
use crate::load::{QUEUES, TOPIC};
use crate::simple_consumer::{GROUP, route};

const START_TIMEOUT: Duration = Duration::from_secs(120);
/// Its start script asks for 8 GiB. The rest of a small machine serves it better as page cache.
pub(super) const HEAP: &str = "4g";
const CLUSTER: &str = "DefaultCluster";
/// The garbage collector of RocketMQ's start scripts, and the access that its libraries need since Java 17.
const JAVA_OPTIONS: &str = "-XX:+UseG1GC -XX:G1ReservePercent=25 -XX:InitiatingHeapOccupancyPercent=30 \
    -XX:MaxDirectMemorySize=2g --add-opens=java.base/java.nio=ALL-UNNAMED --add-opens=java.base/sun.nio.ch=ALL-UNNAMED \
    --add-opens=java.base/java.lang=ALL-UNNAMED --add-opens=java.base/jdk.internal.misc=ALL-UNNAMED \
    --add-opens=java.base/jdk.internal.ref=ALL-UNNAMED";

/// RocketMQ with the topic and the consumer group of the load. It is killed when this is dropped.
pub(super) struct RocketMq {
    address: String,
    name_server: String,
    jars: PathBuf,
    processes: Vec<Child>,
    scratch: TempDir,
}

impl RocketMq {
    pub(super) async fn start(jars: &Path, directory: &Path, flush: Flush) -> anyhow::Result<Self> {
        let ports = Ports::free(2)?;
        let [grpc, name_server] = [ports[0].client, ports[1].client].map(|port| format!("127.0.0.1:{port}"));
        let scratch = tempfile::tempdir_in(directory)?;
        configure(scratch.path(), flush, &ports)?;
        let mut rocketmq =
            Self { address: grpc, name_server, jars: jars.to_owned(), processes: Vec::new(), scratch };
        let started = rocketmq.start_processes().await;
        let log = || fs::read_to_string(rocketmq.scratch.path().join("output")).unwrap_or_default();
        started.with_context(|| format!("RocketMQ has not started: {}", log()))?;
        Ok(rocketmq)
    }

    pub(super) fn server(&self) -> Server {
        Server::new(&self.address, &self.processes)
    }

    async fn start_processes(&mut self) -> anyhow::Result<()> {
        self.processes.push(self.java("256m", "namesrv.NamesrvStartup -c namesrv.conf")?);
        until(async || Ok(TcpStream::connect(&self.name_server).await?)).await?;
        self.processes.push(self.java(HEAP, "proxy.ProxyStartup -pm local -bc broker.conf -pc proxy.json")?);
        until(async || Ok(TcpStream::connect(&self.address).await?)).await?;
        // The commands do nothing until the broker has registered with the name server.
        until(async || {
            self.admin(&format!("updateTopic -t {TOPIC} -r {QUEUES} -w {QUEUES} -a +message.type=NORMAL"))
                .await?;
            self.admin(&format!("updateSubGroup -g {GROUP}")).await?;
            route(&Connection::open(&self.address).await?, &self.address).await
        })
        .await
    }

    async fn admin(&self, command: &str) -> anyhow::Result<()> {
        let line = format!("tools.command.MQAdminStartup {command} -c {CLUSTER} -n {}", self.name_server);
        Ok(self.java("256m", &line)?.wait().await.map(drop)?)
    }

    /// `line` has a class within RocketMQ's package, and its arguments.
    fn java(&self, heap: &str, line: &str) -> anyhow::Result<Child> {
        let directory = self.scratch.path().canonicalize()?;
        let output = File::options().create(true).append(true).open(directory.join("output"))?;
        Command::new("java")
            .args(["-Xms", "-Xmx"].map(|option| format!("{option}{heap}")))
            .args(JAVA_OPTIONS.split_whitespace())
            .args(["user.home", "rocketmq.home.dir"].map(|name| format!("-D{name}={}", directory.display())))
            .arg("-cp")
            .arg(self.jars.canonicalize()?.join("*"))
            .args(format!("org.apache.rocketmq.{line}").split(' '))
            .current_dir(&directory)
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .kill_on_drop(true)
            .spawn()
            .context("cannot start java")
    }
}

async fn until<T>(attempt: impl AsyncFn() -> anyhow::Result<T>) -> anyhow::Result<()> {
    let deadline = Instant::now() + START_TIMEOUT;
    while let Err(error) = attempt().await {
        if Instant::now() > deadline {
            bail!(error);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// All other settings have RocketMQ's defaults. Its files go to the home directory.
fn configure(directory: &Path, flush: Flush, ports: &[Ports]) -> anyhow::Result<()> {
    let (proxy, name_server, broker, replication) =
        (ports[0], ports[1].client, ports[1].internal, ports[1].http);
    let flush = if flush == Flush::Sync { "SYNC_FLUSH" } else { "ASYNC_FLUSH" };
    fs::write(directory.join("namesrv.conf"), format!("bindAddress=127.0.0.1\nlistenPort={name_server}\n"))?;
    let settings = format!(
        "brokerClusterName={CLUSTER}\nbrokerName=broker-a\nflushDiskType={flush}\nbindAddress=127.0.0.1\n\
         brokerIP1=127.0.0.1\nbrokerIP2=127.0.0.1\nlistenPort={broker}\nhaListenPort={replication}\n\
         namesrvAddr=127.0.0.1:{name_server}\ndiskMaxUsedSpaceRatio=95\n"
    );
    fs::write(directory.join("broker.conf"), settings)?;
    let settings = json!({
        "rocketMQClusterName": CLUSTER,
        "namesrvAddr": format!("127.0.0.1:{name_server}"),
        "grpcServerPort": proxy.client,
        "remotingListenPort": proxy.internal,
        "localServeAddr": "127.0.0.1",
        "useEndpointPortFromRequest": true,
    });
    Ok(fs::write(directory.join("proxy.json"), settings.to_string())?)
}
