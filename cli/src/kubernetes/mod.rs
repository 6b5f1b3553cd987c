//! `kubectl mainstay`: finds a cluster on Kubernetes, a way to one of its brokers, and its credentials.
//!
//! Invariant: credentials from Secrets stay in memory.

mod actions;
mod kubectl;
mod report;
mod status;
mod wait;

use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use mainstay_client::Credentials;
use mainstay_proto::tls::{AUTHORITIES_FILE, CHAIN_FILE, CertificateFiles, KEY_FILE};
use serde_json::Value;

use self::actions::Switch;
use self::kubectl::{Kubectl, PortForward};
use self::wait::Wait;
use crate::connect::{Discovered, Target};
use crate::output::Format;

/// kubectl runs the program of this name for `kubectl mainstay`.
const PLUGIN_NAME: &str = "kubectl-mainstay";
/// The client port and the internal port of every broker's pod.
const PORTS: [u16; 2] = [8081, 8082];
/// An annotation of the cluster, which the operator copies to new pods.
const RESTART_AT: &str = "mainstay.dev/restart-at";

#[derive(Debug, Clone, Args)]
pub(crate) struct Kubernetes {
    /// Find this BrokerCluster with kubectl. `kubectl mainstay` takes the only one in the namespace by default.
    #[arg(long, global = true, help_heading = "Kubernetes")]
    cluster: Option<String>,
    #[command(flatten)]
    kubectl: Kubectl,
}

/// These commands always use Kubernetes.
#[derive(Debug, Subcommand)]
pub(crate) enum KubernetesCommand {
    /// Show a cluster on Kubernetes: its conditions, its brokers and its last failovers.
    Status,
    /// Make a follower on Kubernetes the leader of its group. The leader hands over, so no message is lost.
    Promote {
        /// The follower's pod.
        pod: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// Let the operator restart all brokers, one after the other.
    Restart {
        #[command(flatten)]
        wait: Wait,
    },
    /// Stop one broker on Kubernetes and keep it stopped. A leader hands over first. Its pod and volume stay.
    Fence {
        pod: String,
        #[arg(default_value = "on")]
        switch: Switch,
        #[command(flatten)]
        wait: Wait,
    },
    /// Remove all pods of a cluster on Kubernetes, and keep their volumes.
    Hibernate {
        #[arg(default_value = "on")]
        switch: Switch,
        #[command(flatten)]
        wait: Wait,
    },
    /// Keep the operator from changing a cluster. It still replaces lost leaders.
    Pause {
        #[arg(default_value = "on")]
        switch: Switch,
        #[command(flatten)]
        wait: Wait,
    },
    /// Save objects, events and logs of a cluster on Kubernetes for a bug report, without Secrets.
    Report {
        /// A new directory for the files.
        #[arg(default_value = "mainstay-report")]
        folder: PathBuf,
    },
}

impl Kubernetes {
    /// Whether the brokers are to be found with kubectl, and not at a given address.
    pub(crate) fn is_chosen(&self) -> bool {
        let program = std::env::args_os().next().unwrap_or_default();
        self.cluster.is_some() || self.kubectl.is_chosen() || Path::new(&program).ends_with(PLUGIN_NAME)
    }

    pub(crate) fn find(&self) -> anyhow::Result<ClusterResource<'_>> {
        let mut found = self.kubectl.get(&["brokerclusters.mainstay.dev"])?;
        let all = found.iter().map(name).collect::<Vec<_>>().join(", ");
        found.retain(|cluster| self.cluster.as_ref().is_none_or(|wanted| wanted == name(cluster)));
        match <[Value; 1]>::try_from(found) {
            Ok([object]) => Ok(ClusterResource { kubectl: &self.kubectl, object }),
            Err(_) if all.is_empty() => {
                bail!("this namespace has no BrokerCluster: choose another with --namespace")
            }
            Err(_) => bail!("choose one of the clusters in this namespace with --cluster: {all}"),
        }
    }

