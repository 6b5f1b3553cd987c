//! Runs the program `mainstay` against the brokers of a deployment.

use std::process::Command;

use anyhow::{Context, Result, bail, ensure};
use mainstay_checker::timing;

use super::{Credentials, Deployment};
use crate::wait::{first_answer, wait_for};

/// Runs a `message receive --raw` until it prints a body. The output of a failed call counts, too: the program prints
/// before it acknowledges, and an acknowledgement that timed out may have consumed the message.
pub(crate) fn first_message(receive: &mut Command) -> Result<String> {
    let mut failed = 0;
    let body = first_answer("a message", || {
        let result = receive.output()?;
        failed += u64::from(!result.status.success());
        ensure!(!result.stdout.is_empty(), "there is none: {}", String::from_utf8_lossy(&result.stderr));
        Ok(String::from_utf8_lossy(&result.stdout).into_owned())
    })?;
    timing::record_count("command line", "failed receives", failed, 0);
    Ok(body)
}

impl Deployment<'_> {
    /// Runs the program `mainstay` until it succeeds. A call that failed may have had its effect, so the command must
    /// be harmless to repeat.
    pub fn mainstay(&self, arguments: &[&str]) -> Result<String> {
        self.mainstay_as(None, arguments)
    }

    /// The same with the credentials of a user, for sending and receiving.
    pub(crate) fn mainstay_as(&self, user: Option<&Credentials>, arguments: &[&str]) -> Result<String> {
        let mut failed = 0;
        let printed = first_answer("the command line to succeed", || {
            self.try_mainstay_as(user, arguments).inspect_err(|_| failed += 1)
        })?;
        timing::record_count("command line", "failed calls", failed, 0);
        Ok(printed)
    }

    /// Runs the program `mainstay` once.
    pub(crate) fn try_mainstay(&self, arguments: &[&str]) -> Result<String> {
        self.try_mainstay_as(None, arguments)
    }

    /// Asks one broker after the other. It begins with the last one, because scenarios mostly break the first leader.
    fn try_mainstay_as(&self, user: Option<&Credentials>, arguments: &[&str]) -> Result<String> {
        let mut failures = Vec::new();
        for broker in self.brokers.iter().rev() {
            let mut command = self.command(broker, user, arguments)?;
            match mainstay_clusters::output(&mut command) {
                Ok(printed) => return Ok(printed),
                Err(error) => failures.push(format!("{broker}: {error:#}")),
            }
        }
        bail!(
            "`mainstay {}` failed on all brokers of {}: {}",
            arguments.join(" "),
            self.name,
            failures.join("; ")
        )
    }

    fn command(&self, broker: &str, user: Option<&Credentials>, arguments: &[&str]) -> Result<Command> {
        let host = format!("{broker}.{}-peers.{}.svc.cluster.local", self.name, self.namespace);
        let mut command = self.world.cluster().client_command(self.world.cli().as_os_str())?;
        command
            .env("MAINSTAY_ENDPOINT", self.endpoint())
            .env("MAINSTAY_ADMIN_ENDPOINT", format!("{host}:8082"))
            .envs(self.internal_access.clone())
            .args(arguments);
        if let Some(user) = user {
            user.add_to(&mut command);
        }
        Ok(command)
    }

    /// Checks that the brokers reject a command with this reason. Other errors, such as timeouts, prove nothing.
    pub(crate) fn ensure_rejected(&self, arguments: &[&str], reason: &str) -> Result<()> {
        wait_for(&format!("an error with '{reason}'"), || match self.try_mainstay(arguments) {
            Ok(printed) => bail!("`mainstay {}` was not rejected: {printed}", arguments.join(" ")),
            Err(error) => Ok(Some(format!("{error:#}")).filter(|error| !error.contains(reason))),
        })
    }

    /// Receives the next message. If the response to a receive is lost, its message returns after the visibility
    /// timeout.
    pub(crate) fn receive(&self, user: Option<&Credentials>, topic: &str, group: &str) -> Result<String> {
        let receive = ["message", "receive", topic, "--group", group, "--invisible=10", "--raw"];
        let broker = self.brokers.last().context("there is no broker")?;
        first_message(&mut self.command(broker, user, &receive)?)
    }

    pub fn create_topic(&self, topic: &str, queues: u32) -> Result<()> {
        self.mainstay(&["topic", "create", topic, "--queues", &queues.to_string()]).map(drop)
    }

    /// Lets the command line through the operator's NetworkPolicy: it runs in the network of a node, not in a pod.
    /// Without that policy all ports are open, and this one would close the others.
    pub(crate) fn admit_command_line(&self) -> Result<()> {
        if self.uid(&format!("networkpolicy/{}-broker-ports", self.name))?.is_empty() {
            return Ok(());
        }
        let policy = format!(
            "apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{name: command-line, namespace: {}}}
spec:
  podSelector: {{}}
  ingress:
    - ports: [{{port: 8082}}]
      from: [{{ipBlock: {{cidr: 0.0.0.0/0, except: [10.244.0.0/16]}}}}]
",
            self.namespace
        );
        self.world.cluster().apply(&policy).map(drop)
    }
}
