//! FIFO delivery of message groups. A consumer group with FIFO order receives a message only when all earlier messages
//! of its message group are settled, or together with them in one receive. So only one consumer at a time holds
//! messages of a message group, and redeliveries keep the order, too.
//!
//! A message may be settled as soon as a consumer has begun to acknowledge it, or when it may have become a dead
//! letter.

use std::collections::{BTreeMap, BTreeSet};

use super::dead_letters;
use crate::Options;
use crate::history::{Kind, Moment};
use crate::report::{Report, Violation};
use crate::view::{Delivered, GroupView, StoredCopy, TopicView};

/// Identifies a receive: the number of the history, and the number of the call in it.
pub(super) type ReceiveId = Option<(usize, usize)>;

/// The messages of one message group in one queue.
type Run<'a> = (&'a str, Option<&'a str>);

/// Deliveries, by message id and receive, that need not count as an attempt.
pub(super) type Uncounted<'a> = BTreeSet<(&'a str, ReceiveId)>;

/// The broker counts an attempt only for the first message of a message group in each receive. The result has the
/// deliveries of all other messages, and those where the first message is not known: it may have been unreadable, or
/// may have just become a dead letter or expired.
pub(super) fn uncounted<'a>(
    view: &TopicView<'a>,
    group: &GroupView<'a>,
    copies: &[StoredCopy<'a>],
    options: &Options,
) -> Uncounted<'a> {
    let mut heads: BTreeMap<(Run<'_>, ReceiveId), u64> = BTreeMap::new();
    let mut first_dead_letters: BTreeMap<Run<'_>, u64> = BTreeMap::new();
    let grouped_deliveries = || {
        group.deliveries.iter().filter_map(|delivered| {
            let id = delivered.delivery.id.as_deref()?;
            Some((id, (message_group_of(view, id)?, delivered.delivery.position.queue.as_deref()), delivered))
        })
    };
    for (id, message_group, delivered) in grouped_deliveries() {
        let offset = delivered.delivery.position.offset;
        let head = heads.entry((message_group, delivered.receive_id)).or_insert(offset);
        *head = (*head).min(offset);
        if group.is_dead_letter(id) {
            let lowest = first_dead_letters.entry(message_group).or_insert(offset);
            *lowest = (*lowest).min(offset);
        }
    }
    let unseen = group.dead_letters.iter().flat_map(|dead_letters| dead_letters.by_id.keys());
    let seen: BTreeSet<&str> = grouped_deliveries().map(|(id, ..)| id).collect();
    let unseen: BTreeSet<&str> =
        unseen.filter(|id| !seen.contains(*id)).filter_map(|id| message_group_of(view, id)).collect();
    first_dead_letters.extend(
        grouped_deliveries().filter(|(_, run, _)| unseen.contains(run.0)).map(|(_, run, _)| (run, 0)),
    );
    let is_uncounted = |(id, message_group, delivered): (&'a str, Run<'a>, &Delivered<'a>)| {
        let offset = delivered.delivery.position.offset;
        let after_head = heads.get(&(message_group, delivered.receive_id)).is_some_and(|head| *head < offset);
        let after_dead_letter = first_dead_letters.get(&message_group).is_some_and(|first| *first < offset);
        (after_head || after_dead_letter || !delivered.is_complete).then_some((id, delivered.receive_id))
    };
    grouped_deliveries().filter_map(is_uncounted).chain(after_expiry(view, group, copies, options)).collect()
}

/// For each message that expired unacknowledged, the next delivery of its message group.
fn after_expiry<'a>(
    view: &TopicView<'a>,
    group: &GroupView<'a>,
    copies: &[StoredCopy<'a>],
    options: &Options,
) -> Uncounted<'a> {
    let next_delivery = |copy: &StoredCopy<'a>| {
        view.sends
            .get(copy.id)
            .filter(|sent| options.may_be_expired(sent.send) && !copy.is_acknowledged())?;
        let message_group = message_group_of(view, copy.id)?;
        let last = copy.deliveries.iter().map(|delivered| delivered.delivery.at).max()?;
        let later = group.deliveries.iter().filter(|delivered| delivered.delivery.at > last);
        later
            .filter_map(|delivered| Some((delivered.delivery.id.as_deref()?, delivered)))
            .filter(|(id, _)| message_group_of(view, id) == Some(message_group))
            .min_by_key(|(_, delivered)| (delivered.delivery.at, delivered.delivery.position.offset))
            .map(|(id, delivered)| (id, delivered.receive_id))
    };
    copies.iter().filter_map(next_delivery).collect()
}

