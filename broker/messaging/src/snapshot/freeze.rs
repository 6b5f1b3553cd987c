//! Freezes the state, and encodes the frozen state.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_planted::{Fault, planted};
use mainstay_record::GroupId;

use super::frame::{PART_BYTES, PartWriter};
use super::item::{Header, Item, TopicDetails, Totals};
use crate::consumers::cursor::Cursor;
use crate::features::FeatureLevel;
use crate::state::{State, TopicState};

/// The state at one moment. It shares its data with the current state, which copies a chunk before it changes it.
#[derive(Debug)]
pub struct FrozenState {
    group: GroupId,
    items: Vec<Item>,
    messages: u64,
}

/// The parts of a snapshot. They are encoded when they are requested.
#[derive(Debug)]
pub struct SnapshotParts {
    items: std::vec::IntoIter<Item>,
    writer: PartWriter,
}

impl State {
    /// Freezes the current state, so that another thread can encode it. The cost grows with the number of topics,
    /// queues, chunks of 1024 messages, consumer groups and cursors, but not with the number of messages.
    pub fn freeze(&self) -> FrozenState {
        let header = Header { group: self.broker_group, groups: self.initial_groups, version: self.version };
        let mut items = vec![Item::Header(header)];
        items.extend((self.features > FeatureLevel::FIRST).then_some(Item::Features(self.features)));
        items.extend(self.users().into_iter().map(|user| Item::User(Box::new(user))));
        let mut groups: Vec<_> = self.groups.values().collect();
        groups.sort_unstable_by(|a, b| a.group.name.cmp(&b.group.name));
        for group in groups {
            items.push(Item::Group(Box::new(group.clone())));
            items.extend(self.classic.get(&group.group.name).cloned().map(Item::Classic));
        }
        let mut topics: Vec<_> = self.topics.values().collect();
        topics.sort_unstable_by(|a, b| a.topic.name.cmp(&b.topic.name));
        for topic in topics {
            let share = topic.topic.readable_queues_in(self.broker_group, self.initial_groups);
            freeze_topic(topic, share, &mut items);
        }
        self.freeze_scheduled(&mut items);
        items.extend(self.copies.iter().map(|(first, now, topic)| Item::Copy(first, now, topic)));
        items.extend(self.offsets.entries().map(Item::OffsetHistory));
        let totals = self.totals();
        items.push(Item::End(totals));
        FrozenState { group: self.broker_group, items, messages: totals.messages }
    }

    fn freeze_scheduled(&self, items: &mut Vec<Item>) {
        items.extend(self.delayed.runs().cloned().map(Item::Delayed));
        items.push(Item::HalfMessages(self.halves.by_record().clone()));
        let expired = |first: usize, n: usize| if n == 0 { first } else { 0 };
        let (parts, first) = self.ended_transactions.parts();
        items.extend(parts.cloned().enumerate().map(|(n, part)| Item::Ended(part, expired(first, n))));
        let (parts, first) = self.recent_ids.parts();
        items.extend(parts.cloned().enumerate().map(|(n, part)| Item::RecentIds(part, expired(first, n))));
    }

    pub(super) fn totals(&self) -> Totals {
        let mut totals = Totals {
            groups: self.groups.len() as u64,
            topics: self.topics.len() as u64,
            pending: (self.delayed.len() + self.half_count()) as u64,
            remembered: (self.ended_transactions.len() + self.recent_ids.len()) as u64,
            ..Totals::default()
        };
        for topic in self.topics.values() {
            totals.subscriptions += topic.subscriptions.len() as u64;
            totals.messages += topic.queues.iter().map(|index| index.end() - index.start()).sum::<u64>();
        }
        totals
    }
}

/// `share` is the number of queues that follows from the definition of the topic.
fn freeze_topic(state: &TopicState, share: u32, items: &mut Vec<Item>) {
    items.push(Item::Topic(Box::new(state.topic.clone())));
    let (queues, moved_through) = (state.queues.len() as u32, state.moved_through);
    if queues != share || moved_through.is_some() || !state.sizes.is_empty() {
        items.push(Item::TopicDetails(Box::new(TopicDetails {
            queues,
            moved_through,
            sizes: state.sizes.clone(),
        })));
    }
    items.extend(state.tags.parts().iter().cloned().map(Item::Tags));
    for index in &state.queues {
        items.push(Item::Queue(index.end()));
        items.extend(index.chunks().iter().cloned().map(Item::Chunk));
    }
    let mut subscriptions: Vec<_> = state.subscriptions.iter().collect();
    subscriptions.sort_unstable_by_key(|(group, _)| **group);
    for (group, subscription) in subscriptions {
        let attempts = subscription.attempts().iter().copied().collect();
        items.push(Item::Subscription(*group, subscription.next_queue(), attempts));
        let cursors = subscription.cursors().iter();
        let leases = |cursor: &Cursor| match planted(Fault::ForgetInFlight) {
            true => Arc::default(),
            false => cursor.leases().clone(),
        };
        let locked_groups = |cursor: &Cursor| match planted(Fault::ForgetInFlight) {
            true => Vec::new(),
            false => cursor.locked_groups(),
        };
        items
            .extend(cursors.map(|cursor| Item::Cursor(cursor.next(), leases(cursor), locked_groups(cursor))));
        if !subscription.skipped().is_empty() {
            items.push(Item::Skipped(subscription.skipped().clone()));
        }
    }
}

impl FrozenState {
    /// The broker group to which the state belongs.
    pub const fn broker_group(&self) -> GroupId {
        self.group
    }

    /// The number of messages in queues.
    pub const fn messages(&self) -> u64 {
        self.messages
    }

    /// Encodes the state in parts of about 1 MiB.
    pub fn into_parts(self) -> SnapshotParts {
        SnapshotParts { items: self.items.into_iter(), writer: PartWriter::default() }
    }
}

impl Iterator for SnapshotParts {
    type Item = Bytes;

    fn next(&mut self) -> Option<Bytes> {
        let first = self.items.next()?;
        let mut part = PartWriter::begin();
        first.encode(&mut part);
        while part.len() < PART_BYTES
            && let Some(item) = self.items.next()
        {
            item.encode(&mut part);
        }
        Some(self.writer.seal(part))
    }
}