    pub(crate) async fn run(&self, command: KubernetesCommand, format: Format) -> anyhow::Result<()> {
        let cluster = self.find()?;
        match command {
            KubernetesCommand::Status => status::print(&cluster, format),
            KubernetesCommand::Promote { pod, wait } => actions::promote(&cluster, &pod, wait, format).await,
            KubernetesCommand::Restart { wait } => actions::restart(&cluster, wait, format).await,
            KubernetesCommand::Fence { pod, switch, wait } => {
                actions::fence(&cluster, &pod, switch, wait, format).await
            }
            KubernetesCommand::Hibernate { switch, wait } => {
                actions::hibernate(&cluster, switch, wait, format).await
            }
            KubernetesCommand::Pause { switch, wait } => actions::pause(&cluster, switch, wait, format).await,
            KubernetesCommand::Report { folder } => report::save(&cluster, &folder, format),
        }
    }
}

/// A `BrokerCluster`.
pub(crate) struct ClusterResource<'a> {
    kubectl: &'a Kubectl,
    object: Value,
}

impl ClusterResource<'_> {
    /// An option for kubectl that selects the objects of this cluster.
    fn selector(&self) -> String {
        format!("--selector=mainstay.dev/cluster={}", name(&self.object))
    }

    fn groups(&self) -> anyhow::Result<Vec<Value>> {
        self.kubectl.get(&["brokergroups.mainstay.dev", &self.selector()])
    }

    /// The pods of the brokers.
    fn pods(&self) -> anyhow::Result<Vec<Value>> {
        self.kubectl.get(&["pods", &format!("{},app.kubernetes.io/component=broker", self.selector())])
    }

    /// Points `target` at a running broker, at a ready one if possible. It works while the result is kept.
    pub(crate) fn connect(&self, target: &mut Target) -> anyhow::Result<PortForward> {
        let pods = self.kubectl.get(&["pods", &self.selector(), "--field-selector=status.phase=Running"])?;
        let is_ready = |pod: &Value| condition(pod, "Ready")["status"] == "True";
        let is_fenced = |pod: &Value| pod["metadata"]["annotations"]["mainstay.dev/fenced"].is_string();
        let is_deleted = |pod: &Value| pod["metadata"]["deletionTimestamp"].is_string();
        let best =
            pods.iter().filter(|pod| !is_fenced(pod)).min_by_key(|pod| (is_deleted(pod), !is_ready(pod)));
        let pod = name(best.context("no broker runs: `status` says why")?);
        let [token, certificate] =
            ["internal", "internal-tls"].map(|end| format!("{}-{end}", name(&self.object)));
        let administrator = self.object["status"]["administratorSecret"].as_str();
        let wanted: Vec<&str> = ["secrets", &token, &certificate].into_iter().chain(administrator).collect();
        let secrets = self.kubectl.get(&wanted)?;
        let entry = |secret: &str, key: &str| {
            let encoded = secrets.iter().find(|found| name(found) == secret)?["data"][key].as_str()?;
            String::from_utf8(STANDARD.decode(encoded).ok()?).ok()
        };
        let files = [CHAIN_FILE, KEY_FILE, AUTHORITIES_FILE].map(|file| entry(&certificate, file));
        let certificate = match files {
            [Some(chain), Some(key), Some(authorities)] => Some(CertificateFiles { chain, key, authorities }),
            _ => None,
        };
        let user = administrator.and_then(|secret| {
            Some(Credentials::new(entry(secret, "username")?.trim(), entry(secret, "password")?.trim()))
        });
        let forward = self.kubectl.forward(pod, PORTS)?;
        target.redirect(
            forward.addresses.clone(),
            Discovered { certificate, token: entry(&token, "token"), user },
        );
        Ok(forward)
    }
}

fn name(object: &Value) -> &str {
    object["metadata"]["name"].as_str().unwrap_or_default()
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// Null if the object has no condition of this type.
fn condition<'a>(object: &'a Value, kind: &str) -> &'a Value {
    static NONE: Value = Value::Null;
    items(&object["status"]["conditions"]).find(|one| one["type"] == kind).unwrap_or(&NONE)
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "-".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
