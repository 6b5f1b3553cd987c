//! The cursor of a consumer group with FIFO delivery.
//!
//! Invariant: a message is not delivered while an earlier one of its message group is unsettled, unless the
//! same receive delivers both. While messages of a message group are in flight, the group is locked: no other receive
//! gets any of its messages. Other message groups are not affected.
//!
//! A failed message is delivered again before later ones of its message group. Later messages that were delivered
//! together with it are delivered again as well, even if they were acknowledged. This does not count as an attempt for
//! them. An acknowledgement takes effect once all earlier messages of the message group are settled.
//!
//! `locked_groups` contains the message groups that have messages in flight, or waiting below `next`. `due` contains
//! each of them once, and each message in flight without a message group. An entry is due when all of its messages in
//! flight have expired, or [`NOW`] if none are in flight.

mod receive;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;

use mainstay_record::Timestamp;

use crate::consumers::delivery::{LOOK_AHEAD, Lease, Leases, is_due};
use crate::consumers::group::MAX_UNACKED;
use crate::consumers::moved::OtherQueues;
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagMatch;
use crate::types::message_group::MessageGroup;

/// Due immediately. Sorts before every real timestamp.
const NOW: Timestamp = Timestamp(0);

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum DueEntry {
    MessageGroup(MessageGroup),
    /// A message without a message group.
    Message(u64),
}

/// A message group with messages in flight or waiting.
#[derive(Debug, Clone, PartialEq, Eq)]
struct LockedGroup {
    in_flight: BTreeSet<u64>,
    /// The first offset of this message group that was not delivered yet. Its messages in flight have lower offsets.
    from: u64,
    /// When the group is due, as in [`FifoCursor::due`].
    due: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FifoCursor {
    next: u64,
    /// Shared with frozen states, and copied before the next change.
    leases: Arc<Leases>,
    locked_groups: BTreeMap<MessageGroup, LockedGroup>,
    due: BTreeSet<(Timestamp, DueEntry)>,
}

impl FifoCursor {
    pub(crate) fn new(next: u64) -> Self {
        Self { next, leases: Arc::default(), locked_groups: BTreeMap::new(), due: BTreeSet::new() }
    }

    /// Restores a cursor from a snapshot. `locked_groups` is what [`Self::locked_groups`] returned. `None` if the
    /// arguments are inconsistent.
    pub(crate) fn restored(
        next: u64,
        leases: Leases,
        locked_groups: Vec<(MessageGroup, u64)>,
        index: &QueueIndex,
    ) -> Option<Self> {
        let mut cursor = Self { leases: Arc::new(leases), ..Self::new(next) };
        for (message_group, from) in locked_groups {
            let locked = LockedGroup { in_flight: BTreeSet::new(), from, due: NOW };
            if from > next || cursor.locked_groups.insert(message_group, locked).is_some() {
                return None;
            }
        }
        for (offset, lease) in &*cursor.leases {
            match index.get(*offset)?.message_group {
                None => drop(cursor.due.insert((lease.expires_at, DueEntry::Message(*offset)))),
                Some(message_group) => {
                    let locked = cursor
                        .locked_groups
                        .get_mut(&message_group)
                        .filter(|locked| *offset < locked.from)?;
                    locked.in_flight.insert(*offset);
                }
            }
        }
        let locked_groups: Vec<MessageGroup> = cursor.locked_groups.keys().copied().collect();
        locked_groups.iter().for_each(|message_group| cursor.reschedule(*message_group, index));
        (cursor.locked_groups.len() == locked_groups.len()).then_some(cursor)
    }

    /// A cursor whose messages before `next` are settled, except for those with `leases`.
    pub(crate) fn with_leases(next: u64, mut leases: Leases, index: &QueueIndex) -> Self {
        leases.retain(|offset, _| index.get(*offset).is_some());
        let in_flight = leases.keys().filter_map(|offset| index.get(*offset)?.message_group);
        let locked_groups: BTreeMap<_, _> = in_flight.map(|message_group| (message_group, next)).collect();
        let first = leases.first_key_value().map_or(next, |(offset, _)| *offset);
        Self::restored(next, leases, locked_groups.into_iter().collect(), index)
            .unwrap_or_else(|| Self::new(first))
    }

    pub(crate) const fn leases(&self) -> &Arc<Leases> {
        &self.leases
    }

    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn locked_groups(&self) -> Vec<(MessageGroup, u64)> {
        self.locked_groups.iter().map(|(message_group, locked)| (*message_group, locked.from)).collect()
    }

    pub(crate) fn locked_group_count(&self) -> usize {
        self.locked_groups.len()
    }

    pub(crate) fn waiting(&self, index: &QueueIndex) -> u64 {
        self.locked_groups
            .iter()
            .map(|(message_group, locked)| {
                index.count_in_message_group(*message_group, locked.from, self.next)
            })
            .sum()
    }

    pub(crate) fn first_waiting(&self, index: &QueueIndex) -> Option<u64> {
        self.locked_groups
            .iter()
            .filter_map(|(message_group, locked)| self.next_waiting(*message_group, locked.from, index))
            .min()
    }

