//! Quarantine files: divergent tails that were truncated because another leader's batches replaced them.
//!
//! A quarantine file holds a header and the unchanged batches. Its name derives from its content, so if a crash makes
//! the log quarantine the same tail twice, the second file replaces the first.

use std::io::IoSlice;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mainstay_record::{Batch, EntryId, Epoch, GroupId, LogIndex};

use crate::error::{IoContext, IoFailure, LogError, OpenError};
use crate::fields::{FieldWriter, checksum_matches, u32_at, u64_at};
use crate::fs::{FileSystem, OpenFile, remove_if_there, sync_parent, temporary};
use crate::index::IndexedReader;
use crate::segment::FORMAT_VERSION;

const MAGIC: [u8; 8] = *b"MSTQUARA";
const FIELDS_LEN: usize = 72;
const HEADER_LEN: usize = FIELDS_LEN + 4;
const SUFFIX: &str = ".batches";
/// Suffix for files whose messages were appended to the log again.
const REPUBLISHED: &str = ".republished";
const CHUNK: usize = 4 * 1024 * 1024;
/// Size limit of one file, because a broker reads each file as a whole.
pub(crate) const FILE_BYTES: u64 = 64 << 20;

/// A divergent tail that was moved out of the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct QuarantineFile {
    pub path: PathBuf,
    pub batches: u64,
    pub records: u64,
    /// Total bytes of the batches.
    pub bytes: u64,
    pub first: LogIndex,
    pub last: LogIndex,
    /// Epoch of the last batch.
    pub epoch: Epoch,
}

impl QuarantineFile {
    /// Copies the batches after `keep` through `last` out of the log, durably. If the disk has no space for all of
    /// them, no file remains.
    pub(crate) fn write(
        fs: &dyn FileSystem,
        folder: &Path,
        group: GroupId,
        reader: &IndexedReader,
        keep: LogIndex,
        last: LogIndex,
    ) -> Result<Vec<Self>, LogError> {
        let (mut next, mut files) = (keep.next(), Vec::new());
        while next <= last {
            match Self::write_one(fs, folder, group, reader, (next, last)) {
                Ok(file) => {
                    next = file.last.next();
                    files.push(file);
                }
                Err(error) => {
                    for file in &files {
                        remove_if_there(fs, &file.path)?;
                    }
                    return Err(error.or_no_space());
                }
            }
        }
        Ok(files)
    }

    fn write_one(
        fs: &dyn FileSystem,
        folder: &Path,
        group: GroupId,
        reader: &IndexedReader,
        (mut next, last): (LogIndex, LogIndex),
    ) -> Result<Self, LogError> {
        let first = reader.read_one(next)?;
        let mut writer = QuarantineWriter::begin(fs, folder, first.id())?;
        let copied = loop {
            let copied = reader.read(next, last, CHUNK).map_err(LogError::from);
            let copied = copied.and_then(|batches| {
                writer.append(&batches)?;
                next = LogIndex(next.0 + batches.len() as u64);
                Ok(())
            });
            if copied.is_err() || next > last || writer.bytes() >= FILE_BYTES {
                break copied;
            }
        };
        match copied {
            Ok(()) => writer.finish(group),
            Err(error) => {
                writer.abandon()?;
                Err(error)
            }
        }
    }

    fn header(&self, group: GroupId) -> [u8; HEADER_LEN] {
        FieldWriter::new()
            .put(&MAGIC)
            .u32(FORMAT_VERSION)
            .u32(group.0)
            .u64(self.batches)
            .u64(self.records)
            .u64(self.bytes)
            .u64(self.first.0)
            .u64(self.last.0)
            .u64(self.epoch.number)
            .u64(self.epoch.candidate)
            .with_checksum(0)
    }

    fn read_header(fs: &dyn FileSystem, path: PathBuf, group: GroupId) -> Result<Self, OpenError> {
        let file = OpenFile::open(fs, path.clone())?;
        let length = file.len()?;
        let bytes = file.read(0, HEADER_LEN.min(length as usize))?;
        if !bytes.starts_with(&MAGIC) || !checksum_matches(&bytes, FIELDS_LEN, 0) {
            return Err(OpenError::DamagedFile { path, what: "its header is not intact" });
        }
        let found = u32_at(&bytes, 8);
        if found != FORMAT_VERSION {
            return Err(OpenError::UnknownFormat { path, found, known: FORMAT_VERSION });
        }
        let owner = GroupId(u32_at(&bytes, 12));
        if owner != group {
            return Err(OpenError::ForeignGroup { path, found: owner, expected: group });
        }
        let summary = Self {
            path,
            batches: u64_at(&bytes, 16),
            records: u64_at(&bytes, 24),
            bytes: u64_at(&bytes, 32),
            first: LogIndex(u64_at(&bytes, 40)),
            last: LogIndex(u64_at(&bytes, 48)),
            epoch: Epoch { number: u64_at(&bytes, 56), candidate: u64_at(&bytes, 64) },
        };
        if length.checked_sub(HEADER_LEN as u64) != Some(summary.bytes) {
            return Err(OpenError::DamagedFile {
                path: summary.path,
                what: "its length is not what its header says",
            });
        }
        Ok(summary)
    }

