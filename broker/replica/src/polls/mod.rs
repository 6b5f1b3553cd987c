//! The consumers that wait for messages: long polls, by topic and consumer group, and held pulls.
//!
//! The leader puts a poll into the log, as a receive command, only when the state has messages for it.
//! [`SubscriptionPolls`] decides which poll of a consumer group is next.

mod held_pulls;
mod property_filter;
mod subscription;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mainstay_messaging::{GroupName, MAX_UNACKED, Receive, State, TopicName, Wake};
use mainstay_record::Timestamp;
use tracing::warn;

pub use self::held_pulls::HeldPull;
use self::held_pulls::HeldPulls;
pub(crate) use self::property_filter::FilterEvaluated;
use self::property_filter::FilterEvaluations;
pub use self::property_filter::{PropertyFilter, matches_filter};
use self::subscription::SubscriptionPolls;
use super::error::ReceiveError;
use super::host::Metrics;
use super::input::Poll;

type Key = (TopicName, GroupName);

/// The messages that a receive would get now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Available {
    Nothing,
    /// None, but the receive would skip this many messages that its filter rejects.
    FilteredOut(u64),
    /// Number of messages, counted up to a limit.
    Messages(usize),
}

/// Tells which messages are available to receives.
pub(crate) trait Backlog {
    /// Counts at most `limit` messages.
    fn available(&self, receive: &Receive, limit: usize) -> Available;
    /// Whether the receive repeats an attempt id, and so gets the same messages again.
    fn repeats(&self, receive: &Receive) -> bool;
    /// When the visibility timeout of the next message ends.
    fn next_due(&self, topic: &TopicName, group: &GroupName) -> Option<Timestamp>;
}

/// The backlog according to the state at the time `now`.
pub(crate) struct StateBacklog<'a> {
    pub(crate) state: &'a State,
    pub(crate) now: Timestamp,
    /// A subscription with this many unacknowledged messages gets no new ones.
    pub(crate) max_unacked: Option<usize>,
}

impl StateBacklog<'_> {
    /// If the receive must not get new messages: how many it can get again, counted up to `limit`.
    pub(crate) fn only_due(&self, receive: &Receive, limit: usize) -> Option<usize> {
        let is_held =
            self.max_unacked? <= self.state.unacked_count(receive.group.as_str(), receive.topic.as_str());
        is_held.then(|| self.state.due_count(receive, self.now, limit))
    }
}

impl Backlog for StateBacklog<'_> {
    fn available(&self, receive: &Receive, limit: usize) -> Available {
        if let Some(due) = self.only_due(receive, limit) {
            return if due == 0 { Available::Nothing } else { Available::Messages(due) };
        }
        let Receive { queues, filter, .. } = receive;
        let (group, topic) = (receive.group.as_str(), receive.topic.as_str());
        match self.state.ready_count(group, topic, queues, filter, self.now, limit) {
            0 => match self.state.filtered_out(group, topic, queues, filter) {
                0 => Available::Nothing,
                count => Available::FilteredOut(count),
            },
            count => Available::Messages(count),
        }
    }

    fn repeats(&self, receive: &Receive) -> bool {
        self.state.repeats(receive, self.now)
    }

    fn next_due(&self, topic: &TopicName, group: &GroupName) -> Option<Timestamp> {
        self.state.next_due(group.as_str(), topic.as_str(), self.now)
    }
}

/// A poll with its arrival number. It keeps its place in the order when it has to wait again.
pub(crate) struct WaitingPoll {
    arrival: u64,
    pub(crate) poll: Poll,
}

#[derive(Default)]
pub(crate) struct Polls {
    topics: BTreeMap<TopicName, BTreeMap<GroupName, SubscriptionPolls>>,
    /// Subscriptions that may have messages for their polls.
    woken: BTreeSet<Key>,
    due: BTreeSet<(Timestamp, Key)>,
    deadlines: BTreeMap<(Instant, u64), Key>,
    arrivals: u64,
    /// Once this many polls wait, those of disconnected clients are removed.
    sweep_at: usize,
    evaluations: FilterEvaluations,
    pulls: HeldPulls,
    /// When the last warning was logged for each blocked consumer group.
    blocked: foldhash::HashMap<GroupName, Instant>,
}

