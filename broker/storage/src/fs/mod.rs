//! The file system as this crate needs it: a small trait, so that tests and the simulator can run the log on a disk
//! that loses unsynced data, tears writes and fails.
//!
//! Both implementations follow the same rules: written data is durable after `sync_data`, and a directory entry after
//! `sync_dir` of its folder.

mod durable;
mod mem;
mod real;
mod reserve;

use std::ffi::OsString;
use std::fmt::Debug;
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

pub(crate) use durable::{
    OpenFile, file_sizes, make_folder, read_file, remove_if_there, remove_unfinished, replace_file,
    sync_parent, temporary,
};
pub use mem::{MemFileSystem, Operation, Unsynced};
pub use real::RealFileSystem;
pub(crate) use reserve::ensure_room;

/// Operations on folders and names. Paths are used as given.
pub trait FileSystem: Debug + Send + Sync + 'static {
    /// Creates one folder in an existing one. Succeeds if the folder exists already.
    fn create_dir(&self, path: &Path) -> io::Result<()>;

    /// Creates an empty file for reading and writing. Fails with `AlreadyExists` if the name is taken.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    /// Opens an existing file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Arc<dyn File>>;

    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Names in a folder, sorted.
    fn list(&self, path: &Path) -> io::Result<Vec<OsString>>;

    /// Renames a file and replaces an existing one of the new name. A move between two folders is durable after both
    /// are synced; a power failure before that leaves the file at least one of its names.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove(&self, path: &Path) -> io::Result<()>;

    /// Makes the names in a folder durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;

    /// Free bytes in the file system that holds the folder; `None` if unknown.
    fn free_space(&self, folder: &Path) -> io::Result<Option<u64>> {
        let _ = folder;
        Ok(None)
    }

    /// Free bytes that are needed to replace a few small files.
    fn reserve(&self) -> u64 {
        16 * 1024
    }

    /// Takes the exclusive lock of a file, which is created if necessary. Fails with `WouldBlock` if another process
    /// holds it. Dropping the guard releases the lock.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn FileLock>>;

    /// Identifies the running operating system: the value changes with each boot. 0 if unknown.
    fn boot_id(&self) -> u64;

    /// A random number that clients of the broker cannot guess.
    fn entropy(&self) -> u64;
}

/// An open file. All methods take offsets, so that readers and the writer can share one handle.
pub trait File: Debug + Send + Sync {
    /// Reads up to `buffer.len()` bytes. Returns 0 at the end of the file.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<usize>;

    /// Writes all parts one after another.
    fn write_all_at(&self, parts: &[IoSlice<'_>], offset: u64) -> io::Result<()>;

    /// Gives an empty file its length and reserves the space. The file then reads as zeros. Not durable before
    /// `sync_data`.
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Makes the content durable, with all metadata that reading it needs (fdatasync).
    fn sync_data(&self) -> io::Result<()>;

    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }
}

/// Guard of a file lock.
pub trait FileLock: Debug + Send + Sync {}
