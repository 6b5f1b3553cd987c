//! Preallocated segments: files of zeros that become the next segments of the log.
//!
//! With [`Flush::Sync`] the zeros are really written, because then an fdatasync has no metadata to write and takes a
//! third less time. With [`Flush::Async`] it is enough to reserve the space.
//!
//! A segment that the log no longer needs is recycled if it has the right size: it is overwritten with zeros and
//! becomes the next preallocated segment. It is used only after the zeros are durable, so its old content is never read
//! again.

mod space;
mod thread;

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::error::{IoContext, IoFailure};
use crate::fs::{FileSystem, OpenFile, ensure_room, remove_if_there};
use crate::index::SealJob;
use crate::options::{Flush, LogOptions};
use crate::segment::{HEADER_BLOCK, index_path};

pub use space::Space;
pub(crate) use thread::{PreallocationThread, SpaceStatus};

/// Zeros are written in pieces of this size with an fdatasync each, so that batches never wait behind many of them.
const PIECE: u64 = 256 * 1024;
const PREFIX: &str = "spare-";

/// Work for the log that does not belong on its write path.
pub(crate) trait Housekeeping: std::fmt::Debug + Send {
    /// Announces that a file of `capacity` bytes will be needed next.
    fn prepare(&mut self, capacity: u64);

    /// Returns a file that reads as zeros, and its length: `planned` bytes if possible, at least `needed`. The file has
    /// a temporary name and may not be durable yet.
    fn take(&mut self, planned: u64, needed: u64) -> Result<(OpenFile, u64), IoFailure>;

    /// Like [`Self::take`], for a log without segments. It may use the last bytes of the disk, because such a log cannot
    /// wait for space.
    fn take_first(&mut self, capacity: u64) -> Result<(OpenFile, u64), IoFailure>;

    /// Writes the index file of a complete segment.
    fn seal(&mut self, job: SealJob);

    /// Removes or recycles segments that the log no longer has. Files that remain are removed when the log is opened.
    fn retire(&mut self, segments: Vec<PathBuf>);
}

/// Preallocates segments on the caller's thread.
#[derive(Debug, Clone)]
pub(crate) struct Preallocator {
    fs: Arc<dyn FileSystem>,
    folder: PathBuf,
    writes_zeros: bool,
    /// File size of a full-size segment. Only files of this size are recycled.
    full_size: u64,
    /// Number of files made so far, for their names.
    made: Arc<AtomicU64>,
    /// A retired segment that waits to be overwritten with zeros.
    recycled: Arc<Mutex<Option<OpenFile>>>,
    status: Arc<SpaceStatus>,
}

impl Preallocator {
    pub(crate) fn new(fs: Arc<dyn FileSystem>, options: &LogOptions, status: Arc<SpaceStatus>) -> Self {
        let writes_zeros = options.flush == Flush::Sync;
        let full_size = HEADER_BLOCK + options.segment_bytes;
        let folder = options.directory.join("log");
        Self { fs, folder, writes_zeros, full_size, made: Arc::default(), recycled: Arc::default(), status }
    }

    /// Makes a file that is ready for use. Asks `keep_going` after each piece of zeros.
    fn make(&self, capacity: u64, keep_going: &mut dyn FnMut() -> bool) -> Result<OpenFile, IoFailure> {
        if capacity == self.full_size
            && let Some(file) = self.recycled.lock().take()
        {
            return self.complete(file, |file| write_zeros(file, capacity, keep_going));
        }
        let file = self.reserve(capacity)?;
        if self.writes_zeros {
            self.complete(file, |file| write_zeros(file, capacity, keep_going))
        } else {
            Ok(file)
        }
    }

    /// Makes a file at once by only reserving its space.
    fn reserve(&self, capacity: u64) -> Result<OpenFile, IoFailure> {
        self.ensure_room(capacity)?;
        self.allocate(capacity)
    }

    /// A segment must leave room for the next snapshot, without which no segment could be deleted.
    fn ensure_room(&self, capacity: u64) -> Result<(), IoFailure> {
        let kept_free = self.status.kept_free.load(Ordering::Relaxed);
        ensure_room(&*self.fs, &self.folder, capacity.saturating_add(kept_free))
    }

