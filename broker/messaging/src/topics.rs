//! Topics: their type, their settings, their queues, and how the queues are spread over the broker groups.
//!
//! Invariant: a message group stays in its broker group for the life of the topic. One log therefore knows the order of
//! its messages, also when the number of queues changes.

use mainstay_record::GroupId;

use crate::quota::RateLimits;
use crate::retention::RetentionPolicy;
use crate::types::message_group::stable_hash;
use crate::types::names::TopicName;
use crate::types::{QueueId, Revision};
use crate::users::UserName;

/// Maximum number of queues of one topic, over all broker groups.
pub const MAX_QUEUES: u32 = 1024;

/// Which messages a topic accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum TopicKind {
    Normal,
    Fifo,
    Delay,
    Transaction,
    Priority,
    /// All messages except those with a priority.
    Mixed,
}

impl TopicKind {
    /// Whether a topic of this type takes messages of the type `found`.
    pub fn accepts(self, found: Self) -> bool {
        if self == Self::Mixed { found != Self::Priority } else { self == found }
    }

    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Normal => "NORMAL",
            Self::Fifo => "FIFO",
            Self::Delay => "DELAY",
            Self::Transaction => "TRANSACTION",
            Self::Priority => "PRIORITY",
            Self::Mixed => "MIXED",
        }
    }
}

/// Number of queues of a topic over all broker groups: 1 to [`MAX_QUEUES`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueueCount(u32);

/// A number of queues that is out of range.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("queues is {0}, allowed are 1 to {MAX_QUEUES}")]
pub struct QueueCountError(pub u32);

impl QueueCount {
    /// # Errors
    /// When the number is zero or above [`MAX_QUEUES`].
    pub const fn new(queues: u32) -> Result<Self, QueueCountError> {
        if queues == 0 || queues > MAX_QUEUES { Err(QueueCountError(queues)) } else { Ok(Self(queues)) }
    }

    /// The nearest number within the range.
    pub(crate) fn clamped(queues: u32) -> Self {
        Self(queues.clamp(1, MAX_QUEUES))
    }

    pub const fn get(self) -> u32 {
        self.0
    }
}

/// What clients may do with a topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum TopicPermission {
    #[default]
    ReadWrite,
    ReadOnly,
    WriteOnly,
}

/// The optional settings of a topic.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct TopicSettings {
    pub permission: TopicPermission,
    /// The age replaces that of the broker. The size counts the bodies in one broker group, and like the broker's limit
    /// it deletes only consumed messages.
    pub retention: RetentionPolicy,
    pub quota: RateLimits,
}

/// What a topic remembers of its earlier numbers of queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueueHistory {
    /// The number that the topic was created with. It decides the broker group of a message group.
    pub initial: QueueCount,
    /// The queues that consumers have to read: those that take messages, and retired ones that are not consumed yet.
    pub readable: QueueCount,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    pub name: TopicName,
    pub kind: TopicKind,
    /// The queues that take new messages.
    pub queues: QueueCount,
    /// The metadata version that created the topic.
    pub revision: Revision,
    pub settings: TopicSettings,
    /// The user whose quota counts the topic.
    pub owner: Option<UserName>,
    /// `None` until the topic is updated in any way.
    pub history: Option<QueueHistory>,
}

impl Topic {
    /// A topic with default settings.
    pub fn new(name: TopicName, kind: TopicKind, queues: QueueCount, revision: Revision) -> Self {
        Self { name, kind, queues, revision, settings: TopicSettings::default(), owner: None, history: None }
    }

    /// Whether only replicas at [`crate::FeatureLevel::CHANGES`] understand this topic.
    pub fn needs_changes(&self) -> bool {
        self.history.is_some() || self.owner.is_some() || self.settings != TopicSettings::default()
    }

    /// The broker group and the queue of a message group in a cluster that was created with `initial` broker groups.
    /// The broker group never changes, and the queue only with the number of queues.
    pub fn queue_for(&self, message_group: &str, initial: u32) -> (GroupId, QueueId) {
        let (hash, groups) = (stable_hash(message_group), initial.max(1));
        let initial_queues = self.history.map_or(self.queues, |history| history.initial);
        let queue = (hash % u64::from(initial_queues.0)) as u32;
        let group = GroupId(queue % groups);
        if self.queues == initial_queues {
            return (group, QueueId(queue / groups));
        }
        // A remainder of the same number has chosen the broker group, so another one would leave some queues unused.
        let share = queue_share(self.queues, group, groups).max(1);
        (group, QueueId((hash >> 32) as u32 % share))
    }

    /// The number of its queues that take new messages in a broker group. Their ids within the group start at 0.
    /// `initial` is the number of broker groups that the cluster was created with.
    ///
    /// The topic's queues are spread over these. A group that was added later has as many queues as the first group, so
    /// the queues of the others stay as they are. It has none of a FIFO topic, because [`Self::queue_for`] never
    /// chooses it.
    pub const fn queues_in(&self, group: GroupId, initial: u32) -> u32 {
        self.share_of(self.queues, group, initial)
    }

