//! Delivery. Every acknowledged message is delivered to every group whose filter matches, or becomes a dead letter of
//! the group. Recalled messages and half messages without a commit are exceptions. Every delivered message matches the
//! filter of its consumer, and was sent with the same body by a send that did not certainly fail.

use std::collections::BTreeSet;

use super::group_key;
use crate::Options;
use crate::history::{Kind, Outcome, Protocol, Verdict};
use crate::report::{Report, Violation};
use crate::view::{Delivered, GroupView, Sent, TopicView};

pub(super) fn check(view: &TopicView<'_>, options: &Options, report: &mut Report) {
    for (name, group) in &view.groups {
        count(view, name, group, report);
        for delivered in &group.deliveries {
            report.violations.extend(check_delivery(view, name, delivered));
        }
        if !view.is_dead_letter_queue {
            lost_messages(view, name, group, options, report);
        }
    }
}

fn count(view: &TopicView<'_>, name: &str, group: &GroupView<'_>, report: &mut Report) {
    let ids: BTreeSet<&str> = group.deliveries.iter().filter_map(|d| d.delivery.id.as_deref()).collect();
    let unknown = |id: &&&str| {
        view.sends.get(**id).is_some_and(|sent| matches!(sent.send.outcome, Outcome::Unknown(_)))
    };
    let counts = report.groups.entry(group_key(view, name)).or_default();
    counts.deliveries = group.deliveries.len() as u64;
    counts.received = ids.len() as u64;
    counts.received_unknown = ids.iter().filter(unknown).count() as u64;
    counts.confirmed = group.acks.iter().filter(|acked| acked.ack.outcome.ok().is_some()).count() as u64;
}

fn check_delivery(view: &TopicView<'_>, group: &str, delivered: &Delivered<'_>) -> Vec<Violation> {
    let delivery = delivered.delivery;
    let group = group.to_owned();
    let position = delivery.position.clone();
    let mut found = Vec::new();
    if delivery.corrupted {
        let message_id = delivery.message_id.clone();
        found.push(Violation::DigestMismatch { group: group.clone(), message_id });
    }
    let Some((id, sent)) = delivery.id.as_deref().and_then(|id| view.sends.get_key_value(id)) else {
        let message_id = delivery.message_id.clone();
        let client = delivered.client.to_owned();
        found.push(Violation::Phantom { group, client, message_id, position });
        return found;
    };
    let id = (*id).to_owned();
    if sent.send.checksum != delivery.checksum {
        found.push(Violation::BodyChanged {
            group: group.clone(),
            id: id.clone(),
            position: position.clone(),
            sent: sent.send.checksum.clone(),
            found: delivery.checksum.clone(),
        });
    }
    let tag = sent.send.tag.as_deref();
    if !delivered.filter.accepts(tag) {
        let tag = tag.map(str::to_owned);
        found.push(Violation::FilterMismatch { group: group.clone(), id: id.clone(), tag });
    }
    if let Outcome::Failed(error) = &sent.send.outcome {
        found.push(Violation::FailedSendDelivered { group, id, position, error: error.clone() });
    }
    found
}

fn lost_messages(
    view: &TopicView<'_>,
    name: &str,
    group: &GroupView<'_>,
    options: &Options,
    report: &mut Report,
) {
    let received: BTreeSet<&str> = group.deliveries.iter().filter_map(|d| d.delivery.id.as_deref()).collect();
    let key = group_key(view, name);
    for (id, sent) in &view.sends {
        let Some(receipt) = sent.send.outcome.ok() else { continue };
        if received.contains(id) || !group.expects(sent.send) || group.is_dead_letter(id) {
            continue;
        }
        if !must_be_delivered(view, id, sent, options) {
            continue;
        }
        let counts = report.groups.entry(key.clone()).or_default();
        if options.is_quarantined(id, Some(&receipt.message_id)) {
            counts.quarantined.push((*id).to_owned());
            continue;
        }
        if options.is_expired(id, Some(&receipt.message_id)) {
            counts.expired.push((*id).to_owned());
            continue;
        }
        counts.lost.push((*id).to_owned());
        report.violations.push(Violation::Lost {
            group: name.to_owned(),
            id: (*id).to_owned(),
            message_id: receipt.message_id.clone(),
        });
    }
}

/// Whether the message must be delivered, considering recalls and decisions of transactions.
fn must_be_delivered(view: &TopicView<'_>, id: &str, sent: &Sent<'_>, options: &Options) -> bool {
    match sent.send.kind {
        Kind::Normal | Kind::Fifo { .. } | Kind::Priority { .. } => true,
        Kind::Delay { .. } => {
            let recalls = view.recalls.get(id).into_iter().flatten();
            !recalls.into_iter().any(|recall| recall.outcome.is_possible())
        }
        // Classic decisions are never confirmed. So the producer must stay and answer checks until the consumers have
        // everything, and the broker must ask until it knows.
        Kind::Transaction if sent.protocol == Protocol::Classic => {
            let mut decisions = view.decisions.get(id).into_iter().flatten();
            options.keeps_progress() && decisions.all(|decision| decision.verdict == Verdict::Commit)
        }
        // A failover may truncate the commit, but not the message.
        Kind::Transaction => {
            let mut decisions = view.decisions.get(id).into_iter().flatten();
            options.keeps_progress()
                && decisions
                    .any(|decision| decision.verdict == Verdict::Commit && decision.outcome.ok().is_some())
        }
    }
}
