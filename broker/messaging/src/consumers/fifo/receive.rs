//! Delivers messages from a FIFO cursor: first messages that are due again, then new ones. Messages of locked groups
//! are left out.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstay_planted::{Fault, planted};
use mainstay_record::Timestamp;

use super::{DueEntry, FifoCursor, LockedGroup, NOW};
use crate::consumers::delivery::{Lease, QueueReceive, is_due};
use crate::queues::index::QueueIndex;
use crate::types::message_group::MessageGroup;
use crate::types::receipt_handle::DeliveryToken;

/// The result of delivering an expired message again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Redelivery {
    Delivered,
    Settled,
    /// The leader has not evaluated the message, so it remains unchanged.
    NotEvaluated,
}

impl FifoCursor {
    pub(crate) fn deliver_due(&mut self, receive: &mut QueueReceive<'_>) {
        let (index, context) = (receive.index, receive.context);
        let mut delivered = Vec::new();
        let mut not_evaluated = Vec::new();
        while !receive.is_full()
            && let Some((at, entry)) = self.first_due().filter(|(at, _)| is_due(*at, context.now()))
        {
            self.due.remove(&(at, entry));
            match entry {
                DueEntry::Message(offset) => match self.deliver_again(offset, true, receive) {
                    Redelivery::Delivered => delivered.push(entry),
                    Redelivery::Settled => {}
                    Redelivery::NotEvaluated => not_evaluated.push((at, entry)),
                },
                DueEntry::MessageGroup(message_group) => {
                    self.deliver_group(message_group, receive);
                    delivered.push(entry);
                }
            }
        }
        self.due.extend(not_evaluated);
        // Delivered messages are added only after the loop. With a visibility timeout of zero they are due again
        // immediately.
        for entry in delivered {
            match entry {
                DueEntry::Message(_) => drop(self.due.insert((context.expires_at, entry))),
                DueEntry::MessageGroup(message_group) => self.reschedule(message_group, index),
            }
        }
    }

    /// Delivers messages of a group that has none in flight: first its unsettled messages, then waiting ones.
    fn deliver_group(&mut self, message_group: MessageGroup, receive: &mut QueueReceive<'_>) {
        let (index, context) = (receive.index, receive.context);
        let Some(locked) = self.locked_groups.get(&message_group) else { return };
        let (before, mut from) = (locked.in_flight.clone(), locked.from);
        let (mut is_head, mut redelivers, mut is_cut_off) = (true, false, false);
        for offset in before {
            is_cut_off |=
                redelivers && context.features.redelivers_unevaluated() && receive.find(offset).is_none();
            if is_cut_off || receive.is_full() {
                self.revoke_acknowledgement(offset, context.now());
                continue;
            }
            if !redelivers && self.leases.get(&offset).is_some_and(Lease::is_acknowledged) {
                self.settle_expired(index, offset);
                continue;
            }
            match self.deliver_again(offset, is_head, receive) {
                Redelivery::NotEvaluated => return,
                Redelivery::Delivered => redelivers = true,
                Redelivery::Settled => {}
            }
            is_head = false;
        }
        if redelivers && context.features.redelivers_acknowledged() {
            // The messages after a failed one wait until it is settled.
            receive.received.failed.insert(message_group);
            return;
        }
        while !receive.is_full()
            && !self.is_full()
            && let Some(offset) = self.next_waiting(message_group, from, index)
            && self.deliver_first_time(offset, receive)
        {
            from = offset + 1;
        }
        if let Some(locked) = self.locked_groups.get_mut(&message_group) {
            locked.from = from;
        }
    }

    /// Delivers an expired message again. Settles it instead if it does not match the filter or has used all of its
    /// attempts. The caller updates `due`.
    fn deliver_again(&mut self, offset: u64, counts: bool, receive: &mut QueueReceive<'_>) -> Redelivery {
        let Some(message) = receive.find(offset) else { return Redelivery::NotEvaluated };
        let leases = Arc::make_mut(&mut self.leases);
        if let (Some(message), Some(lease)) = (message, leases.get_mut(&offset)) {
            if !(counts && receive.context.is_exhausted(lease.attempt)) {
                let counted = counts && !planted(Fault::AttemptNotCounted);
                // A delivery that was never sent to a consumer does not count, so the attempt may be 0 here.
                let attempt = lease.attempt.saturating_add(counted.into()).max(1);
                *lease = receive.context.lease_after(*lease, attempt);
                receive.deliver(offset, message, attempt);
                return Redelivery::Delivered;
            }
            receive.received.dead_letters.push(message);
        }
        self.settle_expired(receive.index, offset);
        Redelivery::Settled
    }

