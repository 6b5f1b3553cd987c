//! Copies messages forward in the log when only a few of them keep the oldest segment from being deleted. Examples are
//! messages with a long delay, unread messages in a dead-letter queue, and the backlog of a slow consumer group.
//!
//! A segment with many such messages is kept, because copying them would free too little space.

use std::time::{Duration, Instant};

use mainstay_messaging::{Command, CopyForward, KeptMessage};
use mainstay_record::{Batch, LogIndex};
use mainstay_storage::{Log, Space};
use tracing::{debug, info, warn};

use super::input::Input;
use super::replica::Replica;
use super::stored_message::read_message;

/// A segment is kept if the state refers to its messages in this many places.
const MAX_PLACES: usize = 4096;
/// A segment is kept if its remaining messages are larger than this.
const MAX_BYTES: u64 = 16 << 20;
/// At most a quarter of a segment is copied, since more would free too little space.
const COPY_DIVISOR: u64 = 4;
/// Pause after a segment that was not worth copying, unless half of its remaining messages are deleted earlier.
const PAUSE: Duration = Duration::from_secs(60);
/// How long copies may take to reach the log before the leader tries again.
const COPY_TIME: Duration = Duration::from_secs(5);

/// When the leader next checks for messages to copy.
#[derive(Debug)]
pub(super) struct CopySchedule {
    next_run: Instant,
    /// References to the messages of the segment that is being read.
    places: usize,
    /// References to the messages of a segment that was not worth copying; zero if there is none.
    skipped_places: usize,
}

impl CopySchedule {
    pub(super) const fn new(now: Instant) -> Self {
        Self { next_run: now, places: 0, skipped_places: 0 }
    }
}

/// The messages that remain in the oldest segment, as read from the log.
#[derive(Debug)]
pub enum Copies {
    Ready(Vec<CopyForward>),
    TooLarge,
    Unreadable,
}

impl Replica {
    /// On a leader: starts to copy the remaining messages of the oldest segment, if retention covers all of it.
    /// `through` is the last batch that retention covers.
    pub(super) fn copy_forward(&mut self, through: LogIndex, now: Instant) {
        let segments = self.log.segments();
        let Some(oldest) = segments.first().filter(|oldest| oldest.last <= through && segments.len() > 1)
        else {
            return;
        };
        if self.state.first_needed().is_none_or(|needed| needed > oldest.last) {
            return;
        }
        let kept = self.state.kept_through(oldest.last, MAX_PLACES);
        let places = kept.iter().map(|kept| kept.places.len()).sum::<usize>();
        if now < self.copies.next_run && 2 * places > self.copies.skipped_places {
            return;
        }
        if places >= MAX_PLACES {
            self.keep_segment(places, now);
            return;
        }
        (self.copies.places, self.copies.skipped_places) = (places, 0);
        self.copies.next_run = now + COPY_TIME;
        let limit = (oldest.file_bytes / COPY_DIVISOR).min(MAX_BYTES);
        let (log, inputs) = (self.log.clone(), self.inputs.clone());
        self.host.jobs.run(Box::new(move || {
            let _ = inputs.send(Input::Copies(read(&log, kept, limit)));
        }));
    }

    fn keep_segment(&mut self, places: usize, now: Instant) {
        self.copies.next_run = now + PAUSE;
        self.copies.skipped_places = places;
    }

    pub(super) fn handle_copies(&mut self, copies: Copies, now: Instant) {
        match copies {
            Copies::TooLarge => {
                debug!(group = %self.identity.group, "oldest log segment is kept: too many messages needed");
                self.keep_segment(self.copies.places, now);
            }
            Copies::Unreadable => {
                warn!(group = %self.identity.group, "oldest log segment is kept: none of its messages can be read");
                self.keep_segment(self.copies.places, now);
                self.step_down_if_unreadable(now);
            }
            Copies::Ready(copies) if self.consensus().next_entry().is_some() && !self.is_fenced() => {
                let copy = |copy| Command::CopyForward(Box::new(copy));
                let copies: Vec<Command> = copies.into_iter().map(copy).collect();
                let bytes = copies.iter().map(Command::encoded_len_hint).sum::<usize>() as u64;
                // A copy that does not fit on the disk would delay the deletions proposed after it.
                if self.space.group() == Space::Exhausted && bytes > self.log.room() / 2 {
                    debug!(group = %self.identity.group, bytes,
                        "oldest log segment is kept: no disk space for copies");
                    return self.keep_segment(self.copies.places, now);
                }
                let messages = copies.len();
                info!(group = %self.identity.group, messages, "copying old messages forward to free log space");
                for copy in copies {
                    self.proposals.add_internal(vec![copy], now);
                }
            }
            Copies::Ready(_) => {}
        }
    }
}

/// Reads the messages to copy. Blocks on the disk.
fn read(log: &Log, kept: Vec<KeptMessage>, limit: u64) -> Copies {
    let (mut bytes, mut copies) = (0, Vec::with_capacity(kept.len()));
    let mut last: Option<Batch> = None;
    for KeptMessage { record, places } in kept {
        if last.as_ref().is_none_or(|batch| batch.index() != record.index) {
            last = log.batch(record.index).ok();
        }
        // An unreadable message stays in its old record, because another replica may have it.
        let Some(stored) = last.as_ref().and_then(|batch| read_message(batch, record).ok()) else { continue };
        bytes += stored.publish.body.len() as u64;
        if bytes > limit {
            return Copies::TooLarge;
        }
        copies.push(CopyForward {
            first: stored.first,
            from: record,
            stored_at: stored.stored_at,
            places,
            message: stored.publish,
        });
    }
    if copies.is_empty() { Copies::Unreadable } else { Copies::Ready(copies) }
}
