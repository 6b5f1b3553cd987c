//! The token buckets for one direction of one user or topic, and the queue of requests in front of them.
//!
//! A request passes when the buckets have no debt, however large it is, and later ones wait until it is paid for. So no
//! message is too large for a quota, and a consumer can pay after its messages were read.
//!
//! Invariant: requests pass in the order of their arrival.

use std::pin::Pin;
use std::time::{Duration, Instant};

use async_speed_limit::Limiter;
use async_speed_limit::clock::Clock;
use mainstay_node::metrics::Volume;
use parking_lot::Mutex;
use tokio::task::coop::unconstrained;
use tokio::time::{Sleep, sleep, timeout_at};

use crate::error::Result;

/// A bucket holds the tokens of this time.
const BURST: Duration = Duration::from_secs(1);
/// The first request in the queue looks this often for a new quota, returned tokens, and another leader.
const RECHECK: Duration = Duration::from_millis(25);

#[derive(Debug, Clone, Copy, Default)]
struct SystemClock;

impl Clock for SystemClock {
    type Instant = Instant;
    type Delay = Pin<Box<Sleep>>;

    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&self, duration: Duration) -> Self::Delay {
        Box::pin(sleep(duration))
    }
}

/// Without a limiter, the bucket is unlimited.
#[derive(Debug, Default)]
struct Bucket(Option<Limiter<SystemClock>>);

impl Bucket {
    fn rate(&self) -> Option<f64> {
        self.0.as_ref().map(Limiter::speed_limit)
    }

    /// Another rate begins with a full bucket.
    fn set_rate(&mut self, rate: Option<f64>) {
        if self.rate() != rate {
            self.0 = rate.map(|rate| Limiter::builder(rate).refill(BURST).min_wait(Duration::ZERO).build());
        }
    }

    /// Returns the time until the bucket has no debt.
    fn take(&self, tokens: u64) -> Duration {
        self.0.as_ref().map_or(Duration::ZERO, |limiter| limiter.consume_duration(tokens as usize))
    }

    fn put_back(&self, tokens: u64) {
        if let Some(limiter) = &self.0 {
            limiter.unconsume(tokens as usize);
        }
    }
}

#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Counters {
    pub(super) used: Volume,
    pub(super) delayed: u64,
    pub(super) rejected: u64,
}

#[derive(Debug, Default)]
struct State {
    messages: Bucket,
    bytes: Bucket,
    waiting: usize,
    /// The mean size of the messages that were counted last.
    message_bytes: Option<u64>,
    counters: Counters,
}

impl State {
    fn take(&self, volume: Volume) -> Duration {
        self.messages.take(volume.messages).max(self.bytes.take(volume.bytes))
    }

    /// Takes the tokens if there is no debt, and otherwise returns the time until it is paid.
    fn try_take(&self, volume: Volume) -> std::result::Result<(), Duration> {
        let debt = self.take(Volume::default());
        if !debt.is_zero() {
            return Err(debt);
        }
        self.take(volume);
        Ok(())
    }
}

#[derive(Debug, Default)]
pub(super) struct Gate {
    state: Mutex<State>,
    /// Held by the first request in the queue. This lock is fair.
    front: tokio::sync::Mutex<()>,
}

/// A place in the queue.
struct Waiting<'a>(&'a Gate);

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiting -= 1;
    }
}

impl Gate {
    pub(super) fn set_rates(&self, messages: Option<f64>, bytes: Option<f64>) {
        let mut state = self.state.lock();
        state.messages.set_rate(messages);
        state.bytes.set_rate(bytes);
    }

    /// A gate whose limits were removed stays in use until its queue is empty, so that no request overtakes.
    pub(super) fn is_in_use(&self) -> bool {
        let state = self.state.lock();
        state.messages.0.is_some() || state.bytes.0.is_some() || state.waiting > 0
    }

    /// Takes the tokens, unless the request would have to wait.
    pub(super) fn try_pass(&self, volume: Volume) -> bool {
        let state = self.state.lock();
        state.waiting == 0 && state.try_take(volume).is_ok()
    }

