//! Distributes messages over the queues of each topic in turn, without locks.

use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU32, Ordering};

use foldhash::fast::FixedState;

/// Topics with the same hash share a counter. Their messages are distributed evenly together, not individually.
const COUNTERS: usize = 1024;

#[derive(Debug)]
pub(super) struct RoundRobin {
    counters: Box<[AtomicU32]>,
}

impl Default for RoundRobin {
    fn default() -> Self {
        Self { counters: (0..COUNTERS).map(|_| AtomicU32::new(0)).collect() }
    }
}

impl RoundRobin {
    /// Takes the next `count` turns of `topic` and returns the first: a number that wraps around.
    pub(super) fn advance(&self, topic: &str, count: u32) -> u32 {
        let slot = FixedState::default().hash_one(topic) as usize % COUNTERS;
        self.counters[slot].fetch_add(count, Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_queue_gets_its_turn_independently_of_other_topics() {
        let round_robin = RoundRobin::default();
        let mut seen = [0; 4];
        for _ in 0..8 {
            seen[round_robin.advance("a", 1) as usize % 4] += 1;
            round_robin.advance("b", 1);
        }
        assert_eq!(seen, [2; 4]);
        let first = round_robin.advance("a", 3);
        assert_eq!(round_robin.advance("a", 1), first + 3);
    }
}
