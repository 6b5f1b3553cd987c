//! A producer that sends one message at a time, and retries until the outcome is known.
//!
//! It recalls some of its delayed messages. It commits or rolls back a half message at once, or after a transaction
//! check, always with the same decision.
//!
//! All producers have the same client id. Those of a topic also make the same message ids, as two containers of a pod
//! do, unless older replicas could drop such messages.

use std::collections::{BTreeMap, VecDeque};

use mainstay_checker::{
    Client as HistoryClient, Decision as HistoryDecision, History, Interval, Outcome,
    Recall as HistoryRecall, Receipt, Role, Verdict,
};
use mainstay_messaging::{
    Command, Decision, EndTransaction, Fingerprint, Outcome as Applied, PublishTarget, Recall, RecallHandle,
    TopicKind, TransactionId,
};

use super::message::{self, NewMessage};
use super::{CLOCK, ClientContext, ClientEffect, ClientInput, Connection, PAUSE, moment, topic, topic_name};
use crate::time::{SECOND, Time};
use crate::wire::Reply;

/// Maximum requests with an unknown outcome for one message.
const MAX_TRIES: u32 = 3;
/// How long a message is retried while no broker accepts it.
const SEND_TIMEOUT: Time = 8 * SECOND;

/// An operation that is repeated until its outcome is known.
#[derive(Debug)]
enum Task {
    /// The send is the last one in the history.
    Send,
    /// The decision is the last one in the history.
    Decide { id: String, transaction: TransactionId, verdict: Verdict, by_itself: bool },
    /// The recall is the last one in the history.
    Recall,
}

#[derive(Debug)]
struct CurrentTask {
    task: Task,
    command: Command,
    since: Time,
    /// Requests that may have taken effect.
    tries: u32,
}

/// A task that waits for the current one.
#[derive(Debug)]
enum NextTask {
    Decide { id: String, transaction: TransactionId, verdict: Verdict, by_itself: bool },
    Recall { id: String, handle: RecallHandle },
}

#[derive(Debug)]
pub(crate) struct Producer {
    connection: Connection,
    topic: usize,
    kind: TopicKind,
    gap: Time,
    body_factor: u64,
    current: Option<CurrentTask>,
    next: VecDeque<NextTask>,
    /// The planned decision for each half message. A few half messages get none.
    decisions: BTreeMap<String, Verdict>,
    pub(crate) history: History,
    pub(crate) stopped: bool,
    /// The producer does not answer transaction checks any more.
    pub(crate) ignores_checks: bool,
    /// The start of the last acknowledged send.
    last_acknowledged: Option<Time>,
    faults_ended_at: Time,
}

impl Producer {
    pub(crate) fn new(name: String, topic: usize, kind: TopicKind, gap: Time, body_factor: u64) -> Self {
        let client =
            HistoryClient { name, clock: CLOCK.to_owned(), topic: topic_name(topic), role: Role::Producer };
        Self {
            connection: Connection::default(),
            topic,
            kind,
            gap,
            body_factor,
            current: None,
            next: VecDeque::new(),
            decisions: BTreeMap::new(),
            history: History::new(client),
            stopped: false,
            ignores_checks: false,
            last_acknowledged: None,
            faults_ended_at: 0,
        }
    }

    /// The recovery phase has begun.
    pub(crate) fn faults_ended(&mut self, now: Time) {
        self.faults_ended_at = now;
    }

    /// Whether a send to this topic was acknowledged that began in the recovery phase.
    pub(crate) fn acknowledged_after_faults(&self, topic: usize) -> bool {
        self.topic == topic && self.last_acknowledged.is_some_and(|began| began >= self.faults_ended_at)
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.current.is_none() && self.next.is_empty()
    }

    /// Whether the send with this id is one of this producer.
    pub(crate) fn has_sent(&self, send_id: &str) -> bool {
        send_id.strip_prefix(&*self.history.client.name).is_some_and(|rest| rest.starts_with('-'))
    }

