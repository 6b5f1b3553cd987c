//! Rules that were added to the state machine after its first release.
//!
//! During an upgrade, replicas of two versions apply the same log. A newer rule therefore takes effect only with the
//! record that raises the feature level. The leader writes that record once every replica supports the rule, and the
//! level is never lowered.

/// The newer rules that are in effect. Each level includes the rules of all lower levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct FeatureLevel(pub u32);

impl FeatureLevel {
    /// The rules of the first release.
    pub const FIRST: Self = Self(0);
    /// Adds copying messages forward, giving them back, and consumer groups that are created by use.
    pub const COPIES: Self = Self(1);
    /// Adds the commands of classic clients.
    pub const CLASSIC: Self = Self(2);
    /// Adds the rules that treat ids, names and offsets from clients as claims.
    /// Messages have fingerprints, and attempt ids belong to their clients.
    /// Topics accept all types of messages from classic producers.
    /// Adds resending a dead letter to its consumer group alone.
    /// Expired ids can be forgotten without a new message.
    /// Delayed messages are due by the time of day.
    /// Offsets from before the deletion of a topic, a lost end of the log or a reset skip nothing.
    pub const EDGES: Self = Self(3);
    /// Topics and consumer groups change in place, and have more settings. Users have quotas.
    /// Adds purging a topic and skipping a message.
    pub const CHANGES: Self = Self(4);
    /// All rules that this version supports.
    pub const LATEST: Self = Self::CHANGES;

    /// A topic or consumer group with the same name and revision is the same one, whatever its settings are. The state
    /// knows the size of each topic.
    pub(crate) const fn changes_in_place(self) -> bool {
        self.0 >= 4
    }

    /// A failed FIFO message makes a receive pass over no message in another queue.
    pub(crate) const fn fails_per_queue(self) -> bool {
        self.0 >= 4
    }

    /// Replicas can read the fingerprint of a message.
    pub const fn knows_fingerprints(self) -> bool {
        self.0 >= 3
    }

    /// The state keeps the history of its offsets: see [`crate::offsets`].
    pub(crate) const fn guards_offsets(self) -> bool {
        self.0 >= 3
    }

    /// An attempt id repeats only a receive of the same client.
    pub(crate) const fn scopes_attempt_ids(self) -> bool {
        self.0 >= 3
    }

    /// A failed FIFO message is delivered again together with the later messages of its message group, including
    /// acknowledged ones.
    pub(crate) const fn redelivers_acknowledged(self) -> bool {
        self.0 >= 1
    }

    /// That also holds for acknowledged messages whose filter the leader has not evaluated for the same receive.
    pub(crate) const fn redelivers_unevaluated(self) -> bool {
        self.0 >= 2
    }

    /// Giving a message back lowers its attempt only if its delivery was counted as one.
    pub(crate) const fn tracks_uncounted_deliveries(self) -> bool {
        self.0 >= 2
    }

    /// A topic accepts the messages of classic producers whatever their type, as RocketMQ's broker does.
    pub(crate) const fn accepts_any_classic_kind(self) -> bool {
        self.0 >= 3
    }

    /// [`crate::Trim::EXPIRED_IDS`] removes expired message ids and ended transactions.
    pub(crate) const fn forgets_expired_ids(self) -> bool {
        self.0 >= 3
    }

    /// Every delayed message waits for a release record, which names the time of day. The timestamp of its own record
    /// may be ahead, so it cannot tell that the message is due.
    pub(crate) const fn releases_by_time_of_day(self) -> bool {
        self.0 >= 3
    }

    /// A topic accepts messages with new tags although its tag table is full. Such tags are only stored with the
    /// messages.
    pub(crate) const fn allows_unlisted_tags(self) -> bool {
        self.0 >= 1
    }
}
