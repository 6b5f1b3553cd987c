//! Follows the metadata group: carries out the steps of the product's [`MetadataSync`].

use mainstay_consensus::Moment;
use mainstay_messaging::{Command, Revision};
use mainstay_replica::{MetadataSync, SyncEvent, SyncStep, WatchVerdict};

use super::client_requests::{PendingOutcomes, try_outcome};
use super::{Broker, Context, Effect};
use crate::post::WatchAnswer;

/// The step that is not finished.
#[derive(Debug, Default)]
enum PendingSync {
    /// The node does not lead.
    #[default]
    Leadership,
    Answer {
        until: Moment,
    },
    Outcome(PendingOutcomes),
    Pause {
        until: Moment,
    },
}

#[derive(Debug, Default)]
pub(super) struct MetadataFollower {
    sync: MetadataSync,
    pending: PendingSync,
    /// The node to ask: the last one that has answered, or the next one.
    asked: usize,
    /// A late answer to an earlier call is as good as any other.
    answer: Option<WatchAnswer>,
}

impl MetadataFollower {
    pub(super) fn next(&self) -> Option<Moment> {
        match self.pending {
            PendingSync::Answer { until } | PendingSync::Pause { until } => Some(until),
            PendingSync::Leadership | PendingSync::Outcome(_) => None,
        }
    }

    pub(super) fn take(&mut self, answer: WatchAnswer) {
        self.answer = Some(answer);
    }

    /// The result of the pending step, once it is there.
    fn event(&mut self, now: Moment) -> Option<SyncEvent> {
        let answer = self.answer.take();
        match &mut self.pending {
            PendingSync::Leadership => Some(SyncEvent::Ready),
            PendingSync::Pause { until } => (*until <= now).then_some(SyncEvent::Ready),
            PendingSync::Answer { until } => match answer {
                Some(Ok(newest)) => Some(SyncEvent::Watched(newest)),
                Some(Err(why)) => Some(SyncEvent::Failed(why)),
                None => (*until <= now).then(|| SyncEvent::Failed("no answer in time".to_owned())),
            },
            PendingSync::Outcome(outcomes) => try_outcome(outcomes).map(|outcome| {
                outcome.map_or_else(|error| SyncEvent::Failed(error.to_string()), SyncEvent::Proposed)
            }),
        }
    }
}

impl Broker {
    pub(super) fn follow_metadata(&mut self, context: &mut Context<'_>) {
        let Some(event) = self.metadata.event(context.now) else { return };
        if !self.reader.view.borrow().follows_metadata() {
            self.metadata.pending = PendingSync::Leadership;
            return;
        }
        self.metadata.asked += usize::from(matches!(event, SyncEvent::Failed(_)));
        let applied = self.reader.metadata.load_full();
        self.metadata.pending = match self.metadata.sync.step(event, &applied) {
            SyncStep::Watch { after, wait, timeout } => {
                let asked = self.metadata.asked;
                context.effects.push(Effect::WatchMetadata { asked, after, wait });
                PendingSync::Answer { until: context.now.plus(timeout) }
            }
            SyncStep::Propose { changes, timeout } => {
                PendingSync::Outcome(self.propose(Command::ChangeMetadata(changes), timeout))
            }
            SyncStep::Pause(time) => PendingSync::Pause { until: context.now.plus(time) },
        };
    }

    /// The answer to a node of another group that asks for metadata newer than `after`.
    pub(crate) fn newer_metadata(&self, after: Revision) -> WatchAnswer {
        let metadata = self.reader.metadata.load_full();
        match WatchVerdict::of(&self.reader.view.borrow(), &metadata, after) {
            WatchVerdict::NotLeader => Err("this node does not lead the metadata group".to_owned()),
            WatchVerdict::Newer => Ok(Some((*metadata).clone())),
            WatchVerdict::Unchanged => Ok(None),
        }
    }
}
