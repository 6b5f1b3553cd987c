//! Read-only queries, for long polls and for the admin API.

use std::ops::Range;

use mainstay_record::{RecordId, Timestamp};

use crate::command::{Filter, QueueSelection, Receive};
use crate::consumers::cursor::Cursor;
use crate::consumers::delivery::LOOK_AHEAD;
use crate::consumers::group::{ConsumerGroup, MAX_UNACKED};
use crate::consumers::moved::OtherQueues;
use crate::consumers::subscription::{Candidate, QueueOrder, Subscription};
use crate::metadata::Metadata;
use crate::state::{GroupState, State, TopicState};
use crate::topics::Topic;
use crate::types::names::TopicName;
use crate::types::{QueueId, QueueOffset, Revision};

/// The progress of a consumer group in one queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueProgress {
    pub queue: QueueId,
    /// The next new offset. Earlier messages were delivered, skipped, or wait for their message group.
    pub next: QueueOffset,
    /// The offset after the newest message.
    pub end: QueueOffset,
    /// Messages that were delivered but not acknowledged.
    pub in_flight: u64,
    /// New messages, and messages that wait for others of their message group. A filter may still skip some of them.
    pub lag: u64,
}

/// The next messages for a receive, in the order in which it would examine them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Candidates {
    /// The revision of the topic.
    pub topic: Revision,
    pub messages: Vec<Candidate>,
}

impl State {
    /// All topics, consumer groups and users. The cost grows with their number.
    pub fn metadata(&self) -> Metadata {
        let mut topics: Vec<Topic> = self.topics.values().map(|state| state.topic.clone()).collect();
        topics.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        let mut groups: Vec<ConsumerGroup> = self.groups.values().map(|state| state.group.clone()).collect();
        groups.sort_unstable_by(|a, b| a.name.cmp(&b.name));
        Metadata { version: self.version, topics, groups, users: self.users() }
    }

    /// The version of [`Self::metadata`], which every change increases.
    pub const fn metadata_version(&self) -> Revision {
        self.version
    }

    pub fn topic(&self, name: &str) -> Option<&Topic> {
        self.topics.get(name).map(|state| &state.topic)
    }

    pub fn group(&self, name: &str) -> Option<&ConsumerGroup> {
        self.groups.get(name).map(|state| &state.group)
    }

    /// The number of queues that the topic has in this broker group, including retired ones. Their ids start at 0.
    pub fn local_queues(&self, topic: &str) -> Option<u32> {
        self.topics.get(topic).map(|state| state.queues.len() as u32)
    }

    /// From the offset of the oldest message kept to the offset after the newest message.
    pub fn queue_range(&self, topic: &str, queue: QueueId) -> Option<Range<QueueOffset>> {
        let index = self.topics.get(topic)?.queues.get(queue.0 as usize)?;
        Some(QueueOffset(index.start())..QueueOffset(index.end()))
    }

    /// The record that holds the message at `offset`.
    pub fn locate(&self, topic: &str, queue: QueueId, offset: QueueOffset) -> Option<RecordId> {
        let index = self.topics.get(topic)?.queues.get(queue.0 as usize)?;
        index.get(offset.0).map(|message| message.body)
    }

    /// The offset of the first message stored at or after `time`, or the offset after the newest message.
    pub fn offset_since(&self, topic: &str, queue: QueueId, time: Timestamp) -> Option<QueueOffset> {
        let index = self.topics.get(topic)?.queues.get(queue.0 as usize)?;
        Some(QueueOffset(index.first_stored_since(time)))
    }

    /// The topics that the consumer group has received from or was reset on, sorted.
    pub fn subscribed_topics(&self, group: &str) -> Vec<TopicName> {
        let Some(GroupState { group, .. }) = self.groups.get(group) else { return Vec::new() };
        let topics = self.topics.values().filter(|state| state.subscriptions.contains_key(&group.revision));
        let mut names: Vec<TopicName> = topics.map(|state| state.topic.name.clone()).collect();
        names.sort_unstable();
        names
    }

    /// Whether the consumer group has received from the topic or was reset on it.
    pub fn has_read(&self, group: &str, topic: &str) -> bool {
        self.view(group, topic).is_some_and(|view| view.subscription().is_some())
    }