    /// The queue that takes a message which was meant for queue `id` of a broker group. That one may be retired.
    pub fn writable_queue(&self, id: QueueId, group: GroupId, initial: u32) -> QueueId {
        let count = self.queues_in(group, initial).max(1);
        QueueId(if self.kind == TopicKind::Priority { id.0.min(count - 1) } else { id.0 % count })
    }

    /// The queues in all broker groups that consumers have to read. Retired queues follow the others.
    pub fn readable_queues(&self) -> QueueCount {
        self.history.map_or(self.queues, |history| history.readable)
    }

    /// Like [`Self::queues_in`], for [`Self::readable_queues`].
    pub fn readable_queues_in(&self, group: GroupId, initial: u32) -> u32 {
        self.share_of(self.readable_queues(), group, initial)
    }

    const fn share_of(&self, queues: QueueCount, group: GroupId, initial: u32) -> u32 {
        match self.kind {
            _ if group.0 < initial => queue_share(queues, group, initial),
            TopicKind::Fifo => 0,
            _ => queue_share(queues, GroupId(0), initial),
        }
    }
}

/// The lowest number of queues of which broker group `group` gets `share`.
pub(crate) fn queues_for_share(share: u32, group: GroupId, initial: u32) -> QueueCount {
    let position = if group.0 < initial { group.0 } else { 0 };
    QueueCount::clamped(share.saturating_sub(1).saturating_mul(initial) + position + 1)
}

/// The share of broker group `group` if the queues are spread over `groups` broker groups. They are spread evenly, and
/// the groups with the lowest ids get the remainder.
const fn queue_share(queues: QueueCount, group: GroupId, groups: u32) -> u32 {
    if group.0 >= groups {
        return 0;
    }
    queues.0 / groups + if group.0 < queues.0 % groups { 1 } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_spread_evenly_over_the_broker_groups() {
        for queues in 1..=40 {
            for groups in 1..=9 {
                let count = QueueCount::new(queues).unwrap();
                let shares: Vec<u32> = (0..groups).map(|g| queue_share(count, GroupId(g), groups)).collect();
                assert_eq!(shares.iter().sum::<u32>(), queues);
                assert!(shares.is_sorted_by(|a, b| a >= b), "the lowest ids get the remainder: {shares:?}");
                assert!(shares[0] - shares[groups as usize - 1] <= 1, "{shares:?}");
            }
        }
        assert_eq!(queue_share(QueueCount(8), GroupId(3), 2), 0);
    }

    #[test]
    fn the_queue_of_a_message_group_exists() {
        for queues in [1, 2, 7, 8, 1024] {
            for groups in 1..=9 {
                let queues = QueueCount::new(queues).unwrap();
                let topic = Topic::new(TopicName::new("t").unwrap(), TopicKind::Fifo, queues, Revision(1));
                for n in 0..100 {
                    let (group, queue) = topic.queue_for(&n.to_string(), groups);
                    assert!(queue.0 < topic.queues_in(group, groups), "{group:?} {queue:?}");
                }
            }
        }
    }

    #[test]
    fn message_groups_keep_their_broker_group_and_use_all_new_queues() {
        for (before, after, groups) in [(4, 8, 2), (8, 2, 2), (5, 16, 3), (3, 4, 1)] {
            let (initial, queues) = (QueueCount(before), QueueCount(after));
            let old = Topic::new(TopicName::new("t").unwrap(), TopicKind::Fifo, initial, Revision(1));
            let new =
                Topic { queues, history: Some(QueueHistory { initial, readable: queues }), ..old.clone() };
            let mut used = std::collections::BTreeSet::new();
            for name in (0..500).map(|n| n.to_string()) {
                let (group, queue) = new.queue_for(&name, groups);
                assert_eq!(group, old.queue_for(&name, groups).0);
                assert!(queues_for_share(queue.0 + 1, group, groups) <= queues);
                used.insert((group, queue));
            }
            assert_eq!(used.len(), after as usize);
        }
    }

    #[test]
    fn a_new_broker_group_gets_queues_of_its_own() {
        let queues = |kind| {
            let (name, queues) = (TopicName::new("t").unwrap(), QueueCount::new(5).unwrap());
            let topic = Topic::new(name, kind, queues, Revision(1));
            [0, 1, 2, 3].map(|group| topic.queues_in(GroupId(group), 2))
        };
        for kind in [TopicKind::Normal, TopicKind::Mixed, TopicKind::Priority] {
            assert_eq!(queues(kind), [3, 2, 3, 3], "{kind:?}");
        }
        assert_eq!(queues(TopicKind::Fifo), [3, 2, 0, 0], "message groups stay where they are");
    }

    #[test]
    fn queue_counts_are_limited() {
        assert!(QueueCount::new(1).is_ok() && QueueCount::new(MAX_QUEUES).is_ok());
        assert_eq!(QueueCount::new(0), Err(QueueCountError(0)));
        assert_eq!(QueueCount::new(1025).unwrap_err().to_string(), "queues is 1025, allowed are 1 to 1024");
    }
}
