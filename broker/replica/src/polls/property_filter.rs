//! Long polls with a property filter, which only the messages themselves can answer: the state keeps no properties.
//!
//! When the state has new messages for such a poll, the leader reads the next ones from its log on another thread and
//! evaluates the filter. The results go into the log as part of the receive, so every replica delivers and skips the
//! same messages without reading them. If no message matches, the receive skips them all, and the poll waits or reads
//! on.
//!
//! Invariant: while its filter is evaluated, a poll counts as a receive in flight, so no other receive takes
//! messages from its queues. It is answered or proposed exactly once.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Instant;

use mainstay_messaging::sql::{Properties, SqlExpression};
use mainstay_messaging::{Candidates, Filter, FilterResults, Publish, Receive, State};
use mainstay_record::{Batch, LogIndex, Timestamp};
use mainstay_storage::{Log, ReadError};

use super::WaitingPoll;
use crate::error::ReceiveError;
use crate::input::{Input, Inputs, Poll};
use crate::replica::Replica;
use crate::stored_message::read_message;

/// How many messages the first evaluation reads for each message that the poll asks for.
const READ_AHEAD: usize = 2;
/// Most messages that one evaluation reads.
const MAX_MESSAGES: usize = 1024;
/// Most evaluations at the same time. Each holds a batch in memory.
const MAX_EVALUATIONS: usize = 4;
/// An evaluation ends early once it has read this many bytes of batches.
const MAX_BYTES: usize = 16 << 20;

#[derive(Debug, Clone, PartialEq)]
enum Criterion {
    Expression(Arc<SqlExpression>),
    /// The message has one of these tags. Only needed if the state does not know the tags of all messages.
    Tags(Arc<[String]>),
}

impl Criterion {
    fn matches(&self, message: &Publish) -> bool {
        match self {
            Self::Expression(expression) => matches_filter(expression, message),
            Self::Tags(tags) => message.tag.as_ref().is_some_and(|tag| tags.contains(tag)),
        }
    }
}

/// A filter that needs the content of the messages.
#[derive(Debug, Clone)]
pub struct PropertyFilter {
    criterion: Criterion,
    /// How many messages the next evaluation reads.
    read_ahead: usize,
}

impl PropertyFilter {
    /// For a poll of `max` messages.
    pub fn new(expression: Arc<SqlExpression>, max: u32) -> Self {
        Self::of(Criterion::Expression(expression), max)
    }

    /// For a poll of `max` messages with one of these tags.
    pub(crate) fn on_tags(tags: &[String], max: u32) -> Self {
        Self::of(Criterion::Tags(tags.into()), max)
    }

    fn of(criterion: Criterion, max: u32) -> Self {
        Self { criterion, read_ahead: (READ_AHEAD * max as usize).clamp(1, MAX_MESSAGES) }
    }

    /// Whether both accept the same messages.
    pub(super) fn is_equivalent(&self, other: &Self) -> bool {
        match (&self.criterion, &other.criterion) {
            (Criterion::Expression(one), Criterion::Expression(other)) if Arc::ptr_eq(one, other) => true,
            (one, other) => one == other,
        }
    }

    /// Called when no message matched. Matches are rare, so the next evaluation reads more messages.
    pub(crate) fn read_further(&mut self) {
        self.read_ahead = (2 * self.read_ahead).min(MAX_MESSAGES);
    }
}

/// The polls whose filters are being evaluated.
#[derive(Default)]
pub(super) struct FilterEvaluations {
    /// By the id of their evaluation.
    polls: BTreeMap<u64, WaitingPoll>,
    last_id: u64,
    /// Evaluations that have not started.
    queue: VecDeque<u64>,
    running: usize,
}

impl FilterEvaluations {
    fn add(&mut self, waiting: WaitingPoll) {
        self.last_id += 1;
        self.polls.insert(self.last_id, waiting);
        self.queue.push_back(self.last_id);
    }

