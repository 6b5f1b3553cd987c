//! Metrics of a log.

use std::time::Duration;

use mainstay_record::DiskState;

use crate::preallocation::Space;

/// The log's counters since it was opened.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct LogMetrics {
    /// Batches written.
    pub batches: u64,
    /// Bytes of batches written.
    pub bytes: u64,
    /// Group commits. Each is one vectored write of all waiting batches.
    pub writes: u64,
    /// Successful fdatasync calls for batches.
    pub syncs: u64,
    /// Total duration of these calls, and the longest.
    pub sync_time: Duration,
    pub sync_max: Duration,
    /// Segments begun.
    pub rolls: u64,
    pub truncations: u64,
    /// Batches and bytes appended but not yet written.
    pub queued_batches: u64,
    pub queued_bytes: u64,
    /// How long the writer has been busy with its current work; `None` while it is idle. A growing value means that the
    /// disk hangs, or that it is full (see `space`).
    pub busy_for: Option<Duration>,
    /// Updated about once a second.
    pub space: Space,
}

/// A disk that is busy for this long is reported as hung.
const HUNG_AFTER: Duration = Duration::from_secs(5);

impl LogMetrics {
    pub fn disk_state(&self) -> DiskState {
        match self.space {
            _ if self.hung_for(HUNG_AFTER).is_some() => DiskState::Hung,
            Space::Plenty => DiskState::Working,
            Space::Low | Space::Scarce | Space::Exhausted => DiskState::Full,
        }
    }

    /// How long the disk has been hanging, if that is at least `limit`. Waiting for disk space does not count: the log
    /// continues by itself once there is space, and a restart would not free any.
    pub fn hung_for(&self, limit: Duration) -> Option<Duration> {
        self.busy_for.filter(|busy| *busy >= limit && self.space != Space::Exhausted)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_full_and_hangs_counts_as_hung() {
        let state = |busy_for, space| LogMetrics { busy_for, space, ..LogMetrics::default() }.disk_state();
        assert_eq!(state(None, Space::Plenty), DiskState::Working);
        assert_eq!(state(None, Space::Low), DiskState::Full);
        assert_eq!(state(Some(HUNG_AFTER), Space::Low), DiskState::Hung);
        assert_eq!(state(Some(HUNG_AFTER), Space::Exhausted), DiskState::Full, "it waits for space");
    }

    #[test]
    fn a_disk_that_waits_for_space_does_not_hang() {
        let limit = Duration::from_secs(5);
        let hung = |busy_for, space| LogMetrics { busy_for, space, ..LogMetrics::default() }.hung_for(limit);
        assert_eq!(hung(Some(limit), Space::default()), Some(limit));
        assert_eq!(hung(Some(limit / 2), Space::default()), None);
        assert_eq!(hung(None, Space::default()), None);
        assert_eq!(hung(Some(100 * limit), Space::Exhausted), None);
    }
}