    fn allocate(&self, capacity: u64) -> Result<OpenFile, IoFailure> {
        self.complete(OpenFile::create(&*self.fs, self.new_name())?, |file| file.allocate(capacity))
    }

    /// Completes a file, or removes it if that fails.
    fn complete(
        &self,
        file: OpenFile,
        complete: impl FnOnce(&OpenFile) -> Result<(), IoFailure>,
    ) -> Result<OpenFile, IoFailure> {
        match complete(&file) {
            Ok(()) => Ok(file),
            Err(error) => {
                self.discard(&file);
                Err(error)
            }
        }
    }

    /// Bytes that are available for new segments, including preallocated files. `None` if the free space is unknown.
    pub(crate) fn available(&self, ready: bool) -> Option<u64> {
        let free = self.fs.free_space(&self.folder).ok().flatten()?;
        let files = u64::from(ready) + u64::from(self.recycled.lock().is_some());
        Some(free.saturating_sub(self.fs.reserve()).saturating_add(files * self.full_size))
    }

    pub(crate) const fn full_size(&self) -> u64 {
        self.full_size
    }

    fn new_name(&self) -> PathBuf {
        let number = self.made.fetch_add(1, Ordering::Relaxed);
        self.folder.join(format!("{PREFIX}{number}"))
    }

    /// Removes or recycles segments. The stored base of the log says already that they are gone.
    fn retire_all(&self, segments: &[PathBuf]) {
        for path in segments {
            if let Err(error) = self.retire_one(path) {
                tracing::warn!(%error, "cannot remove a truncated segment; the next start removes it");
            }
        }
        if let Err(error) = self.fs.sync_dir(&self.folder) {
            tracing::warn!(%error, "truncated segments may reappear; the next start removes them");
        }
    }

    fn retire_one(&self, path: &Path) -> Result<(), IoFailure> {
        remove_if_there(&*self.fs, &index_path(path))?;
        // If no zeros have to be written, a new file is cheaper than a recycled one.
        if self.writes_zeros && self.recycled.lock().is_none() {
            let file = OpenFile::open(&*self.fs, path.to_owned())?;
            if file.len()? == self.full_size {
                *self.recycled.lock() = Some(file.rename(&*self.fs, self.new_name())?);
                return Ok(());
            }
        }
        remove_if_there(&*self.fs, path)
    }

    /// Removes a file that is not needed. If that fails, the next start removes it.
    fn discard(&self, file: &OpenFile) {
        if let Err(error) = remove_if_there(&*self.fs, file.path()) {
            tracing::warn!(%error, "cannot remove a preallocated segment; the next start removes it");
        }
    }
}

fn write_zeros(
    file: &OpenFile,
    capacity: u64,
    keep_going: &mut dyn FnMut() -> bool,
) -> Result<(), IoFailure> {
    let mut at = 0;
    while at < capacity {
        let end = capacity.min(at + PIECE);
        file.write_zeros(at, end)?;
        at = end;
        if !keep_going() {
            return Err(ErrorKind::Interrupted.into()).during("fill", file.path());
        }
    }
    Ok(())
}

impl Housekeeping for Preallocator {
    fn prepare(&mut self, _capacity: u64) {}

    fn take(&mut self, planned: u64, _needed: u64) -> Result<(OpenFile, u64), IoFailure> {
        self.make(planned, &mut || true).map(|file| (file, planned))
    }

    fn take_first(&mut self, capacity: u64) -> Result<(OpenFile, u64), IoFailure> {
        match self.ensure_room(capacity) {
            Ok(()) => self.take(capacity, capacity),
            Err(_) => Ok((self.allocate(capacity)?, capacity)),
        }
    }

    fn seal(&mut self, job: SealJob) {
        job.run();
    }

    fn retire(&mut self, segments: Vec<PathBuf>) {
        self.retire_all(&segments);
    }
}

/// Removes preallocated files that an earlier process left.
pub(crate) fn remove_preallocated(fs: &dyn FileSystem, folder: &Path) -> Result<(), IoFailure> {
    for name in fs.list(folder).during("list", folder)? {
        if name.to_string_lossy().starts_with(PREFIX) {
            remove_if_there(fs, &folder.join(name))?;
        }
    }
    Ok(())
}
