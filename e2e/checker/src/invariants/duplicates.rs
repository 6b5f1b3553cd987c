//! Duplicates. A retry with the same message id stores no second copy in the same broker group within the deduplication
//! window. After that, or if the client library uses a new id, each request may store one copy. If a library does not
//! report the number of requests, its maximum counts. Several deliveries of one copy are attempts, not duplicates.
//!
//! With the classic protocol, each request may always store one copy. Copies in a retry topic are attempts.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::group_key;
use crate::Options;
use crate::history::{Kind, Position, Protocol};
use crate::report::{Report, Violation};
use crate::view::{Sent, TopicView};

/// Maximum requests for one send by a client library that does not report their number.
const MAX_TRIES: u32 = 3;
/// A send that took less time is within the broker's deduplication window, even after a failover.
const DEDUPLICATION_WINDOW: Duration = Duration::from_secs(50);

/// The positions and message ids under which the message of one send was delivered.
#[derive(Default)]
struct Copies<'a> {
    positions: BTreeSet<&'a Position>,
    message_ids: BTreeSet<&'a str>,
}

pub(super) fn check(view: &TopicView<'_>, options: &Options, report: &mut Report) {
    for (name, group) in &view.groups {
        let mut sends: BTreeMap<&str, Copies<'_>> = BTreeMap::new();
        for delivered in group.deliveries.iter().filter(|delivered| !delivered.delivery.position.is_retry()) {
            if let Some(id) = delivered.delivery.id.as_deref() {
                let copies = sends.entry(id).or_default();
                copies.positions.insert(&delivered.delivery.position);
                copies.message_ids.insert(&delivered.delivery.message_id);
            }
        }
        let mut duplicates = 0;
        for (id, copies) in sends {
            let count = copies.positions.len();
            duplicates += count as u64 - 1;
            let Some(sent) = view.sends.get(id) else { continue };
            let allowed = allowed(id, sent, &copies, options);
            if count > allowed as usize && !some_lack_queue(&copies.positions) {
                report.violations.push(Violation::Duplicate {
                    group: (*name).to_owned(),
                    id: id.to_owned(),
                    positions: copies.positions.into_iter().cloned().collect(),
                    allowed,
                });
            }
        }
        report.groups.entry(group_key(view, name)).or_default().duplicates = duplicates;
    }
}

/// The allowed number of stored copies.
fn allowed(id: &str, sent: &Sent<'_>, copies: &Copies<'_>, options: &Options) -> u32 {
    let send = sent.send;
    let by_tries = send.tries.unwrap_or(MAX_TRIES).max(1);
    let [message_id] = copies.message_ids.iter().copied().collect::<Vec<_>>()[..] else { return by_tries };
    let took = send.call.completed.map_or(Duration::ZERO, |completed| completed.since(send.call.invoked));
    let may_be_released_again =
        matches!(send.kind, Kind::Delay { .. } | Kind::Transaction) && !options.keeps_progress();
    if may_be_released_again {
        // A failover may truncate its release into the queue, which is then repeated, any number of times.
        return u32::MAX;
    }
    let stored_once = options.stored_once && sent.protocol == Protocol::Grpc;
    if stored_once && took < DEDUPLICATION_WINDOW && !options.is_quarantined(id, Some(message_id)) {
        by_tries.min(broker_groups(&copies.positions))
    } else {
        by_tries
    }
}

/// The number of broker groups with a copy. Positions that name no broker count as one group.
fn broker_groups(positions: &BTreeSet<&Position>) -> u32 {
    let names: BTreeSet<Option<&str>> = positions.iter().map(|position| position.broker()).collect();
    names.len() as u32
}

/// Whether only some consumers of the group report queues. Then one copy may look like two.
fn some_lack_queue(positions: &BTreeSet<&Position>) -> bool {
    let with_queue = positions.iter().filter(|position| position.queue.is_some()).count();
    with_queue > 0 && with_queue < positions.len()
}
