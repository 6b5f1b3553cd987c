//! Counts what the clients of a scenario did, and tracks which acknowledged messages were received.

use std::collections::{HashMap, HashSet};

use mainstay_checker::{Moment, Outcome};
use parking_lot::Mutex;

#[derive(Debug, Default)]
struct Inner {
    acknowledged: HashSet<String>,
    /// Message ids by consumer group.
    received: HashMap<String, HashSet<String>>,
    receives: HashMap<String, Receives>,
    /// Start and end of every acknowledged send.
    sends: Vec<(Moment, Moment)>,
    counts: Counts,
    last_refusal: Option<String>,
}

#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct Counts {
    pub(crate) acknowledged: usize,
    pub(crate) refused: usize,
    pub(crate) unknown: usize,
    /// Received messages whose acknowledgement the broker confirmed.
    pub(crate) confirmed: usize,
    /// Acknowledgements of received messages with an unknown outcome.
    pub(crate) unconfirmed: usize,
}

/// The latest receives of one consumer group.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Receives {
    /// The end of the last receive with a message.
    pub(crate) last_message: Moment,
    /// The end of the last receive that did not succeed.
    pub(crate) last_failure: Moment,
    /// The start of the last receive that succeeded without a message.
    pub(crate) last_empty: Moment,
}

impl Default for Receives {
    fn default() -> Self {
        Self { last_message: Moment(0), last_failure: Moment(0), last_empty: Moment(0) }
    }
}

/// Shared by all clients of a scenario.
#[derive(Debug, Default)]
pub(crate) struct Progress(Mutex<Inner>);

impl Progress {
    pub(super) fn acknowledged(&self, id: &str, invoked: Moment) {
        let mut inner = self.0.lock();
        inner.acknowledged.insert(id.to_owned());
        inner.sends.push((invoked, Moment::now()));
        inner.counts.acknowledged += 1;
    }

    pub(super) fn refused(&self, why: &str) {
        let mut inner = self.0.lock();
        inner.counts.refused += 1;
        inner.last_refusal = Some(why.to_owned());
    }

    pub(super) fn unknown(&self) {
        self.0.lock().counts.unknown += 1;
    }

    pub(super) fn received(&self, group: &str, id: String) {
        let mut inner = self.0.lock();
        match inner.received.get_mut(group) {
            Some(ids) => ids.insert(id),
            None => inner.received.entry(group.to_owned()).or_default().insert(id),
        };
    }

    pub(super) fn confirmed(&self) {
        self.0.lock().counts.confirmed += 1;
    }

    pub(super) fn unconfirmed(&self) {
        self.0.lock().counts.unconfirmed += 1;
    }

    pub(super) fn receive_ended(&self, group: &str, invoked: Moment, outcome: &Outcome<()>, messages: usize) {
        let mut inner = self.0.lock();
        let receives = inner.receives.entry(group.to_owned()).or_default();
        match (outcome, messages) {
            (Outcome::Ok(()), 0) => receives.last_empty = receives.last_empty.max(invoked),
            (Outcome::Ok(()), _) => receives.last_message = Moment::now(),
            _ => receives.last_failure = Moment::now(),
        }
    }

    pub(crate) fn receives(&self, group: &str) -> Receives {
        self.0.lock().receives.get(group).copied().unwrap_or_default()
    }

    pub(crate) fn counts(&self) -> Counts {
        self.0.lock().counts
    }

    /// The acknowledged messages that this consumer group has not received.
    pub(crate) fn missing(&self, group: &str) -> HashSet<String> {
        let inner = self.0.lock();
        match inner.received.get(group) {
            Some(received) => inner.acknowledged.difference(received).cloned().collect(),
            None => inner.acknowledged.clone(),
        }
    }

    /// The first time at which a send that began at `moment` or later was acknowledged.
    pub(crate) fn first_acknowledged_after(&self, moment: Moment) -> Option<Moment> {
        let inner = self.0.lock();
        inner.sends.iter().filter(|(invoked, _)| *invoked >= moment).map(|(_, completed)| *completed).min()
    }

    /// Why the last rejected send was rejected.
    pub(crate) fn last_refusal(&self) -> Option<String> {
        self.0.lock().last_refusal.clone()
    }
}
