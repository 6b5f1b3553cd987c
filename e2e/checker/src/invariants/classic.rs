//! Attempts, dead letters and order in consumer groups of the classic protocol.
//!
//! Such a group only commits offsets from time to time, so any delivery may be repeated. A failed message comes again
//! as a new copy in the group's retry topic. If the consumer is orderly, or cannot send the message back, it counts the
//! attempt by itself and tries the same copy again.
//!
//! The checks: a retry follows a failure after its delay, and every failure is followed by a retry. Only the last
//! attempt makes a dead letter. An orderly group settles the messages of a queue one after the other.

use std::collections::BTreeMap;
use std::time::Duration;

use super::group_key;
use super::message_groups::message_group_of;
use crate::Options;
use crate::history::Moment;
use crate::report::{Report, Violation};
use crate::view::{Delivered, GroupView, StoredCopy, TopicView};

pub(super) fn check(view: &TopicView<'_>, options: &Options, report: &mut Report) {
    for (name, group) in view.groups.iter().filter(|(_, group)| group.is_classic()) {
        let copies = group.copies();
        let retries = group.deliveries.iter().filter(|delivered| delivered.delivery.attempt > 1);
        report.groups.entry(group_key(view, name)).or_default().redeliveries = retries.count() as u64;
        // A dead letter keeps the count of the group that gave it up.
        if view.is_dead_letter_queue || !options.keeps_progress() {
            continue;
        }
        let by_id: BTreeMap<&str, &[StoredCopy<'_>]> =
            copies.chunk_by(|one, other| one.id == other.id).map(|same| (same[0].id, same)).collect();
        for id in view.sends.keys() {
            let copies = by_id.get(id).copied().unwrap_or_default();
            let message = ReceivedSend { name, group, options, id, copies };
            report.violations.extend(copies.iter().filter_map(|copy| message.wrong_attempt(copy)));
            report.violations.extend(message.wrong_dead_letter());
            report.violations.extend(message.abandoned());
        }
        if group.is_ordered {
            report.violations.extend(out_of_order(view, name, group, &copies));
        }
    }
}

/// One send, with all of its copies that a group received.
struct ReceivedSend<'a> {
    name: &'a str,
    group: &'a GroupView<'a>,
    options: &'a Options,
    id: &'a str,
    copies: &'a [StoredCopy<'a>],
}

impl<'a> ReceivedSend<'a> {
    /// Only the first delivery of a copy shows what the broker has counted.
    fn wrong_attempt(&self, copy: &StoredCopy<'_>) -> Option<Violation> {
        let first = copy.deliveries.first()?;
        let (group, id, position) = (self.name.to_owned(), self.id.to_owned(), copy.position.clone());
        let attempt = first.delivery.attempt;
        if let Some(max) = self.group.max_attempts.filter(|max| attempt > *max) {
            return Some(Violation::TooManyAttempts { group, id, attempt, max });
        }
        if attempt == 1 && !position.is_retry() {
            return None;
        }
        let causes = self.failures().filter(|failed| failed.delivery.attempt + 1 == attempt);
        match causes.map(|failed| early_by(failed, first)).min() {
            None => Some(Violation::RetryWithoutFailure { group, id, position, attempt }),
            Some(early) if early > self.options.invisible_tolerance => {
                Some(Violation::RedeliveredEarly { group, id, position, attempt, early })
            }
            Some(_) => None,
        }
    }

    fn failures(&self) -> impl Iterator<Item = &'a Delivered<'a>> {
        self.copies.iter().flat_map(failures)
    }

