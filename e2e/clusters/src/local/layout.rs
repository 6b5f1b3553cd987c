//! Names, addresses and paths of a local cluster. All derive from the run folder. So every process can find what
//! another one started, and clusters in different folders are independent.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use sha2::{Digest, Sha256};

use crate::image;

/// The address of the control plane, the DNS server and the clients on the host.
pub(super) const CONTROL_ADDRESS: &str = "10.200.0.1";
pub(super) const OUTSIDE_ADDRESS: &str = "10.200.0.2";
const OUTSIDE: &str = "-outside";
pub(super) const API_SERVER: &str = "https://10.200.0.1:6443";
pub(super) const SERVICE_RANGE: &str = "10.96.0.0/16";
/// The first address of [`SERVICE_RANGE`], which Kubernetes gives to the Service of the API server.
pub(super) const API_SERVICE_ADDRESS: &str = "10.96.0.1";
pub(super) const POD_RANGE: &str = "10.244.0.0/16";

/// The path of a socket has at most 107 bytes. The longest one in a run folder ends with
/// `/node1/kubelet/pod-resources/kubelet.sock`.
const RUN_DIR_LIMIT: usize = 107 - 41;

/// The layout of one cluster.
#[derive(Debug, Clone)]
pub(super) struct Layout {
    pub run_dir: PathBuf,
    /// The prefix of all names outside the run folder.
    pub name: String,
}

impl Layout {
    /// The layout for a run folder, which may not exist.
    pub(super) fn of(run_dir: &Path) -> Result<Self> {
        let run_dir = canonical(run_dir)?;
        let text = run_dir.to_str().context("the run folder's path must be UTF-8")?;
        ensure!(
            text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"/._-+".contains(&byte)),
            "the path of the run folder may only contain letters, digits and `/._-+`: {text}"
        );
        ensure!(
            text.len() <= RUN_DIR_LIMIT,
            "the path of the run folder is too long for sockets: {text}. Set MAINSTAY_RUN_DIR to a path with at \
             most {RUN_DIR_LIMIT} characters"
        );
        let name = format!("mainstay{}", image::hex(&Sha256::digest(text.as_bytes())[..4]));
        Ok(Self { run_dir, name })
    }

    pub(super) fn path(&self, relative: &str) -> PathBuf {
        self.run_dir.join(relative)
    }

    /// The network namespace of the control plane and of clients on the host.
    pub(super) fn control_network(&self) -> String {
        self.name.clone()
    }

    /// The network namespace of clients outside of the cluster.
    pub(super) fn outside_network(&self) -> String {
        format!("{}{OUTSIDE}", self.name)
    }

    /// Whether a network namespace or a top-level control group belongs to this cluster.
    pub(super) fn owns(&self, name: &str) -> bool {
        name.strip_prefix(&self.name)
            .is_some_and(|rest| rest.is_empty() || rest == OUTSIDE || rest.starts_with("-node"))
    }

    pub(super) fn node_network(&self, node: &str) -> String {
        format!("{}-{node}", self.name)
    }

    pub(super) fn log(&self, program: &str) -> PathBuf {
        self.path("log").join(format!("{program}.log"))
    }

    pub(super) fn nodes(&self, count: usize) -> Vec<Node> {
        (1..=count).map(|index| Node { index, layout: self.clone() }).collect()
    }
}

/// The names, addresses and paths of one node.
#[derive(Debug, Clone)]
pub(super) struct Node {
    index: usize,
    layout: Layout,
}

impl Node {
    pub(super) fn name(&self) -> String {
        format!("node{}", self.index)
    }

    /// The name of the node's network namespace and control group.
    pub(super) fn global_name(&self) -> String {
        self.layout.node_network(&self.name())
    }

    pub(super) fn address(&self) -> String {
        format!("10.200.0.{}", 10 + self.index)
    }

    pub(super) fn pod_range(&self) -> String {
        format!("10.244.{}.0/24", self.index)
    }

    pub(super) fn path(&self, relative: &str) -> PathBuf {
        self.layout.path(&self.name()).join(relative)
    }

    pub(super) fn containerd_socket(&self) -> PathBuf {
        self.path("containerd.sock")
    }

    pub(super) fn volume(&self, number: usize) -> PathBuf {
        self.path("volumes").join(format!("volume{number}"))
    }
}

/// The absolute path without symbolic links. The folder may not exist.
fn canonical(path: &Path) -> Result<PathBuf> {
    let path = std::path::absolute(path).with_context(|| format!("make {} absolute", path.display()))?;
    for ancestor in path.ancestors() {
        if let Ok(found) = fs::canonicalize(ancestor) {
            let rest = path.strip_prefix(ancestor).context("an ancestor is a prefix")?;
            // `join` with an empty path would add a slash, and the name would be another one.
            return Ok(if rest.as_os_str().is_empty() { found } else { found.join(rest) });
        }
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cluster_name_is_the_same_before_and_after_the_folder_exists() {
        let folder = tempfile::tempdir().unwrap();
        let run_dir = folder.path().join("run");
        let before = Layout::of(&run_dir).unwrap();
        fs::create_dir(&run_dir).unwrap();
        let after = Layout::of(&folder.path().join("run/../run")).unwrap();
        assert_eq!(before.name, after.name);
        assert_ne!(before.name, Layout::of(folder.path()).unwrap().name);
    }

    #[test]
    fn a_cluster_owns_its_names_only() {
        let layout = Layout { run_dir: "/x".into(), name: "mainstay00".into() };
        assert!(layout.owns("mainstay00") && layout.owns("mainstay00-node2"));
        assert!(!layout.owns("mainstay001") && !layout.owns("other-node1"));
    }

    #[test]
    fn folders_that_cannot_work_are_refused() {
        assert!(Layout::of(Path::new("/tmp/with space")).is_err());
        assert!(Layout::of(Path::new(&format!("/tmp/{}", "x".repeat(80)))).is_err());
    }
}
