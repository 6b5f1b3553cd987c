//! Passes requests of clients to the replica, and its answers back.

use std::sync::Arc;
use std::time::Duration;

use mainstay_consensus::Moment;
use mainstay_messaging::classic::TopicQueue;
use mainstay_messaging::sql::SqlExpression;
use mainstay_messaging::{
    Command, Delivery, DeliveryOrder, Filter, GroupName, MessageKind, Outcome, QueueId, QueueOffset, Receive,
    Skip, TopicName,
};
use mainstay_record::RecordId;
use mainstay_replica::{
    Clock, DeliveryTarget, Input as ReplicaInput, LoadError, Poll, PropertyFilter, Proposal, ProposeError,
    ReceiveError, StoredMessage, Undelivered, batch_bytes, matches_delivery, read_message, readable_prefix,
};
use tokio::sync::oneshot::{self, Receiver, error::TryRecvError};

use super::{Broker, Context, Effect};
use crate::plan::{Fault, Plan};

use crate::wire::{Call, PullResult, ReceivedMessage, Reply, Request, RequestId};

/// How long a client waits for a proposal.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) type PendingOutcomes = Receiver<Result<Vec<Outcome>, ProposeError>>;
type PendingDeliveries = Receiver<Result<Vec<Delivery>, ReceiveError>>;

/// The unanswered requests.
#[derive(Debug, Default)]
pub(super) struct ClientRequests {
    proposals: Vec<(RequestId, PendingOutcomes)>,
    polls: Vec<((RequestId, GroupName, TopicName), PendingDeliveries)>,
}

/// Removes and returns the answered requests. The answer is `None` if the replica has dropped the request.
fn answered<R: Clone, T>(waiting: &mut Vec<(R, Receiver<T>)>) -> Vec<(R, Option<T>)> {
    let mut answered = Vec::new();
    waiting.retain_mut(|(request, answer)| match answer.try_recv() {
        Ok(answer) => {
            answered.push((request.clone(), Some(answer)));
            false
        }
        Err(TryRecvError::Empty) => true,
        // The client sees the same as after a crash of the broker.
        Err(TryRecvError::Closed) => {
            answered.push((request.clone(), None));
            false
        }
    });
    answered
}

/// The outcome of a proposal, once the replica has answered or dropped it.
pub(super) fn try_outcome(pending: &mut PendingOutcomes) -> Option<Result<Outcome, ProposeError>> {
    match pending.try_recv() {
        Ok(outcomes) => outcomes.map(|mut outcomes| outcomes.pop()).transpose(),
        Err(TryRecvError::Closed) => Some(Err(ProposeError::LeadershipLost)),
        Err(TryRecvError::Empty) => None,
    }
}

impl Broker {
    pub(super) fn request(&mut self, request: Request, context: &mut Context<'_>) {
        let Request { id, call, wait, .. } = request;
        let command = match call {
            Call::Command(command) => command,
            Call::Pull(group, queue) => {
                return context
                    .effects
                    .push(Effect::Reply { request: id, reply: self.pull(&group, &queue, context.now) });
            }
        };
        if let Command::Receive(mut receive) = command {
            let property_filter =
                if context.plan.sql_filters { take_sql_filter(&mut receive, context.plan) } else { None };
            let (reply, answer) = oneshot::channel();
            let deadline = self.host.instant() + Duration::from_micros(wait);
            self.client_requests.polls.push(((id, receive.group.clone(), receive.topic.clone()), answer));
            self.send(ReplicaInput::Receive(Poll { receive, property_filter, deadline, reply }));
        } else {
            let answer = self.propose(self.placed(command, id, context.plan), TIMEOUT);
            self.client_requests.proposals.push((id, answer));
        }
    }

    /// Producers know a topic as it was created. For an updated one, the broker chooses the queue by the metadata that
    /// it has applied, which may change again before the message is in the log.
    ///
    /// The administrator knows no offsets, so that of a skip counts back from the newest message.
    fn placed(&self, mut command: Command, request: RequestId, plan: &Plan) -> Command {
        let metadata = self.reader.metadata.load();
        if let Command::Publish(message) = &mut command
            && let Some(topic) =
                metadata.topic(message.topic.as_str()).filter(|topic| topic.history.is_some())
        {
            message.queue = match &message.kind {
                MessageKind::Fifo { message_group } => topic.queue_for(message_group, plan.groups).1,
                _ => topic.writable_queue(QueueId(request.0 as u32), plan.group, plan.groups),
            };
        }
        if let Command::Skip(Skip { queue, offset, .. }) = &mut command
            && let Some(range) =
                self.state().and_then(|state| state.queue_range(queue.topic.as_str(), queue.id))
        {
            *offset = QueueOffset(range.end.0.saturating_sub(1 + offset.0));
        }
        command
    }

    fn pull(&self, group: &GroupName, queue: &TopicQueue, now: Moment) -> Reply {
        let view = self.reader.view.borrow();
        let Some(state) =
            self.state().filter(|_| view.serving && self.view(now).is_some_and(|core| core.serving))
        else {
            return Reply::NotServing { leader: view.leader.as_ref().map(|leader| leader.node) };
        };
        let from = state.committed_offset(group.as_str(), queue).unwrap_or(QueueOffset(0));
        let Some((group, pulled)) =
            state.classic_groups().get(group).zip(state.pull_for(group, queue, from, &Filter::All, 8))
        else {
            return Reply::Pulled(None);
        };
        let loaded = pulled.messages.iter().map(|queued| self.message(queued.record)).collect();
        let Ok(messages) = readable_prefix(loaded) else {
            return Reply::Unknown("the log cannot be read");
        };
        Reply::Pulled(Some(PullResult {
            members: group.members.keys().cloned().collect(),
            next: pulled.messages.get(messages.len()).map_or(pulled.next, |unread| unread.offset),
            messages: messages.into_iter().map(|stored| stored.publish).collect(),
        }))
    }

