//! Encodes changes of classic consumer groups for the log, and whole groups for snapshots.

use bytes::{BufMut, BytesMut};
use mainstay_record::Timestamp;

use super::{
    ClassicGroup, Expression, GroupChange, Member, MessageModel, OVERHEAD, RequestMode, Selector, TopicQueue,
    member_length,
};
use crate::codec::fields::{DecodeError, Reader, WriteFields};
use crate::{QueueId, QueueOffset};

const JOIN: u8 = 1;
const LEAVE: u8 = 2;
const LOCK: u8 = 3;
const UNLOCK: u8 = 4;
const COMMIT: u8 = 5;
const SET_MODE: u8 = 6;
const RESUME: u8 = 7;
const GIVE_UP: u8 = 8;

pub(crate) fn put_change(change: &GroupChange, out: &mut BytesMut) {
    match change {
        GroupChange::Join { client, member } => {
            out.put_u8(JOIN);
            out.put_text(client);
            put_member(member, out);
        }
        GroupChange::Leave { client } => {
            out.put_u8(LEAVE);
            out.put_text(client);
        }
        GroupChange::Lock { client, queues } | GroupChange::Unlock { client, queues } => {
            out.put_u8(if matches!(change, GroupChange::Lock { .. }) { LOCK } else { UNLOCK });
            out.put_text(client);
            put_list(queues.iter(), out, put_queue);
        }
        GroupChange::Commit { queue, offset } => put_position(COMMIT, queue, *offset, out),
        GroupChange::Resume { queue, offset } => put_position(RESUME, queue, *offset, out),
        GroupChange::GiveUp { queue, offset } => put_position(GIVE_UP, queue, *offset, out),
        GroupChange::SetMode { topic, mode } => {
            out.put_u8(SET_MODE);
            out.put_text(topic.as_str());
            out.put_u8((*mode == RequestMode::Pop).into());
        }
    }
}

pub(crate) fn change(input: &mut Reader<'_>) -> Result<GroupChange, DecodeError> {
    Ok(match input.byte("kind of change")? {
        JOIN => GroupChange::Join { client: input.string("client")?, member: member(input)? },
        LEAVE => GroupChange::Leave { client: input.string("client")? },
        LOCK => GroupChange::Lock { client: input.string("client")?, queues: input.list("queues", queue)? },
        UNLOCK => {
            GroupChange::Unlock { client: input.string("client")?, queues: input.list("queues", queue)? }
        }
        COMMIT => GroupChange::Commit { queue: queue(input)?, offset: QueueOffset(input.number("offset")?) },
        RESUME => GroupChange::Resume { queue: queue(input)?, offset: QueueOffset(input.number("offset")?) },
        GIVE_UP => GroupChange::GiveUp { queue: queue(input)?, offset: QueueOffset(input.number("offset")?) },
        SET_MODE => GroupChange::SetMode {
            topic: input.name("topic")?,
            mode: if input.flag("request mode")? { RequestMode::Pop } else { RequestMode::Pull },
        },
        _ => return Err(DecodeError::Invalid("kind of change")),
    })
}

/// Maximum length of an encoded change, in bytes.
pub(crate) fn change_length(change: &GroupChange) -> usize {
    OVERHEAD
        + match change {
            GroupChange::Join { client, member } => member_length(client, member),
            GroupChange::Leave { client } => client.len(),
            GroupChange::Lock { client, queues } | GroupChange::Unlock { client, queues } => {
                client.len() + queues.iter().map(|queue| OVERHEAD + queue.topic.as_str().len()).sum::<usize>()
            }
            GroupChange::Commit { queue: TopicQueue { topic, .. }, .. }
            | GroupChange::Resume { queue: TopicQueue { topic, .. }, .. }
            | GroupChange::GiveUp { queue: TopicQueue { topic, .. }, .. }
            | GroupChange::SetMode { topic, .. } => topic.as_str().len(),
        }
}

pub(crate) fn put_group(group: &ClassicGroup, out: &mut BytesMut) {
    put_list(group.members.iter(), out, |(client, member), out| {
        out.put_text(client);
        put_member(member, out);
    });
    put_list(group.departed.iter(), out, put_member);
    put_list(group.locks.iter(), out, |(queue, (holder, until)), out| {
        put_queue(queue, out);
        out.put_text(holder);
        out.put_number(until.0);
    });
    put_list(group.uncommitted.iter(), out, put_queue);
    put_list(group.popped.iter(), out, |topic, out| out.put_text(topic.as_str()));
}

pub(crate) fn group(input: &mut Reader<'_>) -> Result<ClassicGroup, DecodeError> {
    let lock = |input: &mut Reader<'_>| {
        Ok((queue(input)?, (input.string("holder")?, Timestamp(input.number("expiry")?))))
    };
    Ok(ClassicGroup {
        members: input
            .list("members", |input| Ok((input.string("client")?, member(input)?)))?
            .into_iter()
            .collect(),
        departed: input.optional("departed member", |input, _| member(input))?,
        locks: input.list("locks", lock)?.into_iter().collect(),
        uncommitted: input.list("uncommitted queues", queue)?.into_iter().collect(),
        popped: input.list("topics", |input| input.name("topic"))?.into_iter().collect(),
    })
}

fn put_list<T>(items: impl ExactSizeIterator<Item = T>, out: &mut BytesMut, put: impl Fn(T, &mut BytesMut)) {
    out.put_number(items.len() as u64);
    items.for_each(|item| put(item, out));
}

fn put_member(member: &Member, out: &mut BytesMut) {
    out.put_u8((member.model == MessageModel::Broadcasting).into());
    put_list(member.subscriptions.iter(), out, |(topic, selector), out| {
        out.put_text(topic.as_str());
        out.put_text(selector.expression.text());
        out.put_u8(matches!(selector.expression, Expression::Sql(_)).into());
        out.put_number(selector.version);
    });
    out.put_text(&member.description);
}

fn member(input: &mut Reader<'_>) -> Result<Member, DecodeError> {
    let subscription = |input: &mut Reader<'_>| {
        let (topic, text) = (input.name("topic")?, input.string("expression")?);
        let expression =
            if input.flag("expression type")? { Expression::Sql(text) } else { Expression::Tags(text) };
        Ok((topic, Selector { expression, version: input.number("subscription version")? }))
    };
    Ok(Member {
        model: if input.flag("message model")? {
            MessageModel::Broadcasting
        } else {
            MessageModel::Clustering
        },
        subscriptions: input.list("subscriptions", subscription)?.into_iter().collect(),
        description: input.string("description")?,
    })
}

fn put_position(kind: u8, queue: &TopicQueue, offset: QueueOffset, out: &mut BytesMut) {
    out.put_u8(kind);
    put_queue(queue, out);
    out.put_number(offset.0);
}

fn put_queue(queue: &TopicQueue, out: &mut BytesMut) {
    out.put_text(queue.topic.as_str());
    out.put_number(queue.id.0.into());
}

fn queue(input: &mut Reader<'_>) -> Result<TopicQueue, DecodeError> {
    Ok(TopicQueue { topic: input.name("topic")?, id: QueueId(input.number32("queue")?) })
}
