//! Snapshots of the state machine, one file each under `snapshot/`.
//!
//! A snapshot replaces all batches through `base.last`, and carries the base of a log that starts after them. The bytes
//! are the same on every replica, so a snapshot can be sent as it is. Invariant: a file with its final name is
//! complete and durable, every reader verifies all bytes, and the newest two snapshots are kept.

mod format;
mod read;
mod write;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use mainstay_record::{GroupId, LogIndex};

use crate::error::{IoContext, IoFailure};
use crate::fs::{
    FileSystem, OpenFile, file_sizes, make_folder, remove_if_there, remove_unfinished, sync_parent,
};
use crate::recovery::LogBase;

pub use read::{SnapshotChunks, SnapshotReader};
pub use write::{SnapshotReceiver, SnapshotWriter};

const FOLDER: &str = "snapshot";
const SUFFIX: &str = ".snap";
/// How many snapshots are kept.
const KEPT: usize = 2;

/// Why a snapshot could not be written or read.
#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error(transparent)]
    Io(#[from] IoFailure),
    #[error("snapshot {} is damaged at byte {offset}: {what}", path.display())]
    Damaged { path: PathBuf, offset: u64, what: &'static str },
    #[error("snapshot {} has format version {found}, this program knows {known}", path.display())]
    UnknownFormat { path: PathBuf, found: u32, known: u32 },
    #[error("snapshot {} belongs to group {found}, not to group {expected}", path.display())]
    ForeignGroup { path: PathBuf, found: GroupId, expected: GroupId },
    #[error("snapshot {} cannot start a log: its epochs do not match its last entry {}", path.display(), base.last)]
    Inconsistent { path: PathBuf, base: Box<LogBase> },
}

/// A complete snapshot.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    pub path: PathBuf,
    /// The base of a log that starts after the snapshot.
    pub base: LogBase,
    /// Length of the whole file, which is sent to other replicas.
    pub file_bytes: u64,
    /// Bytes of the payload.
    pub payload_bytes: u64,
}

/// The snapshots of a group. Clones share the folder; open only one store per folder.
#[derive(Debug, Clone)]
pub struct SnapshotStore {
    fs: Arc<dyn FileSystem>,
    folder: PathBuf,
    group: GroupId,
    made: Arc<AtomicU64>,
}

impl SnapshotStore {
    /// Creates `snapshot/` in the group's folder if necessary, and removes unfinished files from it.
    pub fn open(fs: Arc<dyn FileSystem>, directory: &Path, group: GroupId) -> Result<Self, SnapshotError> {
        let folder = directory.join(FOLDER);
        make_folder(&*fs, &folder)?;
        remove_unfinished(&*fs, &folder)?;
        Ok(Self { fs, folder, group, made: Arc::default() })
    }

    /// Begins a snapshot of everything through `base.last`. It counts after [`SnapshotWriter::finish`] has returned.
    pub fn write(&self, base: LogBase) -> Result<SnapshotWriter, SnapshotError> {
        SnapshotWriter::begin(self.clone(), base)
    }

    /// Begins to receive a snapshot file from another replica.
    pub fn receive(&self) -> Result<SnapshotReceiver, SnapshotError> {
        SnapshotReceiver::begin(self.clone())
    }

    /// The newest intact snapshot. Reads all of it. Logs a warning for each damaged snapshot and skips it.
    pub fn newest(&self) -> Result<Option<Snapshot>, SnapshotError> {
        self.newest_at_or_before(LogIndex(u64::MAX))
    }

    /// The newest intact snapshot that covers nothing after `last`.
    pub fn newest_at_or_before(&self, last: LogIndex) -> Result<Option<Snapshot>, SnapshotError> {
        for (_, path) in self.files()?.into_iter().rev().filter(|(index, _)| *index <= last) {
            match SnapshotReader::open(&*self.fs, path, self.group).and_then(|reader| reader.verify()) {
                Ok(snapshot) => return Ok(Some(snapshot)),
                Err(SnapshotError::Io(error)) if error.source.kind() != std::io::ErrorKind::UnexpectedEof => {
                    return Err(error.into());
                }
                Err(error) => tracing::warn!(%error, "skipped a damaged snapshot"),
            }
        }
        Ok(None)
    }

    /// All snapshots, oldest first. Verifies only head and end of each, and skips damaged ones.
    pub fn list(&self) -> Result<Vec<Snapshot>, SnapshotError> {
        let mut found = Vec::new();
        for (_, path) in self.files()? {
            match SnapshotReader::open(&*self.fs, path, self.group) {
                Ok(reader) => found.push(reader.snapshot().clone()),
                Err(error) => tracing::warn!(%error, "skipped an unreadable snapshot"),
            }
        }
        Ok(found)
    }

