//! The moves: everything that can happen next in a state.

use mainstay_consensus::{ElectionRole, Event, Mode};
use mainstay_record::BatchKind;

use crate::checks::Checked;
use crate::scope::{Kind, Pace};
use crate::state_hash::StateHasher;
use crate::world::{Envelope, World};

/// Times are rounded up to a multiple of this many microseconds, so that clocks of different rates produce fewer
/// distinct states.
const GRID: u64 = 10_000;

/// Which links of a node a move changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Direction {
    Out,
    In,
    Both,
}

/// One thing that can happen. Nodes and messages are given by their index in the state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Move {
    Advance,
    Tick(u8),
    Persist(u8),
    Deliver(u8),
    Duplicate(u8),
    Lose(u8),
    Propose(u8),
    Crash { node: u8, written: u8 },
    PowerLoss { node: u8, kept: u8 },
    Restart(u8),
    Transfer { from: u8, to: u8 },
    Disconnect { node: u8, peer: u8 },
    Refuse { node: u8, peer: u8 },
    Cut { node: u8, direction: Direction },
    CutPair { one: u8, other: u8 },
    Hold { node: u8, direction: Direction },
    Echo { node: u8, direction: Direction },
    Heal,
    DelayTicks(u8),
    StallDisk(u8),
    ResumeDisk(u8),
    Campaign { node: u8, number: u16 },
    Promote { node: u8, number: u16 },
    Repeat { node: u8, number: u16 },
    GrantLease(u8),
    DeliverLease(u8),
    Change { node: u8, change: u8 },
    Abandon(u8),
    Force(u8),
}

impl World {
    /// Lists every move that the scope allows in this state.
    pub(crate) fn moves(&self, hasher: &mut StateHasher, moves: &mut Vec<Move>) {
        moves.clear();
        for at in 0..self.in_flight.len() {
            self.flight_moves(at, moves);
        }
        for at in 0..self.nodes.len() {
            self.node_moves(at, moves);
            self.order_moves(at, moves);
        }
        self.link_moves(moves);
        for at in 0..self.operator.leases.len() {
            moves.push(Move::DeliverLease(at as u8));
        }
        if self.may(Kind::Advance) && self.next_instant(hasher).is_some() {
            moves.push(Move::Advance);
        }
    }

    fn offer(&self, moves: &mut Vec<Move>, kind: Kind, what: Move) {
        if self.may(kind) {
            moves.push(what);
        }
    }

    fn flight_moves(&self, at: usize, moves: &mut Vec<Move>) {
        let (envelope, id) = (&self.in_flight[at], at as u8);
        let first = self.is_first(at);
        if first {
            self.offer(moves, Kind::Lose, Move::Lose(id));
        }
        if self.nodes[envelope.to].core.is_some() && (first || self.may(Kind::Reorder)) {
            moves.push(Move::Deliver(id));
            if self.scope.links == Pace::Slow {
                self.offer(moves, Kind::Duplicate, Move::Duplicate(id));
            }
        }
    }

    /// Whether a message is the oldest of its link.
    fn is_first(&self, at: usize) -> bool {
        let envelope = &self.in_flight[at];
        let older = |older: &std::rc::Rc<Envelope>| {
            !older.held && (older.from, older.to) == (envelope.from, envelope.to)
        };
        envelope.held || !self.in_flight[..at].iter().any(older)
    }

    fn node_moves(&self, at: usize, moves: &mut Vec<Move>) {
        let (node, id) = (&self.nodes[at], at as u8);
        let Some(core) = &node.core else {
            moves.push(Move::Restart(id));
            return;
        };
        if core.next_wakeup() <= node.local(self.now) {
            self.offer(moves, Kind::Tick, Move::Tick(id));
        }
        if self.ticks[at] == Pace::Prompt {
            self.offer(moves, Kind::DelayTicks, Move::DelayTicks(id));
        }
        if !node.queue.is_empty() {
            moves.push(Move::Persist(id));
        }
        if self.may(Kind::Crash) {
            let written = 0..=node.queue.len() as u8;
            moves.extend(written.map(|written| Move::Crash { node: id, written }));
        }
        if self.may(Kind::PowerLoss) {
            let kept = 0..=node.disk.len() as u8;
            moves.extend(kept.map(|kept| Move::PowerLoss { node: id, kept }));
        }
        if self.disks[at] == Pace::Prompt {
            self.offer(moves, Kind::Disk, Move::StallDisk(id));
        } else if self.scope.disks == Pace::Prompt {
            moves.push(Move::ResumeDisk(id));
        }
        if self.may(Kind::Refuse) {
            let leader = core.view(node.local(self.now)).leader.filter(|leader| *leader != node.id);
            let peer = self.nodes.iter().position(|other| Some(other.id) == leader);
            moves.extend(peer.map(|peer| Move::Refuse { node: id, peer: peer as u8 }));
        }
        if self.missing_forced_membership(at).is_some() {
            moves.push(Move::Force(id));
        }
        if node.leads.is_none() {
            return;
        }
        self.offer(moves, Kind::Abandon, Move::Abandon(id));
        for change in 0..self.scope.changes.len() as u8 {
            self.offer(moves, Kind::Change, Move::Change { node: id, change });
        }
        if core.next_entry().is_some() {
            self.offer(moves, Kind::Propose, Move::Propose(id));
        }
        for peer in (0..self.nodes.len() as u8).filter(|peer| *peer != id) {
            self.offer(moves, Kind::Transfer, Move::Transfer { from: id, to: peer });
            self.offer(moves, Kind::Disconnect, Move::Disconnect { node: id, peer });
        }
    }

