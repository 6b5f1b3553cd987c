//! When the consumers of each consumer group last asked for messages, as far as this leader has seen.
//!
//! A new leader has not seen earlier requests, so it counts every consumer group as used when it takes over. The
//! creation of a consumer group counts as a use, too.

use std::time::{Duration, Instant};

use mainstay_messaging::GroupName;

#[derive(Debug)]
pub(super) struct Usage {
    since: Instant,
    last: foldhash::HashMap<GroupName, Instant>,
}

impl Usage {
    pub(super) fn new(now: Instant) -> Self {
        Self { since: now, last: foldhash::HashMap::default() }
    }

    pub(super) fn note(&mut self, group: &GroupName, now: Instant) {
        match self.last.get_mut(group) {
            Some(last) => *last = now,
            None => drop(self.last.insert(group.clone(), now)),
        }
    }

    pub(super) fn unused_for(&self, group: &GroupName, now: Instant) -> Duration {
        now.saturating_duration_since(self.last.get(group).copied().unwrap_or(self.since))
    }

    /// Removes consumer groups that do not exist any more.
    pub(super) fn keep(&mut self, exists: impl Fn(&GroupName) -> bool) {
        self.last.retain(|group, _| exists(group));
    }
}
