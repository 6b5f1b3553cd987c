//! A chunk of a queue's index: up to 1024 consecutive messages of 16 bytes each.
//!
//! Log indexes and timestamps are relative to those of the first message, so that each fits into four bytes. Only some
//! messages have a message group, an audience, or a body in another record. These are stored separately.

use bytes::{BufMut, BytesMut};
use mainstay_record::{LogIndex, RecordId, Timestamp};

use crate::codec::fields::{DecodeError, Reader, WriteFields};
use crate::queues::tags::{TagId, TagTable};
use crate::types::Revision;
use crate::types::message_group::MessageGroup;

pub(crate) const CHUNK_ENTRIES: usize = 1024;
const ENTRY_LEN: usize = 16;
/// Bits that say which optional parts an encoded chunk has.
const HAS_MESSAGE_GROUPS: u8 = 1;
const HAS_AUDIENCES: u8 = 2;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ChunkEntry {
    index: u32,
    slot: u32,
    millis: u32,
    tag: TagId,
}

const _: () = assert!(size_of::<ChunkEntry>() == ENTRY_LEN);

/// A message whose body is not in the record that added it to the queue. This applies to delayed messages, half
/// messages, dead letters and copied messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Moved {
    /// Position within the chunk.
    at: u32,
    body: RecordId,
}

/// Never empty.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Chunk {
    first: u64,
    index: u64,
    millis: u64,
    entries: Vec<ChunkEntry>,
    /// In ascending order.
    moved: Vec<Moved>,
    /// The lowest batch with a body in `moved`.
    lowest_moved: Option<LogIndex>,
    /// One per message, or empty if no message has a message group. Zero means no message group.
    message_groups: Vec<u64>,
    /// By position within the chunk, in ascending order.
    audiences: Vec<(u32, Revision)>,
}

/// The index entry of one message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Indexed {
    /// The record that added the message to the queue.
    pub(crate) record: RecordId,
    pub(crate) stored_at: Timestamp,
    pub(crate) tag: TagId,
    pub(crate) message_group: Option<MessageGroup>,
    /// The record that holds the body.
    pub(crate) body: RecordId,
    /// The only consumer group that gets the message, if it is a resent dead letter.
    pub(crate) audience: Option<Revision>,
}

impl Indexed {
    /// A message for all consumer groups, without a message group, whose body is in `record`.
    pub(crate) const fn new(record: RecordId, stored_at: Timestamp, tag: TagId) -> Self {
        Self { record, stored_at, tag, message_group: None, body: record, audience: None }
    }
}

impl Chunk {
    pub(crate) fn new(offset: u64, message: Indexed) -> Self {
        let (index, millis) = (message.record.index.0, message.stored_at.0);
        let mut chunk = Self {
            first: offset,
            index,
            millis,
            entries: Vec::new(),
            moved: Vec::new(),
            lowest_moved: None,
            message_groups: Vec::new(),
            audiences: Vec::new(),
        };
        chunk.push(&message);
        chunk
    }

    /// Whether the message fits into the chunk.
    pub(crate) fn fits(&self, message: &Indexed) -> bool {
        self.entry(message).is_some()
    }

    /// Appends a message. Has no effect if it does not fit.
    pub(crate) fn push(&mut self, message: &Indexed) {
        let Some(entry) = self.entry(message) else { return };
        if message.body != message.record {
            let body = message.body;
            self.moved.push(Moved { at: self.entries.len() as u32, body });
            self.lowest_moved = Some(self.lowest_moved.map_or(body.index, |lowest| lowest.min(body.index)));
        }
        if let Some(message_group) = message.message_group {
            self.message_groups.resize(self.entries.len(), 0);
            self.message_groups.push(message_group.get());
        } else if !self.message_groups.is_empty() {
            self.message_groups.push(0);
        }
        if let Some(group) = message.audience {
            self.audiences.push((self.entries.len() as u32, group));
        }
        self.entries.push(entry);
    }

    fn entry(&self, message: &Indexed) -> Option<ChunkEntry> {
        if self.entries.len() >= CHUNK_ENTRIES {
            return None;
        }
        let index = u32::try_from(message.record.index.0.checked_sub(self.index)?).ok()?;
        let millis = u32::try_from(message.stored_at.0.checked_sub(self.millis)?).ok()?;
        Some(ChunkEntry { index, slot: message.record.slot, millis, tag: message.tag })
    }

