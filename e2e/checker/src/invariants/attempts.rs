//! Redeliveries. The attempts of a stored message count up from 1 without gaps or repetitions. The next attempt comes
//! only after the visibility timeout of the previous one, and none comes after a confirmed acknowledgement, except with
//! an earlier message of the same message group that failed. This also shows that the offset of a consumer group never
//! goes back, because then a first attempt would be delivered twice.

use std::time::Duration;

use super::fifo_redelivery::FifoRedelivery;
use super::group_key;
use super::message_groups::{self, Uncounted};
use crate::Options;
use crate::history::Moment;
use crate::report::{Report, Violation};
use crate::view::{Delivered, GroupView, StoredCopy, TopicView};

pub(super) fn check(view: &TopicView<'_>, options: &Options, report: &mut Report) {
    for (name, group) in view.groups.iter().filter(|(_, group)| !group.is_classic()) {
        let mut redeliveries = 0;
        let mut violations = Vec::new();
        let copies = group.copies();
        let uncounted = if group.is_ordered {
            message_groups::uncounted(view, group, &copies, options)
        } else {
            Uncounted::default()
        };
        let redelivery = FifoRedelivery::new(view, group, &copies);
        for copy in &copies {
            redeliveries += copy.deliveries.len().saturating_sub(1) as u64;
            if options.keeps_progress() {
                let rules = AttemptRules {
                    view,
                    name,
                    group,
                    options,
                    copy,
                    uncounted: &uncounted,
                    redelivery: &redelivery,
                };
                violations.extend(rules.numbering());
                violations.extend(rules.out_of_order());
                violations.extend(rules.redelivered_early());
                violations.extend(rules.redelivered_after_ack());
            }
        }
        report.violations.extend(violations);
        report.groups.entry(group_key(view, name)).or_default().redeliveries = redeliveries;
    }
}

struct AttemptRules<'a> {
    view: &'a TopicView<'a>,
    name: &'a str,
    group: &'a GroupView<'a>,
    options: &'a Options,
    copy: &'a StoredCopy<'a>,
    uncounted: &'a Uncounted<'a>,
    redelivery: &'a FifoRedelivery<'a, 'a>,
}

impl AttemptRules<'_> {
    fn numbering(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        let mut previous = 0;
        for (number, delivered) in self.copy.deliveries.iter().enumerate() {
            let attempt = delivered.delivery.attempt;
            if attempt == previous && number > 0 && !self.may_be_uncounted(delivered) {
                found.push(Violation::AttemptRepeated {
                    group: self.name.to_owned(),
                    id: self.copy.id.to_owned(),
                    position: self.copy.position.clone(),
                    attempt,
                });
            }
            let missing = attempt.saturating_sub(previous + 1);
            let nothing_counted = attempt == 0;
            if nothing_counted
                || (missing > 0
                    && !self.group.may_have_lost_before(missing, delivered.clock, delivered.delivery.at))
            {
                found.push(Violation::AttemptSkipped {
                    group: self.name.to_owned(),
                    id: self.copy.id.to_owned(),
                    position: self.copy.position.clone(),
                    previous,
                    attempt,
                    missing,
                });
            }
            previous = attempt;
        }
        found
    }

    /// With FIFO order, a message is redelivered together with an earlier message of its message group, and the broker
    /// does not count that as an attempt.
    fn may_be_uncounted(&self, delivered: &Delivered<'_>) -> bool {
        self.group.is_ordered && self.uncounted.contains(&(self.copy.id, delivered.receive_id))
    }

    /// A later receive must not return an earlier attempt.
    fn out_of_order(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for pair in self.copy.deliveries.windows(2) {
            let (lower, higher) = (&pair[0], &pair[1]);
            let began = lower.receive.map(|receive| receive.invoked);
            if lower.clock == higher.clock
                && lower.delivery.attempt < higher.delivery.attempt
                && began.is_some_and(|began| began > higher.delivery.at)
            {
                found.push(Violation::AttemptBackwards {
                    group: self.name.to_owned(),
                    id: self.copy.id.to_owned(),
                    position: self.copy.position.clone(),
                    previous: higher.delivery.attempt,
                    attempt: lower.delivery.attempt,
                });
            }
        }
        found
    }

    /// The earliest moment at which the visibility timeout of this delivery may have started. `None` for interrupted
    /// receives, because the broker makes their messages visible again at once.
    fn earliest_delivery(&self, delivered: &Delivered<'_>) -> Option<Moment> {
        let received = delivered.receive?.invoked;
        if !delivered.is_complete {
            return None;
        }
        let sent = self.view.sends.get(self.copy.id).filter(|sent| sent.clock == delivered.clock);
        Some(sent.map_or(received, |sent| received.max(sent.send.call.invoked)))
    }

    fn redelivered_early(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for pair in self.copy.deliveries.windows(2) {
            let (first, second) = (&pair[0], &pair[1]);
            let mut early = self.early_by(first, second);
            // With equal attempt numbers, either of the two may have been delivered first.
            if first.delivery.attempt == second.delivery.attempt {
                early = early.min(self.early_by(second, first));
            }
            let Some(early) = early.filter(|early| *early > self.options.invisible_tolerance) else {
                continue;
            };
            found.push(Violation::RedeliveredEarly {
                group: self.name.to_owned(),
                id: self.copy.id.to_owned(),
                position: self.copy.position.clone(),
                attempt: second.delivery.attempt,
                early,
            });
        }
        found
    }

    /// How long before the end of the visibility timeout of `first` `second` was delivered. `None` if that is not
    /// known.
    fn early_by(&self, first: &Delivered<'_>, second: &Delivered<'_>) -> Option<Duration> {
        let from = self.earliest_delivery(first).filter(|_| first.clock == second.clock)?;
        if self.is_released(first, second) {
            return None;
        }
        let visible = self.copy.visible_again(first, from, second.delivery.at)?;
        Some(visible.since(second.delivery.at))
    }

    /// An acknowledgement ends the visibility timeout, even if the message may be redelivered.
    fn is_released(&self, first: &Delivered<'_>, second: &Delivered<'_>) -> bool {
        let between = first.delivery.at..=second.delivery.at;
        self.copy.acks.iter().any(|acked| {
            acked.ack.outcome.is_possible()
                && between.contains(&acked.ack.call.invoked)
                && self.redelivery.may_redeliver(self.copy, acked, second)
        })
    }

    /// A confirmed acknowledgement means that no other attempt was in flight. So a higher attempt that arrives later
    /// was delivered later, and so was everything that a later receive returns.
    fn redelivered_after_ack(&self) -> Vec<Violation> {
        let mut found = Vec::new();
        for acked in self.copy.acks.iter().filter(|acked| acked.ack.outcome.ok().is_some()) {
            let Some(confirmed) = acked.ack.call.completed else { continue };
            let again = self.copy.deliveries.iter().find(|delivered| {
                let higher = delivered.delivery.attempt > acked.ack.attempt;
                let began_after = delivered.receive.is_some_and(|receive| receive.invoked > confirmed);
                delivered.clock == acked.clock
                    && (began_after || (higher && delivered.delivery.at > confirmed))
                    && !self.redelivery.may_redeliver(self.copy, acked, delivered)
            });
            if let Some(delivered) = again {
                found.push(Violation::RedeliveredAfterAck {
                    group: self.name.to_owned(),
                    id: self.copy.id.to_owned(),
                    position: self.copy.position.clone(),
                    acked: acked.ack.attempt,
                    attempt: delivered.delivery.attempt,
                });
            }
        }
        found
    }
}
