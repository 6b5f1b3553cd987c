//! A consumer that receives with long polls. It acknowledges most messages, ignores some, changes the visibility
//! timeout of others, and forwards a few to the dead-letter queue.

use mainstay_checker::{
    Ack as HistoryAck, Change, Client as HistoryClient, Delivery, Filter as HistoryFilter, History, Interval,
    Order, Outcome, Position, Receive as HistoryReceive, Role, Settlement,
};
use mainstay_messaging::{
    Ack, ChangeInvisible, Command, DeadLetter, Filter, Outcome as Applied, QueueSelection, Receive,
};

use super::groups::Subscribed;
use super::{
    CLOCK, ClientContext, ClientEffect, ClientInput, Connection, PAUSE, checksum, group, millis, moment,
    topic,
};
use crate::plan::Plan;
use crate::time::{MILLI, SECOND, Time};
use crate::wire::{ReceivedMessage, Reply};

const POLL_TIMEOUT: Time = 2 * SECOND;
/// Maximum requests for one acknowledgement.
const MAX_TRIES: u32 = 3;

/// The current operation.
#[derive(Debug)]
enum Operation {
    Receiving {
        tries: u32,
        command: Box<Command>,
    },
    /// Its acknowledgement is the last one in the history.
    Acknowledging {
        tries: u32,
        command: Box<Command>,
    },
    /// Its change is the last one in the history.
    Changing,
}

#[derive(Debug)]
pub(crate) struct Consumer {
    connection: Connection,
    subscribed: Subscribed,
    filter: Filter,
    invisible_ms: u64,
    /// How often the consumer does not simply acknowledge a message, per mille.
    misbehavior: u64,
    current: Option<Operation>,
    /// Receives so far, without retries.
    receives: u64,
    /// Received messages that are not settled yet, with their index in the history.
    unsettled: Vec<(ReceivedMessage, usize)>,
    /// When the last message arrived, or the last receive failed.
    idle_since: Time,
    pub(crate) history: History,
    /// While this is set, the consumer sends no requests.
    pub(crate) paused: bool,
    /// The consumer stops when nothing has arrived for longer than the visibility timeout.
    pub(crate) draining: bool,
}

impl Consumer {
    pub(crate) fn new(name: String, subscribed: &Subscribed, plan: &Plan) -> Self {
        let (filter, history_filter) = match subscribed.group.tag {
            None => (Filter::All, HistoryFilter::All),
            Some(tag) => (Filter::Tags(vec![tag.to_owned()]), HistoryFilter::Tags(vec![tag.to_owned()])),
        };
        let role = Role::Consumer {
            group: subscribed.group.name.to_owned(),
            filter: history_filter,
            order: subscribed.group.order,
            max_attempts: Some(subscribed.group.max_attempts),
        };
        let client = HistoryClient { name, clock: CLOCK.to_owned(), topic: subscribed.topic.clone(), role };
        // A dead letter could keep most of the log on a limited disk.
        let misbehaves = !subscribed.reads_dead_letters && plan.disk_capacity.is_none();
        Self {
            connection: Connection::default(),
            filter,
            invisible_ms: plan.invisible_ms,
            misbehavior: if misbehaves { 120 } else { 0 },
            subscribed: subscribed.clone(),
            current: None,
            receives: 0,
            unsettled: Vec::new(),
            idle_since: 0,
            history: History::new(client),
            paused: false,
            draining: false,
        }
    }

    pub(crate) fn reads_dead_letters(&self) -> bool {
        self.subscribed.reads_dead_letters
    }

    /// Acknowledges everything from now on, and stops when nothing more arrives.
    pub(crate) fn drain(&mut self, now: Time) {
        self.draining = true;
        self.misbehavior = 0;
        self.idle_since = now;
    }

    pub(crate) fn is_drained(&self) -> bool {
        self.history.drained.is_some()
    }

    pub(super) fn take(&mut self, input: ClientInput, context: &mut ClientContext<'_>) {
        if matches!(input, ClientInput::Wake) {
            if self.connection.pending.is_none() {
                if self.paused {
                    context.effects.push(ClientEffect::Wake { after: PAUSE });
                } else {
                    self.proceed(context);
                }
            }
            return;
        }
        let Some(reply) = self.connection.answer(input, context) else { return };
        let pause = if matches!(reply, Some(Reply::NotServing { .. }) | None) { PAUSE } else { 0 };
        match self.current.take() {
            Some(Operation::Receiving { tries, command }) => self.received(reply, tries, command, context),
            Some(Operation::Acknowledging { tries, command }) => {
                self.acknowledged(reply, tries, command, context)
            }
            Some(Operation::Changing) => self.changed(reply, context),
            None => {}
        }
        context.effects.push(ClientEffect::Wake { after: pause + context.rng.between(0, 20 * MILLI) });
    }

