//! Liveness within a time limit: from any state, once no more faults happen, a node serves and commits.

use std::rc::Rc;

use mainstay_consensus::{ElectionRole, Mode, Problem, View};

use crate::checks::{Checked, Violation};
use crate::moves::Move;
use crate::node::Node;
use crate::scope::Pace;
use crate::state_hash::StateHasher;
use crate::world::World;

/// The true time in microseconds within which a repaired group must serve.
const BOUND: u64 = 20_000_000;
/// How much time passes at once if no core waits for anything.
const IDLE: u64 = 100_000;
/// How long the operator waits for a leader before it orders a campaign.
const TIMEOUT: u64 = 1_500_000;

/// Ends all faults and lets time pass until a serving node has committed a new proposal.
pub(crate) fn recovers(mut world: World, hasher: &mut StateHasher) -> Checked {
    heal(&mut world);
    (0..world.nodes.len()).try_for_each(|at| world.force_membership(at))?;
    world.settle()?;
    let end = world.now + BOUND;
    let mut operator = SensibleOperator::default();
    while world.now < end {
        if let Some(at) = serving(&world) {
            let before = world.history.last_committed();
            world.make(Move::Propose(at as u8), hasher)?;
            if world.history.last_committed() > before && world.nodes[at].applied > before {
                return Ok(());
            }
        }
        pass_time(&mut world, hasher)?;
        operator.ensure_leader(&mut world)?;
    }
    Err(Violation::new("recovers", format!("no node serves {} s after the last fault", BOUND / 1_000_000)))
}

pub(crate) fn serving(world: &World) -> Option<usize> {
    world.nodes.iter().position(|node| node.serves(world.now))
}

/// Lets time pass until a node is due, and wakes it at once.
pub(crate) fn pass_time(world: &mut World, hasher: &mut StateHasher) -> Checked {
    let due = |world: &World, node: &Rc<Node>| {
        node.core.as_ref().is_some_and(|core| core.next_wakeup() <= node.local(world.now))
    };
    if !world.nodes.iter().any(|node| due(world, node)) {
        // If no node waits for anything, only the operator's clock goes on.
        match world.next_instant(hasher) {
            Some(_) => world.make(Move::Advance, hasher)?,
            None => world.now += IDLE,
        }
    }
    for at in 0..world.nodes.len() {
        if due(world, &world.nodes[at]) {
            world.make(Move::Tick(at as u8), hasher)?;
        }
    }
    Ok(())
}

fn heal(world: &mut World) {
    world.links.fill(Pace::Prompt);
    for envelope in &mut world.in_flight {
        Rc::make_mut(envelope).held = false;
    }
    world.disks.fill(Pace::Prompt);
    world.operator.leases.clear();
    for at in 0..world.nodes.len() {
        if world.scope.is_declared_lost(world.nodes[at].id) {
            world.crash(at, 0);
        } else {
            world.restart(at);
        }
    }
}

/// An operator that behaves sensibly: without a leader, it orders the most advanced member to campaign.
#[derive(Debug, Default)]
struct SensibleOperator {
    leaderless_since: Option<u64>,
    attempts: u64,
}

impl SensibleOperator {
    fn ensure_leader(&mut self, world: &mut World) -> Checked {
        let views = world.nodes.iter().enumerate();
        let views =
            views.filter_map(|(at, node)| Some((at, node.core.as_ref()?.view(node.local(world.now)))));
        let views: Vec<_> = views.collect();
        if views.iter().all(|(_, view)| view.membership.mode() == Mode::Raft) {
            return Ok(());
        }
        if views.iter().any(|(_, view)| view.role == ElectionRole::Leader && view.quorum_reachable) {
            self.leaderless_since = None;
            return Ok(());
        }
        let since = *self.leaderless_since.get_or_insert(world.now);
        if world.now < since + TIMEOUT {
            return Ok(());
        }
        self.leaderless_since = None;
        self.attempts += 1;
        let is_member = |(_, view): &&(usize, View)| view.problem != Some(Problem::NotMember);
        let best = views.iter().filter(is_member).max_by_key(|(_, view)| view.last);
        let Some((best, _)) = best else { return Ok(()) };
        let number = views.iter().map(|(_, view)| view.highest.number).max().unwrap_or(0);
        let promote = self.attempts.is_multiple_of(2) && world.may_promote(*best);
        world.order(*best, promote, number.max(world.operator.number) + 1)?;
        world.settle()
    }
}