    /// The messages that wait for their message group, in no order.
    pub(crate) fn waiting_offsets<'a>(&'a self, index: &'a QueueIndex) -> impl Iterator<Item = u64> + 'a {
        self.locked_groups
            .iter()
            .flat_map(move |(message_group, locked)| self.waiting_from(*message_group, locked.from, index))
    }

    fn waiting_from<'a>(
        &'a self,
        message_group: MessageGroup,
        from: u64,
        index: &'a QueueIndex,
    ) -> impl Iterator<Item = u64> + 'a {
        let waiting = move |from| self.next_waiting(message_group, from, index);
        std::iter::successors(waiting(from), move |offset| waiting(offset + 1))
    }

    /// An offset before which all messages of the message group are settled, and from which on its next one is not.
    pub(crate) fn settled_before(&self, message_group: MessageGroup) -> u64 {
        let locked = self.locked_groups.get(&message_group);
        locked.map_or(self.next, |locked| locked.in_flight.first().copied().unwrap_or(locked.from))
    }

    pub(crate) fn is_waiting(&self, index: &QueueIndex, offset: u64) -> bool {
        let message_group = index.get(offset).and_then(|message| message.message_group);
        message_group
            .and_then(|message_group| self.locked_groups.get(&message_group))
            .is_some_and(|locked| locked.from <= offset)
    }

    fn next_waiting(&self, message_group: MessageGroup, from: u64, index: &QueueIndex) -> Option<u64> {
        index.next_in_message_group(message_group, from).filter(|offset| *offset < self.next)
    }

    /// The lowest offset from which a locked group has undelivered messages.
    pub(crate) fn first_locked(&self) -> Option<u64> {
        self.locked_groups.values().map(|locked| locked.from).min()
    }

    pub(crate) fn trim(&mut self, index: &QueueIndex) {
        let start = index.start();
        self.next = self.next.max(start);
        let kept = Arc::make_mut(&mut self.leases).split_off(&start);
        self.leases = Arc::new(kept);
        self.due.retain(|(_, entry)| !matches!(entry, DueEntry::Message(offset) if *offset < start));
        for locked in self.locked_groups.values_mut() {
            locked.in_flight = locked.in_flight.split_off(&start);
            locked.from = locked.from.max(start);
        }
        let locked_groups: Vec<MessageGroup> = self.locked_groups.keys().copied().collect();
        locked_groups.iter().for_each(|message_group| self.reschedule(*message_group, index));
    }

    fn is_full(&self) -> bool {
        self.leases.len() >= MAX_UNACKED
    }

    /// At the limit of unacknowledged messages, groups without messages in flight are skipped.
    fn first_due(&self) -> Option<(Timestamp, DueEntry)> {
        if !self.is_full() {
            return self.due.first().copied();
        }
        let in_flight = (Bound::Excluded((NOW, DueEntry::Message(u64::MAX))), Bound::Unbounded);
        self.due.range(in_flight).next().copied()
    }

    pub(crate) fn has_due(&self, now: Timestamp) -> bool {
        self.first_due().is_some_and(|(at, _)| is_due(at, now))
    }

    /// Messages of one message group are delivered together, so they count as one.
    pub(crate) fn count_due(&self, now: Timestamp, most: usize) -> usize {
        self.due_entries(now).take(most).count()
    }

    /// Counts each message group once. Returns at least 1 if the next `LOOK_AHEAD` messages all have to wait, so that a
    /// receive moves past them. So it does if a receive would get up to a message that `others` hold back: the
    /// messages that it passes may be those that another queue waits for.
    pub(crate) fn count_new(
        &self,
        index: &QueueIndex,
        tags: &TagMatch,
        others: OtherQueues<'_>,
        most: usize,
    ) -> usize {
        if self.is_full() || most == 0 {
            return 0;
        }
        let (mut singles, mut message_groups) = (0, BTreeSet::new());
        let mut from = self.next;
        while singles + message_groups.len() < most {
            if from >= self.next.saturating_add(LOOK_AHEAD as u64) {
                return (singles + message_groups.len()).max(1);
            }
            let Some((offset, message)) = index.next_match(from, tags) else { break };
            if others.hold_back(&message) {
                return (singles + message_groups.len()).max(usize::from(offset > self.next));
            }
            match message.message_group {
                None => singles += 1,
                Some(message_group) if !self.locked_groups.contains_key(&message_group) => {
                    message_groups.insert(message_group);
                }
                Some(_) => {}
            }
            from = offset + 1;
        }
        singles + message_groups.len()
    }

    pub(crate) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        let after = (Bound::Excluded((now, DueEntry::Message(u64::MAX))), Bound::Unbounded);
        self.due.range(after).next().map(|(at, _)| *at)
    }

    pub(crate) fn due_offsets(&self, index: &QueueIndex, now: Timestamp, max: usize) -> Vec<u64> {
        self.due_entries(now).flat_map(|entry| self.offsets_of(entry, index)).take(max).collect()
    }

    /// At the limit of unacknowledged messages, groups without messages in flight are skipped.
    fn due_entries(&self, now: Timestamp) -> impl Iterator<Item = DueEntry> + '_ {
        let full = self.is_full();
        let due = self.due.iter().filter(move |(at, _)| !(full && *at == NOW));
        due.take_while(move |(at, _)| is_due(*at, now)).map(|(_, entry)| *entry)
    }

    /// The offsets that are delivered when this entry is due.
    fn offsets_of<'a>(
        &'a self,
        entry: DueEntry,
        index: &'a QueueIndex,
    ) -> Box<dyn Iterator<Item = u64> + 'a> {
        match entry {
            DueEntry::Message(offset) => Box::new(std::iter::once(offset)),
            DueEntry::MessageGroup(message_group) => {
                Box::new(self.locked_groups.get(&message_group).into_iter().flat_map(move |locked| {
                    locked.in_flight.iter().copied().chain(self.waiting_from(
                        message_group,
                        locked.from,
                        index,
                    ))
                }))
            }
        }
    }

    /// Omits messages that wait for their message group, up to a limited number. Ends where `others` hold one back.
    pub(crate) fn new_offsets(
        &self,
        index: &QueueIndex,
        others: OtherQueues<'_>,
        now: Timestamp,
        max: usize,
    ) -> Vec<u64> {
        if self.is_full() {
            return Vec::new();
        }
        let next = self.next.max(index.start());
        let reach = (LOOK_AHEAD as u64).saturating_add(max as u64);
        let waits = |message_group: MessageGroup| {
            self.locked_groups.get(&message_group).is_some_and(|locked| !is_due(locked.due, now))
        };
        let new_offsets = (next..index.end().min(next.saturating_add(reach)))
            .take_while(|offset| !index.get(*offset).is_some_and(|message| others.hold_back(&message)))
            .filter(|offset| {
                !index.get(*offset).and_then(|message| message.message_group).is_some_and(waits)
            });
        new_offsets.take(max).collect()
    }

    pub(crate) fn settle(&mut self, index: &QueueIndex, offset: u64, lease: Lease) {
        Arc::make_mut(&mut self.leases).remove(&offset);
        match index.get(offset).and_then(|message| message.message_group) {
            None => drop(self.due.remove(&(lease.expires_at, DueEntry::Message(offset)))),
            Some(message_group) => {
                if let Some(locked) = self.locked_groups.get_mut(&message_group) {
                    locked.in_flight.remove(&offset);
                }
                self.reschedule(message_group, index);
            }
        }
    }

    /// Settles a message unless an earlier one of its message group is unsettled. If that one fails, both are delivered
    /// again.
    pub(crate) fn acknowledge(&mut self, index: &QueueIndex, offset: u64, lease: Lease) {
        let locked = index.get(offset).and_then(|message| self.locked_groups.get(&message.message_group?));
        let first = locked.and_then(|locked| locked.in_flight.first());
        if first.is_some_and(|first| *first < offset) {
            self.change(index, offset, lease, lease.acknowledged());
        } else {
            self.settle(index, offset, lease);
        }
    }

    pub(crate) fn change(&mut self, index: &QueueIndex, offset: u64, lease: Lease, changed: Lease) {
        Arc::make_mut(&mut self.leases).insert(offset, changed);
        match index.get(offset).and_then(|message| message.message_group) {
            None => {
                self.due.remove(&(lease.expires_at, DueEntry::Message(offset)));
                self.due.insert((changed.expires_at, DueEntry::Message(offset)));
            }
            Some(message_group) => self.reschedule(message_group, index),
        }
    }

    /// Updates the group's entry in `due`, or unlocks the group if no messages are in flight or waiting.
    fn reschedule(&mut self, message_group: MessageGroup, index: &QueueIndex) {
        let Some(locked) = self.locked_groups.get_mut(&message_group) else { return };
        while let Some(first) = locked.in_flight.first().copied()
            && self.leases.get(&first).is_some_and(Lease::is_acknowledged)
        {
            // No earlier message can fail any more, so this acknowledgement takes effect.
            locked.in_flight.pop_first();
            Arc::make_mut(&mut self.leases).remove(&first);
        }
        let Some(locked) = self.locked_groups.get(&message_group) else { return };
        let before = locked.due;
        let expiries = locked.in_flight.iter().filter_map(|offset| self.leases.get(offset));
        let due = match expiries.map(|lease| lease.expires_at).max() {
            Some(latest) => Some(latest),
            None => self.next_waiting(message_group, locked.from, index).map(|_| NOW),
        };
        self.due.remove(&(before, DueEntry::MessageGroup(message_group)));
        match (due, self.locked_groups.get_mut(&message_group)) {
            (Some(due), Some(locked)) => {
                locked.due = due;
                self.due.insert((due, DueEntry::MessageGroup(message_group)));
            }
            _ => drop(self.locked_groups.remove(&message_group)),
        }
    }
}