    /// All quarantine files of a directory, ordered by their first index.
    pub(crate) fn list(fs: &dyn FileSystem, folder: &Path, group: GroupId) -> Result<Vec<Self>, OpenError> {
        let names = fs.list(folder).during("list", folder)?;
        let complete = names.iter().filter(|name| name.to_string_lossy().ends_with(SUFFIX));
        complete.map(|name| Self::read_header(fs, folder.join(name), group)).collect()
    }

    /// Records durably that the messages of this file were appended to the log again. The file gets a name that
    /// [`crate::Log::quarantined`] does not list after the next start; [`crate::Log::dismiss`] removes it from the
    /// current list.
    pub fn mark_republished(&self, fs: &dyn FileSystem) -> Result<(), IoFailure> {
        let mut name = self.path.as_os_str().to_owned();
        name.push(REPUBLISHED);
        fs.rename(&self.path, Path::new(&name)).during("rename", &self.path)?;
        sync_parent(fs, &self.path)
    }

    /// Reads and verifies the batches.
    pub fn load(&self, fs: &dyn FileSystem) -> Result<Vec<Batch>, OpenError> {
        let file = OpenFile::open(fs, self.path.clone())?;
        let mut rest = Bytes::from(file.read(HEADER_LEN as u64, self.bytes as usize)?);
        let mut batches = Vec::new();
        while !rest.is_empty() {
            let batch = Batch::decode(&rest).map_err(|_| OpenError::DamagedFile {
                path: self.path.clone(),
                what: "one of its batches is not intact",
            })?;
            rest = rest.slice(batch.bytes().len()..);
            batches.push(batch);
        }
        Ok(batches)
    }
}

/// Writes a quarantine file under a temporary name, so that an unfinished file does not count.
pub(crate) struct QuarantineWriter<'a> {
    fs: &'a dyn FileSystem,
    folder: &'a Path,
    file: OpenFile,
    summary: QuarantineFile,
}

impl<'a> QuarantineWriter<'a> {
    pub(crate) fn begin(fs: &'a dyn FileSystem, folder: &'a Path, first: EntryId) -> Result<Self, IoFailure> {
        let path = folder.join(file_name(first.index, first));
        let unfinished = temporary(&path);
        remove_if_there(fs, &unfinished)?;
        let file = OpenFile::create(fs, unfinished)?;
        let (first, epoch) = (first.index, first.epoch);
        let summary = QuarantineFile { path, batches: 0, records: 0, bytes: 0, first, last: first, epoch };
        Ok(Self { fs, folder, file, summary })
    }

    pub(crate) fn append(&mut self, batches: &[Batch]) -> Result<(), LogError> {
        let parts: Vec<_> = batches.iter().map(|batch| IoSlice::new(batch.bytes())).collect();
        self.file.write(&parts, HEADER_LEN as u64 + self.summary.bytes)?;
        for batch in batches {
            let header = batch.header();
            self.summary.batches += 1;
            self.summary.records += u64::from(header.records);
            self.summary.bytes += u64::from(header.length);
            (self.summary.last, self.summary.epoch) = (header.id.index, header.id.epoch);
        }
        Ok(())
    }

    /// Removes the unfinished file.
    pub(crate) fn abandon(self) -> Result<(), IoFailure> {
        remove_if_there(self.fs, self.file.path())
    }

    /// Bytes of the batches so far.
    pub(crate) const fn bytes(&self) -> u64 {
        self.summary.bytes
    }

    pub(crate) fn finish(mut self, group: GroupId) -> Result<QuarantineFile, LogError> {
        let last = EntryId { epoch: self.summary.epoch, index: self.summary.last };
        self.summary.path = self.folder.join(file_name(self.summary.first, last));
        self.file.write(&[IoSlice::new(&self.summary.header(group))], 0)?;
        self.file.sync()?;
        self.file.rename(self.fs, self.summary.path.clone())?;
        sync_parent(self.fs, &self.summary.path)?;
        Ok(self.summary)
    }
}

fn file_name(first: LogIndex, last: EntryId) -> String {
    format!(
        "{:020}-{:020}-{}-{:016x}{SUFFIX}",
        first.0, last.index.0, last.epoch.number, last.epoch.candidate
    )
}
