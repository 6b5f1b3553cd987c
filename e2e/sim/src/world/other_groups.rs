//! The connection of a group's world to those of the other groups: they take turns, and exchange calls about metadata.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use mainstay_messaging::{Metadata, Revision, State};
use mainstay_record::GroupId;

use super::{RunTimes, SimEvent, World, endpoint};
use crate::broker::{Broker, Input};
use crate::network::Endpoint;
use crate::post::{Caller, MetadataCall, MetadataWatch, WatchAnswer};
use crate::time::{MILLI, Time};

/// The simulated time of one turn.
const TURN: Time = 10 * MILLI;
/// How often a node looks for newer metadata during a long poll.
const WATCH_INTERVAL: Time = 20 * MILLI;

impl World {
    /// Runs this group, and then lets it go on until all others have ended. `None` if a group cannot go on.
    pub(crate) async fn run_with_others(&mut self) -> Option<RunTimes> {
        let times = self.run().await?;
        self.post.group_ended();
        while self.post.any_group_runs() {
            self.run_until(self.now + TURN).await;
        }
        Some(times)
    }

    /// Handles all events until `end`, or until a check fails. The other groups take their turns in between.
    pub(super) async fn run_until(&mut self, end: Time) {
        while self.plan.groups > 1 && self.next_turn() <= end && self.oracle.violation.is_none() {
            self.take_turn();
            let mut has_waited = false;
            poll_fn(
                |_| if std::mem::replace(&mut has_waited, true) { Poll::Ready(()) } else { Poll::Pending },
            )
            .await;
        }
        self.handle_events(end);
    }

    /// The turns of all groups end at the same times.
    fn next_turn(&self) -> Time {
        (self.now / TURN + 1) * TURN
    }

    /// Receives the calls of the other groups, and handles all events until the end of this turn.
    pub(crate) fn take_turn(&mut self) {
        for (at, call) in self.post.take(self.plan.group) {
            let event = match call {
                MetadataCall::Watch(watch) => {
                    SimEvent::MetadataWatch(MetadataWatch { node: watch.node % self.machines.len(), ..watch })
                }
                MetadataCall::Answer { to, answer } => SimEvent::MetadataAnswer { to, answer },
            };
            self.after(at.saturating_sub(self.now), event);
        }
        self.handle_events(self.next_turn());
    }

    /// A broker asks a node of the metadata group for newer metadata.
    pub(super) fn watch_metadata(&mut self, node: usize, asked: usize, after: Revision, wait: Duration) {
        let incarnation = self.machines[node].incarnation;
        if let Some(delay) = self.network.call(endpoint(node), Endpoint::OtherGroups, &mut self.rng) {
            let caller = Caller { group: self.plan.group, node, incarnation };
            let until = self.now + delay + wait.as_micros() as Time;
            let watch = MetadataWatch { caller, node: asked, after, until };
            self.post.send(GroupId::METADATA, self.now + delay, MetadataCall::Watch(watch));
        }
    }

    /// A node answers if it has newer metadata, if it does not lead, or at the end of the long poll.
    pub(super) fn answer_watch(&mut self, watch: MetadataWatch) {
        let node = &self.machines[watch.node];
        let down = || Err("the broker is down".to_owned());
        let answer = node.broker.as_ref().map_or_else(down, |broker| broker.newer_metadata(watch.after));
        if answer == Ok(None) && self.now < watch.until {
            return self.after(WATCH_INTERVAL, SimEvent::MetadataWatch(watch));
        }
        if let Some(delay) = self.network.call(endpoint(watch.node), Endpoint::OtherGroups, &mut self.rng) {
            let (to, at) = (watch.caller, self.now + delay);
            self.post.send(to.group, at, MetadataCall::Answer { to, answer });
        }
    }

    pub(super) fn deliver_metadata(&mut self, to: Caller, answer: WatchAnswer) {
        if !self.network.is_cut(Endpoint::OtherGroups, endpoint(to.node)) {
            self.broker_input(to.node, to.incarnation, Input::Metadata(answer));
        }
    }

    /// The metadata that the leader has applied.
    pub(crate) fn metadata(&self) -> Option<Metadata> {
        self.leader().and_then(|(_, leader)| Broker::state(leader)).map(State::metadata)
    }
}
