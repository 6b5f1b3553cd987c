//! Writes snapshots: of this replica, or received from another one.
//!
//! Data is synced piece by piece, so that an fdatasync of the log never waits behind a whole snapshot.

use std::io::IoSlice;

use bytes::Bytes;

use super::format::{MAX_CHUNK, TotalChecksum, encode_head};
use super::{Snapshot, SnapshotError, SnapshotReader, SnapshotStore};
use crate::error::IoFailure;
use crate::fs::{OpenFile, ensure_room};
use crate::recovery::LogBase;

const PIECE: u64 = 8 * 1024 * 1024;

/// A growing file that is removed unless it is published.
#[derive(Debug)]
struct PartialFile {
    store: SnapshotStore,
    file: Option<OpenFile>,
    length: u64,
    synced: u64,
}

impl PartialFile {
    fn begin(store: SnapshotStore) -> Result<Self, IoFailure> {
        let file = Some(store.unfinished()?);
        Ok(Self { store, file, length: 0, synced: 0 })
    }

    fn append(&mut self, parts: &[&[u8]]) -> Result<(), IoFailure> {
        let Some(file) = &self.file else { return Ok(()) };
        let slices: Vec<_> = parts.iter().map(|part| IoSlice::new(part)).collect();
        let bytes = parts.iter().map(|part| part.len() as u64).sum();
        ensure_room(&*self.store.fs, &self.store.folder, bytes)?;
        file.write(&slices, self.length)?;
        self.length += bytes;
        if self.length - self.synced >= PIECE {
            file.sync()?;
            self.synced = self.length;
        }
        Ok(())
    }

    /// Syncs the file, calls `check`, and gives the file its final name.
    fn publish(
        mut self,
        check: impl FnOnce(&SnapshotStore, &OpenFile) -> Result<Snapshot, SnapshotError>,
    ) -> Result<Snapshot, SnapshotError> {
        let Some(file) = &self.file else { return Err(self.published()) };
        file.sync()?;
        let snapshot = check(&self.store, file)?;
        let Some(file) = self.file.take() else { return Err(self.published()) };
        let unfinished = file.path().to_owned();
        let path = self.store.publish(file, snapshot.base.last.index).inspect_err(|_| {
            self.store.discard(&unfinished);
        })?;
        Ok(Snapshot { path, ..snapshot })
    }

    fn published(&self) -> SnapshotError {
        SnapshotError::Damaged {
            path: self.store.folder.clone(),
            offset: 0,
            what: "it was published already",
        }
    }
}

impl Drop for PartialFile {
    fn drop(&mut self) {
        if let Some(file) = &self.file {
            self.store.discard(file.path());
        }
    }
}

/// Writes a snapshot. If it is dropped before [`Self::finish`], nothing remains.
#[derive(Debug)]
pub struct SnapshotWriter {
    partial: PartialFile,
    base: LogBase,
    total: TotalChecksum,
}

impl SnapshotWriter {
    pub(super) fn begin(store: SnapshotStore, base: LogBase) -> Result<Self, SnapshotError> {
        if !base.is_consistent() {
            return Err(SnapshotError::Inconsistent { path: store.folder, base: Box::new(base) });
        }
        let head = encode_head(store.group, &base);
        let mut partial = PartialFile::begin(store)?;
        partial.append(&[&head])?;
        Ok(Self { partial, base, total: TotalChecksum::of_head(&head) })
    }

    /// Appends to the payload. The boundaries between pieces are not kept.
    pub fn write(&mut self, payload: &Bytes) -> Result<(), SnapshotError> {
        for chunk in payload.chunks(MAX_CHUNK) {
            let header = self.total.chunk(chunk);
            self.partial.append(&[&header, chunk])?;
        }
        Ok(())
    }

    /// Makes the snapshot durable. After `Ok` it survives a power failure.
    pub fn finish(mut self) -> Result<Snapshot, SnapshotError> {
        let payload_bytes = self.total.bytes;
        self.partial.append(&[&self.total.end()])?;
        let (base, file_bytes) = (self.base, self.partial.length);
        self.partial
            .publish(|_, file| Ok(Snapshot { path: file.path().to_owned(), base, file_bytes, payload_bytes }))
    }
}

/// Receives a snapshot from another replica. If it is dropped before [`Self::finish`], nothing remains.
#[derive(Debug)]
pub struct SnapshotReceiver {
    partial: PartialFile,
}

impl SnapshotReceiver {
    pub(super) fn begin(store: SnapshotStore) -> Result<Self, SnapshotError> {
        Ok(Self { partial: PartialFile::begin(store)? })
    }

    /// Bytes received so far, which is also the offset to continue at.
    pub const fn received(&self) -> u64 {
        self.partial.length
    }

    /// Appends raw bytes from [`SnapshotReader::read_raw`].
    pub fn write(&mut self, bytes: &Bytes) -> Result<(), SnapshotError> {
        Ok(self.partial.append(&[bytes])?)
    }

    /// Verifies all received bytes and makes the snapshot durable. Refuses anything but a complete snapshot of this
    /// group.
    pub fn finish(self) -> Result<Snapshot, SnapshotError> {
        self.partial.publish(|store, file| {
            SnapshotReader::of(file.clone(), store.group).and_then(|reader| reader.verify())
        })
    }
}
