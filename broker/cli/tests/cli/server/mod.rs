//! A single broker in the test process, and the command line connected to it.

use std::io::PipeWriter;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use mainstay_broker::config::{Config, Listen};
use mainstay_broker::{Addresses, Broker, Ports};
use serde_json::Value;
use tempfile::TempDir;

/// The command line without addresses, with JSON output.
pub(crate) fn mainstay(arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_mainstay"));
    command.env_clear().args(["--output", "json"]).args(arguments);
    command
}

/// A pipe whose reader is gone, as after `| head`.
pub(crate) fn closed_pipe() -> PipeWriter {
    std::io::pipe().unwrap().1
}

pub(crate) struct Server {
    broker: Broker,
    pub(crate) addresses: Addresses,
    folder: TempDir,
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::start_with(|_| {}).await
    }

    pub(crate) async fn start_with(change: impl FnOnce(&mut Config)) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
        let mut config = Config::single(
            folder.path().join("data"),
            Listen { client: any, classic: None, external: None, internal: any, http: any },
        );
        config.storage.segment_bytes = 16 << 20;
        change(&mut config);
        let ports = Ports::bind(&config).await.unwrap();
        let addresses = ports.addresses().unwrap();
        config.set_addresses(addresses.client, addresses.internal);
        let broker = Broker::start(config, ports).await.unwrap();
        let mut view = broker.group().watch();
        let serving = view.wait_for(|view| view.serving);
        tokio::time::timeout(Duration::from_secs(20), serving).await.expect("serves in time").unwrap();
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

    pub(crate) async fn run(&self, arguments: &[&str]) -> Output {
        let mut command = self.command(arguments);
        tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
    }

    pub(crate) async fn run_with_closed_output(&self, arguments: &[&str]) -> Output {
        let mut command = self.command(arguments);
        command.stdout(closed_pipe());
        tokio::task::spawn_blocking(move || command.output().unwrap()).await.unwrap()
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
