//! Figures for tools that do not keep a history of their own: rates, daily totals, and the state of the storage.
//!
//! Rates and totals come from the counters behind the metrics. So they cover what this broker has done as the leader,
//! since it started.

mod history;

use std::ops::Range;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use mainstay_node::metrics::{Flow, FlowCount};
use mainstay_record::{LogIndex, Timestamp};
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use self::history::{History, SAMPLE_INTERVAL};
use crate::error::Result;
use crate::store::{Store, queues_of};
use crate::wall_clock;

pub use self::history::{Throughput, Window};

const DAY_MS: u64 = 86_400_000;

/// Clones share their state.
#[derive(Debug, Clone)]
pub struct Statistics {
    store: Store,
    data: PathBuf,
    started: (Instant, Timestamp),
    history: Arc<Mutex<History>>,
    mornings: Arc<Mutex<Mornings>>,
}

/// Stored and delivered messages since the broker started.
#[derive(Debug, Clone, Copy, Default)]
pub struct Totals {
    pub stored: FlowCount,
    pub delivered: FlowCount,
}

/// The totals at the last two midnights, UTC.
#[derive(Debug, Clone, Copy, Default)]
pub struct Mornings {
    day: u64,
    pub yesterday: Totals,
    pub today: Totals,
}

/// The contents of this broker's storage.
#[derive(Debug)]
pub struct StorageFigures {
    /// When the oldest message in any queue was stored.
    pub oldest_message: Option<Timestamp>,
    pub delayed_messages: usize,
    pub log: Range<LogIndex>,
    pub volume: VolumeSpace,
}

/// The file system that holds the data directory, in bytes. All 0 if it does not tell.
#[derive(Debug, Clone, Copy, Default)]
pub struct VolumeSpace {
    pub total: u64,
    pub used: u64,
    pub available: u64,
}

impl VolumeSpace {
    /// From 0 to 1, as `df` computes it: without the blocks that are reserved for root.
    pub fn used_ratio(&self) -> f64 {
        self.used as f64 / self.used.saturating_add(self.available).max(1) as f64
    }
}

impl Statistics {
    /// Takes samples until `stop`.
    pub(crate) fn start(store: Store, data: PathBuf, stop: &CancellationToken) -> Self {
        let started = (Instant::now(), wall_clock());
        let statistics = Self {
            store,
            data,
            started,
            history: Arc::new(Mutex::new(History::new(started.0))),
            mornings: Arc::new(Mutex::new(Mornings { day: started.1.0 / DAY_MS, ..Mornings::default() })),
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(statistics.clone().take_samples()));
        statistics
    }

    async fn take_samples(self) {
        let replica = &self.store.replica;
        loop {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            let counts = replica.traffic().counts(&replica.metadata());
            self.history.lock().record(counts, Instant::now());
            let (day, mut mornings) = (wall_clock().0 / DAY_MS, self.mornings.lock());
            if day != mornings.day {
                *mornings = Mornings { day, yesterday: mornings.today, today: self.totals() };
            }
        }
    }

    /// `None` if the flow is not counted, because there are too many.
    pub fn throughput(&self, flow: &Flow, window: Window) -> Option<Throughput> {
        let current = self.store.replica.traffic().count_of(flow)?;
        Some(self.history.lock().since(flow, window, current, Instant::now()))
    }

    /// Messages a second. 0 if the flow is not counted.
    pub fn rate(&self, flow: &Flow, window: Window) -> f64 {
        self.throughput(flow, window).unwrap_or_default().messages_per_second()
    }

    pub fn totals(&self) -> Totals {
        let count = |flow| self.store.replica.traffic().count_of(&flow).unwrap_or_default();
        Totals { stored: count(Flow::AllStored), delivered: count(Flow::AllDelivered) }
    }

    pub fn mornings(&self) -> Mornings {
        *self.mornings.lock()
    }

    /// When this broker started, by both clocks.
    pub const fn started(&self) -> (Instant, Timestamp) {
        self.started
    }

    /// The cost grows with the number of queues.
    pub async fn storage(&self) -> Result<StorageFigures> {
        let metadata = self.store.replica.metadata();
        let found = self.store.inspect(move |state| {
            let queues = metadata.topics.iter().flat_map(|topic| queues_of(state, &topic.name));
            let oldest = queues.filter_map(|(queue, range)| state.queued_at(&queue, range.start)).min();
            (oldest, state.delayed_count())
        });
        let (oldest_message, delayed_messages) = found.await?;
        let segments = self.store.replica.log().segments();
        let first = segments.first().map_or(LogIndex(0), |segment| segment.first);
        let end = segments.last().map_or(first, |segment| LogIndex(segment.last.0 + 1));
        Ok(StorageFigures { oldest_message, delayed_messages, log: first..end, volume: self.volume().await })
    }

    async fn volume(&self) -> VolumeSpace {
        let data = self.data.clone();
        let Ok(Ok(space)) = tokio::task::spawn_blocking(move || rustix::fs::statvfs(data)).await else {
            return VolumeSpace::default();
        };
        let bytes = |blocks: u64| blocks.saturating_mul(space.f_frsize);
        VolumeSpace {
            total: bytes(space.f_blocks),
            used: bytes(space.f_blocks.saturating_sub(space.f_bfree)),
            available: bytes(space.f_bavail),
        }
    }
}
