//! Decides which states are equal: a fingerprint of 128 bits over everything that can influence later states.

use std::rc::Rc;

use mainstay_consensus::{Fingerprinter, Membership, Moment};
use mainstay_record::{Batch, Epoch};

use crate::node::{DiskOp, Node};
use crate::scope::{FREE, KINDS, Kind};
use crate::world::{Envelope, World};

/// Two multiplicative hashes over 64-bit words with different multipliers.
#[derive(Debug, Clone, Copy)]
struct Hash(u64, u64);

impl Hash {
    const NEW: Self = Self(0x243f_6a88_85a3_08d3, 0x1319_8a2e_0370_7344);

    fn word(&mut self, word: u64) {
        self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
        self.1 = (self.1 ^ word).wrapping_mul(0xd6e8_feb8_6659_fd93).rotate_left(31);
    }

    fn end(mut self) -> u128 {
        for word in [self.1, self.0 >> 7] {
            self.word(word);
            self.0 ^= self.0 >> 32;
            self.1 ^= self.1 >> 29;
        }
        u128::from(self.0) << 64 | u128::from(self.1)
    }
}

/// Computes fingerprints, and keeps its buffers for the next one.
#[derive(Debug, Default)]
pub(crate) struct StateHasher {
    words: Vec<u64>,
    deadlines: Vec<Moment>,
}

impl StateHasher {
    pub(crate) fn fingerprint(&mut self, world: &World) -> u128 {
        let mut hash = Hash::NEW;
        for node in &world.nodes {
            self.words.clear();
            self.node(world, node);
            self.words.iter().for_each(|word| hash.word(*word));
        }
        self.words.clear();
        self.rest(world);
        self.words.iter().for_each(|word| hash.word(*word));
        // If messages may be reordered without a limit, their order on slow links does not matter.
        let ordered = world.scope.limit(Kind::Reorder) != FREE;
        let mut in_flight = 0_u128;
        for envelope in &world.in_flight {
            self.words.clear();
            self.words.push((envelope.from << 8 | envelope.to) as u64);
            let clock = |epoch| leader_clock(world, epoch);
            Fingerprinter::new(
                &world.scope.timing,
                Moment::default(),
                &clock,
                &mut self.words,
                &mut self.deadlines,
            )
            .message(&envelope.message);
            let mut one = Hash::NEW;
            one.word(u64::from(envelope.held));
            if ordered && !envelope.held {
                let link = |other: &&Rc<Envelope>| (other.from, other.to) == (envelope.from, envelope.to);
                let older = world.in_flight.iter().filter(link).position(|other| Rc::ptr_eq(other, envelope));
                one.word(older.map_or(0, |older| older as u64));
            }
            self.words.iter().for_each(|word| one.word(*word));
            in_flight = in_flight.wrapping_add(one.end());
        }
        hash.word((in_flight >> 64) as u64);
        hash.word(in_flight as u64);
        hash.end()
    }

    fn node(&mut self, world: &World, node: &Node) {
        if let Some(core) = &node.core {
            self.deadlines.clear();
            let (now, clock) = (node.local(world.now), |epoch| leader_clock(world, epoch));
            Fingerprinter::new(&world.scope.timing, now, &clock, &mut self.words, &mut self.deadlines)
                .core(core);
        }
        let words = &mut self.words;
        words.extend([node.hard.voted_epoch.number, node.hard.voted_epoch.candidate, node.applied]);
        words.push(node.integrity.losses << 1 | u64::from(node.integrity.caught_up));
        words.push(node.forced_membership.as_ref().map_or(0, Membership::version));
        words.push(node.lost.len() as u64);
        for (id, losses) in &node.lost {
            words.extend([id.index.0 << 48 | id.epoch.number << 16 | id.epoch.candidate, *losses]);
        }
        words.push(node.heard_losses.len() as u64);
        words.extend(node.heard_losses.iter().flat_map(|(id, losses)| [id.get(), *losses]));
        for log in [&node.disk, &node.log, &node.quarantine] {
            batches(words, log);
        }
        for op in &node.queue {
            match op {
                DiskOp::Append(list) => batches(words, list),
                DiskOp::Truncate(keep) => words.extend([u64::MAX, keep.0]),
            }
        }
    }

    fn rest(&mut self, world: &World) {
        let words = &mut self.words;
        words.extend(world.links.iter().chain(&world.disks).chain(&world.ticks).map(|pace| *pace as u64));
        for known in &world.history.committed {
            words.push(known.len() as u64);
            for (id, by) in known {
                words.extend([id.epoch.number, id.epoch.candidate, by.number, by.candidate]);
                words.push(u64::from(world.history.lasting.contains(id)));
            }
        }
        let mut led_epochs = world.history.led_epochs.clone();
        led_epochs.sort_unstable();
        words.extend(led_epochs.iter().flat_map(|epoch| [epoch.number, epoch.candidate]));
        words.extend([
            u64::from(world.history.failed),
            u64::from(world.history.forced),
            world.history.proposals,
            world.operator.number,
        ]);
        if let Some((epoch, until)) = world.operator.leaseholder.filter(|(_, until)| *until >= world.now) {
            words.extend([epoch.number, epoch.candidate, until - world.now]);
        }
        for lease in &world.operator.leases {
            let left = lease.until.since(world.nodes[lease.to].local(world.now));
            words.extend([lease.epoch.number, lease.epoch.candidate, left.as_micros() as u64]);
        }
        for kind in 0..KINDS {
            words.push(u64::from(world.spent[kind]));
        }
    }

    /// The next true time at which the node would behave differently.
    pub(crate) fn deadline(&mut self, world: &World, node: &Node) -> Option<u64> {
        let core = node.core.as_ref()?;
        self.words.clear();
        self.deadlines.clear();
        let (now, clock) = (node.local(world.now), |epoch| leader_clock(world, epoch));
        Fingerprinter::new(&world.scope.timing, now, &clock, &mut self.words, &mut self.deadlines).core(core);
        self.deadlines.iter().map(|moment| node.true_time(*moment)).filter(|at| *at > world.now).min()
    }
}

fn batches(words: &mut Vec<u64>, list: &[Batch]) {
    words.push(list.len() as u64);
    for batch in list {
        let id = batch.id();
        let tag = batch.bytes().last().copied().unwrap_or_default();
        words.push(
            id.epoch.number << 32
                | id.epoch.candidate << 16
                | u64::from(tag) << 8
                | batch.header().kind as u64,
        );
    }
}

/// The current time on the clock of the leader of `epoch`.
fn leader_clock(world: &World, epoch: Epoch) -> Option<Moment> {
    let node = world.nodes.iter().find(|node| node.leads == Some(epoch))?;
    Some(node.local(world.now))
}
