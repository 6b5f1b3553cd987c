//! Decides when the leader asks producers about half messages that were neither committed nor rolled back.
//!
//! The leader records every check in the log, one topic at a time, before it looks for further half messages. A check
//! that could not be recorded is repeated, which does no harm.

use std::collections::VecDeque;
use std::mem::take;
use std::time::Duration;

use mainstay_messaging::{Check, HalfMessage, NoteChecks, TopicName, TransactionId};
use mainstay_record::RecordId;
use tracing::debug;

use super::error::ProposeError;
use super::stored_message::StoredMessage;
use super::view::GroupView;

/// Pause while no check is due.
const INTERVAL: Duration = Duration::from_millis(200);
/// Pause after an error.
const RETRY_DELAY: Duration = Duration::from_secs(3);
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Most half messages that are checked together.
const MAX_DUE: usize = 64;
/// Approximate limit for the bodies of half messages that are in memory together, in bytes.
const MAX_LOADED_BYTES: usize = 16 << 20;

/// A half message whose producer is asked.
#[derive(Debug)]
pub struct Question {
    pub transaction: TransactionId,
    pub half: StoredMessage,
}

/// The next step of a broker. Its result is the next [`CheckEvent`].
#[derive(Debug)]
pub enum CheckStep {
    /// Query [`mainstay_messaging::State::due_checks`].
    FindDue {
        max: usize,
    },
    Load(RecordId),
    /// Ask one producer of the topic about each half message.
    Ask {
        topic: TopicName,
        questions: Vec<Question>,
    },
    Propose {
        note: NoteChecks,
        timeout: Duration,
    },
    Pause(Duration),
}

/// The result of the last step.
#[derive(Debug)]
pub enum CheckEvent {
    /// The broker has started, its pause has ended, or its proposal is applied.
    Ready,
    Due(Vec<HalfMessage>),
    /// `None` if the record cannot be read.
    Loaded(Option<Box<StoredMessage>>),
    /// Whether each question has reached a producer.
    Asked(Vec<Check>),
    Failed(ProposeError),
}

/// The progress of one broker.
#[derive(Debug, Default)]
pub struct TransactionChecker {
    /// The half messages that are not loaded yet, sorted by topic.
    due: VecDeque<HalfMessage>,
    /// The topic of `questions` and `checks`.
    topic: Option<TopicName>,
    questions: Vec<Question>,
    checks: Vec<Check>,
}

impl TransactionChecker {
    pub fn step(&mut self, event: CheckEvent, view: &GroupView) -> CheckStep {
        match event {
            CheckEvent::Ready => {}
            CheckEvent::Due(_) if !view.serving => return self.fail(&ProposeError::NotServing),
            CheckEvent::Due(due) if due.is_empty() => return CheckStep::Pause(INTERVAL),
            CheckEvent::Due(mut due) => {
                due.sort_by(|one, other| one.topic.cmp(&other.topic));
                self.due = due.into();
            }
            CheckEvent::Loaded(half) => self.loaded(half.map(|half| *half)),
            CheckEvent::Asked(checks) => self.checks.extend(checks),
            CheckEvent::Failed(problem) => return self.fail(&problem),
        }
        match self.topic.take().or_else(|| self.due.front().map(|half| half.topic.clone())) {
            Some(topic) => self.next_in(topic),
            None if view.is_leader() && view.serving => CheckStep::FindDue { max: MAX_DUE },
            None => CheckStep::Pause(INTERVAL),
        }
    }

    fn loaded(&mut self, half: Option<StoredMessage>) {
        let Some(HalfMessage { topic, transaction, .. }) = self.due.pop_front() else { return };
        match half.filter(|half| half.publish.topic == topic) {
            Some(half) => self.questions.push(Question { transaction, half }),
            None => self.checks.push(Check { transaction, asked: false }),
        }
    }

    fn next_in(&mut self, topic: TopicName) -> CheckStep {
        let bytes: usize = self.questions.iter().map(|question| question.half.publish.body.len()).sum();
        let step = match self.due.front() {
            Some(half) if half.topic == topic && bytes < MAX_LOADED_BYTES => CheckStep::Load(half.record),
            _ if self.questions.is_empty() => {
                let note = NoteChecks { topic, checks: take(&mut self.checks) };
                return CheckStep::Propose { note, timeout: PROPOSE_TIMEOUT };
            }
            _ => CheckStep::Ask { topic: topic.clone(), questions: take(&mut self.questions) },
        };
        self.topic = Some(topic);
        step
    }

    fn fail(&mut self, problem: &ProposeError) -> CheckStep {
        debug!(%problem, "cannot check half messages, will retry");
        *self = Self::default();
        CheckStep::Pause(RETRY_DELAY)
    }
}