    /// The caller updates `due`.
    fn settle_expired(&mut self, index: &QueueIndex, offset: u64) {
        Arc::make_mut(&mut self.leases).remove(&offset);
        if let Some(locked) =
            index.get(offset).and_then(|message| self.locked_groups.get_mut(&message.message_group?))
        {
            locked.in_flight.remove(&offset);
        }
    }

    /// Revokes the acknowledgement of a message because an earlier one is delivered again. The message did not fit into
    /// this receive or was not evaluated for it, so the next one delivers it.
    fn revoke_acknowledgement(&mut self, offset: u64, now: Timestamp) {
        if self.leases.get(&offset).is_some_and(Lease::is_acknowledged)
            && let Some(lease) = Arc::make_mut(&mut self.leases).get_mut(&offset)
        {
            lease.expires_at = now;
        }
    }

    /// Delivers a message for the first time if it matches the filter. Returns false if the leader has not evaluated
    /// it.
    fn deliver_first_time(&mut self, offset: u64, receive: &mut QueueReceive<'_>) -> bool {
        let Some(message) = receive.find(offset) else { return false };
        let Some(message) = message else { return true };
        Arc::make_mut(&mut self.leases).insert(offset, receive.context.lease(1));
        if let Some(message_group) = message.message_group {
            let locked = || LockedGroup { in_flight: BTreeSet::new(), from: 0, due: NOW };
            let locked = self.locked_groups.entry(message_group).or_insert_with(locked);
            locked.in_flight.insert(offset);
            locked.from = locked.from.max(offset + 1);
        }
        receive.deliver(offset, message, 1);
        true
    }

    pub(crate) fn deliver_new(&mut self, receive: &mut QueueReceive<'_>) {
        let (index, context) = (receive.index, receive.context);
        self.next = self.next.max(index.start());
        let (mut delivered, reach) = (BTreeSet::new(), receive.others.reach(self.next));
        while !receive.is_full() && !self.is_full() && self.next < reach {
            let Some((offset, message)) = index.next_match(self.next, &context.tags) else {
                self.next = index.end();
                break;
            };
            if receive.others.hold_back(&message) {
                self.next = offset;
                break;
            }
            let waits = message.message_group.is_some_and(|message_group| {
                // A message group that has failed in another queue is not locked here, so nothing would come back
                // for a message that waits.
                let may_wait =
                    self.locked_groups.contains_key(&message_group) || !context.features.fails_per_queue();
                may_wait && receive.received.failed.contains(&message_group)
                    || !self.may_follow(message_group, offset, receive)
            });
            if waits || self.deliver_first_time(offset, receive) {
                self.next = offset + 1;
            } else {
                self.next = offset;
                break;
            }
            match message.message_group {
                Some(message_group) if !waits => drop(delivered.insert(message_group)),
                None if self.leases.contains_key(&offset) => {
                    self.due.insert((context.expires_at, DueEntry::Message(offset)));
                }
                _ => {}
            }
        }
        delivered.into_iter().for_each(|message_group| self.reschedule(message_group, index));
    }

    /// Whether this receive may deliver a new message of the group: no other receive has messages of the group in
    /// flight, and none are waiting.
    fn may_follow(&self, message_group: MessageGroup, offset: u64, receive: &QueueReceive<'_>) -> bool {
        let Some(locked) = self.locked_groups.get(&message_group) else { return true };
        if planted(Fault::FifoOvertakes) {
            return true;
        }
        let token = receive.context.token;
        let ours = |offset: &u64| self.leases.get(offset).is_some_and(|lease| lease.token == token);
        locked.in_flight.iter().all(ours)
            && receive.index.next_in_message_group(message_group, locked.from) == Some(offset)
    }

    pub(crate) fn repeat_deliveries(&mut self, before: DeliveryToken, receive: &mut QueueReceive<'_>) {
        let (index, context) = (receive.index, receive.context);
        let live = |lease: &Lease| lease.token == before && !is_due(lease.expires_at, context.now());
        let leases = self.leases.iter().filter(|(_, lease)| live(lease));
        let again: Vec<(u64, Lease)> = leases.map(|(offset, lease)| (*offset, *lease)).collect();
        for (offset, lease) in again {
            if receive.is_full() {
                return;
            }
            if let Some(message) = index.get(offset) {
                self.change(index, offset, lease, context.lease_after(lease, lease.attempt));
                receive.deliver(offset, message, lease.attempt);
            }
        }
    }
}
