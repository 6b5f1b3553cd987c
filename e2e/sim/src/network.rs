//! The simulated network. It decides which messages arrive, and when. Each direction between two endpoints can be cut.

use std::collections::BTreeSet;

use crate::plan::NetworkPlan;
use crate::rng::Rng;
use crate::time::{MILLI, Time};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Endpoint {
    Node(usize),
    Operator(usize),
    Api,
    Client(usize),
    /// All nodes of the other broker groups.
    OtherGroups,
}

#[derive(Debug)]
pub(crate) struct Network {
    plan: NetworkPlan,
    cut: BTreeSet<(Endpoint, Endpoint)>,
    /// The arrival of the last message in each direction, to keep the order of messages.
    last: std::collections::BTreeMap<(Endpoint, Endpoint), Time>,
}

impl Network {
    pub(crate) fn new(plan: NetworkPlan) -> Self {
        Self { plan, cut: BTreeSet::new(), last: std::collections::BTreeMap::new() }
    }

    pub(crate) fn cut(&mut self, from: Endpoint, to: Endpoint) {
        if from != to {
            self.cut.insert((from, to));
        }
    }

    pub(crate) fn cut_both(&mut self, one: Endpoint, other: Endpoint) {
        self.cut(one, other);
        self.cut(other, one);
    }

    pub(crate) fn heal(&mut self) {
        self.cut.clear();
    }

    pub(crate) fn heal_both(&mut self, one: Endpoint, other: Endpoint) {
        self.cut.remove(&(one, other));
        self.cut.remove(&(other, one));
    }

    pub(crate) fn stop_faults(&mut self) {
        self.heal();
        self.plan = NetworkPlan::HEALTHY;
    }

    pub(crate) fn is_cut(&self, from: Endpoint, to: Endpoint) -> bool {
        self.cut.contains(&(from, to))
    }

    fn delay(&self, rng: &mut Rng) -> Time {
        let usual = rng.between(self.plan.delay / 10, self.plan.delay);
        let late = self.plan.straggle > 0 && rng.chance(self.plan.stragglers);
        usual + if late { rng.between(0, self.plan.straggle) } else { 0 }
    }

    /// The delay of each copy of a message between replicas. Empty if the message is lost.
    pub(crate) fn messages(&mut self, from: Endpoint, to: Endpoint, now: Time, rng: &mut Rng) -> Vec<Time> {
        if self.is_cut(from, to) || rng.chance(self.plan.loss) {
            return Vec::new();
        }
        let copies = if rng.chance(self.plan.duplication) { 2 } else { 1 };
        let ordered = self.plan.ordered();
        (0..copies)
            .map(|_| {
                let delay = self.delay(rng);
                if !ordered {
                    return delay;
                }
                let last = self.last.entry((from, to)).or_default();
                *last = (*last).max(now + delay);
                *last - now
            })
            .collect()
    }

    /// The delay of a message on a separate stream. Lost packets are sent again. `None` if a cut breaks the stream.
    pub(crate) fn stream(&mut self, from: Endpoint, to: Endpoint, rng: &mut Rng) -> Option<Time> {
        let again = if rng.chance(self.plan.loss) { 200 * MILLI } else { 0 };
        (!self.is_cut(from, to)).then(|| self.delay(rng).max(MILLI / 10) + again)
    }

    /// The delay of a request or a reply. `None` if it is lost. It never arrives twice, because it uses a connection.
    pub(crate) fn call(&mut self, from: Endpoint, to: Endpoint, rng: &mut Rng) -> Option<Time> {
        let lost = self.is_cut(from, to) || rng.chance(self.plan.loss);
        (!lost).then(|| self.delay(rng).max(MILLI / 10))
    }
}