    pub(super) fn propose(&self, command: Command, timeout: Duration) -> PendingOutcomes {
        let (reply, answer) = oneshot::channel();
        let (commands, since) = (vec![command], self.host.instant());
        let deadline = since + timeout;
        let bytes = batch_bytes(&commands).unwrap_or_else(|error| panic!("{error}"));
        self.send(ReplicaInput::Propose(Proposal { commands, bytes, since, deadline, reply, room: None }));
        answer
    }

    pub(super) fn answer(&mut self, context: &mut Context<'_>) {
        for (request, answer) in answered(&mut self.client_requests.proposals) {
            let reply = match answer {
                Some(Ok(outcomes)) => {
                    self.note_answer(context);
                    outcomes.into_iter().next().map_or(Reply::Unknown("no outcome"), Reply::Done)
                }
                Some(Err(error)) => refusal(&error, context),
                None => Reply::Unknown("the broker has ended"),
            };
            context.effects.push(Effect::Reply { request, reply });
        }
        for ((request, group, topic), answer) in answered(&mut self.client_requests.polls) {
            let reply = match answer {
                Some(Ok(deliveries)) => {
                    if !deliveries.is_empty() {
                        self.note_answer(context);
                    }
                    self.load(group, topic, deliveries, context)
                }
                Some(Err(ReceiveError::Refused(why))) => Reply::Done(Outcome::Refused(why)),
                Some(Err(ReceiveError::Propose(error))) => refusal(&error, context),
                Some(Err(ReceiveError::FilterFailed | ReceiveError::Unacknowledged { .. })) => {
                    Reply::Messages { messages: Vec::new(), unreadable: 0 }
                }
                None => Reply::Unknown("the broker has ended"),
            };
            context.effects.push(Effect::Reply { request, reply });
        }
    }

    fn note_answer(&self, context: &mut Context<'_>) {
        if let Some(view) = self.view(context.now) {
            context.oracle.answered(context.node, view.epoch, &view.membership);
        }
    }

    /// Reads the messages of deliveries, and gives back those that the consumer does not get.
    fn load(
        &self,
        group: GroupName,
        topic: TopicName,
        deliveries: Vec<Delivery>,
        context: &mut Context<'_>,
    ) -> Reply {
        let loaded: Vec<_> = deliveries.iter().map(|delivery| self.message(delivery.record)).collect();
        for (delivery, stored) in deliveries.iter().zip(&loaded) {
            context.oracle.delivered(context.node, delivery.record.index);
            // No time has passed since the delivery, so withholding a wrong record would only hide a bug.
            if stored.as_ref().is_ok_and(|stored| !matches_delivery(stored, delivery, &topic)) {
                context.oracle.violated("delivers-own-record", format!("another message is in {delivery:?}"));
            }
        }
        let order = self.reader.metadata.load().group(group.as_str()).map(|group| group.order);
        let target = DeliveryTarget { group, order: order.unwrap_or(DeliveryOrder::Concurrent), topic };
        let (mut messages, delivered) = (Vec::new(), deliveries.len());
        let withheld = target.deliver_readable(&mut deliveries.into(), loaded, |delivery, stored| {
            messages.push(ReceivedMessage { delivery: *delivery, message: stored.publish });
        });
        for (handles, seen) in withheld.into_handles() {
            let DeliveryTarget { group, topic, .. } = target.clone();
            self.send(ReplicaInput::GiveBack(Undelivered { group, topic, handles, seen }));
        }
        Reply::Messages { unreadable: delivered - messages.len(), messages }
    }

    pub(super) fn message(&self, record: RecordId) -> Result<StoredMessage, LoadError> {
        let batch = self.reader.log.batch(record.index).map_err(|error| {
            self.inputs.report_unreadable(&self.reader.log, record.index);
            LoadError::Unreadable { record, error: error.to_string().into() }
        })?;
        read_message(&batch, record)
    }
}

/// Turns a tag filter into an SQL expression for the same messages. As in a real broker, the receive then accepts all
/// messages, and the replica evaluates the expression.
///
/// An SQL filter accepts every message that cannot be read at that moment. So in plans with such faults, the consumers
/// that want everything get one instead.
fn take_sql_filter(receive: &mut Receive, plan: &Plan) -> Option<PropertyFilter> {
    let reads_fail = plan.faults.iter().any(|fault| matches!(fault, Fault::FailedRead | Fault::Damage));
    let expression = match &receive.filter {
        // With slower evaluations, they could not keep up with the producers.
        Filter::All if reads_fail && plan.job_time <= 20 * crate::time::MILLI => {
            SqlExpression::parse("unknown IS NULL")
        }
        Filter::Tags(tags) if !reads_fail => {
            SqlExpression::parse(&format!("TAGS IN ('{}')", tags.join("', '")))
        }
        _ => return None,
    };
    let expression = expression.unwrap_or_else(|error| panic!("{error}"));
    receive.filter = Filter::All;
    Some(PropertyFilter::new(Arc::new(expression), receive.max))
}

/// Converts an error as a client library would understand it.
fn refusal(error: &ProposeError, context: &mut Context<'_>) -> Reply {
    context.oracle.statistics.refused_for_space += u64::from(matches!(error, ProposeError::NoSpace));
    match error {
        ProposeError::NotLeader { leader } => Reply::NotServing { leader: *leader },
        error if error.outcome_unknown() => Reply::Unknown("the outcome is not known"),
        _ => Reply::NotServing { leader: None },
    }
}