    fn proceed(&mut self, context: &mut ClientContext<'_>) {
        match &self.current {
            Some(Operation::Acknowledging { command, .. }) => {
                let command = command.clone();
                return self.connection.send(*command, 0, context);
            }
            Some(Operation::Receiving { tries, command }) => {
                let (tries, command) = (*tries, command.clone());
                return self.receive(tries, command, context);
            }
            Some(Operation::Changing) | None => {}
        }
        while let Some((received, index)) = self.unsettled.pop() {
            match context.rng.below(1000) {
                dropped if dropped < self.misbehavior / 3 => {}
                changed if changed < self.misbehavior * 5 / 6 => {
                    return self.change(&received, index, context);
                }
                forwarded if forwarded < self.misbehavior => {
                    return self.settle(Settlement::Forward, &received, index, context);
                }
                _ => return self.settle(Settlement::Acknowledge, &received, index, context),
            }
        }
        let idle = context.now.saturating_sub(self.idle_since);
        if self.draining && idle > 2 * self.invisible_ms * MILLI + POLL_TIMEOUT {
            self.history.drained.get_or_insert(moment(context.now));
            return;
        }
        self.receives += 1;
        let in_order = self.subscribed.group.order == Order::Fifo;
        let attempt_id = in_order.then(|| format!("{}-{}", self.history.client.name, self.receives));
        let receive = Receive {
            group: group(self.subscribed.group.name),
            topic: topic(&self.subscribed.topic),
            queues: QueueSelection::All,
            max: context.rng.between(1, 16) as u32,
            filter: self.filter.clone(),
            invisible_ms: self.invisible_ms,
            attempt_id,
            by: String::new(),
        };
        self.receive(0, Box::new(Command::Receive(receive)), context);
    }

    fn receive(&mut self, tries: u32, command: Box<Command>, context: &mut ClientContext<'_>) {
        let call = Interval { invoked: moment(context.now), completed: None };
        self.history
            .receives
            .push(HistoryReceive { call, outcome: Outcome::Unknown("not ended".to_owned()) });
        self.current = Some(Operation::Receiving { tries, command: command.clone() });
        self.connection.send(*command, POLL_TIMEOUT, context);
    }

    fn received(
        &mut self,
        reply: Option<Reply>,
        tries: u32,
        command: Box<Command>,
        context: &mut ClientContext<'_>,
    ) {
        let number = self.history.receives.len() - 1;
        let receive = &mut self.history.receives[number];
        receive.call.completed = Some(moment(context.now));
        receive.outcome = match &reply {
            Some(Reply::Messages { unreadable: 0, .. }) => Outcome::Ok(()),
            Some(Reply::Messages { .. }) => Outcome::Unknown("some could not be read".to_owned()),
            Some(Reply::NotServing { .. }) => Outcome::Failed("not here".to_owned()),
            Some(Reply::Done(outcome)) => Outcome::Failed(format!("{outcome:?}")),
            Some(Reply::Unknown(why)) => Outcome::Unknown((*why).to_owned()),
            Some(Reply::Pulled(_)) | None => Outcome::Unknown("not answered".to_owned()),
        };
        // Only an answer shows that there are no messages. Brokers refuse receives while their disks are full.
        if matches!(reply, Some(Reply::NotServing { .. } | Reply::Unknown(_)) | None) {
            self.idle_since = context.now;
        }
        // With FIFO order, a client retries the same receive with the same attempt id.
        let in_order = self.subscribed.group.order == Order::Fifo;
        if in_order && matches!(reply, Some(Reply::Unknown(_)) | None) && tries + 1 < MAX_TRIES {
            self.current = Some(Operation::Receiving { tries: tries + 1, command });
            return;
        }
        let Some(Reply::Messages { messages, .. }) = reply else { return };
        let before = self.unsettled.len();
        for received in messages {
            self.idle_since = context.now;
            let body = &received.message.body;
            let id = body.split(|byte| *byte == b' ').next().map(String::from_utf8_lossy);
            self.history.deliveries.push(Delivery {
                id: id.map(std::borrow::Cow::into_owned),
                checksum: checksum(body),
                message_id: received.message.message_id.clone(),
                position: position(&received),
                attempt: received.delivery.attempt,
                invisible: Some(millis(self.invisible_ms)),
                at: moment(context.now),
                receive: Some(number),
                corrupted: false,
            });
            self.unsettled.push((received, self.history.deliveries.len() - 1));
        }
        if in_order {
            // Settle the first message first.
            self.unsettled[before..].reverse();
        }
    }

