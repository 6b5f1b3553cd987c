//! A sorted set that stores its items in runs of limited length. An insertion moves the items of one run only, the
//! overhead per item is small, and frozen states share the runs.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::sync::Arc;

/// Maximum number of items per run.
const RUN_ITEMS: usize = 512;
/// The capacity of a run grows by this number of items, to waste little memory.
const GROWTH: usize = 32;

/// An item of the set.
pub(crate) trait RunItem: Ord + Copy {
    /// Another property to search by. Each run knows the lowest one of its items.
    type SecondaryKey: Ord + Copy + Debug;

    fn secondary_key(&self) -> Self::SecondaryKey;
}

#[derive(Debug, Clone)]
pub(crate) struct SortedRuns<T: RunItem> {
    /// By the first item of each run. Runs are never empty.
    runs: BTreeMap<T, SortedRun<T>>,
    len: usize,
}

#[derive(Debug, Clone)]
struct SortedRun<T: RunItem> {
    /// Shared with frozen states, and copied before the next change.
    items: Arc<Vec<T>>,
    /// The lowest secondary key of the items.
    least: T::SecondaryKey,
}

impl<T: RunItem> SortedRun<T> {
    fn of(item: T) -> Self {
        Self { items: Arc::new(vec![item]), least: item.secondary_key() }
    }

    fn insert(&mut self, at: usize, item: T) {
        self.least = self.least.min(item.secondary_key());
        insert_at(Arc::make_mut(&mut self.items), at, item);
    }

    /// Changes the items. Returns `None` if none are left.
    fn change(mut self, edit: impl FnOnce(&mut Vec<T>)) -> Option<Self> {
        edit(Arc::make_mut(&mut self.items));
        self.least = self.items.iter().map(RunItem::secondary_key).min()?;
        Some(self)
    }
}

impl<T: RunItem> Default for SortedRuns<T> {
    fn default() -> Self {
        Self { runs: BTreeMap::new(), len: 0 }
    }
}

/// The division into runs does not matter.
impl<T: RunItem> PartialEq for SortedRuns<T> {
    fn eq(&self, other: &Self) -> bool {
        self.len == other.len && self.iter().eq(other.iter())
    }
}

impl<T: RunItem> Eq for SortedRuns<T> {}

impl<T: RunItem> SortedRuns<T> {
    pub(crate) const fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn first(&self) -> Option<T> {
        self.runs.first_key_value().map(|(first, _)| *first)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = T> + '_ {
        self.runs.values().flat_map(|run| run.items.iter().copied())
    }

    /// In ascending order.
    pub(crate) fn runs(&self) -> impl Iterator<Item = &Arc<Vec<T>>> {
        self.runs.values().map(|run| &run.items)
    }

    /// The lowest secondary key of all items. The cost grows with the number of runs.
    pub(crate) fn least_secondary_key(&self) -> Option<T::SecondaryKey> {
        self.runs.values().map(|run| run.least).min()
    }

    /// Items with secondary keys up to `most`. Skips runs without such items.
    pub(crate) fn with_secondary_key_through(&self, most: T::SecondaryKey) -> impl Iterator<Item = T> + '_ {
        let runs = self.runs.values().filter(move |run| run.least <= most);
        runs.flat_map(|run| run.items.iter().copied()).filter(move |item| item.secondary_key() <= most)
    }

    /// The first item that is not less than `item`.
    pub(crate) fn at_or_after(&self, item: &T) -> Option<T> {
        let in_run = self
            .runs
            .range(..=*item)
            .next_back()
            .and_then(|(_, run)| run.items.get(run.items.partition_point(|other| other < item)).copied());
        in_run.or_else(|| self.runs.range(*item..).next().map(|(first, _)| *first))
    }

    /// Returns false if the item exists.
    pub(crate) fn insert(&mut self, item: T) -> bool {
        let Some((_, run)) = self.runs.range_mut(..=item).next_back() else {
            return self.insert_in_front(item);
        };
        let Err(at) = run.items.binary_search(&item) else { return false };
        if run.items.len() < RUN_ITEMS {
            run.insert(at, item);
        } else if at == run.items.len() {
            // Items that arrive in order thus fill their runs.
            self.runs.insert(item, SortedRun::of(item));
        } else {
            self.split(at, item);
        }
        self.len += 1;
        true
    }

    /// Splits the full run that `item` belongs to, and inserts `item` at position `at`.
    fn split(&mut self, at: usize, item: T) {
        let Some((first, _)) = self.runs.range(..=item).next_back() else { return };
        let first = *first;
        let Some(whole) = self.runs.remove(&first) else { return };
        let half = RUN_ITEMS / 2;
        let upper = SortedRun { items: Arc::new(whole.items[half..].to_vec()), ..whole.clone() };
        let lower = whole.change(|items| {
            items.truncate(half);
            items.shrink_to_fit();
            if at < half {
                insert_at(items, at, item);
            }
        });
        let upper = upper.change(|items| {
            if let Some(at) = at.checked_sub(half) {
                insert_at(items, at, item);
            }
        });
        lower.into_iter().chain(upper).for_each(|run| self.put(run));
    }

    fn put(&mut self, run: SortedRun<T>) {
        if let Some(first) = run.items.first() {
            self.runs.insert(*first, run);
        }
    }

    fn insert_in_front(&mut self, item: T) -> bool {
        match self.runs.pop_first() {
            Some((_, mut run)) if run.items.len() < RUN_ITEMS => {
                run.insert(0, item);
                self.put(run);
            }
            other => {
                self.runs.extend(other);
                self.put(SortedRun::of(item));
            }
        }
        self.len += 1;
        true
    }

    /// Returns false if the item does not exist.
    pub(crate) fn remove(&mut self, item: &T) -> bool {
        let Some((first, run)) = self.runs.range(..=*item).next_back() else { return false };
        let Ok(at) = run.items.binary_search(item) else { return false };
        let first = *first;
        if let Some(run) = self.runs.remove(&first)
            && let Some(run) = run.change(|items| remove_at(items, at))
        {
            self.put(run);
        }
        self.len -= 1;
        true
    }

    /// Removes up to `max` leading items while `take` returns true.
    pub(crate) fn take_first(&mut self, max: usize, mut take: impl FnMut(&T) -> bool) -> Vec<T> {
        let mut taken = Vec::new();
        while taken.len() < max
            && let Some(entry) = self.runs.first_entry()
        {
            let items = &entry.get().items;
            let count = items.iter().take(max - taken.len()).take_while(|item| take(item)).count();
            taken.extend_from_slice(&items[..count]);
            if count == items.len() {
                entry.remove();
                continue;
            }
            if count > 0 {
                let rest = entry.remove().change(|items| drop(items.drain(..count)));
                rest.into_iter().for_each(|run| self.put(run));
            }
            break;
        }
        self.len -= taken.len();
        taken
    }

    /// Keeps the items for which `keep` returns true.
    pub(crate) fn retain(&mut self, mut keep: impl FnMut(&T) -> bool) {
        let old = std::mem::take(self);
        for item in old.iter().filter(|item| keep(item)) {
            self.insert(item);
        }
    }
}

