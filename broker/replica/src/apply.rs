//! Applies committed batches to the state machine, in order and a bounded part per step, and answers their requests.

use std::time::{Duration, Instant};

use mainstay_messaging::{ChangeInvisible, Command, Delivery, Outcome, Receive, Refusal};
use mainstay_record::{Batch, BatchKind, RecordId};
use mainstay_storage::Space;

use super::error::{ProposeError, ReceiveError};
use super::input::{Poll, Seen, Undelivered};
use super::polls::WaitingPoll;
use super::proposals::Waiter;
use super::replica::Replica;

/// When a message is redelivered whose consumer has disconnected before it got the message.
const REDELIVERY_DELAY: Duration = Duration::from_secs(1);
/// Approximate bytes of batches applied in one step.
const STEP_BYTES: usize = 1 << 20;

impl Replica {
    pub(super) fn apply(&mut self, now: Instant) {
        if !self.progress.is_behind() || self.is_fenced() {
            return;
        }
        // The process may have been paused, or the disk slow. Success is reported only if the lease is still held now.
        let lease_held = self.consensus.may_write(&self.consensus().view(self.host.clock.now()));
        match self.apply_committed(now, lease_held) {
            Ok(()) => self.snapshot_after_apply(now),
            Err(reason) => self.fence(&reason),
        }
    }

    fn apply_committed(&mut self, now: Instant, lease_held: bool) -> Result<(), String> {
        let batches = self.read(self.applied().next(), self.progress.at().committed, STEP_BYTES)?;
        for batch in &batches {
            if batch.header().kind == BatchKind::Data {
                self.apply_data(batch, now, lease_held)?;
            }
            self.progress.batch_applied(batch);
            self.memory.note_applied(batch);
        }
        self.host.metrics.applied(self.applied(), self.progress.at().committed);
        self.publisher.set_applied(self.applied());
        self.measure_state_after_apply();
        self.publish_metadata();
        batches.last().map_or(Ok(()), |last| self.verify_log_start(last.id().epoch, now))
    }

    pub(super) fn publish_metadata(&mut self) {
        if self.state.metadata_version() != self.publisher.metadata_version() {
            self.tenure.retain_groups(|group| self.state.group(group.as_str()).is_some());
            self.publisher.set_metadata(&self.state);
        }
    }

    /// A leader's state is caught up once it includes everything that was committed before the leader's epoch.
    pub(super) fn update_caught_up(&mut self) {
        let is_current = self.applied() == self.progress.at().committed;
        if !self.tenure.is_caught_up() && self.view().serving && is_current {
            self.tenure.set_caught_up(true);
            self.raise_features(self.host.clock.instant());
            self.polls.wake(mainstay_messaging::Wake::All);
            self.publish();
        }
    }

    fn apply_without_waiters(&mut self, batch: &Batch) -> Result<(), String> {
        let header = batch.header();
        for (slot, record) in (0..).zip(batch.records()) {
            let id = RecordId { index: header.id.index, slot };
            let applied = self.state.apply_encoded(id, header.timestamp, &record);
            applied.map_err(|error| inapplicable(id, &error))?;
        }
        Ok(())
    }

    /// On a leader, also wakes long polls and sends each waiter the outcomes of its records.
    fn apply_data(&mut self, batch: &Batch, now: Instant, lease_held: bool) -> Result<(), String> {
        let wakes_polls = self.tenure.is_caught_up() && !self.polls.is_idle();
        let mut waiters = match self.proposals.take(batch.id()) {
            None if !wakes_polls => return self.apply_without_waiters(batch),
            waiters => waiters.into_iter().flatten().peekable(),
        };
        let mut records = (0..).zip(batch.records());
        while let Some((slot, record)) = records.next() {
            if let Some(placed) = waiters.next_if(|placed| placed.slot == slot) {
                let commands = placed.waiter.commands();
                let more = commands.len().saturating_sub(1);
                let outcomes = self.apply_commands(batch, slot, commands);
                // A client that learns of a new topic must find it in the metadata.
                self.publish_metadata();
                self.answer(placed.waiter, outcomes, now, lease_held);
                if more > 0 {
                    records.nth(more - 1);
                }
            } else {
                let id = RecordId { index: batch.index(), slot };
                let command = Command::decode(&record).map_err(|error| inapplicable(id, &error))?;
                let outcome = self.apply_commands(batch, slot, std::slice::from_ref(&command)).pop();
                if let Command::Receive(receive) = command {
                    self.polls.receive_done(&receive);
                    // The client has already got an error for this receive.
                    if let Some(Outcome::Received { deliveries, .. }) = outcome {
                        self.return_undelivered(receive, &deliveries, now);
                    }
                }
            }
        }
        Ok(())
    }