    fn order_moves(&self, at: usize, moves: &mut Vec<Move>) {
        let node = at as u8;
        if self.scope.mode() == Mode::Raft && self.scope.limit(Kind::Order) == 0
            || self.nodes[at].core.is_none()
        {
            return;
        }
        let (fresh, last) = (self.fresh_number() as u16, self.operator.number as u16);
        self.offer(moves, Kind::Order, Move::Campaign { node, number: fresh });
        if last > 0 {
            self.offer(moves, Kind::Repeat, Move::Repeat { node, number: last });
        }
        if self.may_promote(at) {
            self.offer(moves, Kind::Order, Move::Promote { node, number: fresh });
        }
        if self.may_grant_lease(at) {
            self.offer(moves, Kind::GrantLease, Move::GrantLease(node));
        }
    }

    fn link_moves(&self, moves: &mut Vec<Move>) {
        if self.links.contains(&Pace::Down) {
            moves.push(Move::Heal);
        }
        let pending = self.links.contains(&Pace::Slow) || self.links.contains(&Pace::Echo);
        if self.scope.links != Pace::Prompt || pending {
            return;
        }
        let nodes = self.nodes.len() as u8;
        for node in 0..nodes {
            for direction in [Direction::Out, Direction::In] {
                self.offer(moves, Kind::Cut, Move::Cut { node, direction });
                self.offer(moves, Kind::Hold, Move::Hold { node, direction });
                self.offer(moves, Kind::Duplicate, Move::Echo { node, direction });
            }
            if nodes > 2 {
                self.offer(moves, Kind::Cut, Move::Cut { node, direction: Direction::Both });
            }
            for other in node + 1..nodes {
                self.offer(moves, Kind::Cut, Move::CutPair { one: node, other });
            }
        }
    }

    /// The next true time at which a core or the operator would behave differently.
    pub(crate) fn next_instant(&self, hasher: &mut StateHasher) -> Option<u64> {
        let nodes = self.nodes.iter().filter_map(|node| hasher.deadline(self, node));
        let operator = self.operator.leaseholder.map(|(_, until)| until + 1).filter(|at| *at > self.now);
        nodes.chain(operator).min().map(|at| at.next_multiple_of(GRID))
    }

    /// Makes a move, then everything prompt that follows, and checks the resulting state.
    pub(crate) fn make(&mut self, what: Move, hasher: &mut StateHasher) -> Checked {
        self.tally = crate::checks::Tally::default();
        self.apply(what, hasher)?;
        self.settle()?;
        if self.links.iter().any(|pace| matches!(pace, Pace::Prompt))
            && !matches!(what, Move::Hold { .. } | Move::Echo { .. })
        {
            self.hold();
        }
        self.check_state()
    }

    /// Messages on slow links may arrive late from now on. The links become prompt again.
    fn hold(&mut self) {
        for envelope in self.in_flight.iter_mut().filter(|envelope| !envelope.held) {
            std::rc::Rc::make_mut(envelope).held = true;
        }
        self.links.iter_mut().filter(|pace| **pace != Pace::Down).for_each(|pace| *pace = Pace::Prompt);
    }

