//! Estimates the memory that the state takes, so that a replica can refuse messages before its memory runs out.
//!
//! The estimate includes what a snapshot needs: the parts that are copied if they change while a frozen state shares
//! them. It does not depend on the capacity of hash tables, which differs between replicas. Tables that lose most of
//! their entries must therefore shrink.

use mainstay_record::Timestamp;

use crate::consumers::subscription::Subscription;
use crate::queues::index::QueueIndex;
use crate::state::{State, TopicState};

/// A topic or consumer group, with its copies in the published metadata and in a frozen state.
const DEFINITION_BYTES: usize = 1024;
/// A user with some dozens of grants.
const USER_BYTES: usize = 8192;
/// The position of a consumer group in one queue, with the first nodes of its trees.
const CURSOR_BYTES: usize = 512;
/// A message in flight, or a locked message group: entries in trees whose nodes are half full, and a copy.
const IN_FLIGHT_BYTES: usize = 256;
/// A receive that can be repeated, and its copy.
const ATTEMPT_BYTES: usize = 96;
/// A delayed message and its copy.
const DELAYED_BYTES: usize = 90;
/// A half message in three trees, a copy of one of them, and its encoding: a snapshot encodes them all at once.
const HALF_BYTES: usize = 420;
/// The original record of a delayed or half message that was copied forward.
const COPIED_BYTES: usize = 208;

impl State {
    /// The estimated memory of the state, in bytes. The cost grows with the number of queues, chunks of 1024 messages,
    /// cursors and classic consumers, but not with the number of messages.
    pub fn memory(&self) -> u64 {
        let topics: usize = self.topics.values().map(topic_bytes).sum();
        let classic: usize = self.classic.values().map(|group| group.memory()).sum();
        let pending = self.delayed.len() * DELAYED_BYTES
            + self.half_count() * HALF_BYTES
            + self.copies.count() * COPIED_BYTES;
        let remembered = self.recent_ids.memory() + self.ended_transactions.memory();
        let definitions = self.groups.len() * DEFINITION_BYTES + self.users.len() * USER_BYTES;
        (topics + classic + self.offsets.memory() + pending + remembered + definitions) as u64
    }

    /// Whether [`crate::Trim::EXPIRED_IDS`] would free memory at `now`.
    pub fn has_expired_ids(&self, now: Timestamp) -> bool {
        self.features.forgets_expired_ids()
            && (self.recent_ids.has_expired(now) || self.ended_transactions.has_expired(now))
    }

    /// Otherwise only new ids remove expired ones, and none come while messages are refused.
    pub(crate) fn forget_expired_ids(&mut self, now: Timestamp) {
        if self.has_expired_ids(now) {
            self.recent_ids.remove_expired(now);
            self.ended_transactions.remove_expired(now);
        }
    }
}

fn topic_bytes(topic: &TopicState) -> usize {
    let queues: usize = topic.queues.iter().map(QueueIndex::memory).sum();
    let subscriptions: usize = topic.subscriptions.values().map(subscription_bytes).sum();
    DEFINITION_BYTES + topic.tags.memory() + topic.sizes.memory() + queues + subscriptions
}

fn subscription_bytes(subscription: &Subscription) -> usize {
    let cursors = subscription.cursors();
    let in_flight: usize = cursors.iter().map(|cursor| cursor.unacked() + cursor.locked_group_count()).sum();
    let in_flight = in_flight + subscription.skipped().len();
    cursors.len() * CURSOR_BYTES + in_flight * IN_FLIGHT_BYTES + subscription.attempts().len() * ATTEMPT_BYTES
}