    fn wrong_dead_letter(&self) -> Option<Violation> {
        let max = self.group.max_attempts?;
        let dead = self.group.dead_letters.as_ref()?.by_id.get(self.id)?.first()?;
        let (group, id) = (self.name.to_owned(), self.id.to_owned());
        let before = self.failures().filter(|failed| is_before(failed.clock, failed.delivery.at, dead));
        let attempts = before.map(|failed| failed.delivery.attempt).max().unwrap_or(0);
        if attempts < max {
            return Some(Violation::DeadLetterTooEarly { group, id, attempts, max });
        }
        let message_id =
            self.failures().min_by_key(|failed| failed.delivery.attempt)?.delivery.message_id.clone();
        let found = dead.delivery.message_id.clone();
        (found != message_id).then_some(Violation::DeadLetterIdChanged { group, id, message_id, found })
    }

    /// Finds a message that never succeeded, and neither came again nor became a dead letter.
    fn abandoned(&self) -> Option<Violation> {
        let drained = self.group.drained?;
        if self.copies.iter().any(|copy| !copy.acks.is_empty()) || self.group.is_dead_letter(self.id) {
            return None;
        }
        let attempt = self.failures().map(|failed| failed.delivery.attempt).max()?;
        let (group, id) = (self.name.to_owned(), self.id.to_owned());
        if self.group.max_attempts.is_none_or(|max| attempt < max) {
            return Some(Violation::RetryMissing { group, id, attempt });
        }
        (self.group.dead_letters.as_ref()?.drained? > drained)
            .then_some(Violation::DeadLetterMissing { group, id })
    }
}

/// The deliveries of attempts that were delivered more often than they succeeded.
fn failures<'c, 'a>(copy: &'c StoredCopy<'a>) -> impl Iterator<Item = &'c Delivered<'a>> {
    let attempts = copy.deliveries.chunk_by(|one, other| one.delivery.attempt == other.delivery.attempt);
    let successes = |attempt| copy.acks.iter().filter(|acked| acked.ack.attempt == attempt).count();
    attempts.filter(move |same| same.len() > successes(same[0].delivery.attempt)).flatten()
}

/// How long before the end of its delay a retry came.
fn early_by(failed: &Delivered<'_>, retry: &Delivered<'_>) -> Duration {
    if failed.clock != retry.clock {
        return Duration::ZERO;
    }
    failed.delivery.at.plus(failed.delivery.invisible.unwrap_or_default()).since(retry.delivery.at)
}

/// Whether the moment may have been before the delivery.
fn is_before(clock: &str, moment: Moment, delivered: &Delivered<'_>) -> bool {
    clock != delivered.clock || moment <= delivered.delivery.at
}

/// Finds messages that were delivered before the previous one in their queue had succeeded or had its last attempt.
/// `positions` checks that the queue has the order of the sends, and that no offset is left out.
fn out_of_order(
    view: &TopicView<'_>,
    name: &str,
    group: &GroupView<'_>,
    copies: &[StoredCopy<'_>],
) -> Vec<Violation> {
    let mut copies: Vec<&StoredCopy<'_>> = copies.iter().collect();
    copies.sort_by_key(|copy| copy.position);
    let is_settled = |earlier: &StoredCopy<'_>, later: &Delivered<'_>| {
        let is_last =
            |failed: &&Delivered<'_>| group.max_attempts.is_some_and(|max| failed.delivery.attempt >= max);
        earlier.acks.iter().any(|acked| is_before(acked.clock, acked.ack.call.invoked, later))
            || failures(earlier)
                .filter(is_last)
                .any(|failed| is_before(failed.clock, failed.delivery.at, later))
    };
    let neighbours = copies.windows(2).filter(|pair| pair[0].position.queue == pair[1].position.queue);
    let violation = |pair: &[&StoredCopy<'_>]| {
        let early = pair[1].deliveries.iter().find(|later| !is_settled(pair[0], later))?;
        Some(Violation::OutOfOrder {
            group: name.to_owned(),
            message_group: message_group_of(view, pair[0].id).unwrap_or_default().to_owned(),
            earlier: pair[0].id.to_owned(),
            later: pair[1].id.to_owned(),
            attempt: early.delivery.attempt,
        })
    };
    neighbours.filter_map(violation).collect()
}
