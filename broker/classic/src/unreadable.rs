//! Lets a pull get past a message that cannot be read from the log.
//!
//! The first attempts fail, because the error may pass or a replica with an intact copy may take over. Then the message
//! becomes a dead letter, as it does for consumers that receive.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use mainstay_messaging::GroupName;
use mainstay_messaging::classic::{GroupChange, QueuedMessage, TopicQueue};
use mainstay_record::LogIndex;
use parking_lot::Mutex;
use tracing::error;

use crate::ClassicApi;
use crate::exchange::{Failure, Request};

/// Clients wait 1 to 3 s after each failed pull.
const MAX_ATTEMPTS: u32 = 5;
/// Many consumers can fail at one batch in the same moment, so their failures have to last, too.
const MIN_FAILING: Duration = Duration::from_secs(3);
/// A failure after so long a pause has another cause.
const MAX_PAUSE: Duration = Duration::from_secs(600);
/// With more batches, counting begins again.
const MAX_BATCHES: usize = 1024;

/// How often each consumer group has failed to read each batch, since this broker started.
#[derive(Debug, Default)]
pub(crate) struct FailedReads(Mutex<HashMap<(GroupName, LogIndex), Failures>>);

#[derive(Debug, Clone, Copy)]
struct Failures {
    count: u32,
    first: Instant,
    last: Instant,
}

impl Failures {
    fn are_lasting(self) -> bool {
        self.count >= MAX_ATTEMPTS && self.last - self.first >= MIN_FAILING
    }
}

impl FailedReads {
    fn add(&self, group: &GroupName, batch: LogIndex, now: Instant) -> Failures {
        let mut batches = self.0.lock();
        if batches.len() > MAX_BATCHES {
            batches.clear();
        }
        let none = Failures { count: 0, first: now, last: now };
        let failures = batches.entry((group.clone(), batch)).or_insert(none);
        let before = if now - failures.last > MAX_PAUSE { none } else { *failures };
        *failures = Failures { count: before.count.saturating_add(1), last: now, ..before };
        *failures
    }
}

/// Makes the message a dead letter, or returns `failure` if the consumer should try again.
pub(crate) async fn give_up_unreadable(
    api: &ClassicApi,
    request: &Request,
    group: &GroupName,
    queue: &TopicQueue,
    message: QueuedMessage,
    failure: Failure,
) -> Result<(), Failure> {
    let failures = api.failed_reads.add(group, message.record.index, Instant::now());
    let QueuedMessage { offset, .. } = message;
    error!(%group, topic = %queue.topic, queue = queue.id.0, offset = offset.0, attempts = failures.count, %failure, "cannot read a pulled message from the log");
    if !failures.are_lasting() {
        return Err(failure);
    }
    let give_up = GroupChange::GiveUp { queue: queue.clone(), offset };
    api.service.members.change(group, give_up, request.deadline()).await?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_last_only_if_they_are_many_and_go_on_for_a_while() {
        let (reads, group, start) = (FailedReads::default(), GroupName::new("g").unwrap(), Instant::now());
        let fail = |after| reads.add(&group, LogIndex(1), start + after).are_lasting();
        assert!(!(0..2 * MAX_ATTEMPTS).any(|_| fail(Duration::ZERO)));
        assert!(fail(MIN_FAILING));
        assert!(!fail(2 * MAX_PAUSE));
    }
}
