//! Counts messages by topic and by consumer group.
//!
//! Only the leader counts a message, so a sum over all brokers counts it once. Each table has at most [`MAX_SERIES`]
//! entries, and reading them all removes the entries of deleted topics and consumer groups.

use std::hash::Hash;

use foldhash::HashMap;
use mainstay_messaging::Command;
use mainstay_messaging::GroupName;
use mainstay_messaging::Metadata;
use mainstay_messaging::Outcome;
use mainstay_messaging::Publish;
use mainstay_messaging::TopicName;
use parking_lot::Mutex;

/// Entries of one table. An entry takes about 100 bytes, and up to 2 KiB in the answer to a scrape.
pub const MAX_SERIES: usize = 10_000;

/// Messages and the bytes of their bodies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Volume {
    pub messages: u64,
    pub bytes: u64,
}

impl Volume {
    pub fn add(&mut self, message: &Publish) {
        self.messages += 1;
        self.bytes += message.body.len() as u64;
    }

    pub const fn merge(&mut self, other: Self) {
        self.messages += other.messages;
        self.bytes += other.bytes;
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Consumption {
    pub(super) delivered: Volume,
    pub(super) retries: u64,
    pub(super) dead_letters: u64,
}

/// A stream of messages that is counted.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Flow {
    /// Everything that producers have stored.
    AllStored,
    /// Everything that consumers were given.
    AllDelivered,
    Stored(TopicName),
    Delivered(GroupName, TopicName),
}

/// The counters of a [`Flow`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct FlowCount {
    pub messages: u64,
    /// Bytes of the bodies.
    pub bytes: u64,
    /// Deliveries that have ended in a retry or a dead letter.
    pub failures: u64,
}

impl From<Volume> for FlowCount {
    fn from(Volume { messages, bytes }: Volume) -> Self {
        Self { messages, bytes, failures: 0 }
    }
}

