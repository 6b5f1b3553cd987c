//! Content of the simulated disk: files and names, each with a durable state and the state in the page cache.

use std::collections::BTreeMap;
use std::ffi::{OsStr, OsString};
use std::io::{self, ErrorKind, IoSlice};
use std::path::{Component, Path};

use rand::Rng;

/// A disk writes a sector as a whole.
const SECTOR: u64 = 512;

pub(super) type Ino = u64;

const ROOT: Ino = 0;

/// The fate of unsynced data in a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Unsynced {
    /// All of it is lost.
    Lost,
    /// All of it had reached the disk.
    Kept,
    /// Each sector reached the disk or not, in any order. Name changes keep their order.
    Scattered,
    /// It reached the disk in order up to some sector, which may lie within a write.
    Torn,
}

#[derive(Debug, Clone, Default)]
struct FileNode {
    durable: Vec<u8>,
    current: Vec<u8>,
    /// Writes that are only in `current`.
    pending: Vec<(u64, Vec<u8>)>,
}

#[derive(Debug, Clone)]
enum NameChange {
    Link(OsString, Ino),
    Unlink(OsString),
    Rename(OsString, OsString, Ino),
}

impl NameChange {
    const fn leads_to(&self) -> Option<Ino> {
        match self {
            Self::Link(_, ino) | Self::Rename(_, _, ino) => Some(*ino),
            Self::Unlink(_) => None,
        }
    }
}

#[derive(Debug, Clone, Default)]
struct DirNode {
    durable: BTreeMap<OsString, Ino>,
    current: BTreeMap<OsString, Ino>,
    pending: Vec<NameChange>,
}

#[derive(Debug, Clone)]
enum Inode {
    File(FileNode),
    Dir(DirNode),
}

/// A file that was moved to another directory and whose new name is not durable yet.
#[derive(Debug, Clone)]
struct UnsyncedMove {
    ino: Ino,
    from: Ino,
    name: OsString,
    to: Ino,
}

/// All files and directories. Files without a name stay while the process lives, because open handles may still use them.
#[derive(Debug, Clone)]
pub(super) struct MemDisk {
    nodes: BTreeMap<Ino, Inode>,
    next: Ino,
    /// Files that were moved between directories. If a power failure takes the new name, the old one comes back.
    moved: Vec<UnsyncedMove>,
}

impl MemDisk {
    pub(super) fn new() -> Self {
        Self {
            nodes: BTreeMap::from([(ROOT, Inode::Dir(DirNode::default()))]),
            next: ROOT + 1,
            moved: Vec::new(),
        }
    }

    pub(super) fn lookup(&self, path: &Path) -> io::Result<Ino> {
        let mut at = ROOT;
        for name in names(path) {
            at = *self.dir(at)?.current.get(name).ok_or(ErrorKind::NotFound)?;
        }
        Ok(at)
    }

    /// The current name of a file.
    pub(super) fn name_of(&self, ino: Ino) -> Option<OsString> {
        self.nodes.values().find_map(|node| match node {
            Inode::Dir(dir) => dir.current.iter().find(|(_, of)| **of == ino).map(|(name, _)| name.clone()),
            Inode::File(_) => None,
        })
    }

