//! Remembers recent entries, limited by age and number.
//!
//! The age is measured by the timestamps of new entries, so all replicas remember the same ones.

use std::collections::VecDeque;
use std::hash::Hash;
use std::sync::Arc;

use mainstay_record::Timestamp;

use crate::tables::{shrink_if_sparse, table_bytes};

/// Entries per part.
const PART_ENTRIES: usize = 1024;

/// How long and how many entries are remembered.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct WindowLimits {
    pub(crate) max_age_ms: u64,
    pub(crate) max_entries: usize,
}

/// Entries with the time when they were added. A part is shared with a frozen state as a whole.
pub(crate) type Part<K, V> = Vec<(Timestamp, K, V)>;

#[derive(Debug, Clone)]
pub(crate) struct Window<K, V> {
    limits: WindowLimits,
    /// All parts except the last are full. A part is copied before it changes while a frozen state shares it.
    parts: VecDeque<Arc<Part<K, V>>>,
    /// Expired entries at the start of the first part.
    skipped: usize,
    /// Number of the first entry in the first part. Entries are numbered in the order in which they were added.
    first: u64,
    numbers: foldhash::HashMap<K, u64>,
}

impl<K: Copy + Eq + Hash, V: Copy + PartialEq> Window<K, V> {
    pub(crate) fn new(limits: WindowLimits) -> Self {
        Self { limits, parts: VecDeque::new(), skipped: 0, first: 0, numbers: foldhash::HashMap::default() }
    }

    pub(crate) fn get(&self, key: &K) -> Option<V> {
        let at = (self.numbers.get(key)? - self.first) as usize;
        let (_, _, value) = self.parts.get(at / PART_ENTRIES)?.get(at % PART_ENTRIES)?;
        Some(*value)
    }

    /// Adds an entry, and removes those that are too old at `now` or exceed the maximum number.
    pub(crate) fn insert(&mut self, now: Timestamp, key: K, value: V) {
        self.remove_expired(now);
        let number = self.first + self.len_with_skipped() as u64;
        if self.numbers.insert(key, number).is_some() {
            debug_assert!(false, "added twice");
        }
        match self.parts.back_mut() {
            Some(part) if part.len() < PART_ENTRIES => Arc::make_mut(part).push((now, key, value)),
            _ => {
                let mut part = Vec::with_capacity(PART_ENTRIES);
                part.push((now, key, value));
                self.parts.push_back(Arc::new(part));
            }
        }
    }

    pub(crate) fn has_expired(&self, now: Timestamp) -> bool {
        self.oldest().is_some_and(|(at, _)| now.millis_since(at) >= self.limits.max_age_ms)
    }

    /// Removes the entries that are too old at `now`, and makes room for one more.
    pub(crate) fn remove_expired(&mut self, now: Timestamp) {
        while let Some((at, key)) = self.oldest()
            && (now.millis_since(at) >= self.limits.max_age_ms
                || self.numbers.len() >= self.limits.max_entries)
        {
            self.numbers.remove(&key);
            self.skipped += 1;
            if self.parts.front().is_some_and(|part| part.len() == self.skipped) {
                self.first += self.skipped as u64;
                self.skipped = 0;
                self.parts.pop_front();
                shrink_if_sparse(&mut self.numbers);
            }
        }
    }

    fn oldest(&self) -> Option<(Timestamp, K)> {
        let (at, key, _) = self.parts.front()?.get(self.skipped)?;
        Some((*at, *key))
    }

    fn len_with_skipped(&self) -> usize {
        self.parts.back().map_or(0, |last| (self.parts.len() - 1) * PART_ENTRIES + last.len())
    }

    /// The parts, and the number of expired entries in the first one.
    pub(crate) fn parts(&self) -> (impl Iterator<Item = &Arc<Part<K, V>>>, usize) {
        (self.parts.iter(), self.skipped)
    }

    /// Adds the next entry of a snapshot. Returns false if the entry is not valid there.
    #[must_use]
    pub(crate) fn restore(&mut self, at: Timestamp, key: K, value: V) -> bool {
        let newest = self.parts.back().and_then(|part| part.last());
        let follows = newest.is_none_or(|(newest, _, _)| *newest <= at);
        if !follows || self.numbers.len() >= self.limits.max_entries || self.numbers.contains_key(&key) {
            return false;
        }
        // The newest entry of the snapshot has already determined which ones expired.
        let limits = std::mem::replace(
            &mut self.limits,
            WindowLimits { max_age_ms: u64::MAX, max_entries: usize::MAX },
        );
        self.insert(at, key, value);
        self.limits = limits;
        true
    }

    pub(crate) fn len(&self) -> usize {
        self.numbers.len()
    }

    /// The estimated memory, in bytes.
    pub(crate) fn memory(&self) -> usize {
        self.len_with_skipped() * size_of::<(Timestamp, K, V)>() + table_bytes(&self.numbers)
    }

    /// Oldest first.
    pub(crate) fn entries(&self) -> impl Iterator<Item = &(Timestamp, K, V)> {
        self.parts.iter().flat_map(|part| part.iter()).skip(self.skipped)
    }
}

/// The division into parts does not matter.
impl<K: Copy + Eq + Hash, V: Copy + PartialEq> PartialEq for Window<K, V> {
    fn eq(&self, other: &Self) -> bool {
        self.limits == other.limits && self.entries().eq(other.entries())
    }
}

impl<K: Copy + Eq + Hash, V: Copy + PartialEq> Eq for Window<K, V> {}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn the_oldest_entries_are_removed_by_age_and_number() {
        let mut window = Window::new(WindowLimits { max_age_ms: 100, max_entries: 3 });
        for n in 0..3u64 {
            window.insert(Timestamp(n), n, n * 10);
        }
        assert_eq!((window.get(&0), window.get(&2), window.get(&3)), (Some(0), Some(20), None));
        window.insert(Timestamp(3), 3, 30);
        assert_eq!((window.get(&0), window.get(&1), window.len()), (None, Some(10), 3));
        window.insert(Timestamp(102), 4, 40);
        assert_eq!((window.get(&2), window.get(&3), window.get(&4)), (None, Some(30), Some(40)));
    }

    proptest! {
        #[test]
        fn it_contains_exactly_the_most_recent_entries(
            steps in prop::collection::vec((0..4u64, any::<bool>()), 0..6000),
            max_entries in 1..3000usize,
        ) {
            let limits = WindowLimits { max_age_ms: 4000, max_entries };
            let (mut window, mut all, mut now) = (Window::new(limits), Vec::new(), 0);
            let mut frozen: Vec<Arc<Part<u64, u64>>> = Vec::new();
            for (n, (wait, freeze)) in (0u64..).zip(steps) {
                now += wait;
                window.insert(Timestamp(now), n, n + 1);
                all.push((now, n));
                if freeze {
                    frozen = window.parts().0.cloned().collect();
                }
            }
            drop(frozen);
            let kept = all.iter().rev().take(max_entries).take_while(|(at, _)| now - at < limits.max_age_ms).count();
            prop_assert_eq!(window.len(), kept.max(usize::from(!all.is_empty())));
            for (_, n) in &all {
                let known = *n >= (all.len() - window.len()) as u64;
                prop_assert_eq!(window.get(n), known.then_some(n + 1));
            }
            let mut restored = Window::new(limits);
            for (at, key, value) in window.entries() {
                prop_assert!(restored.restore(*at, *key, *value));
            }
            prop_assert!(restored == window);
            prop_assert!(all.is_empty() || !restored.restore(Timestamp(0), u64::MAX, 0) || now == 0);
        }
    }
}
