//! The classic consumers of one consumer group: members, queue locks and committed offsets.
//!
//! Invariant: at most one client holds the lock of a queue. A member that leaves keeps its locks until they expire,
//! because it may only have lost its connection.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_record::Timestamp;

use super::{Member, MessageModel, RequestMode, Selector, TopicQueue, member_length};
use crate::TopicName;

/// How long a queue lock lasts without renewal, in milliseconds. Clients give it up after half of that.
pub const LOCK_MS: u64 = 60_000;
/// Bytes of the members of one consumer group.
const MAX_MEMBER_BYTES: usize = 1 << 20;
/// Entries in each of the group's sets of queues and topics.
pub(super) const MAX_QUEUES: usize = 8192;
/// Bytes of a client id.
pub const MAX_CLIENT_BYTES: usize = 255;
/// The memory of a member, a selector, or an entry in a set of queues or topics, besides the texts of members.
const ENTRY_BYTES: usize = 384;
/// Bytes of a group in a snapshot: its members, the departed one, and three sets.
pub(crate) const MAX_GROUP_BYTES: usize = 2 * MAX_MEMBER_BYTES + MAX_QUEUES * (3 * 160 + MAX_CLIENT_BYTES);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClassicGroup {
    /// By client id.
    pub members: BTreeMap<String, Member>,
    /// The member that left last. After a reconnect it pulls before its next heartbeat.
    pub(super) departed: Option<Member>,
    /// The holder of each lock, and when the lock expires.
    pub(super) locks: BTreeMap<TopicQueue, (String, Timestamp)>,
    /// Queues that have a cursor only because another queue of their topic has an offset.
    pub(super) uncommitted: BTreeSet<TopicQueue>,
    pub(super) popped: BTreeSet<TopicName>,
}

impl ClassicGroup {
    pub fn mode(&self, topic: &str) -> RequestMode {
        if self.popped.contains(topic) { RequestMode::Pop } else { RequestMode::Pull }
    }

    /// Whether some member uses the group's offsets.
    pub fn is_clustering(&self) -> bool {
        self.members.values().any(|member| member.model == MessageModel::Clustering)
    }

    /// Whether its consumers store their offsets themselves. Without members, the last one decides.
    pub(crate) fn is_broadcasting(&self) -> bool {
        !self.is_clustering()
            && (!self.members.is_empty()
                || self.departed.as_ref().is_some_and(|member| member.model == MessageModel::Broadcasting))
    }

    pub fn holds_locks(&self, now: Timestamp) -> bool {
        self.locks.values().any(|(_, until)| *until > now)
    }

    /// The estimated memory, in bytes. It is doubled, because a change copies a group that a frozen state shares.
    pub(crate) fn memory(&self) -> usize {
        let of_member = |(client, member): (&String, &Member)| {
            member_length(client, member) + (2 + member.subscriptions.len()) * ENTRY_BYTES
        };
        let members: usize = self.members.iter().map(of_member).sum();
        let departed = self.departed.as_ref().map_or(0, |member| of_member((&String::new(), member)));
        let entries = self.locks.len() + self.uncommitted.len() + self.popped.len();
        2 * (members + departed + entries * ENTRY_BYTES)
    }

    /// The selectors of all members for a topic.
    pub fn selectors(&self, topic: &str) -> impl Iterator<Item = &Selector> + Clone {
        self.members.values().chain(&self.departed).filter_map(move |member| member.subscriptions.get(topic))
    }

    /// Returns whether the members have to rebalance, or `None` if the group is full.
    pub(super) fn join(&mut self, client: &str, member: &Member) -> Option<bool> {
        let others = self.members.iter().filter(|(other, _)| *other != client);
        let bytes: usize = others.map(|(id, other)| member_length(id, other)).sum();
        if bytes + member_length(client, member) > MAX_MEMBER_BYTES {
            return None;
        }
        let before = self.members.insert(client.to_owned(), member.clone());
        let has_other_topics =
            before.is_none_or(|before| !before.subscriptions.keys().eq(member.subscriptions.keys()));
        Some(has_other_topics && member.model == MessageModel::Clustering)
    }

    /// Returns whether the members have to rebalance.
    pub(super) fn leave(&mut self, client: &str) -> bool {
        self.members
            .remove(client)
            .is_some_and(|member| self.departed.insert(member).model == MessageModel::Clustering)
    }

    /// Returns the queues that the client holds now.
    pub(super) fn lock(
        &mut self,
        client: &str,
        mut queues: Vec<TopicQueue>,
        now: Timestamp,
    ) -> Vec<TopicQueue> {
        self.locks.retain(|_, (_, until)| *until > now);
        queues.retain(|queue| {
            let has_room = self.locks.len() < MAX_QUEUES && client.len() <= MAX_CLIENT_BYTES;
            let is_granted = self.locks.get(queue).map_or(has_room, |(holder, _)| holder == client);
            if is_granted {
                self.locks.insert(queue.clone(), (client.to_owned(), now.plus_millis(LOCK_MS)));
            }
            is_granted
        });
        queues
    }

    pub(super) fn unlock(&mut self, client: &str, queues: &[TopicQueue]) {
        for queue in queues {
            if self.locks.get(queue).is_some_and(|(holder, _)| holder == client) {
                self.locks.remove(queue);
            }
        }
    }

    /// Notes that all queues of the topic have an offset.
    pub(crate) fn commit_all(&mut self, topic: &TopicName) {
        self.uncommitted.retain(|queue| queue.topic != *topic);
    }

    pub(crate) fn remove_topic(&mut self, topic: &TopicName) {
        self.commit_all(topic);
        self.popped.remove(topic);
    }
}
