//! Log retention. The leader decides which messages are deleted, and proposes that as a command; each replica then
//! truncates the prefix of its log that neither messages nor snapshots need.

use std::time::{Duration, Instant};

use mainstay_consensus::{Event, MemberView};
use mainstay_messaging::{Command, FeatureLevel, RetainedSegment, RetentionPolicy, Trim, trim_point};
use mainstay_planted::{Fault, planted};
use mainstay_record::{Epoch, LogIndex, NodeId};
use mainstay_storage::{LogBase, Space};
use tracing::warn;

use super::replica::Replica;

/// Time between two checks.
const INTERVAL: Duration = Duration::from_secs(1);
/// Topics that one check trims by their own retention. The others follow in the next checks.
const MAX_TOPIC_TRIMS: usize = 1024;

/// The retention policy, and when it is next applied.
#[derive(Debug, Default)]
pub(super) struct LogRetention {
    policy: RetentionPolicy,
    next_run: Option<Instant>,
    /// The last applied batch, if this replica can free disk space only after another record.
    stuck_at: Option<LogIndex>,
    /// Another replica can free disk space only after another record.
    record_requested: bool,
    /// The epoch of the last leader whose history was compared with the start of this log.
    verified_in: Option<Epoch>,
    /// The log was asked to delete its segments through this batch, and may not have done so yet.
    released_through: LogIndex,
    /// The last applied batch with a message that was copied forward, since the start.
    last_copy: LogIndex,
}

impl LogRetention {
    pub(super) fn new(policy: RetentionPolicy, now: Instant) -> Self {
        Self { policy, next_run: Some(now), ..Self::default() }
    }

    /// Whether consumed messages may be deleted before they reach the maximum age.
    pub(super) const fn deletes_consumed(&self) -> bool {
        self.policy.max_bytes.is_some()
    }

    /// Whether this replica can free disk space only after another record.
    pub(super) fn needs_record(&self, applied: LogIndex) -> bool {
        self.stuck_at == Some(applied)
    }

    pub(super) fn note_peer(&mut self, needs_record: bool) {
        self.record_requested |= needs_record;
    }

    pub(super) fn note_copy(&mut self, index: LogIndex) {
        self.last_copy = index;
    }

    pub(super) fn has_released_after(&self, index: LogIndex) -> bool {
        index < self.released_through
    }

    pub(super) fn log_was_reset(&mut self) {
        self.released_through = LogIndex::ZERO;
    }

    /// The start of the log needs no further check in `epoch`. Returns whether it needed one until now.
    pub(super) fn mark_verified(&mut self, epoch: Epoch) -> bool {
        self.verified_in.replace(epoch) != Some(epoch)
    }
}

impl Replica {
    /// Deletes old messages, truncates the log and writes snapshots, as far as these are due.
    pub(super) fn run_retention(&mut self, now: Instant) {
        if Some(now) < self.retention.next_run || self.is_fenced() {
            return;
        }
        self.retention.next_run = Some(now + INTERVAL);
        // Retention depends on the current progress of the followers.
        self.refresh_view();
        self.raise_features(now);
        self.measure_state();
        self.forget_ids_when_full(now);
        self.trim(now);
        self.trim_topics(now);
        self.truncate_log_prefix();
        self.write_noop_when_full(now);
        self.report_log_start(now);
        self.snapshot_when_due(now);
    }