    /// Opens a snapshot for loading or sending. It stays readable even if newer snapshots replace it meanwhile.
    pub fn reader(&self, snapshot: &Snapshot) -> Result<SnapshotReader, SnapshotError> {
        SnapshotReader::open(&*self.fs, snapshot.path.clone(), self.group)
    }

    /// Snapshot files by their last index, oldest first.
    fn files(&self) -> Result<Vec<(LogIndex, PathBuf)>, IoFailure> {
        let names = self.fs.list(&self.folder).during("list", &self.folder)?;
        let parse = |name: &str| name.strip_suffix(SUFFIX)?.parse().ok().map(LogIndex);
        let file = |name: &std::ffi::OsString| Some((parse(name.to_str()?)?, self.folder.join(name)));
        let mut files: Vec<_> = names.iter().filter_map(file).collect();
        files.sort_unstable();
        Ok(files)
    }

    /// Creates a file with a temporary name, under which it does not count.
    fn unfinished(&self) -> Result<OpenFile, IoFailure> {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        OpenFile::create(&*self.fs, self.folder.join(format!("{number}.tmp")))
    }

    /// Gives a complete and synced file its final name, durably, and removes older snapshots.
    fn publish(&self, file: OpenFile, last: LogIndex) -> Result<PathBuf, IoFailure> {
        let path = self.folder.join(format!("{:020}{SUFFIX}", last.0));
        file.rename(&*self.fs, path.clone())?;
        sync_parent(&*self.fs, &path)?;
        if let Err(error) = self.remove_old(&path) {
            tracing::warn!(%error, "cannot remove an old snapshot");
        }
        Ok(path)
    }

    fn remove_old(&self, new: &Path) -> Result<(), IoFailure> {
        let files = self.files()?;
        let old = files.iter().rev().skip(KEPT).filter(|(_, path)| path != new);
        for (_, path) in old {
            remove_if_there(&*self.fs, path)?;
        }
        Ok(())
    }

    /// Reads and verifies this snapshot, and then removes all others.
    ///
    /// # Errors
    /// If this snapshot is not intact. Then no other is removed.
    pub fn keep_only(&self, kept: &Snapshot) -> Result<(), SnapshotError> {
        self.reader(kept)?.verify()?;
        Ok(self.remove_others(std::slice::from_ref(kept))?)
    }

    /// Removes all snapshots except these. Unusable snapshots must not stay, because they would count among the two
    /// that are kept.
    pub fn remove_others(&self, kept: &[Snapshot]) -> Result<(), IoFailure> {
        let others = |path: &PathBuf| kept.iter().all(|kept| kept.path != *path);
        for (_, path) in self.files()?.into_iter().filter(|(_, path)| others(path)) {
            remove_if_there(&*self.fs, &path)?;
        }
        Ok(())
    }

    fn discard(&self, path: &Path) {
        if let Err(error) = remove_if_there(&*self.fs, path) {
            tracing::warn!(%error, "cannot remove an unfinished snapshot; the next start removes it");
        }
    }
}

/// Bytes of the largest snapshot file in the group's folder. Files that cannot be read count as empty.
pub(crate) fn largest_snapshot(fs: &dyn FileSystem, directory: &Path) -> u64 {
    file_sizes(fs, &directory.join(FOLDER)).into_iter().max().unwrap_or(0)
}

/// Disk space for the snapshot after one of `file_bytes`. It is written before older ones are deleted, and the state may
/// grow until then.
pub(crate) const fn room_for_next(file_bytes: u64) -> u64 {
    file_bytes + file_bytes / 4
}

/// Reads all snapshots in the group's folder, without changing anything.
pub(crate) fn inspect_snapshots(
    fs: &Arc<dyn FileSystem>,
    directory: &Path,
    group: GroupId,
) -> Result<Vec<Result<Snapshot, SnapshotError>>, IoFailure> {
    let folder = directory.join(FOLDER);
    if !fs.exists(&folder).during("stat", &folder)? {
        return Ok(Vec::new());
    }
    let store = SnapshotStore { fs: Arc::clone(fs), folder, group, made: Arc::default() };
    let read = |path| SnapshotReader::open(&**fs, path, group).and_then(|reader| reader.verify());
    Ok(store.files()?.into_iter().map(|(_, path)| read(path)).collect())
}
