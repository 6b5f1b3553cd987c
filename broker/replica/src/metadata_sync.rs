//! Decides how the leader of a broker group follows the metadata group: it watches the metadata there, and writes
//! changes to its own log. Its followers get them from that log, and the group keeps them while the metadata group is
//! unavailable.
//!
//! Only one record with changes is proposed at a time, and it contains only the differences. It names the version that
//! it applies to, so that changes that were already applied have no effect.

use std::time::Duration;

use mainstay_messaging::{Metadata, MetadataChanges, Outcome, Revision};
use mainstay_planted::{Fault, planted};

use super::view::GroupView;

/// How long one call waits for changes.
const WATCH: Duration = Duration::from_secs(5);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after an error.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);

/// The next step of a leader. Its result is the next [`SyncEvent`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncStep {
    /// Ask the leader of the metadata group for metadata newer than this version. It may answer after `wait` only.
    /// After `timeout`, the connection counts as lost.
    Watch {
        after: Revision,
        wait: Duration,
        timeout: Duration,
    },
    /// Write these changes to the log of the own group.
    Propose {
        changes: MetadataChanges,
        timeout: Duration,
    },
    Pause(Duration),
}

/// The result of the last step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SyncEvent {
    /// The node has become leader, or its pause has ended.
    Ready,
    /// The newest metadata. `None` if the version is not newer than the given one.
    Watched(Option<Metadata>),
    Proposed(Outcome),
    Failed(String),
}

/// How a node responds to [`SyncStep::Watch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WatchVerdict {
    /// Only the leader of the metadata group knows the newest metadata.
    NotLeader,
    Newer,
    /// The node holds the call until its wait is over.
    Unchanged,
}

impl WatchVerdict {
    pub fn of(view: &GroupView, applied: &Metadata, after: Revision) -> Self {
        match (view.leads_metadata(), applied.version > after) {
            (false, _) => Self::NotLeader,
            (true, true) => Self::Newer,
            (true, false) => Self::Unchanged,
        }
    }
}

/// The progress of one leader.
#[derive(Debug, Default)]
pub struct MetadataSync {
    /// The version after the proposed changes.
    proposed: Revision,
    /// Why the last attempt has failed.
    problem: Option<String>,
}

impl MetadataSync {
    /// Why the group does not follow the metadata now.
    pub fn problem(&self) -> Option<&str> {
        self.problem.as_deref()
    }

    /// `applied` is the metadata that this node has applied last.
    pub fn step(&mut self, event: SyncEvent, applied: &Metadata) -> SyncStep {
        let watch = SyncStep::Watch { after: applied.version, wait: WATCH, timeout: 2 * WATCH };
        match event {
            SyncEvent::Watched(Some(newest)) if newest.version > applied.version => {
                self.proposed = newest.version;
                let mut changes = MetadataChanges::between(applied, &newest);
                if planted(Fault::KeepDeletedTopics) {
                    changes.deleted_topics.clear();
                }
                SyncStep::Propose { changes, timeout: PROPOSE_TIMEOUT }
            }
            // If the version is there nevertheless, a record of a previous leader has already applied the same changes.
            SyncEvent::Proposed(Outcome::Synced { applied: false }) if applied.version < self.proposed => {
                self.pause("the changes do not apply to the metadata of this group".to_owned())
            }
            SyncEvent::Failed(problem) => self.pause(problem),
            SyncEvent::Ready => watch,
            SyncEvent::Watched(_) | SyncEvent::Proposed(_) => {
                self.problem = None;
                watch
            }
        }
    }

    fn pause(&mut self, problem: String) -> SyncStep {
        self.problem = Some(problem);
        SyncStep::Pause(RETRY_INTERVAL)
    }
}

#[cfg(test)]
mod tests {
    use mainstay_messaging::{Command, CreateTopic, DeleteTopic, QueueCount, State, TopicKind, TopicName};
    use mainstay_record::{GroupId, LogIndex, RecordId, Timestamp};

