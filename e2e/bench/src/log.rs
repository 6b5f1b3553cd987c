//! Measures the log without a broker: appends to [`Log`] with flush Sync and a fixed number of records in flight.
//!
//! As in the broker, records that wait while the disk is busy go into one batch, and only few batches are in flight.

use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context, bail};
use mainstay_record::{
    Batch, BatchBuilder, BatchKind, EntryId, Epoch, GroupId, LogPosition, NodeId, Timestamp,
};
use mainstay_storage::{Flush, Log, LogEvent, LogOptions, RealFileSystem};

use crate::stats::{Latencies, Stats};

/// Maximum number of batches that are not durable yet.
const BATCHES_IN_FLIGHT: usize = 2;
const SEGMENT_BYTES: u64 = 64 << 20;

/// Appends records of `size` bytes for `duration`, in a temporary directory below `directory`.
pub(crate) fn append(
    directory: &Path,
    in_flight: usize,
    size: usize,
    duration: Duration,
) -> anyhow::Result<Stats> {
    let scratch = tempfile::tempdir_in(directory).context("--directory cannot be written")?;
    let (sender, events) = mpsc::channel();
    let options = LogOptions {
        directory: scratch.path().to_owned(),
        group: GroupId(0),
        segment_bytes: SEGMENT_BYTES,
        flush: Flush::Sync,
        cache_bytes: 16 << 20,
    };
    // Events after the end of the measurement have no receiver.
    let send_event = move |event| drop(sender.send(event));
    let (log, _) = Log::open(Arc::new(RealFileSystem), options, Box::new(send_event))?;
    let mut writer = Writer::new(size)?;
    let mut pending: std::collections::VecDeque<PendingBatch> = std::collections::VecDeque::new();
    let mut latencies = Latencies::new()?;
    let started = Instant::now();
    let mut waiting = in_flight;
    while started.elapsed() < duration {
        if waiting > 0 && pending.len() < BATCHES_IN_FLIGHT {
            let take = if pending.is_empty() { waiting.div_ceil(BATCHES_IN_FLIGHT) } else { waiting };
            let batch = writer.seal(take);
            pending.push_back(PendingBatch { last: batch.id(), records: take, since: Instant::now() });
            log.append(vec![batch]);
            waiting -= take;
            continue;
        }
        let last = match events.recv().context("the writer thread of the log has ended")? {
            LogEvent::Durable { last } => last,
            LogEvent::Failed(error) => bail!("the log failed: {error}"),
            _ => continue,
        };
        while let Some(done) = pending.pop_front_if(|pending| pending.last.index <= last.index) {
            for _ in 0..done.records {
                latencies.record(done.since.elapsed())?;
            }
            waiting += done.records;
        }
    }
    let stats = latencies.stats(1, started.elapsed());
    log.close().map_err(|error| anyhow::anyhow!("the log failed: {error}"))?;
    Ok(stats)
}

struct PendingBatch {
    last: EntryId,
    records: usize,
    since: Instant,
}

/// Builds consecutive batches.
struct Writer {
    epoch: Epoch,
    last: EntryId,
    end: LogPosition,
    record: Vec<u8>,
}

impl Writer {
    fn new(size: usize) -> anyhow::Result<Self> {
        let epoch = Epoch::new(1, NodeId::new(1).context("one is a node id")?);
        Ok(Self { epoch, last: EntryId::ZERO, end: LogPosition(0), record: vec![0x5a; size] })
    }

    fn seal(&mut self, records: usize) -> Batch {
        let mut builder = BatchBuilder::with_capacity(records * (self.record.len() + 4));
        for _ in 0..records {
            builder.push(&self.record);
        }
        let id = EntryId { epoch: self.epoch, index: self.last.index.next() };
        let wall = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        let stamp = Timestamp(wall.as_millis() as u64);
        let batch = builder.seal(BatchKind::Data, GroupId(0), id, self.end, stamp);
        self.last = id;
        self.end = batch.header().end_position();
        batch
    }
}
