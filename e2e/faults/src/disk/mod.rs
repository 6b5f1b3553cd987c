//! A simulated disk with fault injection. It is a FUSE file system in the memory of this process.
//!
//! Killing a broker loses nothing of it. Only [`Disk::cut_power`] does.

mod content;
mod mount;
mod tree;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result};
use fuser::BackgroundSession;
use nix::mount::{MntFlags, umount2};
use parking_lot::Mutex;
use rand::rngs::StdRng;

pub(crate) use content::{PAGE, UnsyncedPages};
pub(crate) use tree::{DiskCounts, FsyncMode};

use tree::Tree;

/// The normal capacity in bytes.
const CAPACITY: usize = 2 << 30;

/// A disk, mounted until it is dropped.
#[derive(Debug)]
pub(crate) struct Disk {
    tree: Arc<Mutex<Tree>>,
    folder: PathBuf,
    _session: BackgroundSession,
}

impl Drop for Disk {
    fn drop(&mut self) {
        // A broker that is still ending could otherwise keep the disk mounted.
        let _ = umount2(&self.folder, MntFlags::MNT_DETACH);
    }
}

impl Disk {
    /// Mounts an empty disk at `folder`.
    pub(crate) fn mount(folder: &Path) -> Result<Self> {
        std::fs::create_dir_all(folder).with_context(|| format!("create {}", folder.display()))?;
        let tree = Arc::new(Mutex::new(Tree::new(CAPACITY)));
        let session = mount::mount(Arc::clone(&tree), folder)
            .with_context(|| format!("mount a FUSE file system at {}", folder.display()))?;
        Ok(Self { tree, folder: folder.to_owned(), _session: session })
    }

    pub(crate) fn folder(&self) -> &Path {
        &self.folder
    }

    pub(crate) fn set_fsync(&self, fsync: FsyncMode) {
        self.tree.lock().faults.fsync = fsync;
    }

    pub(crate) fn fail_writes(&self, fail: bool) {
        self.tree.lock().faults.fail_writes = fail;
    }

    /// Makes every sync take this much longer.
    pub(crate) fn delay_fsync(&self, delay: Duration) {
        self.tree.lock().faults.delay = delay;
    }

    /// Sets the capacity so that this much space is free.
    pub(crate) fn limit_free_space(&self, bytes: usize) {
        let mut tree = self.tree.lock();
        let (all, free) = tree.space();
        tree.faults.capacity = all - free + bytes / PAGE;
    }

    /// Restores the normal capacity.
    pub(crate) fn restore_capacity(&self) {
        self.tree.lock().faults.capacity = CAPACITY / PAGE;
    }

    pub(crate) fn free_bytes(&self) -> usize {
        self.tree.lock().space().1 * PAGE
    }

    /// Discards unsynced data: all of it, or with `rng` a random part. The broker must be dead.
    pub(crate) fn cut_power(&self, rng: Option<&mut StdRng>) -> UnsyncedPages {
        self.tree.lock().lose_power(rng)
    }

    pub(crate) fn counts(&self) -> DiskCounts {
        self.tree.lock().counts
    }
}