    /// On a leader: proposes to delete messages that exceed the retention limits.
    fn trim(&mut self, now: Instant) {
        let policy = &self.retention.policy;
        let unlimited = policy.max_age_ms.is_none() && policy.max_bytes.is_none();
        if unlimited || !self.serves() || self.progress.is_behind() {
            return;
        }
        let (time_of_day, stamp) = (self.earliest_time_of_day(), self.stamp());
        let segments: Vec<_> =
            self.log.segments().iter().map(|info| segment(info).by_time_of_day(time_of_day, stamp)).collect();
        let by_age = RetentionPolicy { max_bytes: None, ..*policy };
        let by_size = RetentionPolicy { max_age_ms: None, ..*policy };
        let knows_copies = self.state.features() >= FeatureLevel::COPIES;
        // At older feature levels, messages cannot be copied forward, so an unconsumed message keeps all later ones.
        let ignores_consumers = knows_copies || planted(Fault::TrimUnconsumed);
        let unconsumed = if ignores_consumers { None } else { self.state.unconsumed_from() };
        // The state does not know batches that are not applied yet.
        let through = |policy, unconsumed| {
            trim_point(policy, &segments, unconsumed, time_of_day).map(|through| through.min(self.applied()))
        };
        let (old, large) = (through(&by_age, None), through(&by_size, unconsumed));
        let of_any_age = |through: &LogIndex| self.state.trims(*through);
        let expired = old.filter(of_any_age).map(|through| Command::Trim(Trim { through }));
        let consumed = if knows_copies {
            // A dead letter or delayed message keeps the old segment that holds it, even if it entered its queue in the
            // newest segment. While messages are refused, no newer segment follows, so this one must count as well.
            let is_short = self.refuses_messages();
            let through = large.map(|through| if is_short { self.applied() } else { through });
            let through = through.filter(|through| self.state.trims_consumed(*through));
            through.map(|through| Command::TrimConsumed(Trim { through }))
        } else {
            large.filter(of_any_age).map(|through| Command::Trim(Trim { through }))
        };
        let trims: Vec<Command> = expired.into_iter().chain(consumed).collect();
        if !trims.is_empty() {
            trims.into_iter().for_each(|trim| self.proposals.add_internal(vec![trim], now));
        } else if let Some(through) = old.max(large).filter(|_| knows_copies) {
            // Nothing more can be deleted, so the remaining messages are copied forward.
            self.copy_forward(through, now);
        }
    }

    /// On a leader: proposes to delete messages that exceed the limits of their topics.
    fn trim_topics(&mut self, now: Instant) {
        if !self.serves() || self.progress.is_behind() {
            return;
        }
        let trims = self.state.topic_trims(self.earliest_time_of_day(), self.stamp());
        if !trims.is_empty() {
            self.proposals
                .add_internal(trims.into_iter().take(MAX_TOPIC_TRIMS).map(Command::TrimTopic).collect(), now);
        }
    }

    /// The last batch before the first one with a message that is still needed.
    fn unneeded_through(&self) -> LogIndex {
        self.state.first_needed().map_or(self.applied(), LogIndex::prev)
    }

    /// Deletes old segments that are not needed by a message, a restart or a connected follower. A follower that is
    /// further behind gets a snapshot.
    pub(super) fn truncate_log_prefix(&mut self) {
        let uncovered = planted(Fault::TruncateUncovered).then(|| self.applied());
        let Some(covered) = uncovered.or_else(|| self.snapshots.truncatable_through()) else { return };
        // A transfer that does not fit on the follower's disk can only succeed with a shorter log.
        let is_sending = self.transfers.followers().any(|follower| self.has_space(follower));
        if self.is_receiving_snapshot()
            || (!self.space.is_short() && (is_sending || self.has_unreplicated_copies()))
        {
            return;
        }
        // The core refuses to truncate beyond its commit index, and would then never ask for a snapshot transfer.
        let covered = covered.min(self.progress.at().committed);
        let through = covered.min(self.unneeded_through()).min(self.replicated_through());
        if through >= self.log.first() {
            // Only whole segments are deleted, and never the newest one.
            let segments = self.log.segments();
            let ends = segments.iter().rev().skip(1).map(|segment| segment.last);
            self.retention.released_through =
                ends.filter(|last| *last <= through).fold(self.retention.released_through, LogIndex::max);
            self.log.truncate_prefix(through);
        }
    }

    /// On a follower that has applied a batch of `epoch`: requests a snapshot if the state needs deleted segments. In
    /// mode Async, a failover can lose the record that allowed the deletion.
    pub(super) fn verify_log_start(&mut self, epoch: Epoch, now: Instant) -> Result<(), String> {
        let is_current = epoch == self.view().epoch && !self.progress.is_behind();
        if !is_current || !self.retention.mark_verified(epoch) {
            return Ok(());
        }
        let may_differ = !self.consensus.leads() && self.view().membership.can_lose_commits();
        if may_differ && self.state.first_needed().is_some_and(|needed| needed < self.log.first()) {
            warn!(group = %self.identity.group, "the leader retains messages that this log has deleted; resetting it and requesting a snapshot");
            return self.reset(&LogBase::default(), None, now);
        }
        Ok(())
    }

