//! Consumers that keep their own offsets: where a queue begins and ends, pulls, and commits.
//!
//! Invariant: an offset from before a deletion, a failover or a reset is neither followed nor committed. [`Readers`]
//! judges that for both protocols. A `reader` is whatever tells one consumer from another in its protocol.

use std::hash::Hash;
use std::time::{Duration, Instant};

use mainstay_messaging::classic::{GroupChange, Pulled, TopicQueue};
use mainstay_messaging::{
    Command, Filter, GroupName, OffsetBounds, QueueOffset, Readers, Refusal, SetOffset, Verdict,
};
use mainstay_record::Timestamp;
use parking_lot::Mutex;
use tokio::time::timeout_at;

use super::filter::MessageFilter;
use super::members::Members;
use crate::error::{Error, Reason, Result};
use crate::quota::{Quotas, ReadTurn};
use crate::store::Store;

/// Messages that one scan finds at most, including those that the filter will reject.
const MAX_SCANNED: usize = 256;
/// Time until a pull looks again whether its consumer group may go on.
const HELD_PAUSE: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub struct Offsets {
    store: Store,
    members: Members,
    quotas: Quotas,
    readers: Mutex<Readers>,
}

/// A place in a queue.
#[derive(Debug, Clone, Copy)]
pub enum Position {
    Start,
    End,
    /// The first message that was stored at this time or later.
    Since(Timestamp),
    /// The last message that was stored at this time or earlier.
    Until(Timestamp),
}

/// What a consumer pulls.
#[derive(Debug)]
pub struct PullRequest<'a> {
    pub group: &'a GroupName,
    pub queue: &'a TopicQueue,
    pub from: QueueOffset,
    pub filter: &'a MessageFilter,
    pub max: usize,
    /// The user whose quota applies.
    pub user: Option<&'a str>,
    /// The end of the wait for a quota.
    pub until: Instant,
}

impl Offsets {
    pub(crate) fn new(store: Store, members: Members, quotas: Quotas) -> Self {
        Self { store, members, quotas, readers: Mutex::default() }
    }

    pub async fn position(&self, queue: TopicQueue, position: Position) -> Result<QueueOffset> {
        let found = self.store.read(move |state| {
            let range = state.queue_range(queue.topic.as_str(), queue.id)?;
            let since = |time| state.offset_since(queue.topic.as_str(), queue.id, time).unwrap_or(range.end);
            Some(match position {
                Position::Start => range.start,
                Position::End => range.end,
                Position::Since(time) => since(time),
                Position::Until(time) => {
                    QueueOffset(since(time.plus_millis(1)).0.saturating_sub(1)).max(range.start)
                }
            })
        });
        found.await?.ok_or_else(Error::queue_not_found)
    }

    /// When the oldest message of the queue was stored. `None` if the queue is empty.
    pub async fn oldest_time(&self, queue: TopicQueue) -> Result<Option<Timestamp>> {
        let found = self.store.read(move |state| {
            Some(state.queued_at(&queue, state.queue_range(queue.topic.as_str(), queue.id)?.start))
        });
        found.await?.ok_or_else(Error::queue_not_found)
    }

    /// Notes that a consumer pulls for this group, which writes nothing to the log.
    pub fn record_use(&self, group: &GroupName) {
        self.store.replica.record_use(group.clone());
    }

    /// Waits until a pull that has found nothing may find more, this broker no longer leads, or `until` has come.
    pub async fn wait_for_messages(&self, queue: &TopicQueue, pulled: &Pulled, until: Instant) {
        if pulled.is_held {
            return tokio::time::sleep_until(until.min(Instant::now() + HELD_PAUSE).into()).await;
        }
        let _ = timeout_at(until.into(), self.store.replica.hold_pull(queue.clone(), pulled.next)).await;
    }

    /// Waits until the quotas allow some of the `found` messages. `None` if there are none, or no quota applies. After
    /// a turn the caller has to look again, because the queue may have changed during the wait.
    async fn wait_for_turn(&self, request: &PullRequest<'_>, found: &Pulled) -> Result<Option<ReadTurn>> {
        match found.messages.len().min(request.max) {
            0 => Ok(None),
            wanted => self.quotas.admit_read(request.user, &request.queue.topic, wanted, request.until).await,
        }
    }