    /// The next evaluation that may start. It counts as running from here on.
    fn start(&mut self, state: &State, stamp: Timestamp) -> Option<(u64, Candidates, Criterion)> {
        while self.running < MAX_EVALUATIONS {
            let id = self.queue.pop_front()?;
            if let Some(WaitingPoll { poll, .. }) = self.polls.get(&id)
                && let Some(filter) = poll.property_filter.clone()
            {
                self.running += 1;
                return Some((
                    id,
                    state.candidates(&poll.receive, stamp, filter.read_ahead),
                    filter.criterion,
                ));
            }
        }
        None
    }

    /// Returns the poll of the evaluation, unless it is of an earlier epoch and so answered already.
    fn finish(&mut self, id: u64) -> Option<WaitingPoll> {
        self.running -= 1;
        self.polls.remove(&id)
    }

    pub(super) fn drain(&mut self) -> impl Iterator<Item = Poll> + use<> {
        self.queue.clear();
        std::mem::take(&mut self.polls).into_values().map(|waiting| waiting.poll)
    }
}

/// The end of an evaluation. `results` is `None` if it was aborted.
#[derive(Debug)]
pub struct FilterEvaluated {
    id: u64,
    results: Option<FilterResults>,
}

/// Reports to the replica when it is dropped, so every evaluation has an end.
struct ReportOnDrop {
    inputs: Inputs,
    id: u64,
    results: Option<FilterResults>,
}

impl Drop for ReportOnDrop {
    fn drop(&mut self) {
        let results = self.results.take();
        // If the replica has ended, nobody needs the result.
        let _ = self.inputs.send(Input::FilterEvaluated(FilterEvaluated { id: self.id, results }));
    }
}

impl Replica {
    /// Evaluates the property filter of a poll for which the state has messages.
    pub(crate) fn evaluate_filter(&mut self, waiting: WaitingPoll, stamp: Timestamp) {
        self.polls.evaluations.add(waiting);
        self.start_evaluations(stamp);
    }

    fn start_evaluations(&mut self, stamp: Timestamp) {
        while let Some((id, candidates, criterion)) = self.polls.evaluations.start(&self.state, stamp) {
            let mut report = ReportOnDrop { inputs: self.inputs.clone(), id, results: None };
            let (log, first) = (self.log.clone(), self.log.first());
            self.host.jobs.run(Box::new(move || {
                let (results, readable) = evaluate(&log, first, &candidates, &criterion);
                if !readable {
                    let _ = report.inputs.send(Input::LogUnreadable);
                }
                report.results.replace(results);
            }));
        }
    }

    pub(crate) fn filter_evaluated(&mut self, evaluated: FilterEvaluated, now: Instant) {
        let waiting = self.polls.evaluations.finish(evaluated.id);
        self.start_evaluations(self.stamp());
        let Some(waiting) = waiting else { return };
        match (evaluated.results, self.refusal_to_deliver()) {
            (Some(results), None) if !waiting.poll.reply.is_closed() => {
                let receive = waiting.poll.receive.clone();
                let receive = Receive { filter: Filter::Evaluated(results), ..receive };
                self.proposals.add_poll(waiting, receive, now);
            }
            (_, refusal) => {
                self.polls.receive_done(&waiting.poll.receive);
                let error = refusal.map_or(ReceiveError::FilterFailed, ReceiveError::Propose);
                let _ = waiting.poll.reply.send(Err(error));
            }
        }
    }
}

/// Evaluates the criterion for the first candidates, and returns whether all of them could be read. An unreadable
/// message counts as a match: its consumer gets an error, and the message finally moves to the dead-letter queue.
///
/// `first` was the first index of the log when the candidates were listed. A message that has left the log since then
/// was copied forward or deleted. It gets no result, so the next evaluation looks for it again.
fn evaluate(log: &Log, first: LogIndex, candidates: &Candidates, by: &Criterion) -> (FilterResults, bool) {
    let (mut readable, mut bytes) = (true, 0);
    let mut last: Option<Batch> = None;
    let mut results = Vec::with_capacity(candidates.messages.len());
    for candidate in &candidates.messages {
        let mut matches = false;
        if let Some(record) = candidate.record {
            if last.as_ref().is_none_or(|batch| batch.index() != record.index) {
                last = match log.batch(record.index) {
                    Err(ReadError::NotFound { .. }) if record.index >= first => continue,
                    read => read.ok(),
                };
                bytes += last.as_ref().map_or(0, |batch| batch.bytes().len());
                readable &= last.is_some();
            }
            let message = last.as_ref().and_then(|batch| read_message(batch, record).ok());
            matches = message.is_none_or(|stored| by.matches(&stored.publish));
        }
        results.push((candidate.queue, candidate.offset, matches));
        if bytes >= MAX_BYTES {
            break;
        }
    }
    (FilterResults::new(candidates.topic, results), readable)
}

