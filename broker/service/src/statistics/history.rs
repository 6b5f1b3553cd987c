//! Earlier readings of counters, from which the sums and rates of the last minute, hour and day follow.
//!
//! Readings are kept in three rings: every sample, every 60th, and every 360th. A flow takes less than 1 KiB, and only
//! once it has had a message.

use std::time::{Duration, Instant};

use mainstay_node::metrics::{Flow, FlowCount};

pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// A time span that ends now. It begins at a kept reading, so its length varies as given here.
#[derive(Debug, Clone, Copy)]
pub enum Window {
    /// 10 to 20 seconds.
    TenSeconds,
    /// 50 to 60 seconds.
    Minute,
    /// 10 to 20 minutes.
    TenMinutes,
    /// 50 to 60 minutes.
    Hour,
    /// 23 to 24 hours.
    Day,
}

/// The messages of a flow within a [`Window`].
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct Throughput {
    pub count: FlowCount,
    seconds: f64,
}

impl Throughput {
    /// The rate of `amount`, which is one of the numbers in `count`.
    pub fn per_second(&self, amount: u64) -> f64 {
        amount as f64 / self.seconds.max(1.0)
    }

    pub fn messages_per_second(&self) -> f64 {
        self.per_second(self.count.messages)
    }
}

/// A range of slots that are overwritten in turn.
struct Ring {
    first: usize,
    slots: usize,
    /// Samples from one reading to the next.
    stride: usize,
}

const SECONDS: Ring = Ring { first: 0, slots: 6, stride: 1 };
const MINUTES: Ring = Ring { first: SECONDS.slots, slots: 6, stride: 60 };
const HOURS: Ring = Ring { first: MINUTES.first + MINUTES.slots, slots: 24, stride: 360 };
const SLOTS: usize = HOURS.first + HOURS.slots;

impl Ring {
    /// The slot of the reading that is `back` readings older than the newest, or of the first reading.
    const fn slot(&self, samples: usize, back: usize) -> usize {
        self.first + (samples / self.stride).saturating_sub(back) % self.slots
    }
}

#[derive(Debug)]
pub(super) struct History {
    samples: usize,
    times: [Instant; SLOTS],
    readings: foldhash::HashMap<Flow, Box<[FlowCount; SLOTS]>>,
}

impl History {
    /// All counters are 0 at `start`.
    pub(super) fn new(start: Instant) -> Self {
        Self { samples: 0, times: [start; SLOTS], readings: foldhash::HashMap::default() }
    }

    /// Takes a sample, and forgets the flows that are not in it.
    pub(super) fn record(&mut self, counts: impl Iterator<Item = (Flow, FlowCount)>, now: Instant) {
        let previous = SECONDS.slot(self.samples, 0);
        self.samples += 1;
        let due =
            [SECONDS, MINUTES, HOURS].into_iter().filter(|ring| self.samples.is_multiple_of(ring.stride));
        let slots: Vec<_> = due.map(|ring| ring.slot(self.samples, 0)).collect();
        slots.iter().for_each(|slot| self.times[*slot] = now);
        let mut before = std::mem::take(&mut self.readings);
        for (flow, count) in counts {
            // The counter of a topic that was created again has begun anew.
            let kept = before.remove(&flow).filter(|readings| readings[previous].messages <= count.messages);
            let mut readings = kept.unwrap_or_else(|| Box::new([FlowCount::default(); SLOTS]));
            slots.iter().for_each(|slot| readings[*slot] = count);
            self.readings.insert(flow, readings);
        }
    }

    /// How much the flow has grown within `window`, given its `current` counters.
    pub(super) fn since(&self, flow: &Flow, window: Window, current: FlowCount, now: Instant) -> Throughput {
        let slot = match window {
            Window::TenSeconds => SECONDS.slot(self.samples, 1),
            Window::Minute => SECONDS.slot(self.samples, SECONDS.slots - 1),
            Window::TenMinutes => MINUTES.slot(self.samples, 1),
            Window::Hour => MINUTES.slot(self.samples, MINUTES.slots - 1),
            Window::Day => HOURS.slot(self.samples, HOURS.slots - 1),
        };
        let earlier = self.readings.get(flow).map(|readings| readings[slot]).unwrap_or_default();
        let count = FlowCount {
            messages: current.messages.saturating_sub(earlier.messages),
            bytes: current.bytes.saturating_sub(earlier.bytes),
            failures: current.failures.saturating_sub(earlier.failures),
        };
        Throughput { count, seconds: now.saturating_duration_since(self.times[slot]).as_secs_f64() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WINDOWS: [Window; 5] =
        [Window::TenSeconds, Window::Minute, Window::TenMinutes, Window::Hour, Window::Day];

    fn messages(messages: u64) -> FlowCount {
        FlowCount { messages, ..FlowCount::default() }
    }

    #[test]
    fn a_steady_flow_has_the_same_rate_in_every_window_and_each_window_has_its_length() {
        let start = Instant::now();
        let mut history = History::new(start);
        for sample in 1..=2 * 8640 {
            let (now, seconds) = (start + sample * SAMPLE_INTERVAL, u64::from(sample) * 10);
            history.record([(Flow::AllStored, messages(3 * seconds))].into_iter(), now);
            let lengths = [10..20, 50..60, 600..1200, 3000..3600, 82_800..86_400];
            for (window, length) in WINDOWS.into_iter().zip(lengths) {
                let found = history.since(&Flow::AllStored, window, messages(3 * seconds), now);
                assert_eq!(found.messages_per_second(), 3.0);
                let covered = found.count.messages / 3;
                assert!(
                    covered < length.end && covered >= length.start.min(seconds),
                    "{window:?}: {covered}"
                );
            }
        }
    }

    #[test]
    fn a_flow_that_is_gone_is_forgotten_and_one_that_begins_anew_counts_from_zero() {
        let now = Instant::now();
        let mut history = History::new(now);
        for count in [100; 10].into_iter().chain([7]) {
            history.record([(Flow::AllStored, messages(count))].into_iter(), now);
        }
        assert_eq!(history.since(&Flow::AllStored, Window::Minute, messages(8), now).count, messages(8));
        history.record(std::iter::empty(), now);
        assert!(history.readings.is_empty());
    }
}
