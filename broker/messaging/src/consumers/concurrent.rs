//! The cursor of a consumer group without FIFO order. Messages are delivered, settled and redelivered independently of
//! each other.
//!
//! `due` contains each lease once, sorted by expiry.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::Timestamp;

use crate::consumers::delivery::{LOOK_AHEAD, Lease, Leases, QueueReceive, is_due};
use crate::consumers::group::MAX_UNACKED;
use crate::queues::index::QueueIndex;
use crate::queues::tags::TagMatch;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ConcurrentCursor {
    next: u64,
    /// Shared with frozen states, and copied before the next change.
    leases: Arc<Leases>,
    due: BTreeSet<(Timestamp, u64)>,
}

impl ConcurrentCursor {
    /// Restores a cursor. All `leases` have offsets below `next`.
    pub(crate) fn restored(next: u64, leases: Leases) -> Self {
        let due = leases.iter().map(|(offset, lease)| (lease.expires_at, *offset)).collect();
        Self { next, leases: Arc::new(leases), due }
    }

    pub(crate) const fn leases(&self) -> &Arc<Leases> {
        &self.leases
    }

    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn trim(&mut self, index: &QueueIndex) {
        let start = index.start();
        self.next = self.next.max(start);
        let kept = Arc::make_mut(&mut self.leases).split_off(&start);
        self.leases = Arc::new(kept);
        self.due.retain(|(_, offset)| *offset >= start);
    }

    fn is_full(&self) -> bool {
        self.leases.len() >= MAX_UNACKED
    }

    pub(crate) fn has_due(&self, now: Timestamp) -> bool {
        self.due.first().is_some_and(|(at, _)| is_due(*at, now))
    }

    pub(crate) fn count_due(&self, now: Timestamp, most: usize) -> usize {
        self.due.iter().take_while(|(at, _)| is_due(*at, now)).take(most).count()
    }

    pub(crate) fn count_new(&self, index: &QueueIndex, tags: &TagMatch, most: usize) -> usize {
        let room = MAX_UNACKED.saturating_sub(self.leases.len());
        index.count_matches(self.next, tags, most.min(room), LOOK_AHEAD)
    }

    pub(crate) fn next_due(&self, now: Timestamp) -> Option<Timestamp> {
        let after = (Bound::Excluded((now, u64::MAX)), Bound::Unbounded);
        self.due.range(after).next().map(|(at, _)| *at)
    }

    pub(crate) fn due_offsets(&self, now: Timestamp, max: usize) -> Vec<u64> {
        let due = self.due.iter().take_while(|(at, _)| is_due(*at, now));
        due.take(max).map(|(_, offset)| *offset).collect()
    }

    pub(crate) fn new_offsets(&self, index: &QueueIndex, max: usize) -> Vec<u64> {
        if self.is_full() {
            return Vec::new();
        }
        (self.next.max(index.start())..index.end()).take(max).collect()
    }

    pub(crate) fn deliver_due(&mut self, receive: &mut QueueReceive<'_>) {
        let context = receive.context;
        let leases = Arc::make_mut(&mut self.leases);
        let first = receive.received.deliveries.len();
        while !receive.is_full()
            && let Some((_, offset)) = self.due.first().copied().filter(|(at, _)| is_due(*at, context.now()))
            && let Some(message) = receive.find(offset)
        {
            self.due.pop_first();
            let (Some(message), Some(lease)) = (message, leases.get_mut(&offset)) else {
                leases.remove(&offset);
                continue;
            };
            if context.is_exhausted(lease.attempt) {
                leases.remove(&offset);
                receive.received.dead_letters.push(message);
                continue;
            }
            let attempt = lease.attempt.saturating_add(u32::from(!planted(Fault::AttemptNotCounted)));
            *lease = context.lease(attempt);
            receive.deliver(offset, message, attempt);
        }
        // Delivered messages are added only after the loop. With a visibility timeout of zero they are due again
        // immediately.
        let delivered = receive.received.deliveries[first..].iter();
        self.due.extend(delivered.map(|delivery| (context.expires_at, delivery.offset.0)));
    }

    pub(crate) fn deliver_new(&mut self, receive: &mut QueueReceive<'_>) {
        let (index, context) = (receive.index, receive.context);
        self.next = self.next.max(index.start());
        while !receive.is_full() && !self.is_full() {
            let Some((offset, message)) = index.next_match(self.next, &context.tags) else {
                self.next = index.end();
                return;
            };
            let matches = receive.matches(offset, &message);
            self.next = if matches.is_some() { offset + 1 } else { offset };
            match matches {
                Some(true) => {}
                Some(false) => continue,
                None => return,
            }
            if planted(Fault::SkipMessage) && receive.received.deliveries.len() + 1 == context.max {
                self.next = (offset + 2).min(index.end());
            }
            Arc::make_mut(&mut self.leases).insert(offset, context.lease(1));
            self.due.insert((context.expires_at, offset));
            receive.deliver(offset, message, 1);
        }
    }

    pub(crate) fn settle(&mut self, _index: &QueueIndex, offset: u64, lease: Lease) {
        self.due.remove(&(lease.expires_at, offset));
        Arc::make_mut(&mut self.leases).remove(&offset);
    }

    /// Settles a message that is in flight or new. New messages before it get the lease `passed`. Returns false,
    /// without any effect, if too many messages would be in flight.
    pub(crate) fn settle_out_of_turn(&mut self, offset: u64, passed: Lease) -> bool {
        if offset > self.next && self.leases.len() as u64 + (offset - self.next) > MAX_UNACKED as u64 {
            return false;
        }
        let leases = Arc::make_mut(&mut self.leases);
        leases.extend((self.next..offset).map(|offset| (offset, passed)));
        self.due.extend((self.next..offset).map(|offset| (passed.expires_at, offset)));
        if let Some(lease) = leases.remove(&offset) {
            self.due.remove(&(lease.expires_at, offset));
        }
        self.next = self.next.max(offset + 1);
        true
    }

    pub(crate) fn change(&mut self, _index: &QueueIndex, offset: u64, lease: Lease, changed: Lease) {
        self.due.remove(&(lease.expires_at, offset));
        self.due.insert((changed.expires_at, offset));
        Arc::make_mut(&mut self.leases).insert(offset, changed);
    }
}
