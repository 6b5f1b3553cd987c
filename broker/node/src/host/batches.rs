//! Reads batches of the log: from its cache, otherwise from the disk on a blocking thread.

use std::fmt;
use std::sync::Arc;

use mainstay_record::Batch;
use mainstay_record::LogIndex;
use mainstay_record::RecordId;
use mainstay_replica::LoadError;
use mainstay_storage::Log;
use tokio::sync::Semaphore;

/// Concurrent reads from the disk. The limit bounds memory: each read holds all batches that it has read.
const MAX_PARALLEL_READS: usize = 4;
/// Bytes that one read brings into the log's cache beyond what it was asked for. The smallest cache has room for all
/// concurrent reads.
const READ_AHEAD_BYTES: usize = 512 << 10;

pub(super) struct BatchReader {
    log: Log,
    reads: Semaphore,
}

impl BatchReader {
    pub(super) const fn new(log: Log) -> Self {
        Self { log, reads: Semaphore::const_new(MAX_PARALLEL_READS) }
    }
}

/// The batches of a few records. Searched linearly.
pub(super) struct Batches {
    read: Vec<(LogIndex, Result<Batch, Arc<str>>)>,
}

impl Batches {
    /// Reads the batches of `records`, each batch once. If that needs the disk, the batches of the `next` records come
    /// into the cache, so that they need no further change of threads.
    pub(super) async fn read(reader: &BatchReader, records: &[RecordId], next: &[RecordId]) -> Self {
        let mut indexes: Vec<_> = records.iter().map(|record| record.index).collect();
        indexes.sort_unstable();
        indexes.dedup();
        let mut read = Vec::with_capacity(indexes.len());
        indexes.retain(|index| match reader.log.cached(*index) {
            Some(batch) => {
                read.push((*index, Ok(batch)));
                false
            }
            None => true,
        });
        if !indexes.is_empty() {
            // The semaphore is never closed, so waiting cannot fail.
            let _reads = reader.reads.acquire().await;
            let mut next: Vec<_> = next.iter().map(|record| record.index).collect();
            next.dedup();
            read.extend(from_disk(reader.log.clone(), indexes, next).await);
        }
        Self { read }
    }

    /// The newest batch that could not be read.
    pub(super) fn last_unreadable(&self) -> Option<LogIndex> {
        self.read.iter().filter(|(_, batch)| batch.is_err()).map(|(index, _)| *index).max()
    }

    /// The batch of `record`.
    ///
    /// # Errors
    /// When the batch could not be read, or was not asked for.
    pub(super) fn of(&self, record: RecordId) -> Result<&Batch, LoadError> {
        match self.read.iter().find(|(index, _)| *index == record.index) {
            Some((_, Ok(batch))) => Ok(batch),
            Some((_, Err(error))) => Err(LoadError::Unreadable { record, error: Arc::clone(error) }),
            None => Err(LoadError::Missing(record)),
        }
    }
}

async fn from_disk(
    log: Log,
    indexes: Vec<LogIndex>,
    next: Vec<LogIndex>,
) -> Vec<(LogIndex, Result<Batch, Arc<str>>)> {
    let text = |error: &dyn fmt::Display| Arc::from(error.to_string());
    let all = indexes.clone();
    let reading = tokio::task::spawn_blocking(move || {
        let read = |index| (index, log.batch(index).map_err(|error| text(&error)));
        let batches = indexes.into_iter().map(read).collect();
        read_ahead(&log, &next);
        batches
    });
    // If the reading task panicked, all batches count as unreadable.
    reading.await.unwrap_or_else(|error| all.into_iter().map(|index| (index, Err(text(&error)))).collect())
}

/// An error is reported when its batch is needed.
fn read_ahead(log: &Log, indexes: &[LogIndex]) {
    let mut bytes = 0;
    for index in indexes {
        let Ok(batch) = log.batch(*index) else { return };
        bytes += batch.bytes().len();
        // The next batch is probably as large as this one.
        if bytes + batch.bytes().len() > READ_AHEAD_BYTES {
            return;
        }
    }
}
