//! Asks producers about half messages: carries out the steps of the product's [`TransactionChecker`].

use mainstay_consensus::Moment;
use mainstay_messaging::{Check, Command, HalfMessage, TopicKind};
use mainstay_replica::{CheckEvent, CheckStep, Input as ReplicaInput, Question, TransactionChecker};
use tokio::sync::oneshot::{self, Receiver};

use super::client_requests::{PendingOutcomes, try_outcome};
use super::{Broker, Context, Effect};
use crate::client::send_id;

/// The step that is not finished.
#[derive(Debug)]
enum PendingCheck {
    Due(Receiver<Vec<HalfMessage>>),
    Outcome(PendingOutcomes),
    Pause { until: Moment },
}

#[derive(Debug)]
pub(super) struct TransactionChecks {
    checker: TransactionChecker,
    pending: PendingCheck,
}

impl TransactionChecks {
    pub(super) fn new(context: &Context<'_>) -> Self {
        let wanted = context.plan.topics.contains(&TopicKind::Transaction);
        let until = if wanted { context.now } else { Moment::NEVER };
        Self { checker: TransactionChecker::default(), pending: PendingCheck::Pause { until } }
    }

    pub(super) const fn next(&self) -> Option<Moment> {
        if let PendingCheck::Pause { until } = self.pending { Some(until) } else { None }
    }

    /// The result of the pending step, once it is there.
    fn event(&mut self, now: Moment) -> Option<CheckEvent> {
        match &mut self.pending {
            PendingCheck::Due(due) => due.try_recv().ok().map(CheckEvent::Due),
            PendingCheck::Outcome(outcomes) => {
                Some(try_outcome(outcomes)?.map_or_else(CheckEvent::Failed, |_| CheckEvent::Ready))
            }
            PendingCheck::Pause { until } => (*until <= now).then_some(CheckEvent::Ready),
        }
    }
}

impl Broker {
    pub(super) fn check_half_messages(&mut self, context: &mut Context<'_>) {
        let Some(mut event) = self.checks.event(context.now) else { return };
        self.checks.pending = loop {
            event = match self.checks.checker.step(event, &self.reader.view.borrow()) {
                CheckStep::FindDue { max } => {
                    let (reply, due) = oneshot::channel();
                    self.send(ReplicaInput::Query(Box::new(move |state, now| {
                        let _ = reply.send(state.due_checks(now, max));
                    })));
                    break PendingCheck::Due(due);
                }
                CheckStep::Load(record) => CheckEvent::Loaded(self.message(record).ok().map(Box::new)),
                CheckStep::Ask { questions, .. } => {
                    CheckEvent::Asked(questions.into_iter().map(|question| ask(question, context)).collect())
                }
                CheckStep::Propose { note, timeout } => {
                    break PendingCheck::Outcome(self.propose(Command::NoteChecks(note), timeout));
                }
                CheckStep::Pause(time) => break PendingCheck::Pause { until: context.now.plus(time) },
            };
        };
    }
}

fn ask(Question { transaction, half }: Question, context: &mut Context<'_>) -> Check {
    context.oracle.statistics.transaction_checks += 1;
    context.effects.push(Effect::Check { send_id: send_id(&half.publish), transaction });
    Check { transaction, asked: true }
}
