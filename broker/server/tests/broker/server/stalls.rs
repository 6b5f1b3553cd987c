//! Notices that the machine has stalled.
//!
//! The broker tries some things only once, within a fixed time: it notifies a client, or releases the messages of a
//! broken stream. A stall can cost such an effect, so a test repeats the step that causes it until the effect comes.

use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_checker::timing;
use parking_lot::Mutex;

use crate::support::until;

/// A little below the broker's shortest fixed timeout.
const STALL: Duration = Duration::from_millis(450);
const TICK: Duration = Duration::from_millis(20);
/// Most stalls only delay an effect, so a step waits this much longer before it gives up.
const GRACE: Duration = Duration::from_secs(10);

/// Runs `step` with the number of the pass until it returns its effect. The test fails if a pass without a stall has no
/// effect, or if no pass has one within the limit of [`until`].
pub(crate) async fn repeat_if_stalled<T>(
    what: &str,
    mut step: impl AsyncFnMut(u32, &Stalls) -> Option<T>,
) -> T {
    let mut pass = 0;
    until(what, async || {
        let stalls = Stalls::watch();
        let effect = step(pass, &stalls).await;
        assert!(effect.is_some() || stalls.seen(), "failed without a stall: {what}");
        pass += 1;
        effect
    })
    .await
}

/// Holds the time of the last tick. The ticks end with the first stall.
pub(crate) struct Stalls(Arc<Mutex<Instant>>);

impl Stalls {
    fn watch() -> Self {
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

    /// Whether the machine has stalled since [`Self::watch`]. The benchmark excuses no stall.
    fn seen(&self) -> bool {
        self.0.lock().elapsed() >= STALL && !timing::is_measured()
    }

    /// Waits for `effect`, but gives up [`GRACE`] after the machine has stalled.
    pub(crate) async fn unless_seen<T>(&self, effect: impl Future<Output = T>) -> Option<T> {
        let stalled = async {
            while !self.seen() {
                tokio::time::sleep(TICK).await;
            }
            tokio::time::sleep(GRACE).await;
        };
        tokio::select! {
            biased;
            () = stalled => None,
            effect = effect => Some(effect),
        }
    }
}
