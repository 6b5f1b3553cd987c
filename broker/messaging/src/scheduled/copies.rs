//! Which delayed and half messages were copied forward. Clients still name such a message by its original record.

use std::collections::BTreeMap;

use mainstay_record::RecordId;

use crate::types::Revision;

/// Copied delayed and half messages: the original record for each current record, and vice versa.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct CopiedMessages {
    originals: BTreeMap<RecordId, (RecordId, Revision)>,
    current: BTreeMap<RecordId, RecordId>,
}

impl CopiedMessages {
    pub(crate) fn moved(&mut self, from: RecordId, to: RecordId, topic: Revision) {
        let (first, _) = self.originals.remove(&from).unwrap_or((from, topic));
        self.insert(first, to, topic);
    }

    pub(crate) fn count(&self) -> usize {
        self.originals.len()
    }

    /// Returns false if either record exists.
    pub(crate) fn insert(&mut self, first: RecordId, now: RecordId, topic: Revision) -> bool {
        self.originals.insert(now, (first, topic)).is_none() & self.current.insert(first, now).is_none()
    }

    /// The original record of a message that is now at `record`.
    pub(crate) fn original(&self, record: RecordId) -> RecordId {
        self.originals.get(&record).map_or(record, |(first, _)| *first)
    }

    /// The current record of a message, given its original or current record.
    pub(crate) fn current(&self, record: RecordId) -> RecordId {
        self.current.get(&record).copied().unwrap_or(record)
    }

    /// Removes a message that left the delayed or half messages. Clients do not refer to it any more.
    pub(crate) fn remove(&mut self, record: RecordId) {
        if let Some((first, _)) = self.originals.remove(&record) {
            self.current.remove(&first);
        }
    }

    pub(crate) fn remove_topic(&mut self, topic: Revision) {
        for (_, (first, _)) in self.originals.extract_if(.., |_, (_, of)| *of == topic) {
            self.current.remove(&first);
        }
    }

    /// The original record, the current record and the topic of each message.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (RecordId, RecordId, Revision)> + '_ {
        self.originals.iter().map(|(now, (first, topic))| (*first, *now, *topic))
    }
}