    fn parent<'a>(&mut self, path: &'a Path) -> io::Result<(&mut DirNode, &'a OsStr)> {
        let name = path.file_name().ok_or(ErrorKind::InvalidInput)?;
        let parent = self.lookup(path.parent().ok_or(ErrorKind::InvalidInput)?)?;
        Ok((self.dir_mut(parent)?, name))
    }

    pub(super) fn create_file(&mut self, path: &Path) -> io::Result<Ino> {
        self.link(path, Inode::File(FileNode::default()))
    }

    pub(super) fn create_dir(&mut self, path: &Path) -> io::Result<()> {
        match self.lookup(path) {
            Ok(ino) => self.dir(ino).map(drop),
            Err(_) => self.link(path, Inode::Dir(DirNode::default())).map(drop),
        }
    }

    fn link(&mut self, path: &Path, node: Inode) -> io::Result<Ino> {
        let ino = self.next;
        let (dir, name) = self.parent(path)?;
        if dir.current.contains_key(name) {
            return Err(ErrorKind::AlreadyExists.into());
        }
        dir.change(NameChange::Link(name.to_owned(), ino));
        self.nodes.insert(ino, node);
        self.next += 1;
        Ok(ino)
    }

    pub(super) fn remove(&mut self, path: &Path) -> io::Result<()> {
        let ino = self.lookup(path)?;
        self.file(ino)?;
        let (dir, name) = self.parent(path)?;
        dir.change(NameChange::Unlink(name.to_owned()));
        Ok(())
    }

    pub(super) fn rename(&mut self, from: &Path, to: &Path) -> io::Result<()> {
        let ino = self.lookup(from)?;
        let new = to.file_name().ok_or(ErrorKind::InvalidInput)?.to_owned();
        if from.parent() == to.parent() {
            let (dir, old) = self.parent(from)?;
            dir.change(NameChange::Rename(old.to_owned(), new, ino));
            return Ok(());
        }
        let target = self.lookup(to.parent().ok_or(ErrorKind::InvalidInput)?)?;
        self.parent(to)?.0.change(NameChange::Link(new, ino));
        let folder = self.lookup(from.parent().ok_or(ErrorKind::InvalidInput)?)?;
        let (dir, old) = self.parent(from)?;
        dir.change(NameChange::Unlink(old.to_owned()));
        let name = old.to_owned();
        self.moved.push(UnsyncedMove { ino, from: folder, name, to: target });
        Ok(())
    }

    pub(super) fn list(&self, path: &Path) -> io::Result<Vec<OsString>> {
        Ok(self.dir(self.lookup(path)?)?.current.keys().cloned().collect())
    }

    pub(super) fn sync_dir(&mut self, path: &Path) -> io::Result<()> {
        let ino = self.lookup(path)?;
        let dir = self.dir_mut(ino)?;
        dir.durable = dir.current.clone();
        dir.pending.clear();
        self.moved.retain(|moved| moved.to != ino);
        Ok(())
    }

    pub(super) fn read(&self, ino: Ino, buffer: &mut [u8], offset: u64) -> io::Result<usize> {
        let content = &self.file(ino)?.current;
        let start = content.len().min(offset as usize);
        let length = buffer.len().min(content.len() - start);
        buffer[..length].copy_from_slice(&content[start..start + length]);
        Ok(length)
    }

    /// Writes the first `limit` bytes of `parts`.
    pub(super) fn write(
        &mut self,
        ino: Ino,
        parts: &[IoSlice<'_>],
        offset: u64,
        limit: usize,
    ) -> io::Result<()> {
        let mut bytes = Vec::with_capacity(limit);
        for part in parts {
            bytes.extend_from_slice(&part[..part.len().min(limit - bytes.len())]);
        }
        let file = self.file_mut(ino)?;
        put(&mut file.current, offset, &bytes);
        file.pending.push((offset, bytes));
        Ok(())
    }

    pub(super) fn sync(&mut self, ino: Ino) -> io::Result<()> {
        let file = self.file_mut(ino)?;
        for (offset, bytes) in file.pending.drain(..) {
            put(&mut file.durable, offset, &bytes);
        }
        Ok(())
    }

    /// Behaves like Linux after a failed writeback: the pages count as clean and show the new content, the disk has the
    /// old one, and the next sync succeeds.
    pub(super) fn fail_sync(&mut self, ino: Ino) -> io::Result<()> {
        self.file_mut(ino)?.pending.clear();
        Ok(())
    }

    pub(super) fn file_len(&self, ino: Ino) -> io::Result<u64> {
        Ok(self.file(ino)?.current.len() as u64)
    }

    /// Total size of all files that have a name.
    pub(super) fn used(&self) -> u64 {
        let named = self.nodes.values().filter_map(|node| match node {
            Inode::Dir(dir) => Some(dir.current.values()),
            Inode::File(_) => None,
        });
        named.flatten().map(|ino| self.file_len(*ino).unwrap_or(0)).sum()
    }

    pub(super) fn contents(&self, ino: Ino) -> io::Result<&[u8]> {
        Ok(&self.file(ino)?.current)
    }

    /// Changes the content on the disk itself, after writing back all pending data.
    pub(super) fn corrupt(&mut self, ino: Ino, change: impl Fn(&mut Vec<u8>)) -> io::Result<()> {
        self.sync(ino)?;
        let file = self.file_mut(ino)?;
        change(&mut file.current);
        change(&mut file.durable);
        Ok(())
    }

    /// Applies a power failure.
    pub(super) fn lose_power(&mut self, unsynced: Unsynced, rng: &mut impl Rng) {
        for node in self.nodes.values_mut() {
            match node {
                Inode::File(file) => file.lose_power(unsynced, rng),
                Inode::Dir(dir) => dir.lose_power(unsynced, rng),
            }
        }
        for UnsyncedMove { ino, from, name, .. } in std::mem::take(&mut self.moved) {
            if self.name_of(ino).is_none()
                && let Ok(dir) = self.dir_mut(from)
            {
                dir.durable.insert(name.clone(), ino);
                dir.current.insert(name, ino);
            }
        }
    }

    /// Drops files that no name can lead to, now or after a power failure.
    pub(super) fn drop_unlinked(&mut self) {
        let mut linked = std::collections::BTreeSet::from([ROOT]);
        for node in self.nodes.values() {
            if let Inode::Dir(dir) = node {
                linked.extend(dir.durable.values().chain(dir.current.values()));
                linked.extend(dir.pending.iter().filter_map(NameChange::leads_to));
            }
        }
        self.nodes.retain(|ino, _| linked.contains(ino));
    }

    fn file(&self, ino: Ino) -> io::Result<&FileNode> {
        match self.nodes.get(&ino) {
            Some(Inode::File(file)) => Ok(file),
            Some(Inode::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn file_mut(&mut self, ino: Ino) -> io::Result<&mut FileNode> {
        match self.nodes.get_mut(&ino) {
            Some(Inode::File(file)) => Ok(file),
            Some(Inode::Dir(_)) => Err(ErrorKind::IsADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn dir(&self, ino: Ino) -> io::Result<&DirNode> {
        match self.nodes.get(&ino) {
            Some(Inode::Dir(dir)) => Ok(dir),
            Some(Inode::File(_)) => Err(ErrorKind::NotADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }

    fn dir_mut(&mut self, ino: Ino) -> io::Result<&mut DirNode> {
        match self.nodes.get_mut(&ino) {
            Some(Inode::Dir(dir)) => Ok(dir),
            Some(Inode::File(_)) => Err(ErrorKind::NotADirectory.into()),
            None => Err(ErrorKind::NotFound.into()),
        }
    }
}

impl FileNode {
    fn lose_power(&mut self, unsynced: Unsynced, rng: &mut impl Rng) {
        let sectors = self.pending.drain(..).flat_map(|(offset, bytes)| sectors(offset, bytes));
        let sectors: Vec<_> = sectors.collect();
        let keep =
            if unsynced == Unsynced::Torn { rng.random_range(0..=sectors.len()) } else { sectors.len() };
        for (offset, bytes) in sectors.into_iter().take(keep) {
            let survives = match unsynced {
                Unsynced::Lost => false,
                Unsynced::Kept | Unsynced::Torn => true,
                Unsynced::Scattered => rng.random(),
            };
            if survives {
                put(&mut self.durable, offset, &bytes);
            }
        }
        self.current = self.durable.clone();
    }
}

impl DirNode {
    fn change(&mut self, change: NameChange) {
        apply(&mut self.current, &change);
        self.pending.push(change);
    }

    fn lose_power(&mut self, unsynced: Unsynced, rng: &mut impl Rng) {
        let keep = match unsynced {
            Unsynced::Lost => 0,
            Unsynced::Kept => self.pending.len(),
            Unsynced::Scattered | Unsynced::Torn => rng.random_range(0..=self.pending.len()),
        };
        for change in self.pending.drain(..).take(keep) {
            apply(&mut self.durable, &change);
        }
        self.current = self.durable.clone();
    }
}

fn apply(names: &mut BTreeMap<OsString, Ino>, change: &NameChange) {
    match change {
        NameChange::Link(name, ino) => {
            names.insert(name.clone(), *ino);
        }
        NameChange::Unlink(name) => {
            names.remove(name);
        }
        NameChange::Rename(from, to, ino) => {
            names.remove(from);
            names.insert(to.clone(), *ino);
        }
    }
}

fn names(path: &Path) -> impl Iterator<Item = &OsStr> {
    path.components().filter_map(|component| match component {
        Component::Normal(name) => Some(name),
        _ => None,
    })
}

fn put(content: &mut Vec<u8>, offset: u64, bytes: &[u8]) {
    let start = offset as usize;
    if content.len() < start {
        content.resize(start, 0);
    }
    let over = bytes.len().min(content.len() - start);
    content[start..start + over].copy_from_slice(&bytes[..over]);
    content.extend_from_slice(&bytes[over..]);
}

/// Splits a write at the sector boundaries.
fn sectors(mut offset: u64, bytes: Vec<u8>) -> Vec<(u64, Vec<u8>)> {
    let mut rest = bytes.as_slice();
    let mut parts = Vec::new();
    while !rest.is_empty() {
        let length = rest.len().min((SECTOR - offset % SECTOR) as usize);
        parts.push((offset, rest[..length].to_vec()));
        rest = &rest[length..];
        offset += length as u64;
    }
    parts
}
