//! The files and folders of a disk, as programs see them and as they would be after a power cut. Also the injected
//! faults.
//!
//! A name is durable after a sync of its folder, the content of a file after a sync of the file.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::{OsStr, OsString};
use std::time::Duration;

use nix::errno::Errno;
use rand::Rng;
use rand::rngs::StdRng;

use super::content::{Content, PAGE, UnsyncedPages};

/// The number of a file or folder. It is never reused.
pub(crate) type Inode = u64;

/// The root folder, as FUSE expects it.
pub(crate) const ROOT: Inode = 1;

/// How fsync behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum FsyncMode {
    Works,
    /// The next fsync fails with EIO, later ones seem to work.
    FailsOnce,
    /// Every fsync fails with EIO.
    Fails,
    /// Every fsync reports success but makes nothing durable.
    Lies,
}

/// The injected faults.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Faults {
    pub(crate) fsync: FsyncMode,
    /// Every write fails with EIO.
    pub(crate) fail_writes: bool,
    /// Additional time for every sync.
    pub(crate) delay: Duration,
    /// Size of the disk in pages.
    pub(crate) capacity: usize,
}

/// How often certain things happened.
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct DiskCounts {
    pub(crate) syncs: u64,
    pub(crate) failed_syncs: u64,
    pub(crate) failed_writes: u64,
    /// Writes and allocations that failed because the disk was full.
    pub(crate) no_space: u64,
}

#[derive(Debug)]
enum Node {
    Folder { now: BTreeMap<OsString, Inode>, durable: BTreeMap<OsString, Inode> },
    File(Content),
}

