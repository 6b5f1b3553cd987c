//! Traces a message in one queue for each consumer group: deliveries, acknowledgements and changes of the visibility
//! timeout.
//!
//! [`valid_lease`] decides whether a receipt handle is valid, as in the state machine.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_record::{RecordId, Timestamp};

use super::{EventKind, MessageEvent, RefusalReason, RequestKind};
use crate::command::{Command, Receive, ResetTo};
use crate::consumers::delivery::{Lease, Leases, valid_lease};
use crate::consumers::retry::RetryPolicy;
use crate::outcome::AckError;
use crate::trace::status::{DeliveryStatus, QueueEntry};
use crate::types::Revision;
use crate::types::names::GroupName;
use crate::types::receipt_handle::{DeliveryToken, ReceiptHandle};

/// The requests of one consumer group in the order of the log.
#[derive(Debug, Default)]
pub(super) struct GroupTrace {
    requests: Vec<(RecordId, Timestamp, TracedRequest, String)>,
    /// The tokens of all handles that clients used, and of the current delivery.
    tokens: BTreeSet<(RecordId, Timestamp)>,
    /// The current lease, if the message is in flight.
    last: Option<Lease>,
}

#[derive(Debug, Clone, Copy)]
enum TracedRequest {
    Deliver {
        until: Timestamp,
    },
    Acknowledge(DeliveryToken),
    Change {
        token: DeliveryToken,
        invisible_ms: u64,
        at_least_retry_delay: bool,
    },
    DeadLetter(DeliveryToken),
    /// The group moved to a position before or after the message.
    Reset {
        behind: bool,
    },
    /// The message moved to the dead-letter queue after its last attempt.
    OutOfAttempts,
}

/// Records the command if it concerns the message in one of its queues.
pub(super) fn observe(
    all: &mut BTreeMap<(usize, GroupName, Revision), GroupTrace>,
    entries: &[QueueEntry],
    record: RecordId,
    at: Timestamp,
    command: &Command,
) {
    let mut add =
        |handle: &ReceiptHandle, group: &GroupName, by: &str, action: fn(DeliveryToken) -> TracedRequest| {
            if let Some(position) = entries.iter().position(|entry| entry.delivered(handle)) {
                let trace = all.entry((position, group.clone(), handle.group)).or_default();
                trace.tokens.insert((handle.token.record, handle.token.made_at));
                trace.requests.push((record, at, action(handle.token), by.to_owned()));
            }
        };
    match command {
        Command::Ack(ack) => {
            ack.handles
                .iter()
                .for_each(|handle| add(handle, &ack.group, &ack.by, TracedRequest::Acknowledge));
        }
        Command::DeadLetter(dead) => add(&dead.handle, &dead.group, &dead.by, TracedRequest::DeadLetter),
        Command::ChangeInvisible(change) | Command::GiveBack(change) => {
            let position = entries.iter().position(|entry| entry.delivered(&change.handle));
            let Some(position) = position else { return };
            let trace = all.entry((position, change.group.clone(), change.handle.group)).or_default();
            let token = change.handle.token;
            trace.tokens.insert((token.record, token.made_at));
            let action = TracedRequest::Change {
                token,
                invisible_ms: change.invisible_ms,
                at_least_retry_delay: change.at_least_retry_delay,
            };
            trace.requests.push((record, at, action, change.by.clone()));
        }
        Command::ResetGroup(reset) => {
            for (position, trace) in of_group(all, &reset.group) {
                if let Some(entry) = entries.get(position).filter(|entry| entry.topic == reset.topic) {
                    let behind = match reset.to {
                        ResetTo::Earliest => false,
                        ResetTo::Latest => true,
                        ResetTo::Time(time) => entry.since < time,
                    };
                    trace.requests.push((record, at, TracedRequest::Reset { behind }, String::new()));
                }
            }
        }
        Command::SetOffset(set) => {
            for (position, trace) in of_group(all, &set.group) {
                let here = |entry: &&QueueEntry| (&entry.topic, entry.queue) == (&set.topic, set.queue);
                if let Some(entry) = entries.get(position).filter(here) {
                    let behind = entry.offset < set.offset;
                    trace.requests.push((record, at, TracedRequest::Reset { behind }, String::new()));
                }
            }
        }
        Command::Skip(skip) => {
            let place = (&skip.queue.topic, skip.queue.id, skip.offset);
            for (position, trace) in of_group(all, &skip.group) {
                if entries
                    .get(position)
                    .is_some_and(|entry| (&entry.topic, entry.queue, entry.offset) == place)
                {
                    trace.requests.push((record, at, TracedRequest::Reset { behind: true }, String::new()));
                }
            }
        }
        Command::Receive(receive) => {
            let moved_to_dead_letters = |entry: &QueueEntry| {
                entry.record == record && entry.topic.dead_letter_group().as_ref() == Some(&receive.group)
            };
            if entries.iter().any(moved_to_dead_letters) {
                for (position, trace) in of_group(all, &receive.group) {
                    if entries.get(position).is_some_and(|entry| entry.topic == receive.topic) {
                        trace.requests.push((record, at, TracedRequest::OutOfAttempts, String::new()));
                    }
                }
            }
        }
        _ => {}
    }
}

fn of_group<'a>(
    all: &'a mut BTreeMap<(usize, GroupName, Revision), GroupTrace>,
    group: &'a GroupName,
) -> impl Iterator<Item = (usize, &'a mut GroupTrace)> {
    all.iter_mut()
        .filter(move |((_, name, _), _)| name == group)
        .map(|((position, ..), trace)| (*position, trace))
}