/// Whether the message matches the SQL expression.
pub fn matches_filter(expression: &SqlExpression, message: &Publish) -> bool {
    expression.matches(&FilteredMessage::new(message, expression.names(KEYS)))
}

const TAGS: &str = "TAGS";
const KEYS: &str = "KEYS";

/// The message as an expression sees it: its properties, its tag as `TAGS`, and its keys, joined by spaces, as `KEYS`.
struct FilteredMessage<'a> {
    message: &'a Publish,
    keys: Option<String>,
}

impl<'a> FilteredMessage<'a> {
    fn new(message: &'a Publish, needs_keys: bool) -> Self {
        let keys = (needs_keys && !message.keys.is_empty()).then(|| message.keys.join(" "));
        Self { message, keys }
    }
}

impl Properties for FilteredMessage<'_> {
    fn property(&self, name: &str) -> Option<&str> {
        match name {
            TAGS => self.message.tag.as_deref(),
            KEYS => self.keys.as_deref(),
            _ => {
                let mut properties = self.message.properties.iter();
                properties.find(|(key, _)| key == name).map(|(_, value)| value.as_str())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use mainstay_messaging::{Candidate, QueueId, QueueOffset, Revision};
    use mainstay_record::{BatchBuilder, BatchKind, EntryId, Epoch, GroupId, LogPosition, RecordId};
    use mainstay_storage::{Flush, LogOptions, MemFileSystem};

    use super::*;
    use crate::stored_message::tests::publish;

    const GROUP: GroupId = GroupId(0);

    /// A log with three messages without tags. Each fills a segment.
    fn log_of_three() -> Log {
        let options = LogOptions {
            directory: "/data".into(),
            group: GROUP,
            segment_bytes: 64 << 10,
            flush: Flush::Sync,
            cache_bytes: 0,
        };
        let fs = Arc::new(MemFileSystem::new(1));
        let (log, _) = Log::open_manual(fs, options, Box::new(|_| {})).unwrap();
        let mut position = LogPosition(0);
        for index in 1..=3 {
            let mut builder = BatchBuilder::default();
            builder.push_with(|out| publish(vec![7; 50_000]).encode(out));
            let id = EntryId { epoch: Epoch { number: 1, candidate: 1 }, index: LogIndex(index) };
            let batch = builder.seal(BatchKind::Data, GROUP, id, position, Timestamp(index));
            position = batch.header().end_position();
            log.append(vec![batch]);
        }
        log.write(Instant::now());
        log.sync();
        log
    }

    #[test]
    fn a_message_that_leaves_the_log_before_it_is_read_has_no_result() {
        let log = log_of_three();
        let candidate = |index| Candidate {
            queue: QueueId(0),
            offset: QueueOffset(index),
            record: Some(RecordId { index: LogIndex(index), slot: 0 }),
        };
        let candidates = Candidates { topic: Revision(7), messages: vec![candidate(1), candidate(2)] };
        let first = log.first();
        log.truncate_prefix(LogIndex(1));
        log.write(Instant::now());
        assert_eq!((first, log.first()), (LogIndex(1), LogIndex(2)));

        let criterion = Criterion::Tags(["a".to_owned()].into());
        let results = |matches: &[(u64, bool)]| {
            let result = |(offset, matches): &(u64, bool)| (QueueId(0), QueueOffset(*offset), *matches);
            FilterResults::new(Revision(7), matches.iter().map(result))
        };
        assert_eq!(evaluate(&log, first, &candidates, &criterion), (results(&[(2, false)]), true));
        // If the state refers to a message that the log has already lost, another evaluation would not find it either.
        let lost = evaluate(&log, log.first(), &candidates, &criterion);
        assert_eq!(lost, (results(&[(1, true), (2, false)]), false));
    }
}