    pub(super) fn take(&mut self, input: ClientInput, context: &mut ClientContext<'_>) {
        match input {
            ClientInput::Wake => return self.proceed(context),
            ClientInput::Check { send_id, transaction } => {
                return self.transaction_check(&send_id, transaction, context);
            }
            ClientInput::Reply { .. } | ClientInput::Timeout(_) => {}
        }
        let Some(reply) = self.connection.answer(input, context) else { return };
        let Some(current) = &mut self.current else { return };
        match reply {
            Some(Reply::Done(outcome)) => self.answered(outcome, context),
            Some(Reply::NotServing { .. }) if context.now < current.since + SEND_TIMEOUT => {
                self.retry(context)
            }
            Some(Reply::NotServing { .. }) => self.finish(Err("no broker accepts it".to_owned()), context),
            Some(Reply::Messages { .. }) => self.retry(context),
            Some(Reply::Unknown(_) | Reply::Pulled(_)) | None => {
                current.tries += 1;
                if current.tries < MAX_TRIES {
                    return self.retry(context);
                }
                self.finish(Err("not answered".to_owned()), context);
            }
        }
    }

    fn retry(&self, context: &mut ClientContext<'_>) {
        context.effects.push(ClientEffect::Wake { after: PAUSE });
    }

    fn answered(&mut self, outcome: Applied, context: &mut ClientContext<'_>) {
        let Some(current) = &self.current else { return };
        let result = match (&current.task, &outcome) {
            (Task::Send, Applied::Published { target, .. }) => {
                self.last_acknowledged = Some(current.since);
                let offset = match target {
                    PublishTarget::Queue { offset, .. } => Some(offset.0),
                    PublishTarget::Delayed(_) | PublishTarget::Half(_) => None,
                };
                self.plan_next(*target, context);
                Ok(offset)
            }
            (Task::Decide { .. }, Applied::TransactionEnded(Ok(_)))
            | (Task::Recall, Applied::Recalled(Ok(_))) => Ok(None),
            _ => Err(format!("{outcome:?}")),
        };
        self.finish(result, context);
    }

    /// Plans the recall or the decision for the message that was just stored.
    fn plan_next(&mut self, target: PublishTarget, context: &mut ClientContext<'_>) {
        let Some(id) = self.history.sends.last().map(|send| send.id.clone()) else { return };
        match target {
            PublishTarget::Delayed(handle) if context.rng.chance(200) => {
                self.next.push_back(NextTask::Recall { id, handle })
            }
            PublishTarget::Half(transaction) if context.rng.chance(700) => {
                if let Some(verdict) = self.decisions.get(&id).copied() {
                    self.next.push_back(NextTask::Decide { id, transaction, verdict, by_itself: true });
                }
            }
            _ => {}
        }
    }

    fn transaction_check(&mut self, id: &str, transaction: TransactionId, context: &mut ClientContext<'_>) {
        if self.ignores_checks {
            return;
        }
        if let Some(verdict) = self.decisions.get(id).copied() {
            self.next.push_back(NextTask::Decide {
                id: id.to_owned(),
                transaction,
                verdict,
                by_itself: false,
            });
            // Otherwise a wake-up is scheduled already.
            if self.stopped {
                self.proceed(context);
            }
        }
    }

