//! How many bytes of message bodies a topic has got, and in which part of the log.
//!
//! The index has no room for the size of each message, so the bytes are summed up in spans of batches. A span is a
//! small share of the topic, which keeps their number in the hundreds.

use std::collections::VecDeque;

use bytes::{BufMut, BytesMut};
use mainstay_record::LogIndex;

use crate::codec::fields::{DecodeError, Reader};

/// A span is complete when it has this share of the topic's bytes, or of its limit.
const SPANS: u64 = 32;
const MIN_SPAN_BYTES: u64 = 4096;
/// A span with its copy in a frozen state, in a list that doubles when it grows.
const SPAN_MEMORY: usize = 48;
/// At this number, neighbouring spans are joined. A topic above its limit can get there while nobody consumes.
const MAX_SPANS: usize = 1024;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct TopicSizes {
    /// The last batch and the bytes of each span, oldest first.
    spans: VecDeque<(LogIndex, u64)>,
    total: u64,
}

impl TopicSizes {
    /// Counts a message in `batch`. `limit` is the topic's retention size.
    pub(crate) fn add(&mut self, batch: LogIndex, bytes: u64, limit: Option<u64>) {
        let complete = (self.total.min(limit.unwrap_or(u64::MAX)) / SPANS).max(MIN_SPAN_BYTES);
        self.total = self.total.saturating_add(bytes);
        match self.spans.back_mut() {
            Some(span) if span.1 < complete || span.0 == batch => {
                *span = (batch, span.1.saturating_add(bytes))
            }
            _ => self.spans.push_back((batch, bytes)),
        }
        if self.spans.len() >= MAX_SPANS {
            self.join_oldest();
        }
    }

    /// Joins the older half of the spans in pairs. The newest ones decide what is kept, so they stay exact.
    fn join_oldest(&mut self) {
        let old: Vec<_> = self.spans.drain(..MAX_SPANS / 2).collect();
        for pair in old.chunks_exact(2).rev() {
            self.spans.push_front((pair[1].0, pair[0].1.saturating_add(pair[1].1)));
        }
    }

    /// Forgets the spans before the batch of the oldest message that is kept. `None` if there is no such message.
    pub(crate) fn trim(&mut self, oldest: Option<LogIndex>) {
        while let Some((_, bytes)) =
            self.spans.pop_front_if(|(last, _)| oldest.is_none_or(|oldest| *last < oldest))
        {
            self.total = self.total.saturating_sub(bytes);
        }
        if crate::tables::is_sparse(self.spans.len(), self.spans.capacity()) {
            self.spans.shrink_to_fit();
        }
    }

    /// The last batch whose messages can go, so that the later ones still have at least `limit` bytes.
    pub(crate) fn excess_through(&self, limit: u64) -> Option<LogIndex> {
        let mut kept = 0u64;
        let mut newest_first = self.spans.iter().rev();
        newest_first.find_map(|(last, bytes)| {
            let is_excess = kept >= limit;
            kept = kept.saturating_add(*bytes);
            is_excess.then_some(*last)
        })
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The estimated memory, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.spans.len() * SPAN_MEMORY
    }

    pub(crate) fn encode(&self, out: &mut BytesMut) {
        out.put_u32_le(self.spans.len() as u32);
        for (last, bytes) in &self.spans {
            out.put_u64_le(last.0);
            out.put_u64_le(*bytes);
        }
    }

    pub(crate) fn decode(input: &mut Reader<'_>) -> Result<Self, DecodeError> {
        const FIELD: &str = "size";
        let count = input.u32_le(FIELD)? as usize;
        if count >= MAX_SPANS {
            return Err(DecodeError::Invalid(FIELD));
        }
        let span = |_| Ok((LogIndex(input.u64_le(FIELD)?), input.u64_le(FIELD)?));
        let spans: VecDeque<_> = (0..count).map(span).collect::<Result<_, DecodeError>>()?;
        Ok(Self { total: spans.iter().fold(0, |sum, (_, bytes)| sum.saturating_add(*bytes)), spans })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_spans_are_bounded_and_keep_little_more_than_the_limit() {
        let (mut sizes, limit) = (TopicSizes::default(), 1 << 20);
        for batch in 1..=100_000 {
            sizes.add(LogIndex(batch), 1024, Some(limit));
        }
        assert!(sizes.spans.len() < MAX_SPANS);
        let kept = (100_000 - sizes.excess_through(limit).unwrap().0) * 1024;
        assert!((limit..=limit + limit / SPANS).contains(&kept), "{kept}");
    }
}