/// Fewer polls than this are never swept.
const MIN_SWEEP: usize = 1024;
/// Time between two warnings that the same consumer group is blocked by unacknowledged messages.
const BLOCKED_WARNING: Duration = Duration::from_secs(60);

fn key_of(receive: &Receive) -> Key {
    (receive.topic.clone(), receive.group.clone())
}

impl Polls {
    pub(crate) fn add(&mut self, poll: Poll) {
        if self.deadlines.len() >= self.sweep_at.max(MIN_SWEEP) {
            self.sweep();
            self.sweep_at = 2 * self.deadlines.len();
        }
        self.arrivals += 1;
        self.requeue(WaitingPoll { arrival: self.arrivals, poll });
    }

    /// Removes the polls of disconnected clients, which frees their share of the memory budget.
    fn sweep(&mut self) {
        let (topics, woken) = (&mut self.topics, &mut self.woken);
        self.deadlines.retain(|(_, arrival), key| {
            let subscription = subscription_of(topics, key);
            let is_gone = subscription.is_none_or(|subscription| subscription.remove_if_closed(*arrival));
            if is_gone {
                woken.insert(key.clone());
            }
            !is_gone
        });
    }

    /// Adds a poll, or puts one back whose receive got nothing.
    pub(crate) fn requeue(&mut self, waiting: WaitingPoll) {
        let (topic, group) = key_of(&waiting.poll.receive);
        let deadline = (waiting.poll.deadline, waiting.arrival);
        self.deadlines.insert(deadline, (topic.clone(), group.clone()));
        let groups = self.topics.entry(topic.clone()).or_default();
        groups.entry(group.clone()).or_default().requeue(waiting);
        self.woken.insert((topic, group));
    }

    pub(crate) fn hold(&mut self, pull: HeldPull, state: &State) {
        self.pulls.add(pull, state);
    }

    /// Wakes the polls that an applied record concerns. Pulls go on waiting until [`Self::wake_pulls`].
    pub(crate) fn note_applied(&mut self, wake: Wake<'_>) {
        self.pulls.note(&wake);
        self.wake(wake);
    }

    pub(crate) fn wake_pulls(&mut self, state: &State) {
        self.pulls.wake(state);
    }

    pub(crate) fn wake(&mut self, wake: Wake<'_>) {
        match wake {
            Wake::Subscription(group, topic) => {
                if self.topics.get(topic).is_some_and(|groups| groups.contains_key(group)) {
                    self.woken.insert((topic.clone(), group.clone()));
                }
            }
            Wake::Topic(topic) => {
                if let Some(groups) = self.topics.get(topic) {
                    self.woken.extend(groups.keys().map(|group| (topic.clone(), group.clone())));
                }
            }
            Wake::Topics(topics) => topics.iter().for_each(|topic| self.wake(Wake::Topic(topic))),
            Wake::DeadLetters(group) => {
                // Building the name costs time, and is needless if no poll waits.
                if !self.topics.is_empty() {
                    self.wake(Wake::Topic(&TopicName::dead_letter_queue_of(group)));
                }
            }
            Wake::Group(group) => {
                let topics = self.topics.iter().filter(|(_, groups)| groups.contains_key(group));
                self.woken.extend(topics.map(|(topic, _)| (topic.clone(), group.clone())));
            }
            Wake::All => {
                for (topic, groups) in &self.topics {
                    self.woken.extend(groups.keys().map(|group| (topic.clone(), group.clone())));
                }
            }
        }
    }

    /// Wakes subscriptions with a message whose visibility timeout has ended.
    pub(crate) fn wake_due(&mut self, now: Timestamp) {
        while let Some((due, _)) = self.due.first()
            && *due <= now
            && let Some((_, key)) = self.due.pop_first()
        {
            if let Some(subscription) = subscription_of(&mut self.topics, &key) {
                subscription.due = None;
                self.woken.insert(key);
            }
        }
    }

