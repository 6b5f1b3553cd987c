//! What the state remembers so that an offset from before an event never skips the messages that came after it.
//!
//! Consumers that pull keep their offset in their own memory, and the protocols do not say where it comes from.
//!
//! - A topic that is created again continues the offsets of the deleted one, so no offset is used twice.
//! - A leader that may lack the end of the log does use offsets twice. A *seam* marks where its messages begin, and
//!   `readers` sends back the consumers that have not passed it under this leader.
//! - After a reset, a classic consumer group cannot commit in a queue until a consumer has pulled from the new offset.

pub(crate) mod codec;
mod guards;
pub(crate) mod readers;

use std::collections::{BTreeMap, BTreeSet};

use mainstay_planted::{Fault, planted};
use mainstay_record::{RecordId, Timestamp};

use crate::{QueueId, Revision, TopicName};

const MAX_SEAMS: usize = 16;
/// The memory of a topic's first offset, with the longest name, and of a reset queue. Both include a frozen copy.
const FIRST_OFFSET_BYTES: usize = 384;
const RESET_BYTES: usize = 96;

/// The first record of a leader that may lack records which consumers have seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Seam {
    record: RecordId,
    at: Timestamp,
}

/// A queue of a consumer group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupQueue {
    group: Revision,
    topic: Revision,
    id: QueueId,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct OffsetHistory {
    /// Where the queues of a topic have begun, unless that is 0. For a deleted topic, where they will begin.
    first: BTreeMap<TopicName, u64>,
    /// Where the queues of other new topics begin: after all deleted topics that `first` has forgotten.
    floor: u64,
    /// The oldest first.
    seams: Vec<Seam>,
    /// Queues that were reset, and that no consumer has pulled from the new offset yet.
    resets: BTreeSet<GroupQueue>,
}

impl OffsetHistory {
    /// The first offset of the queues of a topic that is created now.
    pub(crate) fn begin_topic(&mut self, name: &TopicName) -> u64 {
        if planted(Fault::ReuseOffsets) {
            self.first.remove(name);
        }
        let first = self.first.get(name).copied().unwrap_or(self.floor);
        if first > 0 {
            self.first.insert(name.clone(), first);
        }
        first
    }

    /// The first offset that the queues of an existing topic have had.
    pub(crate) fn first_of(&self, name: &TopicName) -> u64 {
        self.first.get(name).copied().unwrap_or(0)
    }

    pub(crate) fn remove_group(&mut self, group: Revision) {
        self.resets.retain(|queue| queue.group != group);
    }

    /// The estimated memory, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.first.len() * FIRST_OFFSET_BYTES + self.resets.len() * RESET_BYTES
    }
}