    async fn bounds(&self, group: Option<GroupName>, queue: TopicQueue) -> Result<OffsetBounds> {
        let bounds = self.store.read_at(move |state, now| {
            state.offset_bounds(group.as_ref().map(GroupName::as_str), &queue, now)
        });
        bounds.await?.ok_or_else(Error::queue_not_found)
    }
}

/// Members of a classic consumer group share its committed offsets, and follow its resets.
impl Offsets {
    /// The offset at which a member begins. Without a commit, `may_assume` allows the start of a new group.
    pub async fn committed(
        &self,
        reader: &impl Hash,
        group: &GroupName,
        queue: TopicQueue,
        may_assume: bool,
    ) -> Result<QueueOffset> {
        let name = group.clone();
        let found = self.store.read_at(move |state, now| {
            let assumed = || state.assumed_offset(name.as_str(), &queue).filter(|_| may_assume);
            let offset = state.committed_offset(name.as_str(), &queue).or_else(assumed);
            Some((offset, state.offset_bounds(Some(name.as_str()), &queue, now)?))
        });
        let (offset, bounds) = found.await?.ok_or_else(Error::queue_not_found)?;
        self.readers.lock().begin(&(reader, group), &bounds);
        offset.ok_or_else(|| {
            Error::new(Reason::OffsetNotFound, "the consumer group has no offset in this queue")
        })
    }

    /// Members commit every few seconds, so only a change reaches the log.
    pub async fn commit(
        &self,
        reader: &impl Hash,
        group: &GroupName,
        queue: &TopicQueue,
        offset: QueueOffset,
        deadline: Instant,
    ) -> Result<()> {
        let (name, wanted) = (group.clone(), queue.clone());
        let found = self.store.read_at(move |state, now| {
            let bounds = state.offset_bounds(Some(name.as_str()), &wanted, now)?;
            Some((state.committed_offset(name.as_str(), &wanted), bounds))
        });
        let (committed, bounds) = found.await?.ok_or_else(Error::queue_not_found)?;
        if committed == Some(offset) {
            return Ok(());
        }
        self.members.require_classic_style(group, &*self.members.of(group).await?)?;
        self.require_valid(&(reader, group), &bounds, offset)?;
        self.members
            .change(group, GroupChange::Commit { queue: queue.clone(), offset }, deadline)
            .await
            .map(drop)
    }

    /// Finds the next messages, and judges the member's offset. The verdict is never [`Verdict::Resumes`]. `commit`
    /// is the offset that the member would commit now.
    pub async fn pull(
        &self,
        reader: &impl Hash,
        request: &PullRequest<'_>,
        commit: Option<QueueOffset>,
        deadline: Instant,
    ) -> Result<(Pulled, Verdict)> {
        let (reader, from) = ((reader, request.group), request.from);
        self.store.require_readable(&request.queue.topic)?;
        let mut turn: Option<ReadTurn> = None;
        loop {
            let max = turn.as_ref().map_or(request.max, |turn| turn.max);
            let (group, queue, tags) = (request.group.clone(), request.queue.clone(), request.filter.tags());
            let found = self.store.read_at(move |state, now| {
                let bounds = state.offset_bounds(Some(group.as_str()), &queue, now)?;
                Some((state.pull_for(&group, &queue, from, &tags, max)?, bounds))
            });
            let (pulled, bounds) = found.await?.ok_or_else(Error::queue_not_found)?;
            let verdict = self.readers.lock().pull(&reader, &bounds, from, commit);
            if verdict == Verdict::Valid && turn.is_none() {
                turn = self.wait_for_turn(request, &pulled).await?;
                if turn.is_some() {
                    continue;
                }
            }
            match verdict {
                Verdict::Valid => self.readers.lock().advance(&reader, &bounds, pulled.next),
                Verdict::Resumes => {
                    let resume = GroupChange::Resume { queue: request.queue.clone(), offset: from };
                    Box::pin(self.members.change(request.group, resume, deadline)).await?;
                    continue;
                }
                Verdict::Reset(_) | Verdict::Restart(_) | Verdict::Rewind(_) => {}
            }
            return Ok((pulled, verdict));
        }
    }
}

