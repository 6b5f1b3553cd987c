//! A cache of batches that were recently read from the disk. Consumers that lag behind request the messages of one
//! batch one by one, and several consumers may do so at the same time. With the cache they share one read.
//!
//! The oldest batch leaves first, because consumers move on and do not return to the batches that they used most.

use std::collections::{BTreeMap, VecDeque};

use mainstay_record::{Batch, LogIndex};
use parking_lot::Mutex;

/// Reads of so many consecutive batches can run at the same time.
const READ_LOCKS: usize = 64;

#[derive(Debug)]
pub(super) struct ReadCache {
    capacity: usize,
    content: Mutex<Content>,
    /// A request holds the lock of its index while it reads the disk.
    reading: [Mutex<()>; READ_LOCKS],
}

#[derive(Debug, Default)]
struct Content {
    batches: BTreeMap<LogIndex, Batch>,
    /// The oldest first.
    order: VecDeque<LogIndex>,
    bytes: usize,
    /// How often the cache was emptied.
    generation: u64,
}

impl ReadCache {
    /// A cache for batches of `capacity` bytes in all.
    pub(super) fn new(capacity: usize) -> Self {
        Self { capacity, content: Mutex::default(), reading: std::array::from_fn(|_| Mutex::new(())) }
    }

    pub(super) fn get(&self, index: LogIndex) -> Option<Batch> {
        self.content.lock().batches.get(&index).cloned()
    }

    /// Returns the batch from the cache, or else from `read`. Concurrent requests for the same batch share one read.
    pub(super) fn get_or_read<E>(
        &self,
        index: LogIndex,
        read: impl FnOnce() -> Result<Batch, E>,
    ) -> Result<Batch, E> {
        let _reading = self.reading[index.0 as usize % READ_LOCKS].lock();
        if let Some(batch) = self.get(index) {
            return Ok(batch);
        }
        let generation = self.content.lock().generation;
        let batch = read()?;
        let mut content = self.content.lock();
        if content.generation == generation && batch.bytes().len() <= self.capacity {
            content.insert(index, batch.clone(), self.capacity);
        }
        Ok(batch)
    }

    /// Empties the cache after a truncation, because other batches may take the same indexes. Results of reads in
    /// progress are not kept either.
    pub(super) fn clear(&self) {
        let mut content = self.content.lock();
        *content = Content { generation: content.generation + 1, ..Content::default() };
    }
}

impl Content {
    fn insert(&mut self, index: LogIndex, batch: Batch, capacity: usize) {
        self.bytes += batch.bytes().len();
        self.batches.insert(index, batch);
        self.order.push_back(index);
        while self.bytes > capacity
            && let Some(oldest) = self.order.pop_front()
        {
            self.bytes -= self.batches.remove(&oldest).map_or(0, |batch| batch.bytes().len());
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_record::{BatchBuilder, BatchKind, EntryId, GroupId, LogPosition, Timestamp};

    use super::*;

    fn batch() -> Batch {
        BatchBuilder::default().seal(BatchKind::Data, GroupId(0), EntryId::ZERO, LogPosition(0), Timestamp(0))
    }

    /// How often a cache with room for so many batches reads the disk for these requests.
    fn reads(room: usize, requests: impl IntoIterator<Item = u64>) -> usize {
        let (cache, mut reads) = (ReadCache::new(room * batch().bytes().len()), 0);
        for index in requests {
            let read = || {
                reads += 1;
                Ok::<_, ()>(batch())
            };
            cache.get_or_read(LogIndex(index), read).unwrap();
        }
        reads
    }

    #[test]
    fn a_consumer_shares_the_reads_of_one_that_is_half_a_cache_ahead() {
        assert_eq!(reads(101, (50..2050).flat_map(|ahead| [ahead, ahead - 50])), 2050);
    }

    #[test]
    fn a_batch_may_take_the_whole_cache_but_no_more() {
        assert_eq!(reads(1, [1, 1, 2, 2, 1]), 3);
        assert_eq!(reads(0, [1, 1]), 2);
    }

    #[test]
    fn a_read_that_began_before_a_truncation_is_not_kept() {
        let cache = ReadCache::new(1 << 20);
        let read = || {
            cache.clear();
            Ok::<_, ()>(batch())
        };
        cache.get_or_read(LogIndex(1), read).unwrap();
        assert_eq!(cache.get(LogIndex(1)), None);
    }
}
