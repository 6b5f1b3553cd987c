//! The rules, with one file per subject. Each rule checks one topic.

mod attempts;
mod classic;
mod dead_letters;
mod delays;
mod delivery;
mod duplicates;
mod fifo_redelivery;
mod message_groups;
mod positions;
mod priorities;
mod transactions;

use crate::history::{Outcome, Send};
use crate::report::{Report, Violation};
use crate::view::TopicView;
use crate::{Durability, Options};

pub(crate) fn check(view: &TopicView<'_>, options: &Options, report: &mut Report) {
    if view.groups.is_empty() {
        let what = format!("topic {} has no consumer history", view.topic);
        report.violations.push(Violation::NothingToCheck { what });
    }
    if !view.is_dead_letter_queue && !view.sends.values().any(|sent| sent.send.outcome.ok().is_some()) {
        let what = format!("no send to topic {} was acknowledged", view.topic);
        report.violations.push(Violation::NothingToCheck { what });
    }
    for name in view.groups.keys() {
        report.groups.entry(group_key(view, name)).or_default();
    }
    delivery::check(view, options, report);
    positions::check(view, options, report);
    attempts::check(view, options, report);
    classic::check(view, options, report);
    if view.is_dead_letter_queue {
        return;
    }
    duplicates::check(view, options, report);
    message_groups::check(view, options, report);
    fifo_redelivery::check(view, options, report);
    dead_letters::check(view, options, report);
    delays::check(view, options, report);
    priorities::check(view, report);
    transactions::check(view, options, report);
}

fn group_key(view: &TopicView<'_>, group: &str) -> String {
    format!("{}/{group}", view.topic)
}

impl Options {
    /// Whether the brokers reported this message as quarantined after a failover.
    fn is_quarantined(&self, id: &str, message_id: Option<&str>) -> bool {
        match &self.durability {
            Durability::Full => false,
            Durability::TailMayBeTruncated { quarantined } => {
                quarantined.contains(id) || message_id.is_some_and(|id| quarantined.contains(id))
            }
        }
    }

    /// Whether retention may have deleted this message before every group received it.
    fn is_expired(&self, id: &str, message_id: Option<&str>) -> bool {
        self.expired.contains(id) || message_id.is_some_and(|id| self.expired.contains(id))
    }

    /// The same for a send. If its outcome is unknown, so is its message id.
    fn may_be_expired(&self, send: &Send) -> bool {
        match &send.outcome {
            Outcome::Ok(receipt) => self.is_expired(&send.id, Some(&receipt.message_id)),
            Outcome::Unknown(_) => !self.expired.is_empty(),
            Outcome::Failed(_) => false,
        }
    }

    /// Whether acknowledgements and attempt counts survive failovers.
    fn keeps_progress(&self) -> bool {
        match self.durability {
            Durability::Full => true,
            Durability::TailMayBeTruncated { .. } => false,
        }
    }
}