    /// The memory, in bytes.
    pub(crate) fn memory(&self) -> usize {
        size_of::<Self>()
            + self.entries.capacity() * ENTRY_LEN
            + self.moved.capacity() * size_of::<Moved>()
            + self.message_groups.capacity() * size_of::<u64>()
            + self.audiences.capacity() * size_of::<(u32, Revision)>()
    }

    /// At least the number of messages with a message group.
    pub(crate) const fn grouped(&self) -> usize {
        self.message_groups.len()
    }

    /// The offset of the first message.
    pub(crate) const fn first(&self) -> u64 {
        self.first
    }

    /// The offset after the last message.
    pub(crate) const fn end(&self) -> u64 {
        self.first + self.entries.len() as u64
    }

    pub(crate) fn get(&self, offset: u64) -> Option<Indexed> {
        let at = usize::try_from(offset.checked_sub(self.first)?).ok()?;
        self.message(at)
    }

    pub(crate) fn oldest(&self) -> Option<Indexed> {
        self.message(0)
    }

    pub(crate) fn newest(&self) -> Option<Indexed> {
        self.message(self.entries.len().checked_sub(1)?)
    }

    /// The lowest batch that holds the body of a message from `offset` on. Only considers messages that another batch
    /// added to the queue.
    pub(crate) fn lowest_moved(&self, offset: u64) -> Option<LogIndex> {
        if offset <= self.first {
            return self.lowest_moved;
        }
        let from = self.moved.partition_point(|moved| u64::from(moved.at) < offset - self.first);
        lowest(&self.moved[from..])
    }

    /// The lowest batch that holds the body of a message from `offset` on. Only considers messages that the same batch
    /// added to the queue.
    pub(crate) fn lowest_own(&self, offset: u64) -> Option<LogIndex> {
        let skip = offset.saturating_sub(self.first) as usize;
        let own = (skip..self.entries.len()).find(|at| !self.is_moved(*at))?;
        self.message(own).map(|message| message.record.index)
    }

    fn is_moved(&self, at: usize) -> bool {
        self.moved.binary_search_by_key(&(at as u32), |moved| moved.at).is_ok()
    }

    /// Makes the message refer to its body in `to`. Returns false if the body was not in `from`.
    pub(crate) fn move_body(&mut self, offset: u64, from: RecordId, to: RecordId) -> bool {
        let Some(message) = self.get(offset).filter(|message| message.body == from) else { return false };
        let moved = Moved { at: (offset - self.first) as u32, body: to };
        match self.moved.binary_search_by_key(&moved.at, |moved| moved.at) {
            Ok(place) if to == message.record => drop(self.moved.remove(place)),
            Ok(place) => self.moved[place] = moved,
            Err(place) => self.moved.insert(place, moved),
        }
        self.lowest_moved = lowest(&self.moved);
        true
    }

