//! Topics: their type, their queues, and how the queues are spread over the broker groups.

use mainstay_record::GroupId;

use crate::types::message_group::stable_hash;
use crate::types::names::TopicName;
use crate::types::{QueueId, Revision};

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

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topic {
    pub name: TopicName,
    pub kind: TopicKind,
    pub queues: QueueCount,
    pub revision: Revision,
}

impl Topic {
    /// The broker group and the queue of a message group in a cluster that was created with `initial` broker groups.
    /// The result must never change, because it keeps the messages of one message group in one queue.
    pub fn queue_for(&self, message_group: &str, initial: u32) -> (GroupId, QueueId) {
        let queue = (stable_hash(message_group) % u64::from(self.queues.get())) as u32;
        let groups = initial.max(1);
        (GroupId(queue % groups), QueueId(queue / groups))
    }

    /// The number of its queues in a broker group. Their ids within the group start at 0. `initial` is the number of
    /// broker groups that the cluster was created with.
    ///
    /// The topic's queues are spread over these. A group that was added later has as many queues as the first group, so
    /// the queues of the others stay as they are. It has none of a FIFO topic, because [`Self::queue_for`] never
    /// chooses it.
    pub const fn queues_in(&self, group: GroupId, initial: u32) -> u32 {
        match self.kind {
            _ if group.0 < initial => queue_share(self.queues, group, initial),
            TopicKind::Fifo => 0,
            _ => queue_share(self.queues, GroupId(0), initial),
        }
    }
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
                let topic = Topic {
                    name: TopicName::new("t").unwrap(),
                    kind: TopicKind::Fifo,
                    queues,
                    revision: Revision(1),
                };
                for n in 0..100 {
                    let (group, queue) = topic.queue_for(&n.to_string(), groups);
                    assert!(queue.0 < topic.queues_in(group, groups), "{group:?} {queue:?}");
                }
            }
        }
    }

    #[test]
    fn a_new_broker_group_gets_queues_of_its_own() {
        let queues = |kind| {
            let (name, queues) = (TopicName::new("t").unwrap(), QueueCount::new(5).unwrap());
            let topic = Topic { name, kind, queues, revision: Revision(1) };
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
