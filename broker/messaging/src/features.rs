//! Rules that were added to the state machine after its first release.
//!
//! During an upgrade, replicas of two versions apply the same log. A newer rule therefore takes effect only with the
//! record that raises the feature level. The leader writes that record once every replica supports the rule, and the
//! level is never lowered.

use crate::command::Command;
use crate::types::names::TRACE_TOPIC;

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
    /// All rules that this version supports.
    pub const LATEST: Self = Self::CLASSIC;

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

    /// A topic accepts messages with new tags although its tag table is full. Such tags are only stored with the
    /// messages.
    pub(crate) const fn allows_unlisted_tags(self) -> bool {
        self.0 >= 1
    }
}

impl Command {
    /// Whether only replicas at [`FeatureLevel::CLASSIC`] can apply this command.
    pub fn is_classic(&self) -> bool {
        match self {
            Self::Classic(..) => true,
            Self::Publish(publish) => publish.classic.is_some(),
            Self::CreateTopic(create) if create.name.retry_group().is_some() => true,
            // Older replicas cannot decode this name, in whichever field it is.
            other => {
                let mut record = bytes::BytesMut::new();
                other.encode(&mut record);
                record.windows(TRACE_TOPIC.len()).any(|bytes| bytes == TRACE_TOPIC.as_bytes())
            }
        }
    }

    /// Replaces a command that replicas at this level do not support by the most similar one that they do.
    #[must_use]
    pub fn known_at(self, level: FeatureLevel) -> Self {
        match self {
            Self::AutoCreateGroup(create) if level < FeatureLevel::COPIES => Self::CreateGroup(create),
            Self::GiveBack(change) if level < FeatureLevel::COPIES => Self::ChangeInvisible(change),
            command => command,
        }
    }
}
