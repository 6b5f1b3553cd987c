//! Executes the actions of the consensus core, in order.

use std::path::Path;
use std::time::Instant;

use mainstay_consensus::{Action, Append, AppendHeader, Event, Message, TailFate};
use mainstay_planted::{Fault, planted};
use mainstay_record::{Batch, BatchBuilder, BatchKind, LogIndex, NodeId};
use mainstay_storage::{LogBase, ReadError};

use super::replica::Replica;

/// Approximate bytes of batches in one message to a follower.
const MESSAGE_BYTES: usize = 4 << 20;

impl Replica {
    pub(super) fn execute(&mut self, now: Instant) {
        while let Some(action) = self.consensus.next_action() {
            if let Err(reason) = self.execute_one(action, now) {
                self.fence(&reason);
            }
        }
    }

    fn execute_one(&mut self, action: Action, now: Instant) -> Result<(), String> {
        match action {
            Action::StoreHardState(_) if planted(Fault::LeaveVoteUnstored) => {}
            Action::StoreHardState(state) => self.files.store_vote(&self.host, &state)?,
            Action::StoreLogIntegrity(new) => self.files.store_integrity(&self.host, new, &self.log)?,
            Action::Append(batches) => self.append(batches),
            Action::Truncate { keep, fate } => self.truncate(keep, fate)?,
            Action::Rewind { through } => self.rewind(through)?,
            Action::Send { to, message } => self.host.peers.send(to, self.health(), message),
            Action::SendEntries { to, header, from, through } => {
                if let Some(from) = self.send_entries(to, header, from, through)? {
                    self.queue_event(Event::Unsent { peer: to, from }, now, "an event");
                }
            }
            Action::Seal { kind, payload } => self.seal(kind, &payload, now),
            Action::Commit { through } => self.progress.commit(through),
            Action::SendSnapshot { to, epoch, round } => self.start_transfer(to, epoch, round),
            Action::InstallSnapshot { through } => self.install_snapshot(through)?,
            Action::StoreForcedMembership(membership) => self.files.store_forced(&self.host, &membership)?,
            Action::RoleChanged => self.refresh_view(),
        }
        Ok(())
    }

    fn append(&mut self, batches: Vec<Batch>) {
        if let Some(last) = batches.last() {
            // A leader that can send the missing batches makes the transfer from an earlier leader unnecessary.
            self.abandon_transfer();
            self.progress.log_ends_with(last);
            self.log_clock.observe_timestamp(last.header().timestamp, self.host.clock.now().0);
            self.log.append(batches);
        }
    }

    fn truncate(&mut self, keep: LogIndex, fate: TailFate) -> Result<(), String> {
        let fate = if planted(Fault::LeaveTailUnsaved) { TailFate::Discard } else { fate };
        if self.retention.has_released_after(keep) && self.view().membership.can_lose_commits() {
            tracing::warn!(group = %self.identity.group, %keep,
                "log truncated below the start that retention has set; resetting it and requesting a snapshot");
            let quarantine_after = (fate != TailFate::Discard).then_some(keep);
            return self.reset(&LogBase::default(), quarantine_after, self.host.clock.instant());
        }
        self.log.truncate(keep, fate);
        self.progress.log_truncated(keep);
        if keep > LogIndex::ZERO
            && let Some(batch) = self.read(keep, keep, 1)?.first()
        {
            self.progress.log_ends_with(batch);
        }
        if !self.progress.uncommit_after(keep) || planted(Fault::KeepOverriddenState) {
            return Ok(());
        }
        if !self.view().membership.can_lose_commits() {
            return Err(format!(
                "the leader truncates the log after {keep}, but batch {} was applied: one of the two logs is corrupt",
                self.applied()
            ));
        }
        self.rewind(keep)
    }

    /// Sends as many batches as the follower has room for. Returns the first batch that did not fit.
    fn send_entries(
        &mut self,
        to: NodeId,
        mut header: AppendHeader,
        from: LogIndex,
        through: LogIndex,
    ) -> Result<Option<LogIndex>, String> {
        let mut next = from;
        while next <= through {
            if !self.host.peers.has_room(to) {
                return Ok(Some(next));
            }
            let batches = match self.try_read(next, through, MESSAGE_BYTES) {
                // The prefix of the log was truncated just now. The core learns of that with the next event.
                Err(ReadError::NotFound { .. }) => return Ok(None),
                read => read.map_err(|error| unreadable(&error))?,
            };
            let Some(last) = batches.last().map(Batch::id) else { return Ok(None) };
            self.host.peers.send(to, self.health(), Message::Append(Append { header, batches }));
            header.prev = last;
            next = last.index.next();
        }
        Ok(None)
    }

    /// Reads batches that this replica needs to continue. If they are damaged, its next start moves the corrupt suffix
    /// away instead of failing here again.
    pub(super) fn read(&self, from: LogIndex, through: LogIndex, bytes: usize) -> Result<Vec<Batch>, String> {
        let read = self.try_read(from, through, bytes);
        if let Err(ReadError::Damaged { segment, .. }) = &read {
            self.mark_for_repair(segment);
        }
        read.map_err(|error| unreadable(&error))
    }

    pub(super) fn mark_for_repair(&self, segment: &Path) {
        if let Err(error) = self.host.jobs.blocking(|| self.log.verify_at_next_start(segment)) {
            tracing::warn!(group = %self.identity.group, %error, "cannot mark a damaged segment for repair");
        }
    }

    /// Reads batches from memory if possible, else from the disk.
    fn try_read(&self, from: LogIndex, through: LogIndex, bytes: usize) -> Result<Vec<Batch>, ReadError> {
        let read = || self.log.read(from, through, bytes);
        if self.log.cached(from).is_some() { read() } else { self.host.jobs.blocking(read) }
    }

    fn seal(&mut self, kind: BatchKind, payload: &[u8], now: Instant) {
        let Some(id) = self.consensus().next_entry() else { return };
        let mut builder = BatchBuilder::with_capacity(payload.len() + 4);
        builder.push(payload);
        let stamp = self.minimum_stamp();
        let batch = builder.seal(kind, self.identity.group, id, self.progress.at().end, stamp);
        self.queue_event(Event::Propose { batch }, now, "its own batch");
    }

    /// Passes an event to the core while an action is executed. The resulting actions come after the queued ones.
    fn queue_event(&mut self, event: Event, now: Instant, what: &str) {
        if let Err(error) = self.consensus.step(event, self.host.clock.moment(now)) {
            tracing::warn!(group = %self.identity.group, %error, "consensus refused {what}");
        }
    }
}

fn unreadable(error: &ReadError) -> String {
    format!("the log cannot be read: {error}")
}