    pub(crate) fn next_due(&self) -> Option<Timestamp> {
        self.due.first().map(|(due, _)| *due)
    }

    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        self.deadlines.first_key_value().map(|((deadline, _), _)| *deadline)
    }

    /// Removes and returns the polls that get a receive now. Call [`Self::receive_done`] for each of them later.
    pub(crate) fn take_ready(&mut self, now: Timestamp, backlog: &impl Backlog) -> Vec<WaitingPoll> {
        let mut taken = Vec::new();
        while let Some(key) = self.woken.pop_first() {
            let Some(subscription) = subscription_of(&mut self.topics, &key) else { continue };
            let ready = subscription.take_ready(now, backlog);
            for WaitingPoll { arrival, poll } in &ready.taken {
                self.deadlines.remove(&(poll.deadline, *arrival));
            }
            taken.extend(ready.taken);
            if let Some(due) = subscription.due.take() {
                self.due.remove(&(due, key.clone()));
            }
            if subscription.has_waiting() {
                let due = backlog.next_due(&key.0, &key.1);
                if let Some(due) = due.into_iter().chain(ready.skip_at).min() {
                    subscription.due = Some(due);
                    self.due.insert((due, key));
                }
            } else if subscription.is_idle() {
                self.remove_subscription(&key);
            }
        }
        taken
    }

    fn remove_subscription(&mut self, (topic, group): &Key) {
        if let Some(groups) = self.topics.get_mut(topic) {
            groups.remove(group);
            if groups.is_empty() {
                self.topics.remove(topic);
            }
        }
    }

    /// The receive of a poll is applied or abandoned, so other polls may get messages of its queues.
    pub(crate) fn receive_done(&mut self, receive: &Receive) {
        let key = key_of(receive);
        if let Some(subscription) = subscription_of(&mut self.topics, &key) {
            subscription.receive_done(receive);
            self.woken.insert(key);
        }
    }

    /// Removes and returns the polls whose deadline has come.
    fn expired(&mut self, now: Instant) -> Vec<Poll> {
        let mut expired = Vec::new();
        while let Some(entry) = self.deadlines.first_entry()
            && entry.key().0 <= now
        {
            let ((_, arrival), key) = entry.remove_entry();
            if let Some(subscription) = subscription_of(&mut self.topics, &key) {
                expired.extend(subscription.remove(arrival).map(|waiting| waiting.poll));
                self.woken.insert(key);
            }
        }
        expired
    }

    /// Answers the polls whose deadline has come. A poll gets an error if its consumer group is blocked by
    /// unacknowledged messages, since the consumer would not learn otherwise why nothing arrives.
    pub(crate) fn answer_expired(&mut self, now: Instant, state: &State, metrics: &dyn Metrics) {
        for Poll { receive: Receive { group, topic, .. }, reply, .. } in self.expired(now) {
            let queues = state.blocked_queues(group.as_str(), topic.as_str());
            if queues == 0 {
                let _ = reply.send(Ok(Vec::new()));
                continue;
            }
            metrics.blocked();
            self.blocked.retain(|_, warned| now.duration_since(*warned) < BLOCKED_WARNING);
            if !self.blocked.contains_key(&group) {
                self.blocked.insert(group.clone(), now);
                warn!(%group, %topic, queues, "consumer group blocked: {MAX_UNACKED} unacknowledged messages per queue");
            }
            let _ = reply.send(Err(ReceiveError::Unacknowledged { queues }));
        }
    }

    /// Removes and returns all polls, ends the wait of all pulls, and forgets all receives in flight.
    pub(crate) fn drain(&mut self) -> Vec<Poll> {
        let all = std::mem::take(self);
        (self.arrivals, self.evaluations, self.blocked) = (all.arrivals, all.evaluations, all.blocked);
        let subscriptions = all.topics.into_values().flat_map(BTreeMap::into_values);
        let mut polls: Vec<_> = subscriptions.flat_map(SubscriptionPolls::into_waiting).collect();
        polls.sort_by_key(|waiting| waiting.arrival);
        polls.into_iter().map(|waiting| waiting.poll).chain(self.evaluations.drain()).collect()
    }

    /// Whether there is no poll, no pull and no receive in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.topics.is_empty() && self.pulls.is_empty()
    }

    pub(crate) fn len(&self) -> usize {
        self.deadlines.len()
    }
}

fn subscription_of<'a>(
    topics: &'a mut BTreeMap<TopicName, BTreeMap<GroupName, SubscriptionPolls>>,
    (topic, group): &Key,
) -> Option<&'a mut SubscriptionPolls> {
    topics.get_mut(topic)?.get_mut(group)
}

#[cfg(test)]
mod tests;