    /// The messages from `offset` on whose bodies are in batches up to `through`, each with its offset.
    pub(crate) fn bodies_through(
        &self,
        offset: u64,
        through: LogIndex,
    ) -> impl Iterator<Item = (u64, RecordId)> + '_ {
        // Records ascend with the offsets. After the first record behind `through`, only moved bodies can match.
        let own = self.partition_point(|message| message.record.index <= through);
        let moved =
            self.moved.iter().map(|moved| self.first + u64::from(moved.at)).filter(move |at| *at >= own);
        let found = (offset.max(self.first)..own).chain(moved.filter(move |at| *at >= offset));
        found.filter_map(move |offset| {
            let body = self.get(offset)?.body;
            (body.index <= through).then_some((offset, body))
        })
    }

    /// The offsets of messages whose body is in `record`, if another record added them to the queue.
    pub(crate) fn moved_from(&self, record: RecordId) -> impl Iterator<Item = u64> + '_ {
        let moved = self.moved.iter().filter(move |moved| moved.body == record);
        moved.map(|moved| self.first + u64::from(moved.at))
    }

    /// The message groups from `offset` on, each with its offset.
    pub(crate) fn message_groups_from(&self, offset: u64) -> impl Iterator<Item = (u64, MessageGroup)> + '_ {
        let skip = offset.saturating_sub(self.first) as usize;
        let message_groups = (self.first..).zip(&self.message_groups).skip(skip);
        message_groups
            .filter_map(|(offset, message_group)| Some((offset, MessageGroup::from_raw(*message_group)?)))
    }

    /// The tags from `offset` on, each with its offset.
    pub(crate) fn tags_from(&self, offset: u64) -> impl Iterator<Item = (u64, TagId)> + '_ {
        let skip = offset.saturating_sub(self.first) as usize;
        (self.first..).zip(&self.entries).skip(skip).map(|(offset, entry)| (offset, entry.tag))
    }

    /// The first offset for which `before` is false. It must be true for a leading part of the chunk only.
    pub(crate) fn partition_point(&self, before: impl Fn(Indexed) -> bool) -> u64 {
        let mut low = 0;
        let mut high = self.entries.len();
        while low < high {
            let middle = low.midpoint(high);
            if self.message(middle).is_some_and(&before) {
                low = middle + 1;
            } else {
                high = middle;
            }
        }
        self.first + low as u64
    }

    /// The messages from `offset` on.
    pub(crate) fn tail(&self, offset: u64) -> Self {
        let skip = (offset.saturating_sub(self.first) as usize).min(self.entries.len());
        let moved = self
            .moved
            .iter()
            .filter_map(|moved| Some(Moved { at: moved.at.checked_sub(skip as u32)?, ..*moved }));
        let moved: Vec<Moved> = moved.collect();
        let mut message_groups = self.message_groups.get(skip..).unwrap_or_default().to_vec();
        if message_groups.iter().all(|message_group| *message_group == 0) {
            message_groups.clear();
        }
        let audiences =
            self.audiences.iter().filter_map(|(at, group)| Some((at.checked_sub(skip as u32)?, *group)));
        Self {
            first: self.first + skip as u64,
            index: self.index,
            millis: self.millis,
            entries: self.entries[skip..].to_vec(),
            lowest_moved: lowest(&moved),
            moved,
            message_groups,
            audiences: audiences.collect(),
        }
    }

    fn message(&self, at: usize) -> Option<Indexed> {
        let entry = self.entries.get(at)?;
        let record = RecordId { index: LogIndex(self.index + u64::from(entry.index)), slot: entry.slot };
        let moved = self.moved.binary_search_by_key(&(at as u32), |moved| moved.at).ok();
        let audience = self.audiences.binary_search_by_key(&(at as u32), |(at, _)| *at).ok();
        Some(Indexed {
            record,
            stored_at: Timestamp(self.millis + u64::from(entry.millis)),
            tag: entry.tag,
            message_group: self
                .message_groups
                .get(at)
                .and_then(|message_group| MessageGroup::from_raw(*message_group)),
            body: moved.and_then(|moved| self.moved.get(moved)).map_or(record, |moved| moved.body),
            audience: audience.and_then(|found| self.audiences.get(found)).map(|(_, group)| *group),
        })
    }

    /// Encodes the first offset, index and timestamp, and the messages. Then follow the moved bodies, and the message
    /// groups and the audiences if there are any.
    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u64_le(self.first);
        out.put_u64_le(self.index);
        out.put_u64_le(self.millis);
        out.put_u32_le(self.entries.len() as u32);
        out.reserve(self.entries.len() * ENTRY_LEN);
        for entry in &self.entries {
            let mut raw = [0; ENTRY_LEN];
            raw[..4].copy_from_slice(&entry.index.to_le_bytes());
            raw[4..8].copy_from_slice(&entry.slot.to_le_bytes());
            raw[8..12].copy_from_slice(&entry.millis.to_le_bytes());
            raw[12..].copy_from_slice(&entry.tag.get().to_le_bytes());
            out.put_slice(&raw);
        }
        out.put_u32_le(self.moved.len() as u32);
        for moved in &self.moved {
            out.put_u32_le(moved.at);
            out.put_u64_le(moved.body.index.0);
            out.put_u32_le(moved.body.slot);
        }
        let message_groups = if self.message_groups.is_empty() { 0 } else { HAS_MESSAGE_GROUPS };
        out.put_u8(message_groups | if self.audiences.is_empty() { 0 } else { HAS_AUDIENCES });
        self.message_groups.iter().for_each(|message_group| out.put_u64_le(*message_group));
        if !self.audiences.is_empty() {
            out.put_number(self.audiences.len() as u64);
        }
        for (at, group) in &self.audiences {
            out.put_u32_le(*at);
            out.put_u64_le(group.0);
        }
    }

    /// Decodes a chunk. Its tags must be in `tags`.
    pub(crate) fn decode(input: &mut Reader<'_>, tags: &TagTable) -> Result<Self, DecodeError> {
        let first = input.u64_le("first offset")?;
        let index = input.u64_le("first index")?;
        let millis = input.u64_le("first time")?;
        let count = input.u32_le("number of messages")? as usize;
        if count == 0 || count > CHUNK_ENTRIES || first.checked_add(count as u64).is_none() {
            return Err(DecodeError::Invalid("number of messages"));
        }
        let (raw, _) = input.bytes(count * ENTRY_LEN, "messages")?.as_chunks::<ENTRY_LEN>();
        let entries: Vec<ChunkEntry> = raw.iter().map(entry_of).collect();
        if !entries.is_sorted_by(|a, b| (a.index, a.slot) <= (b.index, b.slot)) {
            return Err(DecodeError::Invalid("order of records"));
        }
        let reach = |of: fn(&ChunkEntry) -> u32| entries.iter().map(of).max().unwrap_or(0);
        if index.checked_add(reach(|entry| entry.index).into()).is_none() {
            return Err(DecodeError::Invalid("first index"));
        }
        if millis.checked_add(reach(|entry| entry.millis).into()).is_none() {
            return Err(DecodeError::Invalid("first time"));
        }
        let illegal = |tag: TagId| tag != TagId::NONE && !tags.knows(tag);
        if entries.chunk_by(|a, b| a.tag == b.tag).any(|run| illegal(run[0].tag)) {
            return Err(DecodeError::Invalid("tag"));
        }
        let moved = moved(input, count)?;
        let parts = input.byte("message group")?;
        if parts > (HAS_MESSAGE_GROUPS | HAS_AUDIENCES) {
            return Err(DecodeError::Invalid("message group"));
        }
        let message_groups =
            if parts & HAS_MESSAGE_GROUPS == 0 { Vec::new() } else { message_groups(input, count)? };
        let audiences = if parts & HAS_AUDIENCES == 0 { Vec::new() } else { audiences(input, count)? };
        let lowest_moved = lowest(&moved);
        let chunk = Self { first, index, millis, entries, moved, lowest_moved, message_groups, audiences };
        let misplaced = |moved: &Moved| {
            chunk.entries.get(moved.at as usize).is_none_or(|entry| {
                let record = RecordId { index: LogIndex(index + u64::from(entry.index)), slot: entry.slot };
                moved.body == record
            })
        };
        if chunk.moved.iter().any(misplaced) {
            return Err(DecodeError::Invalid("moved message"));
        }
        Ok(chunk)
    }
}

