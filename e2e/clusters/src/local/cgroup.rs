//! Control groups of the nodes. The kubelet of a node creates the groups of its pods in them.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result};

use super::layout::Layout;
use crate::progress;

const ROOT: &str = "/sys/fs/cgroup";

/// Whether the machine uses cgroup version 2, with one hierarchy for all controllers.
pub(super) fn is_unified() -> bool {
    Path::new(ROOT).join("cgroup.controllers").exists()
}

/// Creates the control group of a node. The kubelet expects that it exists.
pub(super) fn create(name: &str) -> Result<()> {
    if is_unified() {
        enable_controllers();
    }
    for hierarchy in hierarchies()? {
        let group = hierarchy.join(name);
        fs::create_dir_all(&group).with_context(|| format!("create control group {}", group.display()))?;
        // In version 1, a new cpuset is empty, and no process can join an empty cpuset.
        for file in ["cpuset.cpus", "cpuset.mems"] {
            if group.join(file).exists() && !is_unified() {
                let value =
                    fs::read_to_string(hierarchy.join(file)).with_context(|| format!("read {file}"))?;
                fs::write(group.join(file), value)
                    .with_context(|| format!("set {file} of {}", group.display()))?;
            }
        }
    }
    Ok(())
}

/// The existing control groups of the cluster, in all hierarchies.
pub(super) fn existing(layout: &Layout) -> Result<Vec<PathBuf>> {
    let mut groups = Vec::new();
    for hierarchy in hierarchies()? {
        let entries = fs::read_dir(&hierarchy).with_context(|| format!("list {}", hierarchy.display()))?;
        for entry in entries.flatten() {
            if entry.file_name().to_str().is_some_and(|name| layout.owns(name)) && entry.path().is_dir() {
                groups.push(entry.path());
            }
        }
    }
    Ok(groups)
}

/// Deletes the control groups of the cluster. They must not contain processes any more.
pub(super) fn remove(layout: &Layout) -> Result<()> {
    // The kernel needs a moment after the last process of a group has ended.
    progress::wait_until("the control groups to be removable", Duration::from_secs(120), || {
        let mut refused = None;
        for group in existing(layout)? {
            if let Err(error) = remove_tree(&group) {
                refused = Some(format!("{}: {error}", group.display()));
            }
        }
        Ok(refused)
    })?;
    Ok(())
}

fn remove_tree(group: &Path) -> std::io::Result<()> {
    for entry in fs::read_dir(group)?.flatten() {
        if entry.file_type()?.is_dir() {
            remove_tree(&entry.path())?;
        }
    }
    fs::remove_dir(group)
}

/// In version 2, controllers must be enabled for the child groups. This is done one by one, because some may be
/// missing.
fn enable_controllers() {
    for controller in ["cpu", "cpuset", "io", "memory", "pids", "hugetlb"] {
        let _ = fs::write(Path::new(ROOT).join("cgroup.subtree_control"), format!("+{controller}"));
    }
}

fn hierarchies() -> Result<Vec<PathBuf>> {
    if is_unified() {
        return Ok(vec![PathBuf::from(ROOT)]);
    }
    let mounts = fs::read_to_string("/proc/self/mounts").context("read the list of mounts")?;
    let folders: BTreeSet<PathBuf> = mounts
        .lines()
        .filter_map(|line| {
            let mut fields = line.split(' ');
            let (folder, kind) = (fields.nth(1)?, fields.next()?);
            // With version 1, there may also be a version 2 hierarchy without controllers, and runc creates groups
            // there, too.
            (matches!(kind, "cgroup" | "cgroup2") && folder.starts_with(ROOT)).then(|| PathBuf::from(folder))
        })
        .collect();
    Ok(folders.into_iter().collect())
}
