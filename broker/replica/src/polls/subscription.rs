//! The polls of one consumer group on one topic: which get a receive next, and how many at once.
//!
//! Invariant: a poll gets a receive only if the receives already in flight (on their way through the log) leave
//! messages for it. Polls are served in the order in which they arrived. Equivalent polls are examined together, so
//! many of them cost no more than one.
//!
//! A poll whose filter rejects every message gets a receive, too, so that its consumer group skips these messages.
//! Pauses between such receives keep the log small.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_messaging::{QueueSelection, Receive};
use mainstay_record::Timestamp;

use super::{Available, Backlog, WaitingPoll};
use crate::input::Poll;

/// Pause between two receives of a consumer group that only skip messages.
pub(super) const SKIP_PAUSE_MS: u64 = 200;
/// This many messages are skipped without a pause.
pub(super) const SKIP_AT_ONCE: u64 = 4096;
/// Most messages that are counted. This also limits how many messages the receives in flight may ask for.
const MAX_COUNTED: usize = 4096;

#[derive(Default)]
pub(super) struct SubscriptionPolls {
    /// One map of polls by arrival for each set of equivalent polls. No map is empty.
    waiting: Vec<BTreeMap<u64, Poll>>,
    /// Arrivals of polls that may repeat an earlier attempt id.
    may_repeat: BTreeSet<u64>,
    in_flight: ReceivesInFlight,
    /// When the subscription is next woken by time.
    pub(super) due: Option<Timestamp>,
    /// When a receive was last started only to skip messages.
    last_skip: Option<Timestamp>,
}

/// The receives in flight.
#[derive(Default)]
struct ReceivesInFlight(Vec<Reserved>);

/// The receives in flight that name the same queues, and how many messages they may take.
struct Reserved {
    queues: QueueSelection,
    receives: usize,
    messages: usize,
    /// No other receive may take from these queues meanwhile.
    exclusive: bool,
}

impl ReceivesInFlight {
    fn begin(&mut self, receive: &Receive, exclusive: bool) {
        let messages = receive.max as usize;
        match self.0.iter_mut().find(|reserved| reserved.queues == receive.queues) {
            Some(reserved) => {
                reserved.receives += 1;
                reserved.messages += messages;
            }
            None => {
                let queues = receive.queues.clone();
                self.0.push(Reserved { queues, receives: 1, messages, exclusive });
            }
        }
    }

    fn end(&mut self, receive: &Receive) {
        let Some(at) = self.0.iter().position(|reserved| reserved.queues == receive.queues) else { return };
        let reserved = &mut self.0[at];
        reserved.receives -= 1;
        reserved.messages = reserved.messages.saturating_sub(receive.max as usize);
        if reserved.receives == 0 {
            self.0.swap_remove(at);
        }
    }

    /// How many messages the receives in flight may take from these queues. `None` if one of them is exclusive.
    fn reserved(&self, queues: &QueueSelection) -> Option<usize> {
        let mut others = self.0.iter().filter(|other| overlap(&other.queues, queues));
        others.try_fold(0, |messages, other| (!other.exclusive).then_some(messages + other.messages))
    }

    fn leaves_free(&self, queues: &QueueSelection) -> bool {
        !self.0.iter().any(|other| overlap(&other.queues, queues))
    }

    const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// The polls that get a receive now.
#[derive(Default)]
pub(super) struct Ready {
    pub(super) taken: Vec<WaitingPoll>,
    /// When the next receive may be started only to skip messages.
    pub(super) skip_at: Option<Timestamp>,
}

/// A poll that may get a receive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct EligiblePoll {
    arrival: u64,
    /// Index in `waiting` of the map that holds the poll.
    set: usize,
    messages: usize,
}

fn overlap(one: &QueueSelection, other: &QueueSelection) -> bool {
    match (one, other) {
        (QueueSelection::Only(one), QueueSelection::Only(other)) => one.iter().any(|q| other.contains(q)),
        _ => true,
    }
}

/// Whether two polls would get the same messages.
fn are_equivalent(one: &Poll, other: &Poll) -> bool {
    let (a, b) = (&one.receive, &other.receive);
    let same_filter = match (&one.property_filter, &other.property_filter) {
        (None, None) => true,
        (Some(one), Some(other)) => one.is_equivalent(other),
        _ => false,
    };
    same_filter && a.max == b.max && a.queues == b.queues && a.filter == b.filter
}

impl SubscriptionPolls {
    pub(super) fn requeue(&mut self, WaitingPoll { arrival, poll }: WaitingPoll) {
        if poll.receive.attempt_id.is_some() {
            self.may_repeat.insert(arrival);
        }
        let equivalent = |polls: &&mut BTreeMap<u64, Poll>| {
            polls.values().next().is_some_and(|a| are_equivalent(a, &poll))
        };
        match self.waiting.iter_mut().find(equivalent) {
            Some(polls) => drop(polls.insert(arrival, poll)),
            None => self.waiting.push(BTreeMap::from([(arrival, poll)])),
        }
    }

    pub(super) fn remove(&mut self, arrival: u64) -> Option<WaitingPoll> {
        self.may_repeat.remove(&arrival);
        let at = self.waiting.iter().position(|polls| polls.contains_key(&arrival))?;
        let poll = self.waiting[at].remove(&arrival)?;
        if self.waiting[at].is_empty() {
            self.waiting.swap_remove(at);
        }
        Some(WaitingPoll { arrival, poll })
    }

