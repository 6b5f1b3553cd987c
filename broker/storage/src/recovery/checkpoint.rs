//! The log checkpoint (file `mark`): how far the log is known to be durable, whether it was shut down cleanly, and a
//! truncation in progress.
//!
//! The file has two slots, one block each, written alternately. The newer intact slot counts, so a torn write leaves
//! the other one valid. After each fdatasync of the log the checkpoint is written without an fdatasync of its own: it
//! is true whenever it reaches the disk, and with an older one recovery only knows less. Both slots are synced where an
//! older checkpoint would be wrong: for a truncation and for a clean shutdown.

use std::io::IoSlice;
use std::path::Path;

use mainstay_record::{GroupId, LogPosition};

use crate::error::{IoFailure, OpenError};
use crate::fields::{FieldWriter, checksum_matches, u32_at, u64_at};
use crate::fs::{FileSystem, OpenFile, replace_file};
use crate::segment::FORMAT_VERSION;

const MAGIC: [u8; 8] = *b"MSTMARK\0";
const SLOT: u64 = 4096;
const FIELDS_LEN: usize = 64;
const NO_TRUNCATION: u64 = u64::MAX;
const CLEAN: u64 = 1;
const INCOMPLETE: u64 = 2;
const ASYNC_FLUSH: u64 = 4;

/// A truncation of the tail that must be completed before anything else is done with the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PendingTruncation {
    /// Base position of the segment that becomes the newest.
    pub(crate) segment: LogPosition,
    /// File offset in that segment from which on everything becomes zeros.
    pub(crate) offset: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Checkpoint {
    /// Everything before this position survived an fdatasync.
    pub(crate) durable: LogPosition,
    /// The log was shut down cleanly.
    pub(crate) clean: bool,
    /// Acknowledged batches may be missing at the end until the log has caught up with other replicas.
    pub(crate) incomplete: bool,
    /// Batches were acknowledged before an fdatasync.
    pub(crate) async_flush: bool,
    /// Boot id of the operating system that wrote this checkpoint.
    pub(crate) boot: u64,
    pub(crate) truncation: Option<PendingTruncation>,
}

#[derive(Debug)]
pub(crate) struct CheckpointFile {
    file: OpenFile,
    group: GroupId,
    sequence: u64,
    current: Checkpoint,
    was_intact: bool,
}

impl Checkpoint {
    /// The checkpoint of a new log.
    pub(crate) fn new(fs: &dyn FileSystem) -> Self {
        let durable = LogPosition(0);
        Self {
            durable,
            clean: false,
            incomplete: false,
            async_flush: false,
            boot: fs.boot_id(),
            truncation: None,
        }
    }
}

impl CheckpointFile {
    pub(crate) fn create(
        fs: &dyn FileSystem,
        path: &Path,
        group: GroupId,
        checkpoint: Checkpoint,
    ) -> Result<Self, IoFailure> {
        let mut bytes = vec![0; 2 * SLOT as usize];
        for sequence in [2, 1] {
            let slot = encode(&checkpoint, group, sequence);
            let at = slot_offset(sequence) as usize;
            bytes[at..at + slot.len()].copy_from_slice(&slot);
        }
        let file = replace_file(fs, path, &[IoSlice::new(&bytes)])?;
        Ok(Self { file, group, sequence: 2, current: checkpoint, was_intact: true })
    }

    /// `None` if the file does not exist.
    pub(crate) fn open(fs: &dyn FileSystem, path: &Path, group: GroupId) -> Result<Option<Self>, OpenError> {
        if !fs.exists(path).map_err(|source| IoFailure {
            operation: "stat",
            path: path.to_owned(),
            source,
        })? {
            return Ok(None);
        }
        let file = OpenFile::open(fs, path.to_owned())?;
        let damaged = |what| OpenError::DamagedFile { path: path.to_owned(), what };
        if file.len()? != 2 * SLOT {
            return Err(damaged("it is not two blocks long"));
        }
        let (mut newest, mut was_intact) = (None, true);
        for slot in [0, SLOT] {
            let bytes = file.read(slot, FIELDS_LEN + 4)?;
            let Some((sequence, owner, checkpoint)) = decode(&bytes, path)? else {
                was_intact = false;
                continue;
            };
            if owner != group {
                return Err(OpenError::ForeignGroup { path: path.to_owned(), found: owner, expected: group });
            }
            if newest.is_none_or(|(newest, _)| newest < sequence) {
                newest = Some((sequence, checkpoint));
            }
        }
        let (sequence, current) =
            newest.ok_or_else(|| damaged("neither of its two checkpoints is intact"))?;
        Ok(Some(Self { file, group, sequence, current, was_intact }))
    }