fn lowest(moved: &[Moved]) -> Option<LogIndex> {
    moved.iter().map(|moved| moved.body.index).min()
}

fn moved(input: &mut Reader<'_>, count: usize) -> Result<Vec<Moved>, DecodeError> {
    const FIELD: &str = "moved message";
    let moved = input.u32_le(FIELD)? as usize;
    if moved > count {
        return Err(DecodeError::Invalid(FIELD));
    }
    let mut list: Vec<Moved> = Vec::with_capacity(moved);
    for _ in 0..moved {
        let at = input.u32_le(FIELD)?;
        let body = RecordId { index: LogIndex(input.u64_le(FIELD)?), slot: input.u32_le(FIELD)? };
        if list.last().is_some_and(|last| last.at >= at) {
            return Err(DecodeError::Invalid(FIELD));
        }
        list.push(Moved { at, body });
    }
    Ok(list)
}

fn message_groups(input: &mut Reader<'_>, count: usize) -> Result<Vec<u64>, DecodeError> {
    const FIELD: &str = "message group";
    let (raw, _) = input.bytes(count * 8, FIELD)?.as_chunks::<8>();
    let message_groups: Vec<u64> =
        raw.iter().map(|message_group| u64::from_le_bytes(*message_group)).collect();
    if message_groups.iter().all(|message_group| *message_group == 0) {
        return Err(DecodeError::Invalid(FIELD));
    }
    Ok(message_groups)
}

fn audiences(input: &mut Reader<'_>, count: usize) -> Result<Vec<(u32, Revision)>, DecodeError> {
    const FIELD: &str = "audience";
    let list = input.list(FIELD, |input| Ok((input.u32_le(FIELD)?, Revision(input.u64_le(FIELD)?))))?;
    let is_valid =
        list.is_sorted_by(|a, b| a.0 < b.0) && list.last().is_some_and(|(at, _)| (*at as usize) < count);
    if is_valid { Ok(list) } else { Err(DecodeError::Invalid(FIELD)) }
}

fn entry_of(raw: &[u8; ENTRY_LEN]) -> ChunkEntry {
    let field = |at: usize| u32::from_le_bytes([raw[at], raw[at + 1], raw[at + 2], raw[at + 3]]);
    ChunkEntry { index: field(0), slot: field(4), millis: field(8), tag: TagId::from_raw(field(12)) }
}
