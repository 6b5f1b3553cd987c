//! Estimates what a protobuf message takes once it is decoded, from its bytes as they arrive. An empty entry has two
//! bytes on the wire and hundreds in memory, so the length of a request says too little.
//!
//! The estimate needs no schema: it counts the fields of everything that could be a message. A text that looks like one
//! adds a little. Only the bodies of a send are not looked into.

/// A field of the request itself, which may be a message to send: its struct, and its entry in the response.
const ENTRY_BYTES: usize = 768;
/// Any other field, in a list or map that may have just doubled.
const FIELD_BYTES: usize = 64;
/// What the fields of an ordinary request take. It counts among the memory of every call.
const USUAL_BYTES: usize = 8 << 10;
/// No request of the protocol has a list at a greater depth.
const MAX_DEPTH: usize = 5;
/// The number of the field `body` in a `Message`.
const BODY_FIELD: u64 = 4;

/// Which kind of request is read.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum RequestShape {
    Send,
    #[default]
    Other,
}

/// What the next number is.
#[derive(Debug, Clone, Copy, Default)]
enum Next {
    #[default]
    Key,
    Value,
    Length {
        field: u64,
    },
}

#[derive(Debug, Default)]
pub(crate) struct DecodedSize {
    kind: RequestShape,
    /// Where the request ends, and each message that is open within it.
    ends: [usize; MAX_DEPTH + 1],
    depth: usize,
    at: usize,
    skip_to: usize,
    next: Next,
    /// The number that is being read, and how many of its bits have come.
    number: (u64, u32),
    fields: usize,
    /// The longest field that reaches beyond its parent. The decoder reads such a field before it notices that.
    overrun: usize,
}

impl DecodedSize {
    /// For a message of `length` bytes.
    pub(super) fn new(kind: RequestShape, length: usize) -> Self {
        Self { kind, ends: [length; MAX_DEPTH + 1], ..Self::default() }
    }

    /// [`Self::bytes`] of a whole message.
    pub(crate) fn of(kind: RequestShape, message: &[u8]) -> usize {
        let mut size = Self::new(kind, message.len());
        size.read(message);
        size.bytes()
    }

    /// Bytes beyond the usual that the fields so far take, without their content.
    pub(super) const fn bytes(&self) -> usize {
        (self.fields + self.overrun / 2 * FIELD_BYTES).saturating_sub(USUAL_BYTES)
    }

    /// Reads the next bytes of the message.
    pub(super) fn read(&mut self, mut data: &[u8]) {
        loop {
            let skipped = self.skip_to.saturating_sub(self.at).min(data.len());
            self.at += skipped;
            let Some((&byte, rest)) = data[skipped..].split_first() else { return };
            while self.depth > 0 && self.at >= self.ends[self.depth] {
                (self.depth, self.next, self.number) = (self.depth - 1, Next::Key, (0, 0));
            }
            (data, self.at) = (rest, self.at + 1);
            let (low, bits) = self.number;
            let number = low | u64::from(byte & 0x7F).unbounded_shl(bits);
            if byte < 0x80 {
                self.number = (0, 0);
                self.read_number(number);
            } else {
                self.number = (number, bits.saturating_add(7));
            }
        }
    }

    fn read_number(&mut self, number: u64) {
        let end = self.ends[self.depth];
        match std::mem::take(&mut self.next) {
            Next::Key => {
                self.fields += if self.depth == 0 { ENTRY_BYTES } else { FIELD_BYTES };
                // The wire types: a number, 8 bytes, a length, the two ends of a group, 4 bytes.
                match number & 7 {
                    0 => self.next = Next::Value,
                    1 => self.skip_to = end.min(self.at + 8),
                    2 => self.next = Next::Length { field: number >> 3 },
                    3 | 4 => {}
                    5 => self.skip_to = end.min(self.at + 4),
                    _ => self.skip_to = end,
                }
            }
            Next::Value => {}
            Next::Length { field } => self.open(field, usize::try_from(number).unwrap_or(usize::MAX)),
        }
    }

    fn open(&mut self, field: u64, length: usize) {
        let (end, parent_end) = (self.at.saturating_add(length), self.ends[self.depth]);
        // In a send, the only lists are the messages, their properties, and the keys among their system properties.
        let may_hold_list = match self.kind {
            RequestShape::Send => self.depth == 0 || (self.depth == 1 && field != BODY_FIELD),
            RequestShape::Other => self.depth < MAX_DEPTH,
        };
        if may_hold_list && end <= parent_end {
            self.depth += 1;
            self.ends[self.depth] = end;
            return;
        }
        if may_hold_list && end <= self.ends[0] {
            self.overrun = self.overrun.max(length);
        }
        self.skip_to = end.min(parent_end);
    }
}

#[cfg(test)]
mod tests {
    use mainstay_proto::rocketmq::{
        Address, Endpoints, Message, QueryRouteRequest, SendMessageRequest, SystemProperties,
    };
    use prost::Message as _;

    use super::*;

    const MANY: usize = 10_000;

    fn send(count: usize, keys: usize, body: &[u8]) -> Vec<u8> {
        let system = SystemProperties { keys: vec![String::new(); keys], ..SystemProperties::default() };
        let message =
            Message { system_properties: Some(system), body: body.to_vec().into(), ..Message::default() };
        SendMessageRequest { messages: vec![message; count] }.encode_to_vec()
    }

    #[test]
    fn empty_entries_count_at_every_depth_and_however_the_bytes_are_split() {
        let endpoints = Endpoints { addresses: vec![Address::default(); MANY], ..Endpoints::default() };
        let route = QueryRouteRequest { topic: None, endpoints: Some(endpoints) }.encode_to_vec();
        // The message claims 4 bytes, but its system properties go on for 20,000.
        let overrun = [&b"\x0A\x04\x1A\xA0\x9C\x01\x07"[..], &[7; 2 * MANY]].concat();
        for (kind, bytes, each) in [
            (RequestShape::Send, send(MANY, 0, b""), size_of::<Message>()),
            (RequestShape::Send, send(1, MANY, b""), size_of::<String>()),
            (RequestShape::Send, overrun, size_of::<String>()),
            (RequestShape::Other, route, size_of::<Address>()),
        ] {
            let (whole, mut split) = (DecodedSize::of(kind, &bytes), DecodedSize::new(kind, bytes.len()));
            bytes.chunks(1).for_each(|byte| split.read(byte));
            assert!(whole >= MANY * each && split.bytes() == whole, "{whole} for {MANY} of {each} bytes");
        }
    }

    #[test]
    fn a_body_adds_nothing_even_if_it_looks_like_a_request() {
        assert_eq!(DecodedSize::of(RequestShape::Send, &send(1, 8, &send(MANY, 0, b""))), 0);
    }
}