    /// The consumer group's progress in every queue that the topic has in this broker group, even before its first
    /// receive. `None` if the group or the topic does not exist.
    pub fn progress(&self, group: &str, topic: &str) -> Option<Vec<QueueProgress>> {
        let view = self.view(group, topic)?;
        let progress = |queue: u32| {
            let index = view.topic.queues.get(queue as usize)?;
            let (next, in_flight, waiting) = match view.cursor(queue) {
                Some(cursor) => (cursor.next().max(index.start()), cursor.unacked(), cursor.waiting(index)),
                None => (view.group.start(index), 0, 0),
            };
            Some(QueueProgress {
                queue: QueueId(queue),
                next: QueueOffset(next),
                end: QueueOffset(index.end()),
                in_flight: in_flight as u64,
                lag: index.end() - next + waiting,
            })
        };
        Some((0..view.topic.queues.len() as u32).filter_map(progress).collect())
    }

    /// Whether a receive might deliver messages now. A false answer is reliable. After a true answer, the receive may
    /// still deliver nothing: when its filter differs from earlier ones, it may only settle messages that they had
    /// matched.
    pub fn ready(
        &self,
        group: &str,
        topic: &str,
        queues: &QueueSelection,
        filter: &Filter,
        now: Timestamp,
    ) -> bool {
        self.ready_count(group, topic, queues, filter, now, 1) > 0
    }

    /// Like [`Self::ready`], but counts up to `most` receives of one message each.
    pub fn ready_count(
        &self,
        group: &str,
        topic: &str,
        queues: &QueueSelection,
        filter: &Filter,
        now: Timestamp,
        most: usize,
    ) -> usize {
        let Some(view) = self.view(group, topic) else { return 0 };
        if !view.topic.delivers_to(&view.group.group) {
            // The first receive delivers nothing, but makes the group a reader of the topic.
            return usize::from(view.subscription().is_none()).min(most);
        }
        let tags = view.topic.tags.resolve(filter);
        let moved_through = view
            .subscription()
            .and_then(|subscription| subscription.moved_ahead(&view.topic.queues, view.topic.moved_through));
        let cursors = view.subscription().map_or(&[][..], Subscription::cursors);
        let mut found = 0;
        let mut count_ready = |queue: u32| {
            let Some(index) = view.topic.queues.get(queue as usize) else { return };
            let left = most - found;
            let others = OtherQueues::of(queue, moved_through, &view.topic.queues, cursors);
            found += match cursors.get(queue as usize) {
                Some(cursor) => cursor.ready_count(index, &tags, others, now, left),
                None => index.count_matches(view.group.start(index), &tags, left, LOOK_AHEAD),
            };
        };
        match queues {
            QueueSelection::All => (0..view.topic.queues.len() as u32).for_each(&mut count_ready),
            QueueSelection::Only(queues) => queues.iter().for_each(|queue| count_ready(queue.0)),
        }
        found
    }

    /// Up to `max` messages that `receive` would examine at `now`, regardless of its filter. Empty if there are none,
    /// or if the topic or consumer group does not exist. The leader evaluates a filter on properties for them.
    pub fn candidates(&self, receive: &Receive, now: Timestamp, max: usize) -> Candidates {
        let none = Candidates { topic: Revision(0), messages: Vec::new() };
        let Some(group) = self.groups.get(&receive.group) else { return none };
        let Some(topic) = self.topics.get(&receive.topic) else { return none };
        let subscription = topic.subscription_of(group);
        let queue_order = QueueOrder::of(topic.topic.kind);
        let messages = subscription.candidates(
            &topic.queues,
            topic.moved_through,
            &receive.queues,
            queue_order,
            now,
            max,
        );
        Candidates { topic: topic.topic.revision, messages }
    }

    /// The number of queues that deliver no new messages to the consumer group, because too many messages are
    /// unacknowledged.
    pub fn blocked_queues(&self, group: &str, topic: &str) -> usize {
        let Some(view) = self.delivering_view(group, topic) else { return 0 };
        let cursors = view.subscription().map_or(&[][..], |subscription| subscription.cursors());
        cursors.iter().filter(|cursor| cursor.unacked() >= MAX_UNACKED).count()
    }

