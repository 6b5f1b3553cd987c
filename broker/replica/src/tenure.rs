//! What a replica knows only for its current role and epoch. Invariant: a change of either replaces all of it.
//!
//! A new leader has not seen earlier requests, so it counts every consumer group as used when it takes over. The
//! creation of a consumer group counts as a use, too.

use std::time::{Duration, Instant};

use mainstay_messaging::{Command, GroupName, RaiseVersion};
use mainstay_record::Epoch;

/// A release that is not applied after this time is proposed again. A duplicate does no harm.
const RELEASE_RETRY: Duration = Duration::from_secs(2);

pub(super) struct Tenure {
    since: Instant,
    caught_up: bool,
    /// The record that starts the metadata versions of this leader's epoch is not in the log yet.
    must_raise: bool,
    /// When to repeat the last release of due messages, if it is not applied yet.
    release_retry: Option<Instant>,
    /// When the consumers of each consumer group last asked for messages.
    used: foldhash::HashMap<GroupName, Instant>,
}

impl Tenure {
    pub(super) fn new(since: Instant, must_raise: bool) -> Self {
        Self { since, caught_up: false, must_raise, release_retry: None, used: Default::default() }
    }

    /// Whether this node leads, and its state includes everything that was committed before its epoch.
    pub(super) const fn is_caught_up(&self) -> bool {
        self.caught_up
    }

    pub(super) fn set_caught_up(&mut self, caught_up: bool) {
        self.caught_up = caught_up;
    }

    pub(super) const fn must_raise_version(&self) -> bool {
        self.must_raise
    }

    /// The record that raises the metadata version, at most once.
    pub(super) fn take_version_raise(&mut self, epoch: Epoch) -> Option<Command> {
        let epoch = u32::try_from(epoch.number).unwrap_or(u32::MAX);
        std::mem::take(&mut self.must_raise).then_some(Command::RaiseVersion(RaiseVersion { epoch }))
    }

    pub(super) const fn release_retry(&self) -> Option<Instant> {
        self.release_retry
    }

    pub(super) fn release_proposed(&mut self, now: Instant) {
        self.release_retry = Some(now + RELEASE_RETRY);
    }

    pub(super) fn release_applied(&mut self) {
        self.release_retry = None;
    }

    pub(super) fn note_use(&mut self, group: &GroupName, now: Instant) {
        match self.used.get_mut(group) {
            Some(last) => *last = now,
            None => drop(self.used.insert(group.clone(), now)),
        }
    }

    pub(super) fn unused_for(&self, group: &GroupName, now: Instant) -> Duration {
        now.saturating_duration_since(self.used.get(group).copied().unwrap_or(self.since))
    }

    /// Removes consumer groups that do not exist any more.
    pub(super) fn retain_groups(&mut self, exists: impl Fn(&GroupName) -> bool) {
        self.used.retain(|group, _| exists(group));
    }
}