impl Node {
    fn folder() -> Self {
        Self::Folder { now: BTreeMap::new(), durable: BTreeMap::new() }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeKind {
    Folder,
    File,
}

/// All files and folders of a disk.
#[derive(Debug)]
pub(crate) struct Tree {
    nodes: BTreeMap<Inode, Node>,
    next: Inode,
    open: BTreeMap<Inode, u32>,
    pub(crate) faults: Faults,
    pub(crate) counts: DiskCounts,
}

type FsResult<T> = Result<T, Errno>;

impl Tree {
    pub(crate) fn new(capacity: usize) -> Self {
        Self {
            nodes: BTreeMap::from([(ROOT, Node::folder())]),
            next: ROOT + 1,
            open: BTreeMap::new(),
            faults: Faults {
                fsync: FsyncMode::Works,
                fail_writes: false,
                delay: Duration::ZERO,
                capacity: capacity / PAGE,
            },
            counts: DiskCounts::default(),
        }
    }

    pub(crate) fn lookup(&self, folder: Inode, name: &OsStr) -> FsResult<Inode> {
        self.names(folder)?.get(name).copied().ok_or(Errno::ENOENT)
    }

    /// Kind and length of a file or folder.
    pub(crate) fn describe(&self, inode: Inode) -> FsResult<(NodeKind, u64)> {
        match self.nodes.get(&inode).ok_or(Errno::ENOENT)? {
            Node::Folder { .. } => Ok((NodeKind::Folder, 0)),
            Node::File(content) => Ok((NodeKind::File, content.length())),
        }
    }

    pub(crate) fn list(&self, folder: Inode) -> FsResult<Vec<(OsString, Inode, NodeKind)>> {
        let names = self.names(folder)?.iter();
        names.map(|(name, inode)| Ok((name.clone(), *inode, self.describe(*inode)?.0))).collect()
    }

    pub(crate) fn create(&mut self, folder: Inode, name: &OsStr, kind: NodeKind) -> FsResult<Inode> {
        if self.faults.fail_writes {
            self.counts.failed_writes += 1;
            return Err(Errno::EIO);
        }
        let inode = self.next;
        let names = self.names_mut(folder)?;
        if names.contains_key(name) {
            return Err(Errno::EEXIST);
        }
        names.insert(name.to_owned(), inode);
        self.next += 1;
        let node = match kind {
            NodeKind::Folder => Node::folder(),
            NodeKind::File => Node::File(Content::new()),
        };
        self.nodes.insert(inode, node);
        Ok(inode)
    }

    pub(crate) fn remove(&mut self, folder: Inode, name: &OsStr) -> FsResult<()> {
        let inode = self.lookup(folder, name)?;
        if let Some(Node::Folder { now, .. }) = self.nodes.get(&inode)
            && !now.is_empty()
        {
            return Err(Errno::ENOTEMPTY);
        }
        self.names_mut(folder)?.remove(name);
        self.sweep();
        Ok(())
    }

    pub(crate) fn rename(&mut self, from: (Inode, &OsStr), to: (Inode, &OsStr)) -> FsResult<()> {
        let inode = self.lookup(from.0, from.1)?;
        self.names(to.0)?;
        self.names_mut(from.0)?.remove(from.1);
        self.names_mut(to.0)?.insert(to.1.to_owned(), inode);
        self.sweep();
        Ok(())
    }

    pub(crate) fn opened(&mut self, inode: Inode) {
        *self.open.entry(inode).or_default() += 1;
    }

    pub(crate) fn released(&mut self, inode: Inode) {
        if let Some(count) = self.open.get_mut(&inode) {
            *count -= 1;
            if *count == 0 {
                self.open.remove(&inode);
                self.sweep();
            }
        }
    }

    pub(crate) fn read(&self, inode: Inode, offset: u64, size: usize) -> FsResult<Vec<u8>> {
        Ok(self.content(inode)?.read(offset, size))
    }

    pub(crate) fn write(&mut self, inode: Inode, offset: u64, data: &[u8]) -> FsResult<()> {
        if self.faults.fail_writes {
            self.counts.failed_writes += 1;
            return Err(Errno::EIO);
        }
        self.need(inode, offset.saturating_add(data.len() as u64))?;
        self.content_mut(inode)?.write(offset, data);
        Ok(())
    }

    pub(crate) fn resize(&mut self, inode: Inode, length: u64) -> FsResult<()> {
        self.need(inode, length)?;
        self.content_mut(inode)?.resize(length);
        Ok(())
    }

    /// Makes the file at least this long.
    pub(crate) fn allocate(&mut self, inode: Inode, length: u64) -> FsResult<()> {
        if length > self.content(inode)?.length() { self.resize(inode, length) } else { Ok(()) }
    }

    /// Makes the content of a file, or the names in a folder, durable. Injected faults apply.
    pub(crate) fn sync(&mut self, inode: Inode) -> FsResult<()> {
        self.counts.syncs += 1;
        let fsync = self.faults.fsync;
        if fsync == FsyncMode::FailsOnce {
            self.faults.fsync = FsyncMode::Works;
        }
        let node = self.nodes.get_mut(&inode).ok_or(Errno::ENOENT)?;
        match (fsync, node) {
            (FsyncMode::Works, Node::File(content)) => content.sync(),
            (FsyncMode::Works, Node::Folder { now, durable }) => {
                durable.clone_from(now);
                self.sweep();
            }
            (FsyncMode::Lies, _) => {}
            (FsyncMode::Fails | FsyncMode::FailsOnce, node) => {
                if let Node::File(content) = node {
                    content.fail_sync();
                }
                self.counts.failed_syncs += 1;
                return Err(Errno::EIO);
            }
        }
        Ok(())
    }

    /// A power cut, see [`Content::lose_power`]. No process may write to open files afterwards.
    pub(crate) fn lose_power(&mut self, mut rng: Option<&mut StdRng>) -> UnsyncedPages {
        let mut unsynced = UnsyncedPages::default();
        for node in self.nodes.values_mut() {
            match node {
                Node::File(content) => {
                    let from_file = content.lose_power(rng.as_deref_mut());
                    unsynced.lost += from_file.lost;
                    unsynced.kept += from_file.kept;
                }
                Node::Folder { now, durable } => {
                    if let Some(rng) = rng.as_deref_mut() {
                        keep_some(now, durable, rng);
                    }
                    now.clone_from(durable);
                }
            }
        }
        self.sweep();
        unsynced
    }

    /// All pages and free pages.
    pub(crate) fn space(&self) -> (usize, usize) {
        let used: usize = self
            .nodes
            .values()
            .map(|node| if let Node::File(content) = node { content.pages() } else { 1 })
            .sum();
        (self.faults.capacity, self.faults.capacity.saturating_sub(used))
    }

    fn need(&mut self, inode: Inode, length: u64) -> FsResult<()> {
        let has = self.content(inode)?.pages();
        let more = Content::pages_for(length).saturating_sub(has);
        if more > 0 && more > self.space().1 {
            self.counts.no_space += 1;
            return Err(Errno::ENOSPC);
        }
        Ok(())
    }

    /// Removes files and folders that have no name any more and are not open.
    fn sweep(&mut self) {
        let mut named = BTreeSet::from([ROOT]);
        for node in self.nodes.values() {
            if let Node::Folder { now, durable } = node {
                named.extend(now.values().chain(durable.values()));
            }
        }
        self.nodes.retain(|inode, _| named.contains(inode) || self.open.contains_key(inode));
    }

    fn names(&self, folder: Inode) -> FsResult<&BTreeMap<OsString, Inode>> {
        match self.nodes.get(&folder) {
            Some(Node::Folder { now, .. }) => Ok(now),
            Some(Node::File(_)) => Err(Errno::ENOTDIR),
            None => Err(Errno::ENOENT),
        }
    }

    fn names_mut(&mut self, folder: Inode) -> FsResult<&mut BTreeMap<OsString, Inode>> {
        match self.nodes.get_mut(&folder) {
            Some(Node::Folder { now, .. }) => Ok(now),
            Some(Node::File(_)) => Err(Errno::ENOTDIR),
            None => Err(Errno::ENOENT),
        }
    }

    fn content(&self, inode: Inode) -> FsResult<&Content> {
        match self.nodes.get(&inode) {
            Some(Node::File(content)) => Ok(content),
            Some(Node::Folder { .. }) => Err(Errno::EISDIR),
            None => Err(Errno::ENOENT),
        }
    }

    fn content_mut(&mut self, inode: Inode) -> FsResult<&mut Content> {
        match self.nodes.get_mut(&inode) {
            Some(Node::File(content)) => Ok(content),
            Some(Node::Folder { .. }) => Err(Errno::EISDIR),
            None => Err(Errno::ENOENT),
        }
    }
}

/// Decides for every changed name whether the change has reached the disk.
fn keep_some(now: &BTreeMap<OsString, Inode>, durable: &mut BTreeMap<OsString, Inode>, rng: &mut StdRng) {
    let names: BTreeSet<OsString> = now.keys().chain(durable.keys()).cloned().collect();
    // A rename is atomic, so both names share one decision.
    let kept: BTreeMap<Inode, bool> = names
        .iter()
        .flat_map(|name| [now.get(name), durable.get(name)])
        .flatten()
        .map(|inode| (*inode, rng.random()))
        .collect();
    for name in names {
        let decided_by = now.get(&name).or(durable.get(&name));
        if decided_by.is_some_and(|inode| kept.get(inode) == Some(&true)) {
            match now.get(&name) {
                Some(inode) => durable.insert(name, *inode),
                None => durable.remove(&name),
            };
        }
    }
}

#[cfg(test)]
mod tests;
