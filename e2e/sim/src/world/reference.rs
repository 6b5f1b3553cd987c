//! Replays the complete log of a group from the first batch, including deleted ones. Every replica must match this
//! reference. The replay also shows whether retention has deleted too much.

use std::collections::BTreeSet;

use mainstay_messaging::{Command, DeliveryStatus, Outcome, Publish, QueueId, QueueOffset, Skip, State};
use mainstay_record::{Batch, BatchHeader, BatchKind, LogIndex, RecordId};

use super::World;
use crate::broker::Broker;
use crate::client::Subscribed;
use crate::oracle::Statistics;

/// Maximum batches between the proposal of a trim and its entry in the log. In the meantime, a new consumer group may
/// have started to need the messages.
const MAX_PENDING_BATCHES: usize = 64;

/// The complete log, and the state after all of it.
#[derive(Debug)]
pub(super) struct Reference {
    pub(super) log: Vec<Batch>,
    state: State,
    /// Messages that retention has deleted before every group received them, because they were old enough, and
    /// those that the administrator has purged or skipped.
    pub(super) expired: BTreeSet<String>,
    /// The first batch with unconsumed messages, after each batch of the log.
    unconsumed: Vec<LogIndex>,
    /// The first trim that deleted too much.
    violation: Option<String>,
}

impl World {
    /// Replays the log, and compares all replicas with the result.
    pub(super) fn reference(&mut self) -> Result<Reference, String> {
        let last = self.brokers().map(|(_, broker)| broker.last()).max().ok_or("no replica is left")?;
        let state = State::new(self.plan.group, self.plan.groups);
        let mut reference = Reference::new(state, self.oracle.history(last)?);
        let subscriptions = self.subscriptions();
        reference.replay(self.plan.retention.max_age_ms, &subscriptions, &mut self.oracle.statistics)?;
        if let Some(what) = reference.violation.take() {
            self.oracle.violated("trims-only-expired", what);
        }
        for (node, broker) in self.brokers() {
            match broker.batches() {
                // The replica has not noticed the damage of its disk yet.
                Err(_) if self.machines[node].damaged => {}
                // The replica has not recovered from the damage of its disk yet.
                _ if self.machines[node].damaged && !broker.counts() => {}
                read => reference.compare(node, broker, &read?)?,
            }
        }
        Ok(reference)
    }
}

impl Reference {
    fn new(state: State, log: Vec<Batch>) -> Self {
        Self { log, state, expired: BTreeSet::new(), unconsumed: Vec::new(), violation: None }
    }

    fn compare(&self, node: usize, broker: &Broker, log: &[Batch]) -> Result<(), String> {
        let base = broker.log().base.index;
        let state = broker.state().ok_or_else(|| format!("node {node} has ended"))?;
        let rest = self.log.get(base.0 as usize..).unwrap_or_default();
        if rest != log {
            let at = rest.iter().zip(log).position(|(a, b)| a != b).unwrap_or(rest.len().min(log.len()));
            let (one, two) = (rest.len(), log.len());
            return Err(format!(
                "the log of node {node} starts after {base}, has {two} batches instead of {one}, and differs after {at}"
            ));
        }
        if *state != self.state {
            return Err(format!("node {node} has a state that does not match its log"));
        }
        if state.first_needed().is_some_and(|needed| needed <= base) {
            return Err(format!("node {node} has deleted messages that are still needed"));
        }
        Ok(())
    }

    fn replay(
        &mut self,
        max_age_ms: Option<u64>,
        all: &[Subscribed],
        statistics: &mut Statistics,
    ) -> Result<(), String> {
        for at in 0..self.log.len() {
            let batch = self.log[at].clone();
            let header = batch.header();
            let records = batch.records().filter(|_| header.kind == BatchKind::Data);
            for (slot, record) in (0..).zip(records) {
                let command = Command::decode(&record).map_err(|error| format!("{}: {error}", header.id))?;
                let before = match command {
                    Command::Trim(trim) if self.state.trims(trim.through) => Some(self.state.clone()),
                    Command::TrimConsumed(_) | Command::TrimTopic(_) | Command::PurgeTopic(_) => {
                        Some(self.state.clone())
                    }
                    _ => None,
                };
                let id = RecordId { index: header.id.index, slot };
                let outcome = self.state.apply(id, header.timestamp, &command);
                statistics.count(&outcome);
                if let (Command::Skip(Skip { queue, offset, .. }), Outcome::Skipped) = (&command, outcome) {
                    let record = self.state.locate(queue.topic.as_str(), queue.id, *offset);
                    self.expired.extend(
                        record.and_then(|record| self.message(record)).as_ref().map(crate::client::send_id),
                    );
                }
                if let Some(before) = before {
                    self.check_trim(&before, header, &command, max_age_ms, all);
                }
            }
            self.unconsumed.push(self.state.unconsumed_from().unwrap_or(LogIndex(u64::MAX)));
        }
        Ok(())
    }