pub(super) fn message_group_of<'a>(view: &TopicView<'a>, id: &str) -> Option<&'a str> {
    match &view.sends.get(id)?.send.kind {
        Kind::Fifo { message_group } => Some(message_group),
        _ => None,
    }
}

/// The messages of a message group by queue and offset. The queue is `None` if the group has only one.
#[derive(Default)]
struct MessageGroup<'a> {
    queues: BTreeSet<&'a str>,
    messages: BTreeMap<Option<&'a str>, BTreeMap<u64, &'a str>>,
}

pub(super) fn check(view: &TopicView<'_>, options: &Options, report: &mut Report) {
    if !options.keeps_progress() {
        return;
    }
    let mut message_groups = message_groups(view, options);
    for (name, message_group) in
        message_groups.extract_if(.., |_, group| group.queues.len() > 1 && !options.queues_may_change)
    {
        report.violations.push(Violation::MessageGroupSplit {
            message_group: name.to_owned(),
            queues: message_group.queues.iter().map(|queue| (*queue).to_owned()).collect(),
        });
    }
    for (name, group) in view.groups.iter().filter(|(_, group)| group.is_ordered) {
        let mut copies: BTreeMap<(&str, u64), StoredCopy<'_>> = BTreeMap::new();
        for copy in group.copies() {
            copies.insert((copy.id, copy.position.offset), copy);
        }
        for (name_of_group, message_group) in &message_groups {
            let rules = OrderRules { view, name, group, options, message_group: name_of_group };
            let queues: Vec<Vec<OrderedMessage<'_, '_>>> = message_group
                .messages
                .values()
                .map(|messages| {
                    messages
                        .iter()
                        .map(|(offset, id)| rules.message(id, copies.get(&(*id, *offset))))
                        .collect()
                })
                .collect();
            for messages in &queues {
                let found = rules.out_of_order(messages);
                // A delivery out of order often means a second holder, too. One violation is enough.
                let found =
                    if found.is_empty() { rules.two_holders(messages).into_iter().collect() } else { found };
                report.violations.extend(found);
            }
            report.violations.extend(rules.overtaken_across(&queues));
        }
    }
}

/// All message groups, with the messages that are known to be in the queues.
fn message_groups<'a>(view: &TopicView<'a>, options: &Options) -> BTreeMap<&'a str, MessageGroup<'a>> {
    let mut message_groups: BTreeMap<&str, MessageGroup<'_>> = BTreeMap::new();
    for delivered in view.groups.values().flat_map(|group| &group.deliveries) {
        let Some(id) = delivered.delivery.id.as_deref() else { continue };
        let Some(name) = message_group_of(view, id) else { continue };
        let (message_group, position) =
            (message_groups.entry(name).or_default(), &delivered.delivery.position);
        message_group.queues.extend(position.queue.as_deref());
        let queue = position.queue.as_deref().filter(|_| options.queues_may_change);
        message_group.messages.entry(queue).or_default().insert(position.offset, id);
    }
    // A receipt does not name the queue.
    for (id, sent) in view.sends.iter().filter(|_| !options.queues_may_change) {
        let offset = sent.send.outcome.ok().and_then(|receipt| receipt.offset);
        if let (Some(name), Some(offset)) = (message_group_of(view, id), offset) {
            message_groups.entry(name).or_default().messages.entry(None).or_default().insert(offset, id);
        }
    }
    message_groups
}

