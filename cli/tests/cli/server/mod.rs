//! A single broker in the test process, and the command line connected to it.
//!
//! Tests must pass on a machine that freezes for five seconds. Timeouts that can be configured are long, but a broker
//! also has fixed deadlines, from half a second to five seconds. A command that fails at one of them has an unknown
//! outcome: see [`attempt`].

use std::io::{PipeWriter, Write};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::{Duration, Instant};

use mainstay_broker::{BoundAddresses, Broker, Ports};
use mainstay_node::config::{Config, Listen};
use serde_json::Value;
use tempfile::TempDir;
use tokio::task::block_in_place;

/// A wait that takes longer than this hangs.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(60);
/// A command that takes this long may have missed a fixed deadline of the broker.
pub(crate) const SLOW: Duration = Duration::from_millis(500);
/// The exit code of a command whose output was closed.
pub(crate) const CLOSED_PIPE: i32 = 141;

/// The configuration of a single broker on ports from the system, with timeouts that no slow machine reaches.
pub(crate) fn config(data: PathBuf) -> Config {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let listen = Listen { client: any, classic: None, external: None, internal: any, http: any };
    let mut config = Config::single(data, listen);
    config.storage.segment_bytes = 16 << 20;
    config.flush.timeout = TIMEOUT;
    config.replication.ack_timeout = TIMEOUT;
    config
}

/// Runs a command. `None` if it was slow and failed: the failure says nothing, and the command may have taken effect.
pub(crate) fn attempt(mut command: Command) -> Option<Output> {
    let start = Instant::now();
    let output = command.output().unwrap();
    // A closed output is no missed deadline.
    let has_result = matches!(output.status.code(), Some(0 | CLOSED_PIPE));
    (has_result || start.elapsed() < SLOW).then_some(output)
}

/// Runs a command that does no harm if it takes effect twice.
pub(crate) fn repeatable(command: impl Fn() -> Command) -> Output {
    attempt(command()).unwrap_or_else(|| command().output().unwrap())
}

/// The JSON that a command printed. The command must have succeeded.
#[track_caller]
pub(crate) fn json(output: &Output) -> Value {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    serde_json::from_slice(&output.stdout).unwrap()
}

/// The command line without addresses, with JSON output.
pub(crate) fn mainstay(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mainstay"));
    command.env_clear().args(["--output", "json"]).args(arguments);
    command
}

/// A pipe whose reader is gone, as after `| head`.
pub(crate) fn closed_pipe() -> PipeWriter {
    let mut writer = std::io::pipe().unwrap().1;
    // A process that another test is starting may still have a copy of the reader.
    while writer.write_all(&[0; 4096]).is_ok() {}
    writer
}

pub(crate) struct Server {
    broker: Broker,
    pub(crate) addresses: BoundAddresses,
    folder: TempDir,
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let mut config = config(folder.path().join("data"));
        change(&mut config);
        let ports = Ports::bind(&config).await.unwrap();
        let addresses = ports.addresses().unwrap();
        config.set_addresses(addresses.client, addresses.internal);
        let broker = Broker::start(config, ports).await.unwrap();
        let mut view = broker.group().watch();
        let serving = view.wait_for(|view| view.serving);
        tokio::time::timeout(TIMEOUT, serving).await.expect("serves in time").unwrap();
        Self { broker, addresses, folder }
    }

    pub(crate) async fn stop(self) {
        self.broker.stop().await;
    }

    /// Writes a file that is deleted together with the server.
    pub(crate) fn file(&self, name: &str, content: impl AsRef<[u8]>) -> PathBuf {
        let path = self.folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = mainstay(arguments);
        command
            .args(["--endpoint", &self.addresses.client.to_string()])
            .args(["--admin-endpoint", &self.addresses.internal.to_string()]);
        command
    }

    /// See [`attempt`]. The arguments have no spaces.
    pub(crate) async fn attempt(&self, line: &str) -> Option<Output> {
        block_in_place(|| attempt(self.command(&line.split(' ').collect::<Vec<_>>())))
    }

    /// Runs a command that can be repeated. Sends count as such, because the command line waits longer than a freeze
    /// for them.
    pub(crate) async fn run(&self, arguments: &[&str]) -> Output {
        block_in_place(|| repeatable(|| self.command(arguments)))
    }

    /// Deletes the `user` or the `group` with this name, which must exist.
    pub(crate) async fn delete(&self, kind: &str, name: &str) {
        match self.attempt(&format!("{kind} delete {name}")).await {
            Some(output) => drop(json(&output)),
            // This fails if the first command took effect.
            None => drop(self.run(&[kind, "delete", name]).await),
        }
        let message = self.refused(&[kind, "describe", name]).await;
        assert!(message.contains("does not exist"), "{message}");
    }

    pub(crate) async fn run_with_closed_output(&self, arguments: &[&str]) -> Output {
        let command = || {
            let mut command = self.command(arguments);
            command.stdout(closed_pipe());
            command
        };
        block_in_place(|| repeatable(command))
    }

    /// Runs a command that must succeed, and returns the JSON that it printed.
    pub(crate) async fn ok(&self, arguments: &[&str]) -> Value {
        let output = self.run(arguments).await;
        assert!(output.status.success(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice(&output.stdout).unwrap()
    }

    /// Like [`Self::ok`], for arguments without spaces.
    pub(crate) async fn line(&self, line: &str) -> Value {
        self.ok(&line.split(' ').collect::<Vec<_>>()).await
    }

    /// Runs a command that must fail, and returns its error message.
    pub(crate) async fn refused(&self, arguments: &[&str]) -> String {
        let output = self.run(arguments).await;
        assert!(!output.status.success(), "{arguments:?}");
        String::from_utf8(output.stderr).unwrap()
    }
}
