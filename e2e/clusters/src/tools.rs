//! The programs that a cluster needs: finds them, and builds or installs the missing ones.

mod golang;
mod packages;

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

pub(crate) use golang::GoProgram;
pub use golang::cache_folder;
pub(crate) use packages::{cni_plugins, ensure_local_packages};
pub use packages::{
    ensure_fault_packages, ensure_fuzz_packages, ensure_prometheus, ensure_registry, ensure_skopeo,
};

/// All programs of a cluster in one binary, including etcd and CoreDNS.
const KUBERNETES: GoProgram = GoProgram {
    name: "kube",
    module: "kubernetes",
    package: "./cluster",
    link_flags: VERSION,
    title: "Kubernetes v1.34.4",
    cost: "about 7 minutes",
};
const KUBECTL: GoProgram = GoProgram {
    name: "kubectl",
    module: "kubernetes",
    package: "k8s.io/kubernetes/cmd/kubectl",
    link_flags: VERSION,
    title: "kubectl v1.34.4",
    cost: "about a minute",
};
const HELM: GoProgram = GoProgram {
    name: "helm",
    module: "kubernetes",
    package: "helm.sh/helm/v4/cmd/helm",
    // The Kubernetes version that `helm template` assumes.
    link_flags: "-X helm.sh/helm/v4/pkg/chart/common.k8sVersionMajor=1 \
                 -X helm.sh/helm/v4/pkg/chart/common.k8sVersionMinor=34",
    title: "Helm v4.0.5",
    cost: "about a minute",
};
const PAUSE: GoProgram = GoProgram {
    name: "pause",
    module: "kubernetes",
    package: "./pause",
    link_flags: "",
    title: "the pause container's program",
    cost: "some seconds",
};
const VERSION: &str = "-X k8s.io/component-base/version.gitVersion=v1.34.4 -X k8s.io/component-base/version.gitMajor=1 \
     -X k8s.io/component-base/version.gitMinor=34";
const KIND: GoProgram = GoProgram {
    name: "kind",
    module: "kind",
    package: "sigs.k8s.io/kind",
    link_flags: "",
    title: "kind v0.30.0",
    cost: "about 1 minute",
};

/// The programs that both providers need to use a cluster.
#[derive(Debug, Clone)]
pub(crate) struct ClientTools {
    pub kubectl: PathBuf,
    pub helm: PathBuf,
}

impl ClientTools {
    /// Uses the installed programs and builds the missing ones.
    pub(crate) fn ensure() -> Result<Self> {
        let kubectl = crate::command::find("kubectl").map_or_else(|| KUBECTL.ensure(), Ok)?;
        Ok(Self { kubectl, helm: helm()? })
    }
}

/// The programs of a local cluster.
#[derive(Debug, Clone)]
pub(crate) struct LocalTools {
    pub kubernetes: PathBuf,
    pub pause: PathBuf,
    pub client: ClientTools,
}

impl LocalTools {
    /// Builds the programs that are not in the cache.
    pub(crate) fn ensure() -> Result<Self> {
        // The largest one first: the others contain parts of it, which are then compiled already.
        let kubernetes = KUBERNETES.ensure()?;
        // Always built, so that their versions match the cluster.
        let client = ClientTools { kubectl: KUBECTL.ensure()?, helm: HELM.ensure()? };
        Ok(Self { kubernetes, client, pause: PAUSE.ensure()? })
    }
}

/// The path of helm. Builds it if it is not installed.
pub fn helm() -> Result<PathBuf> {
    match crate::command::find("helm") {
        Some(helm) => Ok(helm),
        None => HELM.ensure(),
    }
}

/// The path of kind. Builds it if this version is not installed: older ones cannot load images on our nodes.
pub(crate) fn kind() -> Result<PathBuf> {
    let is_ours = |kind: &PathBuf| {
        let version = crate::command::output(Command::new(kind).arg("version"));
        version.is_ok_and(|version| version.starts_with(&format!("{} ", KIND.title)))
    };
    crate::command::find("kind").filter(is_ours).map_or_else(|| KIND.ensure(), Ok)
}
