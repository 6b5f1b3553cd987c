//! The base of a log: everything the log must know about the entries before its start offset. Stored in the file
//! `base`.
//!
//! A log has a base if its prefix was truncated, or if it continues a snapshot. The file is replaced atomically before
//! any segment is removed, so an interrupted removal can be completed when the log is opened.

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use bytes::{Buf, BufMut, Bytes};
use mainstay_record::{Batch, EntryId, Epoch, GroupId, LogIndex, LogPosition, MAX_LOG_VALUE, Timestamp};

use crate::error::{IoFailure, OpenError};
use crate::extent::Extent;
use crate::fields::{append_checksum, strip_checksum};
use crate::fs::{FileSystem, read_file, replace_file};
use crate::segment::FORMAT_VERSION;
use crate::tail::EpochStart;

const MAGIC: [u8; 8] = *b"MSTBASE\0";
const FILE: &str = "base";

/// Summary of all entries before the first batch of a log. The default is the base of a log that still has its very
/// first batch.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LogBase {
    /// The last entry before the log.
    pub last: EntryId,
    /// Log position of the log's first batch.
    pub position: LogPosition,
    /// Timestamp of the entry `last`.
    pub timestamp: Timestamp,
    /// All epochs that began at or before `last`.
    pub epochs: Vec<EpochStart>,
    /// The newest membership batch at or before `last`.
    pub membership: Option<Batch>,
}

impl LogBase {
    /// Encodes the base for another replica.
    pub fn to_bytes(&self) -> Bytes {
        let mut bytes = Vec::with_capacity(256);
        self.encode(&mut bytes);
        bytes.into()
    }

    /// `None` if the bytes are not a valid base.
    pub fn from_bytes(mut bytes: Bytes) -> Option<Self> {
        Self::decode(&mut bytes).filter(|base| bytes.is_empty() && base.is_consistent())
    }

    /// All entries through `last`.
    pub fn history(&self) -> Extent {
        Extent { base: EntryId::ZERO, last: self.last, epochs: self.epochs.clone() }
    }

    /// Whether the last entry belongs to the last epoch, and all values are in range.
    pub(crate) fn is_consistent(&self) -> bool {
        if !self.last.is_in_range() || self.position.0 > MAX_LOG_VALUE {
            return false;
        }
        match self.epochs.last() {
            Some(start) => start.epoch == self.last.epoch && start.first <= self.last.index,
            None => self.last == EntryId::ZERO && self.position == LogPosition(0),
        }
    }

    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_entry(out, self.last);
        out.put_u64_le(self.position.0);
        out.put_u64_le(self.timestamp.0);
        put_epochs(out, &self.epochs);
        put_batches(out, self.membership.as_slice());
    }

    /// `None` if the bytes are not what [`LogBase::encode`] writes.
    pub(crate) fn decode(bytes: &mut Bytes) -> Option<Self> {
        Some(Self {
            last: take_entry(bytes)?,
            position: LogPosition(bytes.try_get_u64_le().ok()?),
            timestamp: Timestamp(bytes.try_get_u64_le().ok()?),
            epochs: take_epochs(bytes)?,
            membership: take_batches(bytes)?.pop(),
        })
    }
}

pub(crate) fn put_entry(out: &mut Vec<u8>, id: EntryId) {
    out.put_u64_le(id.epoch.number);
    out.put_u64_le(id.epoch.candidate);
    out.put_u64_le(id.index.0);
}

pub(crate) fn take_entry(bytes: &mut Bytes) -> Option<EntryId> {
    let epoch = Epoch { number: bytes.try_get_u64_le().ok()?, candidate: bytes.try_get_u64_le().ok()? };
    Some(EntryId { epoch, index: LogIndex(bytes.try_get_u64_le().ok()?) })
}

pub(crate) fn put_epochs(out: &mut Vec<u8>, epochs: &[EpochStart]) {
    out.put_u32_le(epochs.len() as u32);
    for start in epochs {
        put_entry(out, EntryId { epoch: start.epoch, index: start.first });
    }
}

pub(crate) fn take_epochs(bytes: &mut Bytes) -> Option<Vec<EpochStart>> {
    let count = bytes.try_get_u32_le().ok()?;
    let mut start = || take_entry(bytes).map(|id| EpochStart { epoch: id.epoch, first: id.index });
    (0..count).map(|_| start()).collect()
}

pub(crate) fn put_batches(out: &mut Vec<u8>, batches: &[Batch]) {
    out.put_u32_le(batches.len() as u32);
    for batch in batches {
        out.put_slice(batch.bytes());
    }
}

pub(crate) fn take_batches(bytes: &mut Bytes) -> Option<Vec<Batch>> {
    let count = bytes.try_get_u32_le().ok()?;
    let mut one = || {
        let batch = Batch::decode(bytes).ok()?;
        bytes.advance(batch.bytes().len());
        Some(batch)
    };
    (0..count).map(|_| one()).collect()
}

/// Content of the file `base`.
#[derive(Debug, Clone, Default)]
pub(crate) struct StoredBase {
    pub(crate) base: LogBase,
    /// The log is being reset: all segments must be removed, also those after the base.
    pub(crate) resetting: bool,
}

impl StoredBase {
    /// `None` if the file does not exist: the log still has its very first batch.
    pub(crate) fn load(
        fs: &dyn FileSystem,
        folder: &Path,
        group: GroupId,
    ) -> Result<Option<Self>, OpenError> {
        let path = folder.join(FILE);
        let Some(bytes) = read_file(fs, &path)? else { return Ok(None) };
        decode(bytes, path, group).map(Some)
    }

    /// Replaces the file durably.
    pub(crate) fn store(&self, fs: &dyn FileSystem, folder: &Path, group: GroupId) -> Result<(), IoFailure> {
        let mut bytes = Vec::with_capacity(256);
        bytes.put_slice(&MAGIC);
        bytes.put_u32_le(FORMAT_VERSION);
        bytes.put_u32_le(group.0);
        bytes.put_u8(u8::from(self.resetting));
        self.base.encode(&mut bytes);
        append_checksum(&mut bytes);
        replace_file(fs, &folder.join(FILE), &[IoSlice::new(&bytes)]).map(drop)
    }
}

fn decode(bytes: Vec<u8>, path: PathBuf, group: GroupId) -> Result<StoredBase, OpenError> {
    let damaged = || OpenError::DamagedFile { path: path.clone(), what: "its checksum does not match" };
    let mut bytes =
        strip_checksum(bytes.into()).filter(|bytes| bytes.starts_with(&MAGIC)).ok_or_else(damaged)?;
    bytes.advance(MAGIC.len());
    let found = bytes.try_get_u32_le().map_err(|_| damaged())?;
    if found != FORMAT_VERSION {
        return Err(OpenError::UnknownFormat { path, found, known: FORMAT_VERSION });
    }
    let owner = GroupId(bytes.try_get_u32_le().map_err(|_| damaged())?);
    if owner != group {
        return Err(OpenError::ForeignGroup { path, found: owner, expected: group });
    }
    let resetting = bytes.try_get_u8().map_err(|_| damaged())? != 0;
    let base = LogBase::decode(&mut bytes).filter(LogBase::is_consistent).ok_or_else(damaged)?;
    Ok(StoredBase { base, resetting })
}