impl GroupTrace {
    /// The trace of `group`, with its current delivery of the message if there is one.
    pub(super) fn now(entry: &QueueEntry, group: &GroupName) -> Self {
        let mut new = Self::default();
        let progress = entry.groups.iter().find(|(name, _)| name == group);
        if let Some((_, DeliveryStatus::InFlight { record, at, attempt, until })) = progress {
            let token = DeliveryToken { record: *record, made_at: *at };
            new.tokens.insert((*record, *at));
            new.last = Some(Lease { token, expires_at: *until, attempt: *attempt, counted: true });
        }
        new
    }

    /// Records that may have delivered the message.
    pub(super) fn deliveries(&self) -> impl Iterator<Item = RecordId> + '_ {
        self.tokens.iter().map(|(record, _)| *record)
    }

    pub(super) fn into_events(
        mut self,
        entry: &QueueEntry,
        group: &GroupName,
        retry: &RetryPolicy,
        receives: &BTreeMap<RecordId, (Timestamp, Receive)>,
    ) -> Vec<MessageEvent> {
        for (record, made_at) in std::mem::take(&mut self.tokens) {
            // After a forced promotion, the log may have another record at this index.
            if let Some((at, receive)) = receives.get(&record)
                && *at == made_at
                && (&receive.group, &receive.topic) == (group, &entry.topic)
            {
                let until = at.plus_millis(receive.invisible_ms);
                self.requests.push((record, made_at, TracedRequest::Deliver { until }, receive.by.clone()));
            }
        }
        self.requests.sort_by_key(|(record, ..)| *record);
        let mut replay = Replay {
            offset: entry.offset.0,
            retry,
            last: self.last,
            leases: Leases::new(),
            settled: false,
            attempt: 0,
        };
        let mut events: Vec<MessageEvent> = Vec::new();
        for (record, at, action, by) in self.requests {
            let token = DeliveryToken { record, made_at: at };
            let Some(kind) = replay.apply(token, action) else { continue };
            if let (EventKind::Renewed { until, .. }, Some(last)) = (kind, events.last_mut())
                && let EventKind::Renewed { times, until: before } = &mut last.kind
                && last.by == by
            {
                *times += 1;
                *before = until;
                continue;
            }
            events.push(MessageEvent { record, at, kind, group: Some(group.clone()), by });
        }
        events
    }
}

/// A cursor for a single message.
#[derive(Debug)]
struct Replay<'a> {
    offset: u64,
    retry: &'a RetryPolicy,
    /// The current lease according to the state.
    last: Option<Lease>,
    /// At most one.
    leases: Leases,
    /// Whether the message is settled, if it has no lease.
    settled: bool,
    attempt: u32,
}

impl Replay<'_> {
    /// Applies an action at the record of `token`. `None` if there is no event for it.
    fn apply(&mut self, token: DeliveryToken, action: TracedRequest) -> Option<EventKind> {
        let now = token.made_at;
        Some(match action {
            TracedRequest::Deliver { until } => {
                let lease = self.set_lease(Lease {
                    token,
                    expires_at: until,
                    attempt: self.attempt + 1,
                    counted: true,
                });
                self.attempt = lease.attempt;
                EventKind::Delivered { until: lease.expires_at }
            }
            TracedRequest::Acknowledge(claimed) => {
                self.settle(claimed, now, RequestKind::Acknowledge, EventKind::Acknowledged)
            }
            TracedRequest::DeadLetter(claimed) => {
                self.settle(claimed, now, RequestKind::DeadLetter, EventKind::DeadLettered)
            }
            TracedRequest::Change { token: claimed, invisible_ms, at_least_retry_delay } => {
                match valid_lease(&self.leases, self.offset, claimed, now) {
                    Ok(lease) => self.change(token, lease, invisible_ms, at_least_retry_delay),
                    Err(why) => EventKind::Refused(RequestKind::ChangeInvisible, RefusalReason::Handle(why)),
                }
            }
            TracedRequest::Reset { behind } => {
                self.leases.clear();
                self.settled = behind;
                return None;
            }
            TracedRequest::OutOfAttempts => {
                self.leases.clear();
                self.settled = true;
                return None;
            }
        })
    }

    /// Stores a lease. The lease from the state is used if it has the same token, because it is exact.
    fn set_lease(&mut self, lease: Lease) -> Lease {
        let lease = self.last.filter(|last| last.token == lease.token).unwrap_or(lease);
        self.leases.insert(self.offset, lease);
        lease
    }

    fn settle(
        &mut self,
        claimed: DeliveryToken,
        now: Timestamp,
        request: RequestKind,
        done: EventKind,
    ) -> EventKind {
        match valid_lease(&self.leases, self.offset, claimed, now) {
            Ok(_) => {
                self.leases.clear();
                self.settled = true;
                done
            }
            Err(AckError::NotInFlight) if self.settled => EventKind::Repeated(request),
            Err(why) => EventKind::Refused(request, RefusalReason::Handle(why)),
        }
    }

    fn change(&mut self, token: DeliveryToken, lease: Lease, invisible_ms: u64, failed: bool) -> EventKind {
        let least = if failed { self.retry.delay(lease.attempt).as_millis() as u64 } else { 0 };
        let until = token.made_at.plus_millis(invisible_ms.max(least));
        let until = self.set_lease(Lease { token, expires_at: until, ..lease }).expires_at;
        if !failed && until > lease.expires_at {
            EventKind::Renewed { times: 1, until }
        } else {
            EventKind::Postponed { failed, until }
        }
    }
}
