//! One meter for each user and topic that has a limit on a rate, kept in step with the metadata.
//!
//! Each broker group counts by itself, against an equal part of the limit.

use std::num::NonZeroU64;
use std::sync::Arc;

use arc_swap::{ArcSwap, Guard};
use foldhash::HashMap;
use mainstay_messaging::{Metadata, RateLimits, Revision};
use mainstay_node::host::GroupHandle;
use mainstay_record::GroupId;
use parking_lot::Mutex;

use super::gate::Gate;
use super::waiting_room::WaitingRoom;
use crate::topology::Topology;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Direction {
    In,
    Out,
}

#[derive(Debug)]
pub(super) struct Meter {
    /// `user` or `topic`.
    pub(super) kind: &'static str,
    pub(super) name: String,
    pub(super) room: WaitingRoom,
    sends: Gate,
    reads: Gate,
}

impl Meter {
    pub(super) const fn gate(&self, direction: Direction) -> &Gate {
        match direction {
            Direction::In => &self.sends,
            Direction::Out => &self.reads,
        }
    }

    /// `groups` is the number of broker groups that share the limits of a direction.
    fn set_limits(&self, limits: RateLimits, groups: impl Fn(Direction) -> usize) {
        for (direction, messages, bytes) in [
            (Direction::In, limits.messages_in, limits.bytes_in),
            (Direction::Out, limits.messages_out, limits.bytes_out),
        ] {
            let part = |limit: NonZeroU64| limit.get() as f64 / groups(direction).max(1) as f64;
            self.gate(direction).set_rates(messages.map(part), bytes.map(part));
        }
    }
}

type ByName = HashMap<String, Arc<Meter>>;

#[derive(Debug, Default)]
pub(super) struct Table {
    version: Revision,
    broker_groups: usize,
    pub(super) users: ByName,
    pub(super) topics: ByName,
}

#[derive(Debug)]
pub(super) struct Meters {
    replica: GroupHandle,
    topology: Topology,
    initial_groups: u32,
    /// The memory for all waiting sends.
    pub(super) room: WaitingRoom,
    table: ArcSwap<Table>,
    rebuilding: Mutex<()>,
}

impl Meters {
    pub(super) fn new(
        replica: GroupHandle,
        topology: Topology,
        initial_groups: u32,
        room: WaitingRoom,
    ) -> Self {
        Self {
            replica,
            topology,
            initial_groups,
            room,
            table: ArcSwap::default(),
            rebuilding: Mutex::default(),
        }
    }

    /// The meters that a request has to pass: that of its user, then that of its topic.
    pub(super) fn of(
        &self,
        user: Option<&str>,
        topic: &str,
        direction: Direction,
    ) -> [Option<Arc<Meter>>; 2] {
        let table = self.current();
        [user.and_then(|user| table.users.get(user)), table.topics.get(topic)]
            .map(|meter| meter.filter(|meter| meter.gate(direction).is_in_use()).cloned())
    }

    /// The meters with the limits that this broker has applied last.
    pub(super) fn current(&self) -> Guard<Arc<Table>> {
        let table = self.table.load();
        if self.is_current(&table) {
            return table;
        }
        let _rebuilding = self.rebuilding.lock();
        let table = self.table.load();
        if !self.is_current(&table) {
            self.table.store(Arc::new(self.rebuild(&table, &self.replica.metadata())));
        }
        self.table.load()
    }

    fn is_current(&self, table: &Table) -> bool {
        let is_empty = table.users.is_empty() && table.topics.is_empty();
        table.version == self.replica.metadata().version
            && (is_empty || table.broker_groups == self.topology.groups().count())
    }

    fn rebuild(&self, old: &Table, metadata: &Metadata) -> Table {
        let (groups, initial): (Vec<GroupId>, _) = (self.topology.groups().collect(), self.initial_groups);
        let mut new = Table { version: metadata.version, broker_groups: groups.len(), ..Table::default() };
        for user in metadata.users.iter().filter(|user| user.quota.rates != RateLimits::default()) {
            let meter = self.carry_over("user", user.name.as_str(), &old.users, &mut new.users);
            meter.set_limits(user.quota.rates, |_| groups.len());
        }
        for topic in metadata.topics.iter().filter(|topic| topic.settings.quota != RateLimits::default()) {
            let has_queues = |group, direction| match direction {
                Direction::In => topic.queues_in(group, initial) > 0,
                Direction::Out => topic.readable_queues_in(group, initial) > 0,
            };
            let meter = self.carry_over("topic", topic.name.as_str(), &old.topics, &mut new.topics);
            meter.set_limits(topic.settings.quota, |direction| {
                groups.iter().filter(|group| has_queues(**group, direction)).count()
            });
        }
        release_others(&old.users, &mut new.users);
        release_others(&old.topics, &mut new.topics);
        new
    }

    /// Puts the meter of this name into `new`. It is created if `old` has none.
    fn carry_over(&self, kind: &'static str, name: &str, old: &ByName, new: &mut ByName) -> Arc<Meter> {
        let meter = old.get(name).cloned().unwrap_or_else(|| {
            let (sends, reads) = Default::default();
            Arc::new(Meter { kind, name: name.to_owned(), room: self.room.half(), sends, reads })
        });
        new.insert(name.to_owned(), Arc::clone(&meter));
        meter
    }
}

/// Lifts the limits of the meters that `new` lacks. One with waiting requests stays until the next change.
fn release_others(old: &ByName, new: &mut ByName) {
    for (name, meter) in old {
        if !new.contains_key(name) {
            meter.set_limits(RateLimits::default(), |_| 1);
            if meter.sends.is_in_use() || meter.reads.is_in_use() {
                new.insert(name.clone(), Arc::clone(meter));
            }
        }
    }
}