    /// Waits in the queue, and takes the tokens. False if `until` comes first. An error of `check` ends the wait.
    pub(super) async fn pass(
        &self,
        volume: Volume,
        until: Instant,
        check: impl Fn() -> Result<()>,
    ) -> Result<bool> {
        let _waiting = self.enter();
        let passing = async {
            // Yielding to the runtime before it has a place would let a later request overtake this one.
            let _front = unconstrained(self.front.lock()).await;
            loop {
                check()?;
                let Err(debt) = self.state.lock().try_take(volume) else { return Ok(true) };
                sleep(debt.min(RECHECK)).await;
            }
        };
        timeout_at(until.into(), passing).await.unwrap_or(Ok(false))
    }

    fn enter(&self) -> Waiting<'_> {
        let mut state = self.state.lock();
        state.waiting += 1;
        state.counters.delayed += 1;
        Waiting(self)
    }

    /// Takes the tokens without waiting.
    pub(super) fn charge(&self, volume: Volume) {
        self.state.lock().take(volume);
    }

    pub(super) fn refund(&self, volume: Volume) {
        let state = self.state.lock();
        state.messages.put_back(volume.messages);
        state.bytes.put_back(volume.bytes);
    }

    /// The number of messages that the buckets hold when they are full, and at least one.
    pub(super) fn batch_size(&self) -> usize {
        let state = self.state.lock();
        let by_bytes =
            state.bytes.rate().map(|rate| state.message_bytes.map_or(1.0, |size| rate / size as f64));
        let messages = state.messages.rate().into_iter().chain(by_bytes).fold(f64::INFINITY, f64::min);
        (messages as usize).max(1)
    }

    /// The likely volume of the next messages.
    pub(super) fn estimate(&self, messages: usize) -> Volume {
        let messages = messages as u64;
        Volume { messages, bytes: messages * self.state.lock().message_bytes.unwrap_or(0) }
    }

    pub(super) fn count_use(&self, volume: Volume) {
        let mut state = self.state.lock();
        state.message_bytes = volume.bytes.checked_div(volume.messages).or(state.message_bytes);
        state.counters.used.merge(volume);
    }

    pub(super) fn count_rejection(&self) {
        self.state.lock().counters.rejected += 1;
    }

    pub(super) fn counters(&self) -> Counters {
        self.state.lock().counters
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    const LARGE: Volume = Volume { messages: 1, bytes: 4 << 20 };

    fn gate(messages: Option<f64>, bytes: Option<f64>) -> Gate {
        let gate = Gate::default();
        gate.set_rates(messages, bytes);
        gate
    }

    #[test]
    fn a_request_of_any_size_passes_and_the_next_one_pays_for_it() {
        let gate = gate(None, Some(1.0));
        assert!(gate.try_pass(LARGE));
        gate.set_rates(None, Some(1.0));
        assert!(!gate.try_pass(LARGE), "the same quota keeps its debt");
        gate.refund(LARGE);
        assert!(gate.try_pass(LARGE));
    }

    #[tokio::test]
    async fn no_request_overtakes_a_waiting_one_even_if_the_quota_is_removed() {
        let gate = gate(None, Some(1.0));
        gate.charge(LARGE);
        let later = Instant::now() + Duration::from_secs(600);
        let [mut first, mut second] = [(); 2].map(|()| Box::pin(gate.pass(LARGE, later, || Ok(()))));
        assert!((&mut first).now_or_never().is_none());
        gate.set_rates(None, None);
        assert!(gate.is_in_use() && !gate.try_pass(LARGE));
        assert!((&mut second).now_or_never().is_none());
        assert_eq!((first.await, second.await), (Ok(true), Ok(true)));
        assert!(!gate.is_in_use());
    }

    #[test]
    fn a_batch_has_the_messages_of_one_second() {
        let gate = gate(Some(20.0), Some(1000.0));
        assert_eq!(gate.batch_size(), 1, "the size of the messages is unknown");
        for (bytes, expected) in [(100, 10), (1, 20), (5000, 1)] {
            gate.count_use(Volume { messages: 1, bytes });
            assert_eq!(gate.batch_size(), expected);
        }
    }
}
