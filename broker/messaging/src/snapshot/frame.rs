//! The format of snapshot parts. Each part has a checksum that also covers the previous part, so damaged, missing and
//! reordered parts are detected before their content is read.
//!
//! | offset | field, little endian |
//! |---|---|
//! | 0 | "MSS" and the format version, u8 |
//! | 4 | length after this header in bytes, u32 |
//! | 8 | number of this part, from 0, u32 |
//! | 12 | CRC-32C, u32: of the CRC of the previous part (0 for the first), offsets 4 to 11, and all bytes from 16 on |

use bytes::{BufMut, Bytes, BytesMut};
use crc_fast::{CrcAlgorithm, Digest};

use super::RestoreError;
use crate::queues::tags::MAX_TAG_BYTES;

const MAGIC: [u8; 3] = *b"MSS";
const VERSION: u8 = 2;
const HEADER_LEN: usize = 16;

/// A part ends when it reaches this size, in bytes.
pub(super) const PART_BYTES: usize = 1 << 20;
/// The maximum size of a part, in bytes. A single tag can be as long as all tags of a topic together. All other items
/// are small.
const MAX_PART_BYTES: usize = 2 * PART_BYTES + MAX_TAG_BYTES + crate::classic::MAX_GROUP_BYTES;

/// The number of the next part, and the checksum of the previous one.
#[derive(Debug, Default)]
struct ChecksumChain {
    part: u32,
    crc: u32,
}

impl ChecksumChain {
    fn checksum(&self, fields: &[u8], payload: &[u8]) -> u32 {
        let mut digest = Digest::new(CrcAlgorithm::Crc32Iscsi);
        digest.update(&self.crc.to_le_bytes());
        digest.update(fields);
        digest.update(payload);
        digest.finalize() as u32
    }

    const fn advance(&mut self, crc: u32) {
        *self = Self { part: self.part.wrapping_add(1), crc };
    }
}

/// Adds the header and the checksum to parts.
#[derive(Debug, Default)]
pub(super) struct PartWriter {
    chain: ChecksumChain,
}

impl PartWriter {
    /// An empty part with room for its header. The caller appends the content.
    pub(super) fn begin() -> BytesMut {
        let mut part = BytesMut::with_capacity(PART_BYTES + PART_BYTES / 16);
        part.put_bytes(0, HEADER_LEN);
        part
    }

    pub(super) fn seal(&mut self, mut part: BytesMut) -> Bytes {
        let length = (part.len() - HEADER_LEN) as u32;
        part[..3].copy_from_slice(&MAGIC);
        part[3] = VERSION;
        part[4..8].copy_from_slice(&length.to_le_bytes());
        part[8..12].copy_from_slice(&self.chain.part.to_le_bytes());
        let crc = self.chain.checksum(&part[4..12], &part[HEADER_LEN..]);
        part[12..16].copy_from_slice(&crc.to_le_bytes());
        self.chain.advance(crc);
        part.freeze()
    }
}

/// Reads parts from bytes that are divided in any way.
#[derive(Debug, Default)]
pub(super) struct PartReader {
    chain: ChecksumChain,
    /// The start of an incomplete part.
    partial: BytesMut,
}

impl PartReader {
    /// Removes the next part from `input` and returns its content. `None` if the part is incomplete.
    pub(super) fn next(&mut self, input: &mut Bytes) -> Result<Option<Bytes>, RestoreError> {
        if self.partial.is_empty() && input.len() >= HEADER_LEN {
            let length = self.length(input)?;
            if input.len() >= length {
                return self.open(input.split_to(length)).map(Some);
            }
        }
        self.fill(input, HEADER_LEN);
        if self.partial.len() < HEADER_LEN {
            return Ok(None);
        }
        let length = self.length(&self.partial)?;
        self.fill(input, length);
        if self.partial.len() < length {
            return Ok(None);
        }
        let part = std::mem::take(&mut self.partial).freeze();
        self.open(part).map(Some)
    }

    /// Whether the input ended within a part.
    pub(super) fn has_partial_input(&self) -> bool {
        !self.partial.is_empty()
    }

    fn fill(&mut self, input: &mut Bytes, length: usize) {
        let more = length.saturating_sub(self.partial.len()).min(input.len());
        self.partial.extend_from_slice(&input.split_to(more));
    }

    /// The length of the whole part. Its header must be complete.
    fn length(&self, part: &[u8]) -> Result<usize, RestoreError> {
        if part[..3] != MAGIC {
            return Err(RestoreError::NotASnapshot);
        }
        if part[3] != VERSION {
            return Err(RestoreError::UnknownVersion(part[3]));
        }
        let (length, found) = (u32_at(part, 4), u32_at(part, 8));
        if found != self.chain.part {
            return Err(RestoreError::OutOfOrder { expected: self.chain.part, found });
        }
        if length as usize > MAX_PART_BYTES {
            return Err(RestoreError::TooLong { part: found, length });
        }
        Ok(HEADER_LEN + length as usize)
    }

    fn open(&mut self, part: Bytes) -> Result<Bytes, RestoreError> {
        let found = u32_at(&part, 12);
        let computed = self.chain.checksum(&part[4..12], &part[HEADER_LEN..]);
        if found != computed {
            return Err(RestoreError::BadChecksum { part: self.chain.part, found, computed });
        }
        self.chain.advance(found);
        Ok(part.slice(HEADER_LEN..))
    }
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}