    /// Lets log truncation go on when disks are full. A segment is deleted only when two snapshots cover it. If no
    /// consumer receives from a full disk, no record follows the first snapshot, so there would be no second one. The
    /// leader therefore writes a record that deletes no message, for itself or for a follower that has asked for it.
    fn write_noop_when_full(&mut self, now: Instant) {
        let is_stuck = self.must_truncate()
            && self.snapshots.newest_index() == Some(self.applied())
            && self.snapshot_would_free_segment();
        self.retention.stuck_at = is_stuck.then_some(self.applied());
        let is_needed = std::mem::take(&mut self.retention.record_requested) || is_stuck;
        // If the last record cannot be committed, further ones would only take space.
        let next = self.consensus().next_entry().map(|next| next.index);
        let is_idle = next == Some(self.applied().next()) && self.proposals.is_empty();
        if is_needed && is_idle && self.serves() {
            self.proposals.add_internal(vec![Command::Trim(Trim::EXPIRED_IDS)], now);
        }
    }

    /// Whether some member lacks messages that were copied forward and committed with a write quorum of one. A failover
    /// could lose these messages if their old records were deleted.
    fn has_unreplicated_copies(&self) -> bool {
        let last_copy = self.retention.last_copy;
        // A full follower keeps its old records until a transfer replaces them, and that transfer has the copies.
        let in_snapshot = self.snapshots.newest_index().is_some_and(|newest| newest >= last_copy);
        let lacks =
            |member: &MemberView| member.matched < last_copy && (self.has_space(member.id) || !in_snapshot);
        // A lost member never gets the copies, and its replacement may have no space for the log that waits for it.
        let is_replaced = |member: &&MemberView| {
            let is_leaving =
                self.view().change.as_ref().is_some_and(|change| !change.members.contains(&member.id));
            is_leaving && !self.host.peers.is_connected(member.id)
        };
        let mut staying = self.view().members.iter().filter(|member| !is_replaced(member));
        self.view().membership.one_copy_commits() && staying.any(lacks)
    }

    /// Whether this disk is short of space, or a follower's is full. That follower may be unable to free any space, and
    /// then needs a snapshot transfer, which begins only when the leader has deleted the entries that it lacks.
    pub(super) fn must_truncate(&self) -> bool {
        let is_stuck = |member: &MemberView| {
            !self.has_space(member.id)
                && member.matched < self.applied()
                && self.host.peers.is_connected(member.id)
        };
        self.space.is_short() || self.consensus.leads() && self.view().members.iter().any(is_stuck)
    }

    pub(super) fn has_space(&self, follower: NodeId) -> bool {
        self.space.of(follower) != Space::Exhausted
    }

    /// The last batch that all connected followers have.
    fn replicated_through(&self) -> LogIndex {
        if self.space.is_short() {
            return self.applied();
        }
        let (base, members) = (self.log.first().prev(), self.view().members.iter());
        let in_reach = members.filter(|peer| peer.matched >= base && self.host.peers.is_connected(peer.id));
        // A follower with a full disk cannot append the records that would let it delete something.
        let followers = in_reach.filter(|member| self.has_space(member.id));
        followers.map(|member| member.matched).min().unwrap_or(self.applied())
    }

    /// Tells the core that the prefix of the log was truncated.
    fn report_log_start(&mut self, now: Instant) {
        let base = self.log.first().prev();
        if self.is_receiving_snapshot() || base <= self.view().base.index {
            return;
        }
        if let Ok(base) = self.log.base_at(base) {
            self.process_event(Event::Compacted { through: base.last }, now);
            self.refresh_view();
        }
    }

    /// Whether a segment could be deleted if there were a newer snapshot.
    pub(super) fn snapshot_would_free_segment(&self) -> bool {
        let (covered, unneeded_through) = (self.snapshots.truncatable_through(), self.unneeded_through());
        let segments = self.log.segments();
        // The newest segment is never deleted.
        let older = segments.len().saturating_sub(1);
        segments[..older].iter().any(|segment| {
            segment.last <= unneeded_through && covered.is_none_or(|covered| segment.last > covered)
        })
    }
}

fn segment(segment: &mainstay_storage::SegmentInfo) -> RetainedSegment {
    let mainstay_storage::SegmentInfo { first, last, file_bytes, newest, .. } = *segment;
    RetainedSegment { first, last, bytes: file_bytes, newest }
}
