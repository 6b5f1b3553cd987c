//! The state of one broker group.
//!
//! The state depends only on the log: times are record timestamps, and ids follow from the order of records. Maps may
//! be iterated only where their order has no effect.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

use mainstay_record::{GroupId, RecordId, Timestamp};

use crate::classic::ClassicGroup;
use crate::consumers::group::{ConsumerGroup, StartPosition};
use crate::consumers::subscription::Subscription;
use crate::features::FeatureLevel;
use crate::offsets::OffsetHistory;
use crate::outcome::Refusal;
use crate::queues::deduplication::{DEDUPLICATION_LIMITS, DeduplicationKey, StoredTarget};
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagTable;
use crate::retention::sizes::TopicSizes;
use crate::scheduled::copies::CopiedMessages;
use crate::scheduled::delayed::DelayedMessages;
use crate::scheduled::half_messages::{ENDED_LIMITS, HalfMessages, TransactionEnd};
use crate::topics::{Topic, TopicPermission};
use crate::types::names::{GroupName, TopicName};
use crate::types::pending_id::PendingId;
use crate::types::{QueueId, Revision};
use crate::users::{User, UserName};
use crate::window::Window;

/// A topic with this broker group's share of its queues.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TopicState {
    pub(crate) topic: Topic,
    /// All queues that the topic has ever had here.
    pub(crate) queues: Vec<QueueIndex>,
    pub(crate) tags: TagTable,
    /// By revision of the consumer group. A group's first receive creates its subscription.
    pub(crate) subscriptions: foldhash::HashMap<Revision, Subscription>,
    pub(crate) sizes: TopicSizes,
    /// Up to this record, a message may be in another queue than later ones of its message group.
    pub(crate) moved_through: Option<RecordId>,
}

impl TopicState {
    pub(crate) fn new(topic: Topic, queues: Vec<QueueIndex>) -> Self {
        Self {
            topic,
            queues,
            tags: TagTable::default(),
            subscriptions: foldhash::HashMap::default(),
            sizes: TopicSizes::default(),
            moved_through: None,
        }
    }

    /// The progress of a consumer group. Before its first receive, that is its start position.
    pub(crate) fn subscription_of(&self, group: &GroupState) -> Cow<'_, Subscription> {
        let at_start = || Subscription::new(group.group.order, &self.queues, |index| group.start(index));
        self.subscriptions.get(&group.group.revision).map_or_else(|| Cow::Owned(at_start()), Cow::Borrowed)
    }

    /// Whether the consumer group gets messages of this topic now.
    pub(crate) fn delivers_to(&self, group: &ConsumerGroup) -> bool {
        !group.settings.is_paused && self.topic.settings.permission != TopicPermission::WriteOnly
    }
}

/// A consumer group in the state of one broker group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupState {
    pub(crate) group: ConsumerGroup,
    pub(crate) created: CreatedAt,
    /// The broker created the group when a consumer first used it, and no client has created it explicitly since. Only
    /// the metadata group sets this.
    pub(crate) auto_created: bool,
}

/// When a consumer group was created. The metadata group knows the exact record. The logs of other broker groups do not
/// contain that record, so they use its timestamp.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CreatedAt {
    Record(RecordId),
    Time(Timestamp),
}

impl GroupState {
    /// A consumer group that was created in the metadata group, as another broker group stores it.
    pub(crate) fn synced(group: &ConsumerGroup) -> Self {
        Self { group: group.clone(), created: CreatedAt::Time(group.created_at), auto_created: false }
    }

    /// The first offset that the group receives from a queue it has never read.
    pub(crate) fn start(&self, index: &QueueIndex) -> u64 {
        match (self.group.start, self.created) {
            (StartPosition::Earliest, _) => index.start(),
            (StartPosition::Latest, CreatedAt::Record(record)) => index.first_after(record),
            (StartPosition::Latest, CreatedAt::Time(time)) => index.first_stored_since(time),
        }
    }
}

/// The state of one broker group, without message bodies.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct State {
    pub(crate) broker_group: GroupId,
    /// The number of broker groups that the cluster was created with.
    pub(crate) initial_groups: u32,
    pub(crate) version: Revision,
    pub(crate) features: FeatureLevel,
    pub(crate) topics: foldhash::HashMap<TopicName, TopicState>,
    pub(crate) topic_names: foldhash::HashMap<Revision, TopicName>,
    pub(crate) groups: foldhash::HashMap<GroupName, GroupState>,
    /// Shared with frozen states, and copied before the next change.
    pub(crate) classic: BTreeMap<GroupName, Arc<ClassicGroup>>,
    pub(crate) offsets: OffsetHistory,
    pub(crate) delayed: DelayedMessages,
    pub(crate) halves: HalfMessages,
    /// Transactions that ended recently, so that repeated decisions get the same answer.
    pub(crate) ended_transactions: Window<PendingId, TransactionEnd>,
    /// Ids of recently published messages, to detect duplicates.
    pub(crate) recent_ids: Window<DeduplicationKey, StoredTarget>,
    /// The original records of delayed and half messages that were copied forward.
    pub(crate) copies: CopiedMessages,
    pub(crate) users: foldhash::HashMap<UserName, User>,
}

impl State {
    /// The state before the first record. `groups` is the number of broker groups that the cluster was
    /// created with.
    pub fn new(group: GroupId, groups: u32) -> Self {
        Self {
            broker_group: group,
            initial_groups: groups,
            version: Revision(0),
            features: FeatureLevel::FIRST,
            topics: foldhash::HashMap::default(),
            topic_names: foldhash::HashMap::default(),
            groups: foldhash::HashMap::default(),
            classic: BTreeMap::new(),
            offsets: OffsetHistory::default(),
            delayed: DelayedMessages::default(),
            halves: HalfMessages::default(),
            ended_transactions: Window::new(ENDED_LIMITS),
            recent_ids: Window::new(DEDUPLICATION_LIMITS),
            copies: CopiedMessages::default(),
            users: foldhash::HashMap::default(),
        }
    }

    /// The current feature level.
    pub const fn features(&self) -> FeatureLevel {
        self.features
    }
}

pub(crate) fn find_group<'a>(
    groups: &'a foldhash::HashMap<GroupName, GroupState>,
    name: &GroupName,
) -> Result<&'a GroupState, Refusal> {
    groups.get(name).ok_or_else(|| Refusal::UnknownGroup(name.to_string()))
}

pub(crate) fn find_topic_mut<'a>(
    topics: &'a mut foldhash::HashMap<TopicName, TopicState>,
    name: &str,
) -> Result<&'a mut TopicState, Refusal> {
    topics.get_mut(name).ok_or_else(|| Refusal::UnknownTopic(name.to_owned()))
}

pub(crate) fn unknown_queue(topic: &Topic, queue: QueueId, queues: u32) -> Refusal {
    Refusal::UnknownQueue { topic: topic.name.clone(), queue, queues }
}
