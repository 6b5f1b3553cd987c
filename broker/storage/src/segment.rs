//! Layout of a segment file.
//!
//! A segment has its final length from the start and is filled with zeros, so that an fdatasync has no metadata to
//! write. The first block holds the segment header. After it come the batches, grouped by the write that put them
//! there, and before each group a [`WriteHeader`]. That header says how far the log was durable at the time, so
//! recovery knows that nothing before it can be a torn write.
//!
//! The checksums of write headers include the segment's salt, which clients cannot know. So no message can contain
//! bytes that recovery would take for a write header.

use std::path::{Path, PathBuf};

use mainstay_record::{GroupId, LogIndex, LogPosition};

use crate::error::{IoFailure, OpenError};
use crate::fields::{FieldWriter, checksum_matches, u32_at, u64_at};
use crate::fs::OpenFile;

/// Size of the header block. The first write starts after it.
pub(crate) const HEADER_BLOCK: u64 = 4096;
/// Format version of segments, checkpoints and quarantine files.
pub(crate) const FORMAT_VERSION: u32 = 1;

const MAGIC: [u8; 8] = *b"MSTSEGMT";
const FIELDS_LEN: usize = 48;
const SUFFIX: &str = ".seg";

/// Header of a segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct SegmentHeader {
    pub(crate) group: GroupId,
    /// Log position of the first batch.
    pub(crate) base: LogPosition,
    pub(crate) first: LogIndex,
    /// Length of the whole file in bytes.
    pub(crate) capacity: u64,
    pub(crate) salt: u64,
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; FIELDS_LEN + 4] {
        FieldWriter::new()
            .put(&MAGIC)
            .u32(FORMAT_VERSION)
            .u32(self.group.0)
            .u64(self.base.0)
            .u64(self.first.0)
            .u64(self.capacity)
            .u64(self.salt)
            .with_checksum(0)
    }

    /// The header, whatever group it belongs to. `None` if it is not intact or has another format version.
    pub(crate) fn read_any(file: &OpenFile) -> Result<Option<Self>, IoFailure> {
        if file.len()? < HEADER_BLOCK {
            return Ok(None);
        }
        let bytes = file.read(0, FIELDS_LEN + 4)?;
        let intact = bytes[..8] == MAGIC && checksum_matches(&bytes, FIELDS_LEN, 0);
        Ok((intact && u32_at(&bytes, 8) == FORMAT_VERSION).then(|| Self::decode(&bytes)))
    }

    fn decode(bytes: &[u8]) -> Self {
        Self {
            group: GroupId(u32_at(bytes, 12)),
            base: LogPosition(u64_at(bytes, 16)),
            first: LogIndex(u64_at(bytes, 24)),
            capacity: u64_at(bytes, 32),
            salt: u64_at(bytes, 40),
        }
    }

    /// `None` if the header is not intact.
    pub(crate) fn read(file: &OpenFile, group: GroupId) -> Result<Option<Self>, OpenError> {
        let length = file.len()?;
        if length < HEADER_BLOCK {
            return Ok(None);
        }
        let bytes = file.read(0, FIELDS_LEN + 4)?;
        if bytes[..8] != MAGIC || !checksum_matches(&bytes, FIELDS_LEN, 0) {
            return Ok(None);
        }
        let path = file.path().to_owned();
        let found = u32_at(&bytes, 8);
        if found != FORMAT_VERSION {
            return Err(OpenError::UnknownFormat { path, found, known: FORMAT_VERSION });
        }
        let header = Self::decode(&bytes);
        if header.group != group {
            return Err(OpenError::ForeignGroup { path, found: header.group, expected: group });
        }
        Ok(Some(header))
    }
}

/// Precedes the batches of one write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WriteHeader {
    /// Log position of the first batch of the write.
    pub(crate) position: LogPosition,
    /// Everything before this position was durable when the write began.
    pub(crate) durable: LogPosition,
}

impl WriteHeader {
    pub(crate) const MAGIC: [u8; 4] = *b"MSR1";
    pub(crate) const LEN: usize = 24;

    pub(crate) fn encode(&self, salt: u64) -> [u8; Self::LEN] {
        FieldWriter::new().put(&Self::MAGIC).u64(self.position.0).u64(self.durable.0).with_checksum(salt)
    }

    /// The write header at the start of `bytes`, if there is an intact one of this segment.
    pub(crate) fn decode(bytes: &[u8], salt: u64) -> Option<Self> {
        let intact = bytes.starts_with(&Self::MAGIC) && checksum_matches(bytes, Self::LEN - 4, salt);
        intact.then(|| Self {
            position: LogPosition(u64_at(bytes, 4)),
            durable: LogPosition(u64_at(bytes, 12)),
        })
    }
}

pub(crate) fn segment_path(folder: &Path, base: LogPosition) -> PathBuf {
    folder.join(format!("{:020}{SUFFIX}", base.0))
}

/// Path of a segment's index file.
pub(crate) fn index_path(segment: &Path) -> PathBuf {
    segment.with_extension("idx")
}

/// The base position in the name of a segment file.
pub(crate) fn parse_segment_name(name: &str) -> Option<LogPosition> {
    let digits = name.strip_suffix(SUFFIX)?;
    (digits.len() == 20).then(|| digits.parse().ok().map(LogPosition)).flatten()
}