    fn settle(
        &mut self,
        how: Settlement,
        received: &ReceivedMessage,
        index: usize,
        context: &mut ClientContext<'_>,
    ) {
        self.history.acks.push(HistoryAck {
            how,
            id: self.history.deliveries[index].id.clone(),
            position: position(received),
            attempt: received.delivery.attempt,
            call: Interval { invoked: moment(context.now), completed: None },
            outcome: Outcome::Unknown("not ended".to_owned()),
        });
        let (group, topic) = (group(self.subscribed.group.name), topic(&self.subscribed.topic));
        let (handle, by) = (received.delivery.handle, String::new());
        let command = match how {
            Settlement::Acknowledge => Command::Ack(Ack { group, topic, handles: vec![handle], by }),
            Settlement::Forward => Command::DeadLetter(DeadLetter { group, topic, handle, by }),
        };
        self.current = Some(Operation::Acknowledging { tries: 0, command: Box::new(command.clone()) });
        self.connection.send(command, 0, context);
    }

    fn acknowledged(
        &mut self,
        reply: Option<Reply>,
        tries: u32,
        command: Box<Command>,
        context: &mut ClientContext<'_>,
    ) {
        // An earlier request may have taken effect.
        let refused = |why: String| if tries == 0 { Outcome::Failed(why) } else { Outcome::Unknown(why) };
        let outcome = match reply {
            Some(Reply::Done(Applied::Acked(results))) => match results.first() {
                Some(Ok(())) => Outcome::Ok(()),
                other => refused(format!("{other:?}")),
            },
            Some(Reply::Done(Applied::DeadLettered(Ok(())))) => Outcome::Ok(()),
            Some(Reply::Done(outcome)) => refused(format!("{outcome:?}")),
            Some(Reply::Messages { .. }) => Outcome::Unknown("answered as a receive".to_owned()),
            Some(Reply::NotServing { .. } | Reply::Unknown(_)) | None if tries + 1 < MAX_TRIES => {
                self.current = Some(Operation::Acknowledging { tries: tries + 1, command });
                return;
            }
            Some(Reply::NotServing { .. } | Reply::Unknown(_) | Reply::Pulled(_)) | None => {
                Outcome::Unknown("not answered".to_owned())
            }
        };
        if let Some(ack) = self.history.acks.last_mut() {
            ack.call.completed = Some(moment(context.now));
            ack.outcome = outcome;
        }
    }

    fn change(&mut self, received: &ReceivedMessage, index: usize, context: &mut ClientContext<'_>) {
        let invisible_ms = context.rng.between(0, self.invisible_ms);
        self.history.changes.push(Change {
            id: self.history.deliveries[index].id.clone(),
            position: position(received),
            attempt: received.delivery.attempt,
            invisible: millis(invisible_ms),
            call: Interval { invoked: moment(context.now), completed: None },
            outcome: Outcome::Unknown("not ended".to_owned()),
        });
        let command = Command::ChangeInvisible(ChangeInvisible {
            group: group(self.subscribed.group.name),
            topic: topic(&self.subscribed.topic),
            handle: received.delivery.handle,
            invisible_ms,
            at_least_retry_delay: context.rng.chance(500),
            by: String::new(),
        });
        self.current = Some(Operation::Changing);
        self.connection.send(command, 0, context);
    }

    fn changed(&mut self, reply: Option<Reply>, context: &ClientContext<'_>) {
        let Some(change) = self.history.changes.last_mut() else { return };
        change.call.completed = Some(moment(context.now));
        change.outcome = match reply {
            Some(Reply::Done(Applied::Changed(Ok(_)))) => Outcome::Ok(()),
            Some(Reply::Done(outcome)) => Outcome::Failed(format!("{outcome:?}")),
            Some(Reply::NotServing { .. }) => Outcome::Failed("not here".to_owned()),
            Some(Reply::Messages { .. } | Reply::Unknown(_) | Reply::Pulled(_)) | None => {
                Outcome::Unknown("not answered".to_owned())
            }
        };
    }
}

fn position(received: &ReceivedMessage) -> Position {
    let queue = Some(format!("queue-{}", received.delivery.queue.0));
    Position { queue, offset: received.delivery.offset.0 }
}