    /// Removes a poll if its client has disconnected. Returns whether it is gone.
    pub(super) fn remove_if_closed(&mut self, arrival: u64) -> bool {
        let poll = self.waiting.iter().find_map(|polls| polls.get(&arrival));
        let is_closed = poll.is_none_or(|poll| poll.reply.is_closed());
        if is_closed {
            self.remove(arrival);
        }
        is_closed
    }

    pub(super) fn into_waiting(self) -> impl Iterator<Item = WaitingPoll> {
        let polls = self.waiting.into_iter().flatten();
        polls.map(|(arrival, poll)| WaitingPoll { arrival, poll })
    }

    pub(super) const fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Whether there is neither a poll nor a receive in flight.
    pub(super) const fn is_idle(&self) -> bool {
        self.waiting.is_empty() && self.in_flight.is_empty()
    }

    /// The receive is applied or abandoned.
    pub(super) fn receive_done(&mut self, receive: &Receive) {
        self.in_flight.end(receive);
        // A consumer that repeats an attempt id gets the same messages again.
        if receive.attempt_id.is_some() {
            let polls = self.waiting.iter().flatten();
            let same = polls.filter(|(_, poll)| poll.receive.attempt_id == receive.attempt_id);
            self.may_repeat.extend(same.map(|(arrival, _)| *arrival));
        }
    }

    /// Removes and returns the polls that get a receive now.
    pub(super) fn take_ready(&mut self, now: Timestamp, backlog: &impl Backlog) -> Ready {
        let mut ready = Ready::default();
        self.take_repeated(backlog, &mut ready);
        let (mut candidates, refused) = self.candidates(backlog);
        candidates.sort_unstable();
        let mut starting = Vec::new();
        for candidate in candidates {
            let Some(poll) = self.waiting[candidate.set].get(&candidate.arrival) else { continue };
            let (queues, exclusive) = (&poll.receive.queues, poll.property_filter.is_some());
            if exclusive && !self.in_flight.leaves_free(queues) {
                // Otherwise, later polls could overtake this one for ever.
                break;
            }
            if self.in_flight.reserved(queues).is_some_and(|reserved| reserved < candidate.messages) {
                self.in_flight.begin(&poll.receive, exclusive);
                starting.push(candidate.arrival);
            }
        }
        // Messages are skipped for the whole consumer group, so no receive in flight may still want them.
        if let Some((arrival, count)) = refused.filter(|_| self.in_flight.is_empty()) {
            let paused_until =
                self.last_skip.map(|at| at.plus_millis(SKIP_PAUSE_MS)).filter(|end| *end > now);
            if paused_until.is_none() || count >= SKIP_AT_ONCE {
                self.last_skip = Some(now);
                let poll = self.waiting.iter().find_map(|polls| polls.get(&arrival));
                if let Some(poll) = poll {
                    self.in_flight.begin(&poll.receive, true);
                    starting.push(arrival);
                }
            } else {
                ready.skip_at = paused_until;
            }
        }
        ready.taken.extend(starting.into_iter().filter_map(|arrival| self.remove(arrival)));
        ready
    }

    /// Polls that repeat an attempt id do not wait for others, because their messages are already assigned to them.
    fn take_repeated(&mut self, backlog: &impl Backlog, ready: &mut Ready) {
        for arrival in std::mem::take(&mut self.may_repeat) {
            let poll = self.waiting.iter().find_map(|polls| polls.get(&arrival));
            let Some(poll) = poll.filter(|poll| !poll.reply.is_closed() && backlog.repeats(&poll.receive))
            else {
                continue;
            };
            self.in_flight.begin(&poll.receive, false);
            ready.taken.extend(self.remove(arrival));
        }
    }

    /// Returns as many polls as there are messages for. Also returns the first poll whose filter rejects every message,
    /// with the number of messages to skip.
    fn candidates(&self, backlog: &impl Backlog) -> (Vec<EligiblePoll>, Option<(u64, u64)>) {
        let (mut candidates, mut refused) = (Vec::new(), None);
        for (set, polls) in self.waiting.iter().enumerate() {
            let Some((first, poll)) = polls.iter().find(|(_, poll)| !poll.reply.is_closed()) else {
                continue;
            };
            let Some(reserved) = self.in_flight.reserved(&poll.receive.queues) else { continue };
            let wanted = polls.len().saturating_mul(poll.receive.max as usize);
            match backlog.available(&poll.receive, reserved.saturating_add(wanted).min(MAX_COUNTED)) {
                Available::Messages(messages) => {
                    let free = messages.saturating_sub(reserved).div_ceil(poll.receive.max.max(1) as usize);
                    let open = polls.iter().filter(|(_, poll)| !poll.reply.is_closed());
                    let next = open.take(free.max(usize::from(poll.property_filter.is_some())));
                    candidates.extend(next.map(|(arrival, _)| EligiblePoll {
                        arrival: *arrival,
                        set,
                        messages,
                    }));
                }
                Available::FilteredOut(count) if refused.is_none_or(|(other, _)| *first < other) => {
                    refused = Some((*first, count));
                }
                Available::FilteredOut(_) | Available::Nothing => {}
            }
        }
        (candidates, refused)
    }
}