/// Independent readers each get all messages. They may store an offset, but a reset does not move them.
impl Offsets {
    /// The offset of the next message for the consumer group.
    pub async fn stored(&self, group: &GroupName, queue: &TopicQueue) -> Result<QueueOffset> {
        let (wanted, name) = (queue.clone(), group.clone());
        let found = self.store.read(move |state| {
            let (topic, group) = (wanted.topic.as_str(), name.as_str());
            state.group(group)?;
            let progress =
                state.progress(group, topic).filter(|_| state.has_read(group, topic)).unwrap_or_default();
            Some(progress.iter().find(|progress| progress.queue == wanted.id).map(|progress| progress.next))
        });
        let offset = found.await?.ok_or_else(|| Refusal::UnknownGroup(group.to_string()))?;
        offset.ok_or_else(|| {
            Error::new(
                Reason::OffsetNotFound,
                format!("consumer group '{group}' has not read topic '{}' yet", queue.topic),
            )
        })
    }

    pub async fn store(
        &self,
        reader: &impl Hash,
        group: &GroupName,
        queue: &TopicQueue,
        offset: QueueOffset,
        deadline: Instant,
    ) -> Result<()> {
        self.require_valid(&(reader, group), &self.bounds(None, queue.clone()).await?, offset)?;
        let set = SetOffset { group: group.clone(), topic: queue.topic.clone(), queue: queue.id, offset };
        self.store.propose(Command::SetOffset(set), deadline).await.map(drop)
    }

    /// Finds the next messages, unfiltered. An offset before the start of the queue means its start.
    pub async fn scan(&self, request: &PullRequest<'_>) -> Result<Pulled> {
        let found = self.find(request, MAX_SCANNED).await?;
        match self.wait_for_turn(request, &found).await? {
            Some(turn) => {
                self.find(request, if turn.max < request.max { turn.max } else { MAX_SCANNED }).await
            }
            None => Ok(found),
        }
    }

    async fn find(&self, request: &PullRequest<'_>, max: usize) -> Result<Pulled> {
        self.store.require_readable(&request.queue.topic)?;
        let (group, queue, from) = (request.group.clone(), request.queue.clone(), request.from);
        let found = self.store.read(move |state| {
            let start = state.queue_range(queue.topic.as_str(), queue.id)?.start;
            state.pull_for(&group, &queue, from.max(start), &Filter::All, max)
        });
        let pulled = found.await?.ok_or_else(Error::queue_not_found)?;
        if from > pulled.range.end {
            let text = format!("offset is {}, the queue ends at {}", from.0, pulled.range.end.0);
            return Err(Error::new(Reason::InvalidOffset, text));
        }
        Ok(pulled)
    }

    /// Judges a scan after its messages were loaded, so that every seam before them is known. `next` is where the scan
    /// has ended, if it has not failed. Returns the offset to which the reader has to go back, if any.
    pub async fn judge_scan(
        &self,
        reader: &impl Hash,
        request: &PullRequest<'_>,
        next: Option<QueueOffset>,
    ) -> Result<Option<QueueOffset>> {
        let (reader, bounds) = ((reader, request.group), self.bounds(None, request.queue.clone()).await?);
        let mut readers = self.readers.lock();
        if let Verdict::Rewind(to) = readers.pull(&reader, &bounds, request.from, None) {
            return Ok(Some(to));
        }
        next.into_iter().for_each(|next| readers.advance(&reader, &bounds, next));
        Ok(None)
    }

    fn require_valid(&self, reader: &impl Hash, bounds: &OffsetBounds, offset: QueueOffset) -> Result<()> {
        if self.readers.lock().may_commit(reader, bounds, offset) {
            return Ok(());
        }
        let text = format!(
            "offset {} is beyond the queue, or from before a reset or a failover: pull first",
            offset.0
        );
        Err(Error::new(Reason::InvalidOffset, text))
    }
}
