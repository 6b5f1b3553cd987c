//! Runs `kubectl`, so that contexts, proxies and login plugins work as they do for the user.

use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, bail, ensure};
use clap::Args;
use serde_json::Value;

#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Kubernetes")]
pub(crate) struct Kubectl {
    /// Namespace of the cluster. By default, that of kubectl's context.
    #[arg(long, short, global = true)]
    namespace: Option<String>,
    /// Context of kubectl.
    #[arg(long, global = true)]
    context: Option<String>,
    /// Configuration file of kubectl.
    #[arg(long, global = true)]
    kubeconfig: Option<String>,
}

impl Kubectl {
    /// Whether the user has given one of the options.
    pub(super) const fn is_chosen(&self) -> bool {
        self.namespace.is_some() || self.context.is_some() || self.kubeconfig.is_some()
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new("kubectl");
        let options =
            [("namespace", &self.namespace), ("context", &self.context), ("kubeconfig", &self.kubeconfig)];
        command
            .args(options.iter().filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?))));
        command.args(arguments);
        command
    }

    pub(super) fn run(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let output = self.command(arguments).output().context("cannot run kubectl")?;
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "kubectl {}: {}", arguments.join(" "), error.trim());
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }

    /// The objects that `kubectl get` finds with these arguments.
    pub(super) fn get(&self, arguments: &[&str]) -> anyhow::Result<Vec<Value>> {
        let printed = self.run(&[&["get", "--output=json", "--ignore-not-found"], arguments].concat())?;
        if printed.trim().is_empty() {
            return Ok(Vec::new());
        }
        let mut found: Value = printed.parse().context("kubectl has not printed JSON")?;
        Ok(match found.get_mut("items").map(Value::take) {
            Some(Value::Array(items)) => items,
            _ => vec![found],
        })
    }

    /// Forwards free ports of this machine to these ports of a pod.
    pub(super) fn forward<const N: usize>(
        &self,
        pod: &str,
        ports: [u16; N],
    ) -> anyhow::Result<PortForward<N>> {
        let mut command = self.command(&["port-forward", "--address=127.0.0.1", pod]);
        command.args(ports.map(|port| format!(":{port}")));
        let process =
            command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().context("cannot run kubectl")?;
        let mut forward = PortForward { process, addresses: ports.map(|_| String::new()) };
        let output = forward.process.stdout.as_mut().context("kubectl has no output")?;
        // kubectl prints a line such as `Forwarding from 127.0.0.1:40123 -> 8081` for each port, in order.
        let lines = BufReader::new(output).lines().map_while(Result::ok);
        let address =
            |line: String| Some(line.strip_prefix("Forwarding from ")?.split_once(' ')?.0.to_owned());
        let Ok(addresses) = lines.filter_map(address).take(ports.len()).collect::<Vec<_>>().try_into() else {
            let mut error = String::new();
            forward.process.stderr.as_mut().map(|errors| errors.read_to_string(&mut error)).transpose()?;
            bail!("kubectl port-forward {pod}: {}", error.trim());
        };
        forward.addresses = addresses;
        Ok(forward)
    }
}

/// Forwards ports until it is dropped.
#[derive(Debug)]
pub(crate) struct PortForward<const N: usize = 2> {
    process: Child,
    /// Host and port on this machine.
    pub(super) addresses: [String; N],
}

impl<const N: usize> Drop for PortForward<N> {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
