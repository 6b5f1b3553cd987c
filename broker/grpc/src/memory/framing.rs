//! Follows the messages in the bytes of a gRPC request: where they begin, and what they take once they are decoded.

use super::decoded_size::{DecodedSize, RequestShape};
use crate::transport::unary::PREFIX_LEN;

#[derive(Debug, Default)]
pub(super) struct MessageFraming {
    kind: RequestShape,
    /// Received bytes of the next message's prefix.
    partial: Vec<u8>,
    /// The announced length of the current message.
    pub(super) length: usize,
    /// Bytes of the current message that have not arrived yet.
    pub(super) left: usize,
    size: DecodedSize,
    /// What the fields take of the largest message that the last bytes belong to.
    pub(super) field_bytes: usize,
}

impl MessageFraming {
    pub(super) fn new(kind: RequestShape) -> Self {
        Self { kind, ..Self::default() }
    }

    /// Whether the last message is complete.
    pub(super) fn is_between_messages(&self) -> bool {
        self.left == 0 && self.partial.is_empty()
    }

    /// Total length of the messages that start in `data`; `None` if none does.
    pub(super) fn read(&mut self, mut data: &[u8]) -> Option<usize> {
        let mut begun = None;
        self.field_bytes = 0;
        while !data.is_empty() {
            let skipped = self.left.min(data.len());
            if skipped > 0 {
                self.size.read(&data[..skipped]);
                self.field_bytes = self.field_bytes.max(self.size.bytes());
            }
            self.left -= skipped;
            data = &data[skipped..];
            let missing = (PREFIX_LEN - self.partial.len()).min(data.len());
            self.partial.extend_from_slice(&data[..missing]);
            data = &data[missing..];
            if let [_, a, b, c, d] = self.partial[..] {
                self.length = u32::from_be_bytes([a, b, c, d]) as usize;
                (self.left, self.size) = (self.length, DecodedSize::new(self.kind, self.length));
                self.partial.clear();
                begun = Some(begun.unwrap_or(0) + self.left);
            }
        }
        begun
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message(length: u32) -> Vec<u8> {
        [&[0][..], &length.to_be_bytes(), &vec![7; length as usize]].concat()
    }

    #[test]
    fn messages_are_found_however_the_bytes_are_split() {
        let bytes = [message(300), message(0), message(2)].concat();
        for size in 1..=bytes.len() {
            let mut prefixes = MessageFraming::default();
            let found: usize = bytes.chunks(size).filter_map(|part| prefixes.read(part)).sum();
            assert_eq!((found, prefixes.is_between_messages()), (302, true), "in pieces of {size}");
        }
        let mut prefixes = MessageFraming::default();
        assert_eq!(prefixes.read(&bytes[..4]), None);
        assert_eq!(prefixes.read(&bytes[4..10]), Some(300), "before the message has arrived");
        assert!(!prefixes.is_between_messages());
        assert_eq!(prefixes.read(&bytes[10..20]), None);
    }
}