    pub(crate) const fn current(&self) -> &Checkpoint {
        &self.current
    }

    /// Whether both slots were intact when the file was opened. A slot lies within one sector, so a torn write cannot
    /// damage it. A damaged slot may therefore have held the newest checkpoint.
    pub(crate) const fn was_intact(&self) -> bool {
        self.was_intact
    }

    /// Writes a checkpoint without an fdatasync, for changes after which the previous checkpoint is still true.
    pub(crate) fn write(&mut self, checkpoint: Checkpoint) -> Result<(), IoFailure> {
        self.sequence += 1;
        self.current = checkpoint;
        let slot = encode(&checkpoint, self.group, self.sequence);
        self.file.write(&[IoSlice::new(&slot)], slot_offset(self.sequence))
    }

    /// Writes a checkpoint durably, for changes after which the previous checkpoint is still true.
    pub(crate) fn write_and_sync(&mut self, checkpoint: Checkpoint) -> Result<(), IoFailure> {
        self.write(checkpoint)?;
        self.file.sync()
    }

    /// Writes a checkpoint durably to both slots, so that no later torn write brings back an older one.
    pub(crate) fn store(&mut self, checkpoint: Checkpoint) -> Result<(), IoFailure> {
        for _ in 0..2 {
            self.write_and_sync(checkpoint)?;
        }
        Ok(())
    }
}

const fn slot_offset(sequence: u64) -> u64 {
    sequence % 2 * SLOT
}

fn flags(checkpoint: &Checkpoint) -> u64 {
    let bits = [
        (checkpoint.clean, CLEAN),
        (checkpoint.incomplete, INCOMPLETE),
        (checkpoint.async_flush, ASYNC_FLUSH),
    ];
    bits.iter().filter(|(set, _)| *set).map(|(_, bit)| bit).sum()
}

fn encode(checkpoint: &Checkpoint, group: GroupId, sequence: u64) -> [u8; FIELDS_LEN + 4] {
    let truncation = checkpoint.truncation;
    let (segment, offset) = truncation.map_or((NO_TRUNCATION, 0), |at| (at.segment.0, at.offset));
    FieldWriter::new()
        .put(&MAGIC)
        .u32(FORMAT_VERSION)
        .u32(group.0)
        .u64(sequence)
        .u64(checkpoint.durable.0)
        .u64(flags(checkpoint))
        .u64(checkpoint.boot)
        .u64(segment)
        .u64(offset)
        .with_checksum(0)
}

fn decode(bytes: &[u8], path: &Path) -> Result<Option<(u64, GroupId, Checkpoint)>, OpenError> {
    if bytes[..8] != MAGIC || !checksum_matches(bytes, FIELDS_LEN, 0) {
        return Ok(None);
    }
    let found = u32_at(bytes, 8);
    if found != FORMAT_VERSION {
        return Err(OpenError::UnknownFormat { path: path.to_owned(), found, known: FORMAT_VERSION });
    }
    let (flags, segment) = (u64_at(bytes, 32), u64_at(bytes, 48));
    let truncation = PendingTruncation { segment: LogPosition(segment), offset: u64_at(bytes, 56) };
    let checkpoint = Checkpoint {
        durable: LogPosition(u64_at(bytes, 24)),
        clean: flags & CLEAN != 0,
        incomplete: flags & INCOMPLETE != 0,
        async_flush: flags & ASYNC_FLUSH != 0,
        boot: u64_at(bytes, 40),
        truncation: (segment != NO_TRUNCATION).then_some(truncation),
    };
    Ok(Some((u64_at(bytes, 16), GroupId(u32_at(bytes, 12)), checkpoint)))
}