    fn apply(&mut self, what: Move, hasher: &mut StateHasher) -> Checked {
        match what {
            Move::Advance => return self.advance(hasher),
            Move::Tick(at) => {
                self.spend(Kind::Tick);
                self.ticks[at as usize] = self.scope.ticks;
                return self.step(at.into(), Event::Tick);
            }
            Move::Persist(at) => return self.persist(at.into()),
            Move::Deliver(at) => {
                if !self.is_first(at.into()) {
                    self.spend(Kind::Reorder);
                }
                let envelope = self.in_flight.remove(at.into());
                return self.deliver(&envelope);
            }
            Move::Duplicate(at) => {
                self.spend(Kind::Duplicate);
                let envelope = std::rc::Rc::clone(&self.in_flight[at as usize]);
                return self.deliver(&envelope);
            }
            Move::Lose(at) => {
                self.spend(Kind::Lose);
                self.in_flight.remove(at.into());
            }
            Move::Propose(at) => {
                self.spend(Kind::Propose);
                self.history().proposals += 1;
                let payload = self.history.proposals.to_be_bytes();
                return self.propose(at.into(), BatchKind::Data, &payload);
            }
            Move::Crash { node, written } => {
                self.spend(Kind::Crash);
                self.crash(node.into(), written.into());
            }
            Move::PowerLoss { node, kept } => {
                self.spend(Kind::PowerLoss);
                self.lose_power(node.into(), kept.into());
            }
            Move::Restart(at) => self.restart(at.into()),
            Move::Transfer { from, to } => {
                self.spend(Kind::Transfer);
                let to = Some(self.nodes[to as usize].id);
                return self.step(from.into(), Event::StepDown { to });
            }
            Move::Disconnect { node, peer } => {
                self.spend(Kind::Disconnect);
                let peer = self.nodes[peer as usize].id;
                return self.step(node.into(), Event::Disconnected { peer });
            }
            Move::Refuse { node, peer } => {
                self.spend(Kind::Refuse);
                let peer = self.nodes[peer as usize].id;
                return self.step(node.into(), Event::Unreachable { peer });
            }
            Move::Cut { node, direction } => {
                self.spend(Kind::Cut);
                self.set_links(node.into(), direction, Pace::Down);
            }
            Move::Hold { node, direction } => {
                self.spend(Kind::Hold);
                self.set_links(node.into(), direction, Pace::Slow);
            }
            Move::Echo { node, direction } => {
                self.spend(Kind::Duplicate);
                self.set_links(node.into(), direction, Pace::Echo);
            }
            Move::CutPair { one, other } => {
                self.spend(Kind::Cut);
                self.set_link(one.into(), other.into(), Pace::Down);
                self.set_link(other.into(), one.into(), Pace::Down);
            }
            Move::Heal => self.links.fill(self.scope.links),
            Move::DelayTicks(at) => {
                self.spend(Kind::DelayTicks);
                self.ticks[at as usize] = Pace::Slow;
            }
            Move::StallDisk(at) => {
                self.spend(Kind::Disk);
                self.disks[at as usize] = Pace::Slow;
            }
            Move::ResumeDisk(at) => self.disks[at as usize] = Pace::Prompt,
            Move::Campaign { node, number } => {
                self.spend(Kind::Order);
                return self.order(node.into(), false, number.into());
            }
            Move::Promote { node, number } => {
                self.spend(Kind::Order);
                return self.order(node.into(), true, number.into());
            }
            Move::Repeat { node, number } => {
                self.spend(Kind::Repeat);
                return self.order(node.into(), false, number.into());
            }
            Move::GrantLease(at) => {
                self.spend(Kind::GrantLease);
                self.grant_lease(at.into());
            }
            Move::DeliverLease(at) => return self.deliver_lease(at.into()),
            Move::Change { node, change } => {
                self.spend(Kind::Change);
                let (mode, members) = self.scope.changes[change as usize].clone();
                return self.step(node.into(), Event::ChangeMembership { mode, members });
            }
            Move::Abandon(at) => {
                self.spend(Kind::Abandon);
                return self.step(at.into(), Event::AbandonChange);
            }
            Move::Force(at) => return self.force_membership(at.into()),
        }
        Ok(())
    }

    fn set_links(&mut self, node: usize, direction: Direction, pace: Pace) {
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if direction != Direction::In {
                self.set_link(node, other, pace);
            }
            if direction != Direction::Out {
                self.set_link(other, node, pace);
            }
        }
    }

    fn set_link(&mut self, from: usize, to: usize, pace: Pace) {
        if self.pace(from, to) != Pace::Down {
            *self.link(from, to) = pace;
        }
    }

    pub(crate) fn advance(&mut self, hasher: &mut StateHasher) -> Checked {
        self.spend(Kind::Advance);
        let Some(at) = self.next_instant(hasher) else { return Ok(()) };
        self.now = at;
        // In Async and Sync a due follower only notes that its leader is silent, so it does so at once.
        for at in 0..self.nodes.len() {
            let node = &self.nodes[at];
            let Some(core) = &node.core else { continue };
            let due = core.next_wakeup() <= node.local(self.now);
            if due
                && self.mode(at) != Mode::Raft
                && core.view(node.local(self.now)).role == ElectionRole::Follower
            {
                self.step(at, Event::Tick)?;
            }
        }
        Ok(())
    }
}
