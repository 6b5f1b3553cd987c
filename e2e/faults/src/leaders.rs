//! Watches for changes of the leader, planned or not: a slow machine causes elections too.
//!
//! The next leader may answer a pending receive again, without the messages of the lost answer. The history checker
//! must know which receives that can have happened to.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mainstay_checker::{History, Interval, Moment};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::control::Control;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Asks all brokers for their status until it is dropped.
#[derive(Debug)]
pub(crate) struct LeaderWatch {
    sightings: Arc<Mutex<Sightings>>,
    _polls: JoinSet<()>,
}

#[derive(Debug)]
struct Sightings {
    /// The newest epoch in which a leader served.
    epoch: (u64, u64),
    /// That leader still served at this moment.
    confirmed: Moment,
    /// Within each of these times, a new leader began to serve.
    changes: Vec<Range<Moment>>,
}

impl LeaderWatch {
    pub(crate) fn start(control: &Control) -> Self {
        let sightings = Sightings { epoch: (0, 0), confirmed: Moment::now(), changes: Vec::new() };
        let sightings = Arc::new(Mutex::new(sightings));
        let mut polls = JoinSet::new();
        // Each broker has its own task, so that a broker that does not answer delays no other.
        for broker in 0..control.brokers() {
            polls.spawn(poll(control.clone(), broker, Arc::clone(&sightings)));
        }
        Self { sightings, _polls: polls }
    }

    /// When the current leader was first seen.
    pub(crate) fn last_change(&self) -> Moment {
        self.sightings.lock().changes.last().map_or(Moment(0), |change| change.end)
    }

    /// A moment within each receive during which the leader may have changed.
    pub(crate) fn leader_lost(&self, histories: &[History]) -> Vec<Moment> {
        let receives = histories.iter().flat_map(|history| &history.receives);
        let sightings = self.sightings.lock();
        receives.filter_map(|receive| sightings.change_within(receive.call)).collect()
    }
}

async fn poll(control: Control, broker: usize, sightings: Arc<Mutex<Sightings>>) {
    loop {
        let asked = Moment::now();
        let status = control.status(broker).await;
        if let Some(epoch) = status.filter(|status| status.serving).and_then(|status| status.epoch) {
            sightings.lock().add((epoch.number, epoch.candidate), asked..Moment::now());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl Sightings {
    /// Notes that the leader of `epoch` served at some moment of `call`.
    fn add(&mut self, epoch: (u64, u64), call: Range<Moment>) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.changes.push(self.confirmed..call.end);
        }
        if epoch == self.epoch {
            self.confirmed = self.confirmed.max(call.start);
        }
    }

    fn change_within(&self, call: Interval) -> Option<Moment> {
        let unobserved = self.confirmed..Moment(u64::MAX);
        let overlaps = |change: &&Range<Moment>| {
            call.invoked < change.end && call.completed.is_none_or(|end| change.start < end)
        };
        let change = self.changes.iter().chain([&unobserved]).find(overlaps)?;
        Some(change.start.max(Moment(call.invoked.0 + 1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_calls_between_the_sightings_of_two_leaders_or_after_the_last_one_count() {
        let mut sightings = Sightings { epoch: (1, 1), confirmed: Moment(0), changes: Vec::new() };
        for (number, at) in [(1, 100), (2, 200), (1, 250), (2, 300)] {
            sightings.add((number, 1), Moment(at)..Moment(at + 10));
        }
        let within = |invoked, completed| {
            let call = Interval { invoked: Moment(invoked), completed: Some(Moment(completed)) };
            sightings.change_within(call).map(|moment| moment.0)
        };
        assert_eq!(within(20, 90), None);
        assert_eq!(within(90, 120), Some(100));
        assert_eq!(within(205, 220), Some(206));
        assert_eq!(within(220, 290), None);
        assert_eq!(within(290, 310), Some(300));
    }
}