    /// Ends the current task, and records its outcome. After an error, an earlier request may still have taken effect.
    fn finish(&mut self, ended: Result<Option<u64>, String>, context: &mut ClientContext<'_>) {
        let Some(current) = self.current.take() else { return };
        let unsure = current.tries > 0;
        let now = Some(moment(context.now));
        let plain = match &ended {
            Ok(_) => Outcome::Ok(()),
            Err(why) if unsure => Outcome::Unknown(why.clone()),
            Err(why) => Outcome::Failed(why.clone()),
        };
        match current.task {
            Task::Send => {
                if let (Some(send), Command::Publish(publish)) =
                    (self.history.sends.last_mut(), current.command)
                {
                    let message_id = publish.message_id;
                    send.call.completed = now;
                    send.tries = Some(current.tries + u32::from(ended.is_ok()));
                    send.outcome = match (ended, plain) {
                        (Ok(offset), _) => Outcome::Ok(Receipt { message_id, offset }),
                        (_, Outcome::Failed(why)) => Outcome::Failed(why),
                        (_, Outcome::Unknown(why)) => Outcome::Unknown(why),
                        (Err(why), Outcome::Ok(())) => Outcome::Unknown(why),
                    };
                }
            }
            Task::Decide { id, transaction, verdict, by_itself } => {
                // Sometimes it tries the opposite decision, which must be refused.
                if by_itself && ended.is_ok() && context.rng.chance(100) {
                    let verdict = match verdict {
                        Verdict::Commit => Verdict::Rollback,
                        Verdict::Rollback => Verdict::Commit,
                    };
                    self.next.push_back(NextTask::Decide { id, transaction, verdict, by_itself: false });
                }
                if let Some(decision) = self.history.decisions.last_mut() {
                    (decision.call.completed, decision.outcome) = (now, plain);
                }
            }
            Task::Recall => {
                if let Some(recall) = self.history.recalls.last_mut() {
                    (recall.call.completed, recall.outcome) = (now, plain);
                }
            }
        }
        let gap = context.rng.between(self.gap / 4, self.gap * 2);
        context.effects.push(ClientEffect::Wake { after: gap });
    }

    fn proceed(&mut self, context: &mut ClientContext<'_>) {
        if self.connection.pending.is_some() {
            return;
        }
        if self.current.is_none() {
            let (task, command) = match self.next.pop_front() {
                Some(next) => self.begin(next, context),
                None if self.stopped => return,
                None => self.begin_send(context),
            };
            self.current = Some(CurrentTask { task, command, since: context.now, tries: 0 });
        }
        if let Some(current) = &self.current {
            self.connection.send(current.command.clone(), 0, context);
        }
    }

    fn begin(&mut self, next: NextTask, context: &ClientContext<'_>) -> (Task, Command) {
        let call = Interval { invoked: moment(context.now), completed: None };
        let outcome = Outcome::Unknown("not ended".to_owned());
        let (topic, by) = (topic(&topic_name(self.topic)), String::new());
        match next {
            NextTask::Decide { id, transaction, verdict, by_itself } => {
                let decision = match verdict {
                    Verdict::Commit => Decision::Commit,
                    Verdict::Rollback => Decision::Rollback,
                };
                self.history.decisions.push(HistoryDecision { id: id.clone(), verdict, call, outcome });
                let command = Command::EndTransaction(EndTransaction { topic, transaction, decision, by });
                (Task::Decide { id, transaction, verdict, by_itself }, command)
            }
            NextTask::Recall { id, handle } => {
                self.history.recalls.push(HistoryRecall { id, call, outcome });
                (Task::Recall, Command::Recall(Recall { topic, handle, by }))
            }
        }
    }

    fn begin_send(&mut self, context: &mut ClientContext<'_>) -> (Task, Command) {
        let id = format!("{}-{}", self.history.client.name, self.history.sends.len());
        if self.kind == TopicKind::Transaction && !context.rng.chance(10) {
            let verdict = if context.rng.chance(700) { Verdict::Commit } else { Verdict::Rollback };
            self.decisions.insert(id.clone(), verdict);
        }
        let NewMessage { send, mut publish } =
            message::create(id, self.topic, self.kind, self.body_factor, context);
        if context.plan.upgraded_at == Some(0) {
            publish.message_id = format!("M-{}-{}", self.topic, self.history.sends.len());
        }
        publish.fingerprint = Some(Fingerprint::of(&["producer"], &publish));
        self.history.sends.push(send);
        (Task::Send, Command::Publish(publish))
    }
}
