//! PersistentVolumes and the default StorageClass. The volumes are folders that are created in advance, each on one
//! node. Volumes of type `local` support `fsGroup`, so non-root pods can write to them.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use nix::mount::{MsFlags, mount};
use serde_json::{Value, json};

use super::layout::Node;

/// Every node of a local cluster also has some volumes of this class. The StorageClass itself does not exist.
pub const SECOND_STORAGE_CLASS: &str = "second";
/// The same for the first node only, with volumes that can become full.
pub const SMALL_STORAGE_CLASS: &str = "small";
/// The number of such volumes.
const EXTRA_VOLUMES: usize = 3;

/// The manifests of the StorageClass and the volumes, as one list.
pub(super) fn manifests(nodes: &[Node], per_node: usize, size: &str) -> Result<String> {
    let mut items = vec![json!({
        "apiVersion": "storage.k8s.io/v1",
        "kind": "StorageClass",
        "metadata": {
            "name": "local",
            "annotations": {"storageclass.kubernetes.io/is-default-class": "true"},
        },
        "provisioner": "kubernetes.io/no-provisioner",
        "reclaimPolicy": "Retain",
        // The scheduler first chooses the node, then a volume on it.
        "volumeBindingMode": "WaitForFirstConsumer",
    })];
    for node in nodes {
        for number in 1..=per_node + EXTRA_VOLUMES {
            let folder = node.volume(number);
            fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
            let class = if number <= per_node { "local" } else { SECOND_STORAGE_CLASS };
            items.push(volume(&node.name(), number, &folder, size, class));
        }
    }
    if let Some(node) = nodes.first() {
        items.extend(small_volumes(node, per_node + EXTRA_VOLUMES + 1)?);
    }
    Ok(serde_json::to_string(&json!({"apiVersion": "v1", "kind": "List", "items": items}))?)
}

/// Volumes with numbers from `first` on, which share a small file system.
fn small_volumes(node: &Node, first: usize) -> Result<Vec<Value>> {
    let shared = node.path("small-volumes");
    fs::create_dir_all(&shared).with_context(|| format!("create {}", shared.display()))?;
    mount(Some("tmpfs"), &shared, Some("tmpfs"), MsFlags::empty(), Some("size=192m"))
        .with_context(|| format!("mount {}", shared.display()))?;
    let small = |number: usize| {
        let folder = shared.join(number.to_string());
        fs::create_dir(&folder).with_context(|| format!("create {}", folder.display()))?;
        Ok(volume(&node.name(), number, &folder, "64Mi", SMALL_STORAGE_CLASS))
    };
    (first..first + EXTRA_VOLUMES).map(small).collect()
}

fn volume(node: &str, number: usize, folder: &Path, size: &str, class: &str) -> Value {
    json!({
        "apiVersion": "v1",
        "kind": "PersistentVolume",
        "metadata": {"name": format!("{node}-volume{number}")},
        "spec": {
            "capacity": {"storage": size},
            "accessModes": ["ReadWriteOnce"],
            "persistentVolumeReclaimPolicy": "Retain",
            "storageClassName": class,
            "volumeMode": "Filesystem",
            "local": {"path": folder},
            "nodeAffinity": {"required": {"nodeSelectorTerms": [{
                "matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": [node]}],
            }]}},
        },
    })
}

/// Names and folders of the released volumes, from the output of `kubectl get pv --output json`.
pub(super) fn released(list: &str) -> Result<Vec<(String, PathBuf)>> {
    let list: Value = serde_json::from_str(list).context("parse the list of volumes")?;
    let volumes = list["items"].as_array().into_iter().flatten();
    Ok(volumes
        .filter(|volume| matches!(volume["status"]["phase"].as_str(), Some("Released" | "Failed")))
        // Without a claim, the volume is available again already, and its phase will change soon.
        .filter(|volume| volume["spec"]["claimRef"].is_object())
        .filter_map(|volume| {
            let name = volume["metadata"]["name"].as_str()?;
            let folder = volume["spec"]["local"]["path"].as_str()?;
            Some((name.to_owned(), PathBuf::from(folder)))
        })
        .collect())
}

/// Empties a volume. The folder is created again, because its owner and mode were set for an earlier pod.
pub(super) fn wipe(folder: &Path, run_dir: &Path) -> Result<()> {
    ensure!(folder.starts_with(run_dir), "{} is not a folder of this cluster", folder.display());
    if folder.exists() {
        fs::remove_dir_all(folder).with_context(|| format!("remove {}", folder.display()))?;
    }
    fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_volumes_without_claim_are_recycled() {
        let item = |name: &str, phase: &str| json!({"metadata": {"name": name}, "status": {"phase": phase}, "spec": {"claimRef": {}, "local": {"path": "/x"}}});
        let mut given_back = item("d", "Released");
        given_back["spec"]["claimRef"] = Value::Null;
        let list =
            json!({"items": [item("a", "Bound"), item("b", "Released"), item("c", "Available"), given_back]})
                .to_string();
        assert_eq!(released(&list).unwrap(), [("b".to_owned(), PathBuf::from("/x"))]);
    }

    #[test]
    fn nothing_outside_the_run_folder_is_wiped() {
        assert!(wipe(Path::new("/nowhere/else"), Path::new("/run/dir")).is_err());
    }
}