    use super::*;

    /// Applies commands to the state of one broker group.
    struct Group(State, u64);

    impl Group {
        fn new(group: u32) -> Self {
            Self(State::new(GroupId(group), 2), 0)
        }

        fn apply(&mut self, command: &Command) -> Outcome {
            self.1 += 1;
            self.0.apply(RecordId { index: LogIndex(self.1), slot: 0 }, Timestamp(self.1), command)
        }

        fn create(&mut self, name: &str) {
            let (name, queues) = (TopicName::new(name).unwrap(), QueueCount::new(4).unwrap());
            self.apply(&Command::CreateTopic(CreateTopic::new(name, TopicKind::Normal, queues)));
        }
    }

    fn watch(after: &Metadata) -> SyncStep {
        SyncStep::Watch { after: after.version, wait: WATCH, timeout: 2 * WATCH }
    }

    fn proposed(step: SyncStep) -> Command {
        match step {
            SyncStep::Propose { changes, .. } => Command::ChangeMetadata(changes),
            other => panic!("no proposal: {other:?}"),
        }
    }

    #[test]
    fn a_group_follows_creations_and_deletions() {
        let (mut first, mut second, mut sync) = (Group::new(0), Group::new(1), MetadataSync::default());
        assert_eq!(sync.step(SyncEvent::Ready, &second.0.metadata()), watch(&Metadata::default()));
        first.create("orders");
        first.create("bills");
        let newest = first.0.metadata();
        let changes = proposed(sync.step(SyncEvent::Watched(Some(newest.clone())), &second.0.metadata()));
        let outcome = second.apply(&changes);
        assert_eq!(second.0.metadata(), newest);
        assert_eq!(sync.step(SyncEvent::Proposed(outcome), &newest), watch(&newest));

        let name = TopicName::new("bills").unwrap();
        first.apply(&Command::DeleteTopic(DeleteTopic { name }));
        let newest = first.0.metadata();
        let changes = proposed(sync.step(SyncEvent::Watched(Some(newest.clone())), &second.0.metadata()));
        second.apply(&changes);
        assert_eq!(second.0.metadata(), newest);
    }

    #[test]
    fn older_metadata_changes_nothing() {
        let (mut first, mut sync) = (Group::new(0), MetadataSync::default());
        first.create("orders");
        let old = first.0.metadata();
        first.create("bills");
        let applied = first.0.metadata();
        for answer in [None, Some(old), Some(applied.clone())] {
            assert_eq!(sync.step(SyncEvent::Watched(answer), &applied), watch(&applied));
        }
    }

    #[test]
    fn changes_that_a_previous_leader_has_applied_are_no_problem() {
        let (mut first, mut sync) = (Group::new(0), MetadataSync::default());
        first.create("orders");
        let newest = first.0.metadata();
        proposed(sync.step(SyncEvent::Watched(Some(newest.clone())), &Metadata::default()));
        let not_applied = SyncEvent::Proposed(Outcome::Synced { applied: false });
        assert_eq!(sync.step(not_applied.clone(), &newest), watch(&newest));
        assert!(matches!(sync.step(not_applied, &Metadata::default()), SyncStep::Pause(_)));
    }

    #[test]
    fn a_problem_lasts_until_an_attempt_succeeds() {
        let (mut sync, applied) = (MetadataSync::default(), Metadata::default());
        let failed = SyncEvent::Failed("no leader".to_owned());
        assert_eq!(sync.step(failed, &applied), SyncStep::Pause(RETRY_INTERVAL));
        assert_eq!(sync.step(SyncEvent::Ready, &applied), watch(&applied));
        assert_eq!(sync.problem(), Some("no leader"));
        assert_eq!(sync.step(SyncEvent::Watched(None), &applied), watch(&applied));
        assert_eq!(sync.problem(), None);
    }
}