    /// Applies the commands of the records of `batch` that start at the slot `first`.
    fn apply_commands(&mut self, batch: &Batch, first: u32, commands: &[Command]) -> Vec<Outcome> {
        let (index, timestamp) = (batch.index(), batch.header().timestamp);
        let apply = |(slot, command)| {
            let outcome = self.state.apply(RecordId { index, slot }, timestamp, command);
            match command {
                Command::ReleaseDue(_) => self.tenure.release_applied(),
                Command::CopyForward(_) => self.retention.note_copy(index),
                // Otherwise the new consumer group would count as unused since this leader took over.
                Command::CreateGroup(create) | Command::AutoCreateGroup(create)
                    if outcome == (Outcome::GroupCreated { created: true }) =>
                {
                    self.tenure.note_use(&create.name, self.host.clock.instant());
                }
                _ => {}
            }
            for wake in outcome.wakes(command) {
                self.polls.note_applied(wake);
            }
            outcome
        };
        (first..).zip(commands).map(apply).collect()
    }

    fn answer(&mut self, waiter: Waiter, mut outcomes: Vec<Outcome>, now: Instant, lease_held: bool) {
        let waited = now.saturating_duration_since(waiter.since());
        self.host.metrics.answered(waited, waiter.commands(), &outcomes);
        match waiter {
            Waiter::Proposal(proposal) => {
                let answer = if lease_held { Ok(outcomes) } else { Err(ProposeError::LeadershipLost) };
                let _ = proposal.reply.send(answer);
            }
            Waiter::Poll { waiting, .. } => {
                self.polls.receive_done(&waiting.poll.receive);
                match outcomes.pop() {
                    _ if !lease_held => {
                        let _ = waiting.poll.reply.send(Err(ProposeError::LeadershipLost.into()));
                    }
                    Some(Outcome::Received { deliveries, .. }) => self.answer_poll(*waiting, deliveries, now),
                    Some(Outcome::Refused(refusal)) => {
                        let _ = waiting.poll.reply.send(Err(ReceiveError::Refused(refusal)));
                    }
                    _ => self.polls.requeue(*waiting),
                }
            }
            Waiter::Internal { .. } => {}
        }
    }

    fn answer_poll(&mut self, mut waiting: WaitingPoll, deliveries: Vec<Delivery>, now: Instant) {
        if deliveries.is_empty() && waiting.poll.deadline > now {
            if let Some(filter) = &mut waiting.poll.property_filter {
                filter.read_further();
            }
            self.polls.requeue(waiting);
        } else {
            let Poll { receive, reply, .. } = waiting.poll;
            if let Err(Ok(deliveries)) = reply.send(Ok(deliveries)) {
                self.return_undelivered(receive, &deliveries, now);
            }
        }
    }

    fn return_undelivered(&mut self, receive: Receive, deliveries: &[Delivery], now: Instant) {
        let Receive { group, topic, .. } = receive;
        let handles = deliveries.iter().map(|delivery| delivery.handle).collect();
        self.give_back(Undelivered { group, topic, handles, seen: Seen::Never }, now);
    }

    /// Schedules the redelivery of undelivered messages. If that fails, they are redelivered after their visibility
    /// timeout.
    pub(super) fn give_back(&mut self, undelivered: Undelivered, now: Instant) {
        let Undelivered { group, topic, handles, seen } = undelivered;
        let level = self.state.features();
        let refused = self.space.group() >= Space::Scarce || self.is_fenced();
        if handles.is_empty() || self.consensus().next_entry().is_none() || refused {
            return;
        }
        let change = |handle| {
            let (group, topic) = (group.clone(), topic.clone());
            let (invisible_ms, by) = (REDELIVERY_DELAY.as_millis() as u64, String::new());
            let change =
                ChangeInvisible { group, topic, handle, invisible_ms, at_least_retry_delay: false, by };
            match seen {
                Seen::Maybe => Command::ChangeInvisible(change),
                Seen::Never => Command::GiveBack(change).known_at(level),
            }
        };
        self.proposals.add_internal(handles.into_iter().map(change).collect(), now);
    }

    pub(super) fn receive_refusal(&self, receive: &Receive) -> Option<Refusal> {
        let Some(topic) = self.state.topic(receive.topic.as_str()) else {
            return Some(Refusal::UnknownTopic(receive.topic.to_string()));
        };
        if self.state.group(receive.group.as_str()).is_none() {
            return Some(Refusal::UnknownGroup(receive.group.to_string()));
        }
        Refusal::of_reading(topic).or_else(|| self.state.refusal_for_style(&receive.group, &receive.topic))
    }
}

fn inapplicable(record: RecordId, error: &impl std::fmt::Display) -> String {
    format!("record {}/{} cannot be applied: {error}", record.index, record.slot)
}
