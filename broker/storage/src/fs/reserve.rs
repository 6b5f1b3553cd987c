//! The last bytes of a disk, which only small state files may use.
//!
//! Invariant: segments, snapshots, index files and quarantine files leave [`FileSystem::reserve`] free. A replica has to
//! write a state file before it can delete anything, so a disk without these bytes would stay full.

use std::io::ErrorKind;
use std::path::Path;

use super::FileSystem;
use crate::error::{IoContext, IoFailure};

/// Fails like a full disk unless `bytes` more fit into `folder` besides the reserve. Succeeds if the free space is
/// unknown.
pub(crate) fn ensure_room(fs: &dyn FileSystem, folder: &Path, bytes: u64) -> Result<(), IoFailure> {
    match fs.free_space(folder) {
        Ok(Some(free)) if free < bytes.saturating_add(fs.reserve()) => {
            Err(ErrorKind::StorageFull.into()).during("add a file to", folder)
        }
        _ => Ok(()),
    }
}