fn remove_at<T>(items: &mut Vec<T>, at: usize) {
    items.remove(at);
}

fn insert_at<T>(run: &mut Vec<T>, at: usize, item: T) {
    if run.len() == run.capacity() {
        run.reserve_exact(GROWTH.min(RUN_ITEMS - run.len().min(RUN_ITEMS - 1)));
    }
    run.insert(at, item);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;

    /// In a different order than the items.
    impl RunItem for u32 {
        type SecondaryKey = u32;

        fn secondary_key(&self) -> u32 {
            self.reverse_bits()
        }
    }

    impl RunItem for u64 {
        type SecondaryKey = u64;

        fn secondary_key(&self) -> u64 {
            *self
        }
    }

    type Frozen = (Vec<Arc<Vec<u32>>>, BTreeSet<u32>);

    proptest! {
        #[test]
        fn it_behaves_like_a_sorted_set(steps in prop::collection::vec((0..10u8, 0..3000u32), 0..6000)) {
            let (mut runs, mut set) = (SortedRuns::default(), BTreeSet::new());
            let mut frozen: Option<Frozen> = None;
            for (kind, n) in steps {
                match kind {
                    0..=6 => prop_assert_eq!(runs.insert(n), set.insert(n)),
                    7 => prop_assert_eq!(runs.remove(&n), set.remove(&n)),
                    8 => {
                        let taken = runs.take_first((n % 700) as usize, |item| *item < n);
                        let expected: Vec<u32> =
                            set.iter().copied().take_while(|item| *item < n).take((n % 700) as usize).collect();
                        set.retain(|item| !expected.contains(item));
                        prop_assert_eq!(taken, expected);
                    }
                    _ if n < 20 => {
                        runs.retain(|item| item % 3 != 0);
                        set.retain(|item| item % 3 != 0);
                    }
                    _ => frozen = Some((runs.runs().cloned().collect(), set.clone())),
                }
                prop_assert_eq!(runs.len(), set.len());
                prop_assert_eq!(runs.first(), set.first().copied());
                prop_assert_eq!(runs.least_secondary_key(), set.iter().map(RunItem::secondary_key).min());
                prop_assert_eq!(runs.at_or_after(&n), set.range(n..).next().copied());
            }
            prop_assert!(runs.iter().eq(set.iter().copied()));
            prop_assert!(runs.runs().all(|run| !run.is_empty() && run.len() <= RUN_ITEMS));
            if let Some((runs, set)) = frozen {
                prop_assert!(runs.iter().flat_map(|run| run.iter()).eq(set.iter()), "shared runs do not change");
            }
        }
    }

    #[test]
    fn little_capacity_is_wasted() {
        let room = |runs: &SortedRuns<u64>| runs.runs().map(|run| run.capacity() as u64).sum::<u64>();
        let mut in_order = SortedRuns::default();
        (0..100_000u64).for_each(|n| assert!(in_order.insert(n)));
        assert!(room(&in_order) < 101_000, "{}", room(&in_order));
        let mut scattered = SortedRuns::default();
        (0..100_000u64).for_each(|n| assert!(scattered.insert(n.wrapping_mul(0x9E37_79B9_7F4A_7C15))));
        assert!(room(&scattered) < 112_000, "{}", room(&scattered));
    }
}
