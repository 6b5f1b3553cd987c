//! Decides which of several messages with the same id were stored, and which were dropped as duplicates.
//!
//! This repeats the deduplication of the state machine from the log alone. It is only needed for messages that the
//! state no longer knows.

use mainstay_record::Timestamp;

use crate::message::Fingerprint;
use crate::queues::deduplication::DEDUPLICATION_LIMITS;
use crate::types::names::TopicName;

/// Processes all messages of a log to find the duplicates of one id.
#[derive(Debug, Default)]
pub struct DuplicateDetector {
    remembered: Vec<Remembered>,
}

#[derive(Debug)]
struct Remembered {
    topic: TopicName,
    fingerprint: Option<Fingerprint>,
    at: Timestamp,
    /// Messages that were stored since.
    others: usize,
}

/// Whether a published message was stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PublishResult {
    Stored,
    /// A message with the same id and fingerprint was stored recently.
    Duplicate,
}

impl DuplicateDetector {
    /// Processes a message with another id. `at` is its timestamp.
    pub fn observe_other(&mut self, at: Timestamp) {
        self.remembered.retain_mut(|one| {
            one.others += 1;
            at.millis_since(one.at) < DEDUPLICATION_LIMITS.max_age_ms
                && one.others < DEDUPLICATION_LIMITS.max_entries
        });
    }

    /// Processes a message with the id.
    pub fn observe(
        &mut self,
        at: Timestamp,
        topic: &TopicName,
        fingerprint: Option<Fingerprint>,
    ) -> PublishResult {
        if self.remembered.iter().any(|one| one.topic == *topic && one.fingerprint == fingerprint) {
            return PublishResult::Duplicate;
        }
        self.observe_other(at);
        self.remembered.push(Remembered { topic: topic.clone(), fingerprint, at, others: 0 });
        PublishResult::Stored
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_id_is_remembered_until_a_later_message_is_stored() {
        let (orders, bills) = (TopicName::new("orders").unwrap(), TopicName::new("bills").unwrap());
        let mut detector = DuplicateDetector::default();
        assert_eq!(detector.observe(Timestamp(0), &orders, None), PublishResult::Stored);
        assert_eq!(detector.observe(Timestamp(1), &bills, None), PublishResult::Stored);
        detector.observe_other(Timestamp(DEDUPLICATION_LIMITS.max_age_ms - 1));
        assert_eq!(
            detector.observe(Timestamp(DEDUPLICATION_LIMITS.max_age_ms), &orders, None),
            PublishResult::Duplicate,
            "no message was stored in between"
        );
        detector.observe_other(Timestamp(DEDUPLICATION_LIMITS.max_age_ms));
        assert_eq!(
            detector.observe(Timestamp(DEDUPLICATION_LIMITS.max_age_ms), &bills, None),
            PublishResult::Duplicate
        );
        assert_eq!(
            detector.observe(Timestamp(DEDUPLICATION_LIMITS.max_age_ms), &orders, None),
            PublishResult::Stored
        );
        for _ in 0..DEDUPLICATION_LIMITS.max_entries {
            detector.observe_other(Timestamp(DEDUPLICATION_LIMITS.max_age_ms + 1));
        }
        assert_eq!(
            detector.observe(Timestamp(DEDUPLICATION_LIMITS.max_age_ms + 1), &orders, None),
            PublishResult::Stored
        );
    }
}
