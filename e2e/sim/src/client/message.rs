//! Creates the messages of producers, with the type of their topic and a unique body.

use bytes::Bytes;
use mainstay_checker::{Interval, Kind, Outcome, Send};
use mainstay_messaging::{Encoding, MessageKind, Publish, QueueId, Revision, Topic, TopicKind};
use mainstay_record::Timestamp;

use super::{ClientContext, checksum, moment, topic, topic_name};
use crate::time::{MILLI, time_of_day};

/// The number of message groups per topic.
const MESSAGE_GROUPS: u64 = 4;

/// A new message: its entry for the history, and the command for the broker.
#[derive(Debug)]
pub(super) struct NewMessage {
    pub(super) send: Send,
    pub(super) publish: Publish,
}

/// Picks one of the message groups that belong to this broker group, with its queue.
fn message_group(topic: &Topic, context: &mut ClientContext<'_>) -> (String, QueueId) {
    let (group, groups) = (context.plan.group, context.plan.groups);
    let places =
        (0..).map(|number| format!("lane-{number}")).map(|name| (topic.queue_for(&name, groups), name));
    let mut own = places.filter(|((home, _), _)| *home == group).map(|((_, queue), name)| (name, queue));
    let chosen = context.rng.below(MESSAGE_GROUPS) as usize;
    own.nth(chosen).unwrap_or_else(|| panic!("{topic:?} has no message group here"))
}

/// The id of the send, with which its body begins. Message ids are not unique.
pub(crate) fn send_id(message: &Publish) -> String {
    let id = message.body.split(|byte| *byte == b' ').next().unwrap_or_default();
    String::from_utf8_lossy(id).into_owned()
}

pub(super) fn create(
    id: String,
    number: usize,
    topic_kind: TopicKind,
    body_factor: u64,
    context: &mut ClientContext<'_>,
) -> NewMessage {
    let length = (context.rng.pick(&[10, 100, 100, 1000, 4000]) * body_factor) as usize;
    let filler = b'a' + context.rng.below(26) as u8;
    let mut body = format!("{id} ").into_bytes();
    body.resize(body.len() + length, filler);
    let tag = context.rng.pick(&[None, Some("red"), Some("blue")]).map(str::to_owned);
    let (queues, groups) = (context.plan.queues(number), context.plan.groups);
    let queue = QueueId(context.rng.below(u64::from(queues.get() / groups)) as u32);
    let name = topic(&topic_name(number));
    let (kind, message_kind, queue) = match topic_kind {
        TopicKind::Fifo => {
            let topic = Topic::new(name.clone(), topic_kind, queues, Revision(0));
            let (message_group, queue) = message_group(&topic, context);
            let kind = Kind::Fifo { message_group: message_group.clone() };
            (kind, MessageKind::Fifo { message_group }, queue)
        }
        TopicKind::Delay => {
            let delay = context.rng.pick(&[0, 200, 1000, 3000]);
            let delay = context.rng.between(delay / 2, delay);
            let kind = Kind::Delay { deliver_at: moment((context.now / MILLI + delay) * MILLI) };
            (kind, MessageKind::Delay { deliver_at: time_of_day(context.now).plus_millis(delay) }, queue)
        }
        TopicKind::Transaction => {
            let check_after_ms = Some(context.rng.pick(&[300, 1000, 3000]));
            (Kind::Transaction, MessageKind::Transaction { check_after_ms }, queue)
        }
        // Each priority has its own queue.
        TopicKind::Priority => (Kind::Normal, MessageKind::Priority { priority: queue.0 }, queue),
        TopicKind::Normal | TopicKind::Mixed => (Kind::Normal, MessageKind::Normal, queue),
    };
    let send = Send {
        id: id.clone(),
        checksum: checksum(&body),
        tag: tag.clone(),
        kind,
        call: Interval { invoked: moment(context.now), completed: None },
        outcome: Outcome::Unknown("not ended".to_owned()),
        tries: None,
    };
    let publish = Publish {
        topic: name,
        queue,
        kind: message_kind,
        tag,
        message_id: format!("M-{id}"),
        keys: Vec::new(),
        properties: Vec::new(),
        classic: None,
        fingerprint: None,
        trace_context: None,
        born_at: Timestamp(context.now / MILLI),
        born_host: "simulation".to_owned(),
        encoding: Encoding::Identity,
        body: Bytes::from(body),
    };
    NewMessage { send, publish }
}
