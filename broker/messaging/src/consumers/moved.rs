//! Keeps the order of a message group that has moved to another queue, because its topic got more or fewer queues.
//!
//! Invariant: an ordered consumer group does not pass a message while an earlier one of its message group is unsettled
//! in another queue. It stops there, with the rest of that queue. The oldest unsettled message of a topic never waits
//! for another, so the consumer group always makes progress.

use mainstay_record::RecordId;

use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::LOOK_AHEAD;
use crate::queues::chunk::Indexed;
use crate::queues::index::QueueIndex;

/// A consumer group's progress in all queues of a topic but one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OtherQueues<'a> {
    /// As [`crate::state::TopicState::moved_through`].
    moved_through: Option<RecordId>,
    queues: &'a [QueueIndex],
    before: &'a [Cursor],
    after: &'a [Cursor],
}

impl<'a> OtherQueues<'a> {
    /// `before` and `after` are the cursors on both sides of the queue that is left out.
    pub(crate) const fn new(
        moved_through: Option<RecordId>,
        queues: &'a [QueueIndex],
        before: &'a [Cursor],
        after: &'a [Cursor],
    ) -> Self {
        Self { moved_through, queues, before, after }
    }

    pub(crate) fn of(
        queue: u32,
        moved_through: Option<RecordId>,
        queues: &'a [QueueIndex],
        cursors: &'a [Cursor],
    ) -> Self {
        let (before, after) = (cursors.get(..queue as usize), cursors.get(queue as usize + 1..));
        Self::new(moved_through, queues, before.unwrap_or_default(), after.unwrap_or_default())
    }

    /// The offset before which a receive that begins at `next` ends. Each message may cost a look at every queue, and
    /// the replica waits for the receive.
    pub(crate) const fn reach(&self, next: u64) -> u64 {
        if self.moved_through.is_some() { next.saturating_add(LOOK_AHEAD as u64) } else { u64::MAX }
    }

    /// Whether the message has to wait for an earlier one in these queues.
    pub(crate) fn hold_back(&self, message: &Indexed) -> bool {
        let (Some(moved_through), Some(message_group)) = (self.moved_through, message.message_group) else {
            return false;
        };
        let after = self.after.iter().zip(self.queues.iter().skip(self.before.len() + 1));
        self.before.iter().zip(self.queues).chain(after).any(|(cursor, index)| {
            let first = cursor.first_unsettled_of(message_group, index).and_then(|offset| index.get(offset));
            first.is_some_and(|first| first.record < message.record && first.record <= moved_through)
        })
    }
}