impl From<Consumption> for FlowCount {
    fn from(consumption: Consumption) -> Self {
        Self { failures: consumption.retries + consumption.dead_letters, ..consumption.delivered.into() }
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Tables {
    /// The totals include deleted topics, and those that find no place in the tables.
    all_stored: Volume,
    all_delivered: Volume,
    pub(super) stored: HashMap<TopicName, Volume>,
    pub(super) consumed: HashMap<(GroupName, TopicName), Consumption>,
    /// By topic and status code. The topic is `None` if it does not exist.
    pub(super) failed_sends: HashMap<(Option<TopicName>, &'static str), u64>,
}

#[derive(Debug, Default)]
pub struct Traffic(Mutex<Tables>);

/// Changes an entry, unless it is new and the table is full.
fn update<K: Eq + Hash + Clone, V: Default>(table: &mut HashMap<K, V>, key: &K, change: impl FnOnce(&mut V)) {
    if let Some(value) = table.get_mut(key) {
        change(value);
    } else if table.len() < MAX_SERIES {
        change(table.entry(key.clone()).or_default());
    }
}

impl Traffic {
    /// Counts the commands of one request, after the leader has applied them.
    pub(super) fn applied(&self, commands: &[Command], outcomes: &[Outcome]) {
        let mut tables = self.0.lock();
        commands.iter().zip(outcomes).for_each(|(command, outcome)| tables.count(command, outcome));
    }

    /// Counts messages that were read from the log for a consumer.
    pub fn delivered(&self, group: &GroupName, topic: &TopicName, volume: Volume) {
        let mut tables = self.0.lock();
        tables.all_delivered.merge(volume);
        tables.consume(group, topic, |consumption| consumption.delivered.merge(volume));
    }

    /// `None` if the flow is not counted, because its table is full.
    pub fn count_of(&self, flow: &Flow) -> Option<FlowCount> {
        let tables = self.0.lock();
        let (count, entries) = match flow {
            Flow::AllStored => return Some(tables.all_stored.into()),
            Flow::AllDelivered => return Some(tables.all_delivered.into()),
            Flow::Stored(topic) => (tables.stored.get(topic).copied().map(Into::into), tables.stored.len()),
            Flow::Delivered(group, topic) => {
                let consumption = tables.consumed.get(&(group.clone(), topic.clone()));
                (consumption.copied().map(Into::into), tables.consumed.len())
            }
        };
        count.or_else(|| (entries < MAX_SERIES).then(FlowCount::default))
    }

    /// The counters of all flows that exist and have had messages.
    pub fn counts(&self, metadata: &Metadata) -> impl Iterator<Item = (Flow, FlowCount)> + use<> {
        let Tables { all_stored, all_delivered, stored, consumed, .. } = self.existing(metadata);
        let totals = [(Flow::AllStored, all_stored.into()), (Flow::AllDelivered, all_delivered.into())];
        let stored = stored.into_iter().map(|(topic, volume)| (Flow::Stored(topic), volume.into()));
        let delivered =
            consumed.into_iter().map(|((group, topic), count)| (Flow::Delivered(group, topic), count.into()));
        totals.into_iter().chain(stored).chain(delivered)
    }

    /// Counts a send that this broker has answered to its client with an error.
    pub fn send_failed(&self, metadata: &Metadata, topic: &str, code: &'static str) {
        let topic = metadata.topic(topic).map(|topic| topic.name.clone());
        update(&mut self.0.lock().failed_sends, &(topic, code), |sends| *sends += 1);
    }

    /// A copy of the counters of everything that exists. Topics and subscriptions without traffic count as zero,
    /// because Prometheus would not see the first increase of a counter that it has never seen.
    pub(super) fn current<'a>(
        &self,
        metadata: &Metadata,
        subscriptions: impl Iterator<Item = (&'a GroupName, &'a TopicName)>,
    ) -> Tables {
        let mut tables = self.existing(metadata);
        for topic in metadata.topics.iter().filter(|topic| !topic.name.is_derived()) {
            update(&mut tables.stored, &topic.name, |_| {});
        }
        subscriptions.for_each(|(group, topic)| tables.consume(group, topic, |_| {}));
        tables
    }

    /// Removes the entries of deleted topics and consumer groups, and returns a copy of the rest.
    fn existing(&self, metadata: &Metadata) -> Tables {
        let has_topic = |topic: &TopicName| metadata.topic(topic.as_str()).is_some();
        // Sends wait for the lock, so the names are looked up in the copy.
        let mut copy = self.0.lock().clone();
        let topics: Vec<_> = copy.stored.extract_if(|topic, _| !has_topic(topic)).collect();
        let is_gone = |(group, topic): &(GroupName, TopicName), _: &mut Consumption| {
            !has_topic(topic) || metadata.group(group.as_str()).is_none()
        };
        let subscriptions: Vec<_> = copy.consumed.extract_if(is_gone).collect();
        let failures: Vec<_> =
            copy.failed_sends.extract_if(|(topic, _), _| !topic.as_ref().is_none_or(has_topic)).collect();
        let mut tables = self.0.lock();
        topics.iter().for_each(|(key, _)| _ = tables.stored.remove(key));
        subscriptions.iter().for_each(|(key, _)| _ = tables.consumed.remove(key));
        failures.iter().for_each(|(key, _)| _ = tables.failed_sends.remove(key));
        copy
    }
}

impl Tables {
    fn count(&mut self, command: &Command, outcome: &Outcome) {
        match (command, outcome) {
            (Command::Publish(copy), Outcome::ClassicPublished { .. }) if copy.topic.is_derived() => {
                self.count_sent_back(copy);
            }
            (
                Command::Publish(message),
                Outcome::Published { duplicate: false, .. } | Outcome::ClassicPublished { .. },
            ) => {
                self.all_stored.add(message);
                update(&mut self.stored, &message.topic, |stored| stored.add(message));
            }
            (Command::Receive(receive), Outcome::Received { deliveries, dead_letters }) => {
                self.consume(&receive.group, &receive.topic, |consumption| {
                    consumption.retries +=
                        deliveries.iter().filter(|delivery| delivery.attempt > 1).count() as u64;
                    consumption.dead_letters += u64::from(*dead_letters);
                });
            }
            (Command::DeadLetter(dead), Outcome::DeadLettered(Ok(()))) => {
                self.consume(&dead.group, &dead.topic, |consumption| consumption.dead_letters += 1);
            }
            _ => {}
        }
    }

    /// A classic consumer's failed message counts for the topic that its producer had sent it to. The consumer names
    /// that topic, so the name is used only if the group has received messages from it.
    fn count_sent_back(&mut self, copy: &Publish) {
        let retried_by = copy.topic.retry_group();
        let is_retry = retried_by.is_some();
        let Some(group) = retried_by.or_else(|| copy.topic.dead_letter_group()) else { return };
        let named = copy.original_topic().parse().ok();
        let known =
            named.filter(|topic: &TopicName| self.consumed.contains_key(&(group.clone(), topic.clone())));
        self.consume(&group, known.as_ref().unwrap_or(&copy.topic), |consumption| {
            consumption.retries += u64::from(is_retry);
            consumption.dead_letters += u64::from(!is_retry);
        });
    }

    fn consume(&mut self, group: &GroupName, topic: &TopicName, change: impl FnOnce(&mut Consumption)) {
        update(&mut self.consumed, &(group.clone(), topic.clone()), change);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_table_takes_no_new_entry_and_still_counts_the_old_ones() {
        let mut table = HashMap::<usize, u64>::default();
        for key in (0..=MAX_SERIES).chain([0]) {
            update(&mut table, &key, |count| *count += 1);
        }
        assert_eq!((table.len(), table[&0]), (MAX_SERIES, 2));
    }
}
