//! Notices that the machine has stalled.
//!
//! The broker tries some things only once, within a fixed time: it notifies a client, or releases the messages of a
//! broken stream. A test demands such an effect unless the machine has stalled for about as long.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// A little below the broker's shortest fixed timeout.
const STALL: Duration = Duration::from_millis(450);
const TICK: Duration = Duration::from_millis(20);

/// Holds the time of the last tick. The ticks end with the first stall.
pub(crate) struct Stalls(Arc<Mutex<Instant>>);

impl Stalls {
    pub(crate) fn watch() -> Self {
        let last_tick = Arc::new(Mutex::new(Instant::now()));
        let shared = Self(Arc::clone(&last_tick));
        tokio::spawn(async move {
            loop {
                let now = Instant::now();
                if shared.seen() {
                    break;
                }
                *shared.0.lock() = now;
                tokio::time::sleep(TICK).await;
            }
        });
        Self(last_tick)
    }

    /// Whether the machine has stalled since [`Self::watch`].
    pub(crate) fn seen(&self) -> bool {
        self.0.lock().elapsed() >= STALL
    }

    /// Waits for `effect`, but gives up once the machine has stalled.
    pub(crate) async fn unless_seen<T>(&self, effect: impl Future<Output = T>) -> Option<T> {
        let stalled = async {
            while !self.seen() {
                tokio::time::sleep(TICK).await;
            }
        };
        tokio::select! {
            biased;
            () = stalled => None,
            effect = effect => Some(effect),
        }
    }
}