    /// Checks that a trim has deleted only messages that every group has consumed, or that are too old.
    fn check_trim(
        &mut self,
        before: &State,
        header: &BatchHeader,
        command: &Command,
        max_age_ms: Option<u64>,
        all: &[Subscribed],
    ) {
        let mut is_wrong = match command {
            Command::Trim(trim) => !self.may_be_deleted(trim.through, header, max_age_ms),
            _ => false,
        };
        let topics: BTreeSet<&str> = all.iter().map(|one| one.topic.as_str()).collect();
        for topic in topics {
            for (queue, offset, record) in self.deleted(before, topic) {
                let entries = before.message_status(record).entries;
                let entry = entries.into_iter().find(|entry| {
                    (entry.topic.as_str(), entry.queue, entry.offset) == (topic, queue, offset)
                });
                let age = entry.as_ref().map(|entry| header.timestamp.millis_since(entry.since));
                let groups = entry.map(|entry| entry.groups).unwrap_or_default();
                // A topic gets no other retention time than the broker's.
                let is_young = max_age_ms.is_none() || age <= max_age_ms;
                if matches!(command, Command::TrimConsumed(_))
                    || is_young && matches!(command, Command::TrimTopic(_))
                {
                    is_wrong |= groups.is_empty()
                        || groups.iter().any(|(_, status)| *status != DeliveryStatus::Settled);
                }
                let Some(message) = self.message(record) else { continue };
                let matches = |one: &&Subscribed| {
                    let tag = one.group.tag;
                    one.topic == topic && tag.is_none_or(|tag| message.tag.as_deref() == Some(tag))
                };
                let has_received = |one: &Subscribed| {
                    groups.iter().any(|(name, status)| {
                        name.as_str() == one.group.name && *status == DeliveryStatus::Settled
                    })
                };
                if !all.iter().filter(matches).all(has_received) {
                    self.expired.insert(crate::client::send_id(&message));
                }
            }
        }
        if is_wrong {
            let what =
                format!("{} deletes messages that are neither consumed nor too old: {command:?}", header.id);
            self.violation.get_or_insert(what);
        }
    }

    /// Whether all messages through `through` were consumed when the trim was proposed, or are too old.
    fn may_be_deleted(&self, through: LogIndex, header: &BatchHeader, max_age_ms: Option<u64>) -> bool {
        // The first moment at which the trim may have been proposed.
        let since = self.unconsumed.len().saturating_sub(MAX_PENDING_BATCHES).max(through.0 as usize - 1);
        let seen = self.unconsumed.get(since..).unwrap_or_default();
        let newest = self.log[through.0 as usize - 1].header().timestamp;
        let is_old = max_age_ms.is_some_and(|max_age| header.timestamp.millis_since(newest) > max_age);
        is_old || seen.iter().any(|from| *from > through)
    }

    /// The messages that the trim has deleted from the queues of the topic.
    fn deleted(&self, before: &State, topic: &str) -> Vec<(QueueId, QueueOffset, RecordId)> {
        let mut deleted = Vec::new();
        for queue in (0..before.local_queues(topic).unwrap_or(0)).map(QueueId) {
            let (Some(was), Some(is)) =
                (before.queue_range(topic, queue), self.state.queue_range(topic, queue))
            else {
                continue;
            };
            let offsets = (was.start.0..is.start.0).map(QueueOffset);
            deleted.extend(
                offsets.filter_map(|offset| Some((queue, offset, before.locate(topic, queue, offset)?))),
            );
        }
        deleted
    }

    fn message(&self, record: RecordId) -> Option<Publish> {
        let batch = self.log.get(record.index.prev().0 as usize)?;
        match Command::decode(&batch.record(record.slot)?).ok()? {
            Command::Publish(message) => Some(message),
            Command::CopyForward(copy) => Some(copy.message),
            _ => None,
        }
    }
}
