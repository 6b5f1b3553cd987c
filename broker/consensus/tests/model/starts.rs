//! The states from which searches begin. Each is reached by ordinary moves, with all checks.

use mainstay_consensus::Mode;

use crate::checks::Checked;
use crate::moves::{Direction, Move};
use crate::recovery::{pass_time, serving};
use crate::scope::Pace;
use crate::state_hash::StateHasher;
use crate::world::World;

/// No node has led yet.
pub(crate) fn fresh(_: &mut World, _: &mut StateHasher) -> Checked {
    Ok(())
}

/// No node has led yet. The first two nodes cannot reach each other. The third has voted for the second, which does not
/// know that yet.
pub(crate) fn voted(world: &mut World, hasher: &mut StateHasher) -> Checked {
    *world.link(0, 1) = Pace::Down;
    *world.link(1, 0) = Pace::Down;
    world.make(Move::Advance, hasher)?;
    // The third node's answers to the pre-vote and to the vote are late.
    for what in [Move::Tick(1), Move::Deliver(0)] {
        world.make(Move::Hold { node: 2, direction: Direction::Out }, hasher)?;
        world.make(what, hasher)?;
    }
    assert_eq!((world.in_flight.len(), world.nodes[2].hard.voted_epoch.candidate), (1, 2));
    Ok(())
}

/// The first node leads and serves, and all members have its log.
pub(crate) fn led(world: &mut World, hasher: &mut StateHasher) -> Checked {
    // With a slow clock, the first node would not be the first to campaign.
    if world.scope.mode() != Mode::Raft || world.scope.rates[0] < 1000 {
        world.make(Move::Campaign { node: 0, number: 1 }, hasher)?;
    }
    for _ in 0..50 {
        let mut members = world.nodes.iter().filter(|node| world.scope.initial.contains(node.id));
        let same = members.all(|node| node.applied == world.nodes[0].applied);
        if serving(world) == Some(0) && same {
            return Ok(());
        }
        pass_time(world, hasher)?;
    }
    panic!("no node leads after 50 wake-ups");
}

/// The first node leads, but the others neither hear it nor can connect to it.
pub(crate) fn looks_dead(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    refuse_leader(world, hasher)
}

/// As `looks_dead`, after the leader has switched to long leases, because it heard nobody for a while.
pub(crate) fn looks_dead_with_long_lease(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    world.make(Move::Cut { node: 0, direction: Direction::In }, hasher)?;
    while serving(world).is_some() {
        pass_time(world, hasher)?;
    }
    world.make(Move::Heal, hasher)?;
    let lease = |world: &World| {
        let node = &world.nodes[0];
        node.core.as_ref().map(|core| core.view(node.local(world.now)).lease_remaining)
    };
    while lease(world) <= Some(world.scope.timing.short_lease()) {
        assert!(world.nodes[0].leads.is_some(), "the leader has stepped down");
        pass_time(world, hasher)?;
    }
    refuse_leader(world, hasher)
}

fn refuse_leader(world: &mut World, hasher: &mut StateHasher) -> Checked {
    world.make(Move::Cut { node: 0, direction: Direction::Out }, hasher)?;
    (1..=2).try_for_each(|node| world.make(Move::Refuse { node, peer: 0 }, hasher))
}

/// The first node leads but is disconnected from the others. The responses to its last heartbeat are still in flight.
pub(crate) fn late_responses(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    for what in [Move::Hold { node: 0, direction: Direction::In }, Move::Advance] {
        world.make(what, hasher)?;
    }
    assert!(!world.in_flight.is_empty());
    world.make(Move::Cut { node: 0, direction: Direction::Both }, hasher)
}

/// The first node leads and has committed an entry that the second has and the third lacks. Earlier messages to the
/// second are still in flight.
pub(crate) fn committed_by_two(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    for what in [Move::Hold { node: 0, direction: Direction::Out }, Move::Advance] {
        world.make(what, hasher)?;
    }
    let before = world.nodes[0].applied;
    for what in [Move::CutPair { one: 0, other: 2 }, Move::Propose(0)] {
        world.make(what, hasher)?;
    }
    let late = world.in_flight.iter().filter(|envelope| (envelope.from, envelope.to) == (0, 1)).count();
    assert!(late > 0 && world.nodes[0].applied > before);
    Ok(())
}

/// The first node leads with a slow disk. The second has persisted the last entry, the third lacks it. Earlier messages
/// to the second are still in flight.
pub(crate) fn acknowledged_by_one(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    for what in [Move::StallDisk(0), Move::Hold { node: 0, direction: Direction::Out }, Move::Advance] {
        world.make(what, hasher)?;
    }
    for what in [Move::CutPair { one: 0, other: 2 }, Move::Propose(0)] {
        world.make(what, hasher)?;
    }
    let late = world.in_flight.iter().filter(|envelope| (envelope.from, envelope.to) == (0, 1)).count();
    assert!(late > 0 && world.nodes[1].disk.len() > world.nodes[0].disk.len());
    Ok(())
}

/// The first node leads but is disconnected from the others, and has an entry that they lack.
pub(crate) fn unreplicated(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    for other in 1..world.nodes.len() {
        *world.link(0, other) = Pace::Down;
        *world.link(other, 0) = Pace::Down;
    }
    world.make(Move::Propose(0), hasher)
}

/// The first node leads and has begun the first change of the scope, but only the second knows of it.
pub(crate) fn half_changed(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    for what in [Move::CutPair { one: 0, other: 2 }, Move::Change { node: 0, change: 0 }] {
        world.make(what, hasher)?;
    }
    let ends = world.nodes.iter().map(|node| node.log.len()).collect::<Vec<_>>();
    assert!(ends[0] == ends[1] && ends[1] > ends[2], "the logs have {ends:?} entries");
    Ok(())
}

/// The first node has led and begun the first change of the scope. It crashed before that was on its disk, so only the
/// second node knows of the change.
pub(crate) fn change_known_to_one(world: &mut World, hasher: &mut StateHasher) -> Checked {
    led(world, hasher)?;
    for what in [Move::StallDisk(0), Move::CutPair { one: 0, other: 2 }, Move::Change { node: 0, change: 0 }]
    {
        world.make(what, hasher)?;
    }
    for what in [Move::Crash { node: 0, written: 0 }, Move::ResumeDisk(0), Move::Restart(0), Move::Heal] {
        world.make(what, hasher)?;
    }
    let ends = world.nodes.iter().map(|node| node.log.len()).collect::<Vec<_>>();
    assert!(ends[0] == ends[2] && ends[1] > ends[0], "the logs have {ends:?} entries");
    Ok(())
}
