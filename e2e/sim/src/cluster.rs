//! A cluster of one or more broker groups. Each group has a world of its own.
//!
//! The worlds take turns of a few simulated milliseconds on one thread, so a seed still determines everything.

use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use mainstay_record::GroupId;

use crate::disturbance::Pause;
use crate::oracle::{Statistics, Violation};
use crate::plan::Plan;
use crate::post::Post;
use crate::rng::Rng;
use crate::time::{SECOND, Time};
use crate::trial::MessageCounts;
use crate::world::{RunTimes, World};

/// Longest time until all groups have the newest metadata, once it does not change any more.
const AGREEMENT_TIMEOUT: Time = 20 * SECOND;

/// The worlds of the groups. The first one is that of the metadata group.
#[derive(Debug)]
pub(crate) struct Cluster(Vec<World>);

impl Cluster {
    pub(crate) fn new(plan: Plan, rng: Rng, verbose: bool) -> Self {
        let post = Post::new(plan.groups);
        let mut separate = Rng::new(rng.clone().next());
        let others = (1..plan.groups).map(|group| {
            let mut rng = Rng::new(separate.next());
            let plan = plan.for_other_group(GroupId(group), &mut rng);
            World::new(plan, rng, verbose, post.clone())
        });
        let others: Vec<World> = others.collect();
        let metadata_group = World::new(plan, rng, verbose, post);
        Self(std::iter::once(metadata_group).chain(others).collect())
    }

    /// Runs all groups until they have ended, or until one of them cannot go on. Returns the slowest times.
    pub(crate) fn run(&mut self) -> RunTimes {
        let times = self.run_groups();
        if times.is_some() && self.violation().is_none() {
            self.await_agreement();
        }
        times.unwrap_or_default()
    }

    fn run_groups(&mut self) -> Option<RunTimes> {
        type Run<'a> = Pin<Box<dyn Future<Output = Option<RunTimes>> + 'a>>;
        let runs = self.0.iter_mut().map(|world| -> Run<'_> { Box::pin(world.run_with_others()) });
        let mut runs: Vec<Run<'_>> = runs.collect();
        let (mut slowest, mut context) = (RunTimes::default(), Context::from_waker(Waker::noop()));
        while !runs.is_empty() {
            let mut running = Vec::new();
            for mut run in runs {
                match run.as_mut().poll(&mut context) {
                    Poll::Pending => running.push(run),
                    Poll::Ready(times) => {
                        slowest.writable_after = slowest.writable_after.max(times?.writable_after)
                    }
                }
            }
            runs = running;
        }
        Some(slowest)
    }

    /// Waits until the leaders of all groups have the same metadata.
    fn await_agreement(&mut self) {
        let end = self.now() + AGREEMENT_TIMEOUT;
        while !self.agrees() {
            if self.now() >= end {
                let known: Vec<_> = self.0.iter().map(World::metadata).collect();
                let what = format!("the groups do not agree about the metadata: {known:?}");
                return self.0[0].oracle.violated("metadata-agrees", what);
            }
            self.0.iter_mut().for_each(World::take_turn);
        }
    }

    fn agrees(&self) -> bool {
        let known = self.0[0].metadata();
        self.0.len() == 1 || (known.is_some() && self.0.iter().all(|world| world.metadata() == known))
    }

    pub(crate) fn now(&self) -> Time {
        self.0.iter().map(|world| world.now).max().unwrap_or_default()
    }

    /// The fingerprint of all events, and their number.
    pub(crate) fn trace(&self) -> (u64, u64) {
        let traces = self.0.iter().map(|world| (world.trace.hash(), world.trace.events()));
        traces.fold((0, 0), |(hash, events), (next, more)| (hash.rotate_left(1) ^ next, events + more))
    }

    pub(crate) fn statistics(&self) -> Statistics {
        let mut all = Statistics::default();
        self.0.iter().for_each(|world| all.add(&world.oracle.statistics));
        all
    }

    pub(crate) fn message_counts(&self) -> MessageCounts {
        let mut all = MessageCounts::default();
        self.0.iter().for_each(|world| all.add(&world.message_counts));
        all
    }

    pub(crate) fn pause(&self) -> Pause {
        self.0[0].pause
    }

    pub(crate) fn violation(&self) -> Option<Violation> {
        self.0.iter().find_map(|world| world.oracle.violation.clone())
    }
}
