//! Simulated clients. They send and receive like real ones, and record a history for the checker.

mod admin;
mod changes;
mod classic;
mod consumer;
mod groups;
mod message;
mod producer;

use std::time::Duration;

use mainstay_checker::{History, Moment};
use mainstay_messaging::{Command, GroupName, TopicName, TransactionId};

pub(crate) use self::admin::Admin;
pub(crate) use self::changes::are_final;
pub(crate) use self::classic::ClassicClient;
pub(crate) use self::consumer::Consumer;
pub(crate) use self::groups::{Subscribed, groups, subscriptions};
pub(crate) use self::message::send_id;
pub(crate) use self::producer::Producer;
use crate::broker::Directory;
use crate::plan::Plan;
use crate::rng::Rng;
use crate::time::{MILLI, SECOND, Time};
use crate::wire::{Call, Reply, RequestId};

/// How long a client waits for a reply.
const TIMEOUT: Time = 4 * SECOND;
/// Pause before the next attempt, after a failed one.
const PAUSE: Time = 100 * MILLI;
/// The name of the clock of all histories, which is the true time.
const CLOCK: &str = "simulated";

/// The environment of a client: what it may read, and where it puts its effects.
pub(crate) struct ClientContext<'a> {
    pub(crate) plan: &'a Plan,
    pub(crate) now: Time,
    pub(crate) rng: &'a mut Rng,
    pub(crate) nodes: usize,
    pub(crate) directory: &'a Directory,
    pub(crate) next_request: &'a mut u64,
    pub(crate) effects: &'a mut Vec<ClientEffect>,
}

#[derive(Debug)]
pub(crate) enum ClientEffect {
    Send {
        node: usize,
        request: RequestId,
        call: Box<Call>,
        wait: Time,
    },
    /// Asks for [`ClientInput::Timeout`], unless the request is answered before.
    Timeout {
        request: RequestId,
        after: Time,
    },
    Wake {
        after: Time,
    },
}

#[derive(Debug)]
pub(crate) enum ClientInput {
    Wake,
    Reply {
        request: RequestId,
        reply: Reply,
    },
    Timeout(RequestId),
    /// A broker checks the transaction of a half message.
    Check {
        send_id: String,
        transaction: TransactionId,
    },
}

/// The node to which a client sends its requests, and the pending request.
#[derive(Debug, Default)]
struct Connection {
    node: usize,
    pending: Option<RequestId>,
}

impl Connection {
    fn send(&mut self, command: Command, wait: Time, context: &mut ClientContext<'_>) {
        self.call(Call::Command(command), wait, context);
    }

    fn call(&mut self, call: Call, wait: Time, context: &mut ClientContext<'_>) {
        *context.next_request += 1;
        let request = RequestId(*context.next_request);
        self.pending = Some(request);
        self.node %= context.nodes;
        let call = Box::new(call);
        context.effects.push(ClientEffect::Send { node: self.node, request, call, wait });
        context.effects.push(ClientEffect::Timeout { request, after: TIMEOUT + wait });
    }

    /// The reply to the pending request, or `Some(None)` after a timeout. `None` for all other inputs.
    fn answer(&mut self, input: ClientInput, context: &mut ClientContext<'_>) -> Option<Option<Reply>> {
        let (request, reply) = match input {
            ClientInput::Wake | ClientInput::Check { .. } => return None,
            ClientInput::Reply { request, reply } => (request, Some(reply)),
            ClientInput::Timeout(request) => (request, None),
        };
        if self.pending != Some(request) {
            return None;
        }
        self.pending = None;
        match &reply {
            Some(Reply::NotServing { leader: Some(leader) }) => {
                self.node = context.directory.place(*leader).unwrap_or(self.node);
            }
            Some(Reply::NotServing { leader: None }) | None => self.node = context.rng.index(context.nodes),
            Some(_) => {}
        }
        Some(reply)
    }
}

fn moment(now: Time) -> Moment {
    Moment(now * 1000)
}

pub(crate) fn topic_name(topic: usize) -> String {
    format!("topic-{topic}")
}

fn topic(name: &str) -> TopicName {
    TopicName::new(name).unwrap_or_else(|error| panic!("{error}"))
}

fn group(name: &str) -> GroupName {
    GroupName::new(name).unwrap_or_else(|error| panic!("{error}"))
}

fn checksum(body: &[u8]) -> String {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
    format!("{:016x}", body.iter().fold(0xcbf2_9ce4_8422_2325, mix))
}

fn millis(time: u64) -> Duration {
    Duration::from_millis(time)
}

/// A client of any type.
#[derive(Debug)]
pub(crate) enum Client {
    Admin(Admin),
    Classic(Box<ClassicClient>),
    Producer(Box<Producer>),
    Consumer(Box<Consumer>),
}

impl Client {
    pub(crate) fn take(&mut self, input: ClientInput, context: &mut ClientContext<'_>) {
        match self {
            Self::Admin(admin) => admin.take(input, context),
            Self::Classic(client) => client.take(input, context),
            Self::Producer(producer) => producer.take(input, context),
            Self::Consumer(consumer) => consumer.take(input, context),
        }
    }

    pub(crate) fn history(&self) -> Option<&History> {
        match self {
            Self::Admin(_) | Self::Classic(_) => None,
            Self::Producer(producer) => Some(&producer.history),
            Self::Consumer(consumer) => Some(&consumer.history),
        }
    }
}