/// A message of a message group, as one consumer group saw it.
struct OrderedMessage<'m, 'a> {
    id: &'m str,
    /// The earliest moment at which it may have been settled. `None` if it was certainly never settled.
    settled: Option<Moment>,
    deliveries: &'m [Delivered<'a>],
    copy: Option<&'m StoredCopy<'a>>,
}

impl OrderedMessage<'_, '_> {
    fn may_be_settled(&self, by: Moment) -> bool {
        self.settled.is_some_and(|settled| settled <= by)
    }

    fn index_in(&self, receive_id: (usize, usize)) -> Option<usize> {
        self.deliveries.iter().position(|delivered| delivered.receive_id == Some(receive_id))
    }
}

struct OrderRules<'j> {
    view: &'j TopicView<'j>,
    name: &'j str,
    group: &'j GroupView<'j>,
    options: &'j Options,
    message_group: &'j str,
}

impl OrderRules<'_> {
    fn message<'m, 'a>(&self, id: &'m str, copy: Option<&'m StoredCopy<'a>>) -> OrderedMessage<'m, 'a> {
        let deliveries = copy.map_or(&[][..], |copy| &copy.deliveries);
        OrderedMessage { id, settled: self.settled(id, copy), deliveries, copy }
    }

    fn settled(&self, id: &str, copy: Option<&StoredCopy<'_>>) -> Option<Moment> {
        let sent = self.view.sends.get(id)?;
        if self.group.may_skip(sent.send) || self.options.may_be_expired(sent.send) {
            return Some(Moment(0));
        }
        let acks = copy.into_iter().flat_map(|copy| &copy.acks);
        let acked = acks.filter(|acked| acked.ack.outcome.is_possible()).map(|acked| acked.ack.call.invoked);
        let drained = self
            .group
            .dead_letters
            .as_ref()
            .is_some_and(|dead_letters| dead_letters.drained > self.group.drained);
        let may_be_dead = self.group.is_dead_letter(id) || !drained;
        let dead = match copy {
            _ if !may_be_dead => None,
            Some(copy) => dead_letters::earliest(self.group, copy, Moment(u64::MAX), self.options),
            None => dead_letters::earliest_unseen(self.group),
        };
        acked.chain(dead).min()
    }

    /// Finds messages that were delivered before an earlier message of the group was settled, and not together with it.
    fn out_of_order(&self, messages: &[OrderedMessage<'_, '_>]) -> Vec<Violation> {
        let mut found = Vec::new();
        let mut reported = BTreeSet::new();
        let mut latest_settled = Some(Moment(0));
        let mut last_call = Moment(0);
        for (number, message) in messages.iter().enumerate() {
            for delivered in message.deliveries {
                let by = delivered.delivery.at;
                let fine = latest_settled.is_some_and(|latest| latest <= by) && last_call <= by;
                // An incomplete receive may have contained the earlier message.
                if fine || !delivered.is_complete {
                    continue;
                }
                let earlier = &messages[..number];
                let skipped = earlier.iter().rev().find(|earlier| is_too_early(delivered, earlier));
                if let Some(skipped) = skipped.filter(|skipped| reported.insert(skipped.id)) {
                    found.push(self.overtaken(skipped, message, delivered));
                }
            }
            latest_settled = match (latest_settled, message.settled) {
                (Some(latest), Some(settled)) => Some(latest.max(settled)),
                _ => None,
            };
            let calls = message.deliveries.iter().filter_map(|delivered| delivered.receive);
            last_call = calls.map(|call| call.invoked).fold(last_call, Moment::max);
        }
        found
    }

    /// Finds a message that was delivered too early for one in another queue, which was acknowledged before it was sent.
    fn overtaken_across(&self, queues: &[Vec<OrderedMessage<'_, '_>>]) -> Option<Violation> {
        let is_sent_before = |earlier: &str, later: &str| {
            self.view.sends.get(earlier).zip(self.view.sends.get(later)).is_some_and(|(first, second)| {
                let acknowledged = first.send.outcome.ok().and(first.send.call.completed);
                first.clock == second.clock
                    && acknowledged.is_some_and(|at| at < second.send.call.invoked)
                    && !self.view.may_be_stored_twice(earlier, self.options)
            })
        };
        let all = || {
            queues
                .iter()
                .enumerate()
                .flat_map(|(queue, messages)| messages.iter().map(move |one| (queue, one)))
        };
        all().filter(|_| queues.len() > 1).find_map(|(queue, later)| {
            let mut others =
                all().filter(|(other, earlier)| *other != queue && is_sent_before(earlier.id, later.id));
            others.find_map(|(_, earlier)| {
                let delivered = later.deliveries.iter().find(|delivered| is_too_early(delivered, earlier))?;
                Some(self.overtaken(earlier, later, delivered))
            })
        })
    }

    fn overtaken(
        &self,
        earlier: &OrderedMessage<'_, '_>,
        later: &OrderedMessage<'_, '_>,
        delivered: &Delivered<'_>,
    ) -> Violation {
        Violation::OutOfOrder {
            group: self.name.to_owned(),
            message_group: self.message_group.to_owned(),
            earlier: earlier.id.to_owned(),
            later: later.id.to_owned(),
            attempt: delivered.delivery.attempt,
        }
    }

    /// Finds a consumer that received a message of the group while another consumer held one.
    fn two_holders(&self, messages: &[OrderedMessage<'_, '_>]) -> Option<Violation> {
        let mut all: Vec<(&OrderedMessage<'_, '_>, &Delivered<'_>)> = messages
            .iter()
            .flat_map(|message| message.deliveries.iter().map(move |delivered| (message, delivered)))
            .filter(|(_, delivered)| delivered.receive.is_some())
            .collect();
        all.sort_by_key(|(_, delivered)| delivered.delivery.at);
        let mut held: Vec<(&OrderedMessage<'_, '_>, &Delivered<'_>, Moment)> = Vec::new();
        for (message, delivered) in all {
            let now = delivered.delivery.at;
            held.retain(|(holding, _, until)| *until > now && !holding.may_be_settled(now));
            let began = delivered.receive.map_or(now, |call| call.invoked);
            let other = held.iter().find(|(holding, by, _)| {
                holding.id != message.id && by.receive_id != delivered.receive_id && by.delivery.at <= began
            });
            if let Some((holding, by, _)) = other {
                return Some(Violation::TwoHolders {
                    group: self.name.to_owned(),
                    message_group: self.message_group.to_owned(),
                    first: holding.id.to_owned(),
                    holder: by.client.to_owned(),
                    second: message.id.to_owned(),
                    client: delivered.client.to_owned(),
                });
            }
            if let Some(until) = self.held_until(message, delivered) {
                held.push((message, delivered, until));
            }
        }
        None
    }

    /// How long the message is certainly invisible to other consumers.
    fn held_until(&self, message: &OrderedMessage<'_, '_>, delivered: &Delivered<'_>) -> Option<Moment> {
        let from = delivered.receive?.invoked;
        let copy = message.copy?;
        let changed = copy.changes.iter().any(|changed| changed.change.call.invoked >= delivered.delivery.at);
        let visible = delivered.delivery.invisible.filter(|_| !changed).map(|time| from.plus(time))?;
        Some(visible.minus(self.options.invisible_tolerance))
    }
}

/// Whether this delivery of a later message came before the earlier message was settled.
fn is_too_early(delivered: &Delivered<'_>, earlier: &OrderedMessage<'_, '_>) -> bool {
    let by = delivered.delivery.at;
    let Some(receive_id) = delivered.receive_id else {
        // A push consumer gets its messages one after the other, whichever receive brought them.
        let before = earlier.deliveries.iter().any(|first| first.delivery.at <= by);
        return !before && !earlier.may_be_settled(by);
    };
    if let Some(index) = earlier.index_in(receive_id) {
        return earlier.deliveries[index].number > delivered.number;
    }
    let comes_later =
        || earlier.deliveries.iter().any(|again| again.receive.is_some_and(|call| call.invoked > by));
    !earlier.may_be_settled(by) || comes_later()
}
