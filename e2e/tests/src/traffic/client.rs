//! The process of one test client. It is killed when it is dropped.

use std::fs::{File, OpenOptions};
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mainstay_checker::History;
use mainstay_clusters::wait_until;
use nix::sys::signal::{self, Signal};
use nix::unistd::Pid;

use super::{Order, TrafficOptions};
use crate::deployment::Deployment;
use crate::wait::{LIMIT, wait_for};

/// A process with one test client.
#[derive(Debug)]
pub(super) struct Client {
    pub(super) name: String,
    child: Child,
    history: PathBuf,
    log: PathBuf,
    /// The end of the part of the history that was counted, and the count.
    counted: (u64, u64),
}

impl Client {
    pub(super) fn producer(
        deployment: &Deployment<'_>,
        options: &TrafficOptions,
        endpoint: &str,
        role: &str,
        node: Option<&str>,
    ) -> Result<Self> {
        let (count, in_flight) = (options.count.to_string(), options.in_flight.to_string());
        let rate = options.rate.map(|rate| rate.to_string());
        let mut arguments = vec!["produce", "--count", &count, "--in-flight", &in_flight];
        if let Some(rate) = &rate {
            arguments.extend(["--rate", rate]);
        }
        if options.order == Order::Fifo {
            arguments.extend(["--type", "fifo"]);
        }
        Self::start(deployment, options, endpoint, role, node, &arguments)
    }

    pub(super) fn consumer(deployment: &Deployment<'_>, options: &TrafficOptions) -> Result<Self> {
        let mut arguments = vec!["consume", "--invisible", "10"];
        if options.order == Order::Fifo {
            arguments.extend(["--order", "fifo"]);
        }
        Self::start(deployment, options, &deployment.endpoint(), "consumer", None, &arguments)
    }

    fn start(
        deployment: &Deployment<'_>,
        options: &TrafficOptions,
        endpoint: &str,
        role: &str,
        node: Option<&str>,
        arguments: &[&str],
    ) -> Result<Self> {
        let world = deployment.world();
        let name = format!("{}-{}-{role}", deployment.namespace(), options.topic);
        let history = world.results().join(format!("{name}.jsonl"));
        let log = world.results().join(format!("{name}.log"));
        for old in [&history, &log] {
            match std::fs::remove_file(old) {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    return Err(error).with_context(|| format!("remove {}", old.display()));
                }
                _ => {}
            }
        }
        let (mut command, endpoint) = launcher(deployment, options, endpoint, node, &name)?;
        command.arg("drive").arg(world.client_launcher()).arg(options.language);
        if let Some(user) = &options.user {
            command.args(user.options()?);
        }
        command
            .args([
                "--endpoints",
                &endpoint,
                "--topic",
                &options.topic,
                "--group",
                &options.group,
                "--name",
                &name,
            ])
            .args(["--start-timeout", &LIMIT.as_secs().to_string()])
            .args(arguments)
            .arg("--history")
            .arg(&history);
        let output = File::create(&log).with_context(|| format!("create {}", log.display()))?;
        let child = command
            .stdin(Stdio::null())
            .stdout(output.try_clone()?)
            .stderr(output)
            .spawn()
            .with_context(|| format!("start the client {name}"))?;
        let mut client = Self { name, child, history, log, counted: (0, 0) };
        client.wait_started()?;
        Ok(client)
    }

    /// Waits until the client has loaded its library, which takes seconds.
    fn wait_started(&mut self) -> Result<()> {
        wait_for(&format!("{} to start", self.name), || {
            ensure!(self.is_running()?, "{} ended: {}", self.name, self.log_end());
            let started = std::fs::metadata(&self.history).is_ok_and(|file| file.len() > 0);
            Ok((!started).then(|| "its history is empty".into()))
        })
    }

    pub(super) fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.try_wait()?.is_none())
    }

    /// Counts the acknowledged sends. Reads only the new part of the history.
    pub(super) fn acknowledged(&mut self) -> Result<u64> {
        let mut file = OpenOptions::new().read(true).open(&self.history)?;
        file.seek(SeekFrom::Start(self.counted.0))?;
        let mut reader = BufReader::new(file);
        let mut line = String::new();
        // An incomplete last line is still being written.
        while reader.read_line(&mut line)? > 0 && line.ends_with('\n') {
            self.counted.0 += line.len() as u64;
            let value: serde_json::Value = serde_json::from_str(&line).unwrap_or_default();
            if value["event"] == "complete" && value["op"] == "send" && value["outcome"] == "ok" {
                self.counted.1 += 1;
            }
            line.clear();
        }
        Ok(self.counted.1)
    }

    pub(super) fn read_history(&self) -> Result<History> {
        History::read(&self.history).with_context(|| format!("the history of {}", self.name))
    }

    pub(super) fn log_end(&self) -> String {
        let text = std::fs::read_to_string(&self.log).unwrap_or_default();
        let lines: Vec<_> = text.lines().collect();
        lines[lines.len().saturating_sub(12)..].join("\n")
    }

    pub(super) fn wait(&mut self, deadline: Duration) -> Result<()> {
        wait_until(&format!("{} to end", self.name), deadline, || {
            Ok(self.child.try_wait()?.is_none().then(|| "it is still running".into()))
        })?;
        let status = self.child.wait()?;
        ensure!(status.success(), "{} failed ({status}): {}", self.name, self.log_end());
        Ok(())
    }

    pub(super) fn stop(&mut self) -> Result<()> {
        if self.is_running()? {
            terminate(&self.child)?;
        }
        self.wait(LIMIT)
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

/// The command that starts a client in its network, and the address for this client.
fn launcher(
    deployment: &Deployment<'_>,
    options: &TrafficOptions,
    endpoint: &str,
    node: Option<&str>,
    name: &str,
) -> Result<(Command, String)> {
    let world = deployment.world();
    let (cluster, program) = (world.cluster(), world.client_driver().as_os_str());
    let mut command = match (&options.outside, node) {
        (Some(_), _) => cluster.client_command_outside(program)?,
        (None, Some(node)) => cluster.client_command_on(node, program)?,
        (None, None) => cluster.client_command(program)?,
    };
    // The route names all brokers of the group, but a client with an address of its own must know only that one.
    let hosts = (endpoint != deployment.endpoint()).then(|| deployment.hosts_file(endpoint));
    let (hosts, endpoint) = match &options.outside {
        Some(outside) => (Some(outside.hosts.clone()), outside.endpoint.clone()),
        None if options.language.starts_with("classic-") => (hosts, endpoint.replace(":8081", ":9876")),
        None => (hosts, endpoint.to_owned()),
    };
    if let Some(hosts) = hosts {
        let file = world.results().join(format!("{name}.hosts"));
        std::fs::write(&file, hosts)?;
        command.env("CLIENT_HOSTS", file);
    }
    Ok((command, endpoint))
}

fn terminate(child: &Child) -> Result<()> {
    let pid = Pid::from_raw(child.id().try_into()?);
    signal::kill(pid, Signal::SIGTERM).with_context(|| format!("send SIGTERM to process {pid}"))
}
