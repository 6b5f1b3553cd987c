//! Checks what clients observed: reads their histories, and finds lost, duplicated, reordered and other wrong
//! deliveries.
//!
//! Each client program writes a history with a record before and after each operation. An operation without a known
//! outcome may or may not have taken effect, and every rule holds in both cases. Times of different clients are
//! compared only if they were measured with the same clock.
//!
//! A message is identified by the id in its body. Different messages may have the same message id.

mod format;
mod history;
mod invariants;
mod reader;
mod report;
mod timeline;
pub mod timing;
mod view;
pub mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use history::{
    Ack, Change, Client, Decision, Delivery, Filter, History, Interval, Kind, Moment, Order, Outcome,
    Position, Protocol, Recall, Receipt, Receive, Role, Send, Settlement, Verdict,
};
pub use reader::ReadError;
pub use report::{GroupReport, Report, Violation};
pub use timeline::{Pause, first_acknowledged_after, longest_pause};

use view::{TopicView, dead_letter_group};

/// The durability that the tested deployment guarantees for acknowledged messages.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Durability {
    /// Acknowledged messages are never lost.
    Full,
    /// A failover may truncate an acknowledged tail of the log. Every missing message must be among the messages that
    /// the brokers reported as quarantined (message ids, or ids from the bodies). Acknowledgements and attempt counts
    /// may be lost with the tail, so messages may be redelivered.
    TailMayBeTruncated { quarantined: BTreeSet<String> },
}

/// The guarantees to check, and tolerances.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    pub durability: Durability,
    /// How much too early a redelivery may come, because the visibility timeout is measured with the clock of another
    /// machine.
    pub invisible_tolerance: Duration,
    /// How much too early a delayed message may come, because its delivery time is in whole milliseconds of wall time.
    pub delay_tolerance: Duration,
    /// The brokers may have believed wrong clocks until this moment, so delayed messages sent before it may come early.
    pub wrong_clocks_until: Option<Moment>,
    /// A broker group stores a retried send with the same message id once. Set this to false if the wall clock of a
    /// broker jumps, because that may end the deduplication window early, or if an upgrade introduces fingerprints.
    pub stored_once: bool,
    /// With FIFO order, acknowledged messages after a failed one are redelivered with it, and no new messages are.
    /// Broker groups with the feature level of the first release do not guarantee this.
    pub fifo_redelivery: bool,
    /// Messages that retention may have deleted before every group received them (message ids, or ids from the bodies).
    /// They need not be delivered. All other rules apply to them as well.
    pub expired: BTreeSet<String>,
    /// Moments at which a leader was lost, by the clock of this machine. The next leader may have answered a pending
    /// receive again, without the messages of the lost answer. Such receives count as interrupted.
    pub leader_lost: Vec<Moment>,
    /// A broker that stops waits only a limited time for the leader's answers to its receives, and then responds without
    /// messages. Set this if the machine may be too slow for that limit: empty receives then count as interrupted.
    pub slow_stops: bool,
    /// Topics have got more or fewer queues, so a message group may be in several queues. Between these, the order of
    /// the sends counts.
    pub queues_may_change: bool,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            durability: Durability::Full,
            invisible_tolerance: Duration::from_millis(500),
            delay_tolerance: Duration::from_millis(2),
            wrong_clocks_until: None,
            stored_once: true,
            fifo_redelivery: false,
            expired: BTreeSet::new(),
            leader_lost: Vec::new(),
            slow_stops: false,
            queues_may_change: false,
        }
    }
}

impl Options {
    /// A message id that several sends have excuses none of them, because it would hide the loss of the others.
    fn without_shared_ids(&self, histories: &[History]) -> Self {
        let mut options = self.clone();
        let mut seen = BTreeSet::new();
        let receipts =
            histories.iter().flat_map(|history| &history.sends).filter_map(|send| send.outcome.ok());
        for receipt in receipts.filter(|receipt| !seen.insert(receipt.message_id.clone())) {
            options.expired.remove(&receipt.message_id);
            if let Durability::TailMayBeTruncated { quarantined } = &mut options.durability {
                quarantined.remove(&receipt.message_id);
            }
        }
        options
    }
}

/// Checks histories of a deployment with full durability.
#[must_use]
pub fn check(histories: &[History]) -> Report {
    check_with(histories, &Options::default())
}

/// Checks histories. Each topic is checked by itself, with all of its histories. Only dead-letter queues are compared
/// with the other topics.
#[must_use]
pub fn check_with(histories: &[History], options: &Options) -> Report {
    let options = &options.without_shared_ids(histories);
    let mut topics: BTreeMap<&str, Vec<&History>> = BTreeMap::new();
    for history in histories {
        topics.entry(&history.client.topic).or_default().push(history);
    }
    let mut report = Report::default();
    if topics.is_empty() {
        report.violations.push(Violation::NothingToCheck { what: "there is no history".to_owned() });
    }
    let (dead, topics): (Vec<_>, Vec<_>) =
        topics.into_iter().partition(|(topic, _)| dead_letter_group(topic).is_some());
    let mut views: Vec<TopicView<'_>> = topics
        .iter()
        .map(|(topic, histories)| TopicView::new(topic, histories, options, &mut report))
        .collect();
    let dead: Vec<TopicView<'_>> = dead
        .iter()
        .map(|(topic, histories)| TopicView::dead_letter_queue(topic, histories, options, &views))
        .collect();
    for queue in &dead {
        for view in &mut views {
            let group = dead_letter_group(queue.topic).and_then(|group| view.groups.get_mut(group));
            if let Some(group) = group {
                group.dead_letters = Some(queue.dead_letters());
            }
        }
    }
    for view in views.iter().chain(&dead) {
        invariants::check(view, options, &mut report);
    }
    report
}