    /// The number of messages that the consumer group has received from this topic, and not acknowledged.
    pub fn unacked_count(&self, group: &str, topic: &str) -> usize {
        let Some(view) = self.view(group, topic) else { return 0 };
        (0..view.topic.queues.len() as u32).filter_map(|queue| view.cursor(queue)).map(Cursor::unacked).sum()
    }

    /// The number of messages that `receive` could deliver again at `now`, counted up to `most`.
    pub fn due_count(&self, receive: &Receive, now: Timestamp, most: usize) -> usize {
        let Some(view) = self.delivering_view(receive.group.as_str(), receive.topic.as_str()) else {
            return 0;
        };
        let is_selected = |queue: u32| match &receive.queues {
            QueueSelection::All => true,
            QueueSelection::Only(queues) => queues.contains(&QueueId(queue)),
        };
        let selected = (0..).zip(&view.topic.queues).filter(|(queue, _)| is_selected(*queue));
        selected.fold(0, |found, (queue, index)| {
            found + view.cursor(queue).map_or(0, |cursor| cursor.due_offsets(index, now, most - found).len())
        })
    }

    /// Whether the tag table lacks some tags of the topic. The leader then has to read messages to filter them by tag.
    pub fn has_unlisted_tags(&self, topic: &str) -> bool {
        self.topics.get(topic).is_some_and(|state| state.tags.has_unlisted())
    }

    /// The number of new messages that a receive would skip because none of the remaining messages in their queue has a
    /// matching tag. Always 0 for filters on properties, which only the leader can evaluate.
    pub fn filtered_out(&self, group: &str, topic: &str, queues: &QueueSelection, filter: &Filter) -> u64 {
        let (Some(view), Filter::Tags(_)) = (self.delivering_view(group, topic), filter) else { return 0 };
        let tags = view.topic.tags.resolve(filter);
        let filtered_out = |queue: u32| {
            let Some(index) = view.topic.queues.get(queue as usize) else { return 0 };
            let (next, takes_more) = match view.cursor(queue) {
                Some(cursor) => (cursor.next().max(index.start()), cursor.unacked() < MAX_UNACKED),
                None => (view.group.start(index), true),
            };
            if takes_more && !index.has_match(next, &tags) { index.end() - next } else { 0 }
        };
        match queues {
            QueueSelection::All => (0..view.topic.queues.len() as u32).map(filtered_out).sum(),
            QueueSelection::Only(queues) => queues.iter().map(|queue| filtered_out(queue.0)).sum(),
        }
    }

    /// Whether `receive` would deliver the same messages as an earlier one, because of its attempt id.
    pub fn repeats(&self, receive: &Receive, now: Timestamp) -> bool {
        let Some(hash) = receive.attempt_hash(self.features) else { return false };
        let Some(view) = self.delivering_view(receive.group.as_str(), receive.topic.as_str()) else {
            return false;
        };
        view.subscription().is_some_and(|subscription| subscription.holds(hash, now))
    }

    /// When the next visibility timeout ends after `now`.
    pub fn next_due(&self, group: &str, topic: &str, now: Timestamp) -> Option<Timestamp> {
        self.view(group, topic)?.subscription()?.next_due(now)
    }

    /// `None` also while the consumer group gets no messages of the topic.
    fn delivering_view<'a>(&'a self, group: &str, topic: &str) -> Option<SubscriptionView<'a>> {
        self.view(group, topic).filter(|view| view.topic.delivers_to(&view.group.group))
    }

    fn view<'a>(&'a self, group: &str, topic: &str) -> Option<SubscriptionView<'a>> {
        Some(SubscriptionView { group: self.groups.get(group)?, topic: self.topics.get(topic)? })
    }
}

struct SubscriptionView<'a> {
    group: &'a GroupState,
    topic: &'a TopicState,
}

impl SubscriptionView<'_> {
    /// `None` before the first receive of the consumer group.
    fn subscription(&self) -> Option<&Subscription> {
        self.topic.subscriptions.get(&self.group.group.revision)
    }

    fn cursor(&self, queue: u32) -> Option<&Cursor> {
        self.subscription()?.cursor(queue)
    }
}
