//! Runs the [`TransactionChecker`] of this broker. A producer is asked in the protocol in which it has sent the message.

use std::time::Instant;

use mainstay_messaging::{Check, Command, TopicName};
use mainstay_node::host::GroupHandle;
use mainstay_replica::{CheckEvent, CheckStep, Question, TransactionChecker};

/// The producers of one protocol, on all brokers.
pub trait Producers: Sync {
    /// Asks one producer about each half message of `topic`. Returns for each whether a producer was reached.
    fn ask(&self, topic: &TopicName, questions: Vec<Question>) -> impl Future<Output = Vec<bool>> + Send;
}

pub(super) async fn run(replica: &GroupHandle, grpc: impl Producers, classic: impl Producers) {
    let (mut checker, mut event) = (TransactionChecker::default(), CheckEvent::Ready);
    loop {
        event = match checker.step(event, &replica.view()) {
            CheckStep::FindDue { max } => {
                let due = replica.query_at(move |state, now| state.due_checks(now, max)).await;
                due.map_or_else(CheckEvent::Failed, CheckEvent::Due)
            }
            CheckStep::Load(record) => {
                // Unlike a plain load, this one does not keep the batch of a small message in memory.
                let mut loaded = replica.load_within(&[record], usize::MAX, usize::MAX, |_| 0).await;
                CheckEvent::Loaded(loaded.pop().and_then(Result::ok).map(Box::new))
            }
            CheckStep::Ask { topic, questions } => {
                let (for_classic, for_grpc) =
                    questions.into_iter().partition(|question| question.half.publish.classic.is_some());
                let mut checks = ask(&classic, &topic, for_classic).await;
                checks.extend(ask(&grpc, &topic, for_grpc).await);
                CheckEvent::Asked(checks)
            }
            CheckStep::Propose { note, timeout } => {
                let outcome = replica.propose(Command::NoteChecks(note), Instant::now() + timeout).await;
                outcome.map_or_else(CheckEvent::Failed, |_| CheckEvent::Ready)
            }
            CheckStep::Pause(time) => {
                tokio::time::sleep(time).await;
                CheckEvent::Ready
            }
        };
    }
}

async fn ask(producers: &impl Producers, topic: &TopicName, questions: Vec<Question>) -> Vec<Check> {
    let transactions: Vec<_> = questions.iter().map(|question| question.transaction).collect();
    let asked = producers.ask(topic, questions).await;
    transactions.into_iter().zip(asked).map(|(transaction, asked)| Check { transaction, asked }).collect()
}
