//! Reads snapshots: the verified payload, or the raw bytes for another replica.

use std::path::PathBuf;

use bytes::Bytes;
use mainstay_record::GroupId;

use super::format::{
    CHUNK_HEADER_LEN, END_LEN, FORMAT_VERSION, MAGIC, MAX_CHUNK, MAX_HEAD, PREFIX_LEN, TotalChecksum,
    chunk_length, decode_head, payload_bytes,
};
use super::{Snapshot, SnapshotError};
use crate::fields::u32_at;
use crate::fs::{FileSystem, OpenFile};

/// An open snapshot with an intact head and end.
#[derive(Debug)]
pub struct SnapshotReader {
    file: OpenFile,
    head: Bytes,
    snapshot: Snapshot,
}

impl SnapshotReader {
    pub(super) fn open(fs: &dyn FileSystem, path: PathBuf, group: GroupId) -> Result<Self, SnapshotError> {
        Self::of(OpenFile::open(fs, path)?, group)
    }

    pub(super) fn of(file: OpenFile, group: GroupId) -> Result<Self, SnapshotError> {
        let path = file.path().to_owned();
        let damaged = |offset, what| SnapshotError::Damaged { path: path.clone(), offset, what };
        let file_bytes = file.len()?;
        if file_bytes < (PREFIX_LEN + END_LEN) as u64 {
            return Err(damaged(0, "it is too short"));
        }
        let prefix = file.read(0, PREFIX_LEN)?;
        if prefix[..8] != MAGIC {
            return Err(damaged(0, "its head is not intact"));
        }
        let length = u32_at(&prefix, 16) as usize;
        if length > MAX_HEAD || (length + END_LEN) as u64 > file_bytes {
            return Err(damaged(16, "its head is not intact"));
        }
        let found = u32_at(&prefix, 8);
        if found != FORMAT_VERSION {
            return Err(SnapshotError::UnknownFormat { path, found, known: FORMAT_VERSION });
        }
        let head = Bytes::from(file.read(0, length)?);
        let base = decode_head(head.clone()).ok_or_else(|| damaged(0, "its head is not intact"))?;
        let owner = GroupId(u32_at(&prefix, 12));
        if owner != group {
            return Err(SnapshotError::ForeignGroup { path, found: owner, expected: group });
        }
        if !base.is_consistent() {
            return Err(SnapshotError::Inconsistent { path, base: Box::new(base) });
        }
        let end_at = file_bytes - END_LEN as u64;
        let payload = payload_bytes(&file.read(end_at, END_LEN)?);
        let payload_bytes = payload.ok_or_else(|| damaged(end_at, "its end is not intact"))?;
        Ok(Self { file, head, snapshot: Snapshot { path, base, file_bytes, payload_bytes } })
    }

    pub const fn snapshot(&self) -> &Snapshot {
        &self.snapshot
    }

    /// Up to `max` raw bytes of the file from `offset`; empty at the end. The receiver verifies them.
    pub fn read_raw(&self, offset: u64, max: usize) -> Result<Bytes, SnapshotError> {
        let left = self.snapshot.file_bytes.saturating_sub(offset);
        let length = left.min(max as u64) as usize;
        Ok(self.file.read(offset, length)?.into())
    }

    /// The payload in pieces. Each returned piece is verified. If the snapshot as a whole is not intact, an error
    /// follows the last piece.
    pub fn chunks(&self) -> SnapshotChunks<'_> {
        let total = Some(TotalChecksum::of_head(&self.head));
        SnapshotChunks { reader: self, at: self.head.len() as u64, total }
    }

    /// Reads and verifies everything.
    pub fn verify(&self) -> Result<Snapshot, SnapshotError> {
        self.chunks().try_for_each(|chunk| chunk.map(drop))?;
        Ok(self.snapshot.clone())
    }
}

/// Iterator over the payload of a snapshot.
#[derive(Debug)]
pub struct SnapshotChunks<'a> {
    reader: &'a SnapshotReader,
    at: u64,
    /// `None` after the end or an error.
    total: Option<TotalChecksum>,
}

impl Iterator for SnapshotChunks<'_> {
    type Item = Result<Bytes, SnapshotError>;

    fn next(&mut self) -> Option<Self::Item> {
        let total = self.total.take()?;
        self.step(total).transpose()
    }
}

impl SnapshotChunks<'_> {
    fn step(&mut self, mut total: TotalChecksum) -> Result<Option<Bytes>, SnapshotError> {
        let file = &self.reader.file;
        let end_at = self.reader.snapshot.file_bytes - END_LEN as u64;
        let damaged = |offset, what| {
            Err(SnapshotError::Damaged { path: self.reader.snapshot.path.clone(), offset, what })
        };
        let header = file.read(self.at, CHUNK_HEADER_LEN)?;
        let Some(length) = chunk_length(&header) else {
            if self.at != end_at {
                return damaged(self.at, "it ends too early");
            }
            let end = file.read(self.at, END_LEN)?;
            return if end == total.end() {
                Ok(None)
            } else {
                damaged(self.at, "its total checksum does not match")
            };
        };
        let start = self.at + CHUNK_HEADER_LEN as u64;
        if length as usize > MAX_CHUNK || start + u64::from(length) > end_at {
            return damaged(self.at, "the length of a chunk is out of bounds");
        }
        let chunk = Bytes::from(file.read(start, length as usize)?);
        if total.chunk(&chunk) != header[..] {
            return damaged(self.at, "the checksum of a chunk does not match");
        }
        self.at = start + u64::from(length);
        self.total = Some(total);
        Ok(Some(chunk))
    }
}
