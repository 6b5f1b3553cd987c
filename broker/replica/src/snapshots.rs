//! Snapshots of the state machine. A restart replays only the log after the newest one, and the log before the second
//! newest one can be deleted.
//!
//! The replica freezes the state without copying it, and another thread writes it. Invariant: a snapshot is
//! used only if the log still has the snapshot's last entry. In mode `async`, applied entries may be truncated later;
//! snapshots that include them are skipped. With flush Async, a power cut may take them, so only the newest snapshot
//! may be ahead of the durable log.

use std::path::Path;
use std::time::{Duration, Instant};

use mainstay_messaging::{FrozenState, Restore, State};
use mainstay_record::{EntryId, LogIndex, LogPosition};
use mainstay_storage::{LogBase, Recovered, Snapshot, SnapshotError, SnapshotStore};
use tracing::{info, warn};

use super::input::Input;
use super::replica::{Replica, ReplicaIdentity};

/// Pause after a failed snapshot.
const RETRY_AFTER: Duration = Duration::from_secs(10);
/// The log between two regular snapshots is at least this many times as large as a snapshot. So snapshots add at most
/// a quarter to what is written, however large the state is.
const LOG_PER_SNAPSHOT: u64 = 4;

/// The snapshots of a replica, and when to write the next one.
#[derive(Debug)]
pub(super) struct Snapshots {
    store: SnapshotStore,
    /// The least bytes of applied log between two regular snapshots.
    every: u64,
    /// The snapshots that match the log, oldest first.
    usable: Vec<Snapshot>,
    /// At the start, there were snapshots that include entries beyond the end of the log.
    log_was_truncated: bool,
    /// A snapshot is being written.
    writing: bool,
    /// A snapshot is needed, whether it is due or not.
    requested: bool,
    /// No snapshot is started earlier, since the last one failed.
    retry_at: Option<Instant>,
    /// The last snapshot failed while the disk was short of space.
    lacks_space: bool,
    /// Counts rollbacks of the state. Snapshots that were started before a rollback are not used.
    rollbacks: u64,
}

/// The result of writing a snapshot on another thread.
#[derive(Debug)]
pub struct SnapshotWritten {
    rollbacks: u64,
    result: Result<Snapshot, String>,
}

/// A state loaded from a snapshot, or the empty one.
#[derive(Debug)]
pub(super) struct LoadedState {
    pub(super) state: State,
    /// The last entry that the state includes.
    pub(super) applied: EntryId,
    /// The log position behind that entry.
    pub(super) end: LogPosition,
}

impl LoadedState {
    pub(super) fn empty(ReplicaIdentity { group, groups, .. }: ReplicaIdentity) -> Self {
        Self { state: State::new(group, groups), applied: EntryId::ZERO, end: LogPosition(0) }
    }
}

/// The state cannot be rebuilt from snapshots and log.
#[derive(Debug, thiserror::Error)]
#[error(
    "the log starts at batch {first}, and no intact snapshot covers the batches before it: the state cannot be rebuilt"
)]
pub(super) struct MissingSnapshot {
    first: LogIndex,
}

type LoadResult = Result<LoadedState, MissingSnapshot>;

impl Snapshots {
    pub(super) fn open(store: SnapshotStore, every: u64, log: &Recovered) -> Result<Self, SnapshotError> {
        let mut usable = store.list()?;
        usable.retain(|snapshot| snapshot.base.last.index >= log.base.last.index);
        let (listed, extent) = (usable.len(), log.extent());
        usable.retain(|snapshot| extent.entry(snapshot.base.last.index) == Some(snapshot.base.last));
        Ok(Self {
            store,
            every,
            log_was_truncated: usable.len() < listed,
            usable,
            writing: false,
            requested: false,
            retry_at: None,
            lacks_space: false,
            rollbacks: 0,
        })
    }

    pub(super) fn newest_index(&self) -> Option<LogIndex> {
        self.usable.last().map(|snapshot| snapshot.base.last.index)
    }

    /// The last batch that may be truncated from the log. The second newest snapshot covers it, in case the newest one
    /// is damaged.
    pub(super) fn truncatable_through(&self) -> Option<LogIndex> {
        let older = self.usable.len().checked_sub(2)?;
        self.usable.get(older).map(|snapshot| snapshot.base.last.index)
    }

    /// Bytes of applied log from the newest snapshot to the next regular one.
    fn interval(&self) -> u64 {
        let size = self.usable.last().map_or(0, |snapshot| snapshot.file_bytes);
        self.every.max(size.saturating_mul(LOG_PER_SNAPSHOT))
    }

    pub(super) const fn is_writing(&self) -> bool {
        self.writing
    }

    /// Bytes of log that were applied since the newest snapshot.
    fn bytes_since_newest(&self, end: LogPosition) -> u64 {
        let covered = self.usable.last().map_or(LogPosition(0), |snapshot| snapshot.base.position);
        end.0.saturating_sub(covered.0)
    }

    /// Loads the newest intact snapshot that includes nothing after `through`. Without one, returns the empty state if
    /// the log still has its first batch. Reads the disk.
    pub(super) fn load(&mut self, through: LogIndex, first: LogIndex, of: ReplicaIdentity) -> LoadResult {
        self.usable.retain(|snapshot| snapshot.base.last.index <= through);
        while let Some(snapshot) = self.usable.last() {
            match restore(&self.store, snapshot, of) {
                Ok(state) => {
                    let base = &snapshot.base;
                    let loaded = LoadedState { state, applied: base.last, end: base.position };
                    self.remove_unusable();
                    // If this one gets damaged, nothing else covers the truncated part of the log.
                    self.requested |= first > LogIndex(1) && self.usable.len() < 2;
                    return Ok(loaded);
                }
                Err(error) => {
                    warn!(group = %of.group, path = %snapshot.path.display(), error, "skipping a damaged snapshot");
                    self.usable.pop();
                }
            }
        }
        if first > LogIndex(1) {
            return Err(MissingSnapshot { first });
        }
        self.remove_unusable();
        Ok(LoadedState::empty(of))
    }

    /// Deletes snapshots that are damaged or do not match the log. They would count among the two that are kept.
    fn remove_unusable(&self) {
        if let Err(error) = self.store.remove_others(&self.usable) {
            warn!(%error, "cannot delete an unusable snapshot");
        }
    }

    /// Stops using a damaged snapshot, and requests a new one.
    pub(super) fn replace_damaged(&mut self, path: &Path) {
        self.usable.retain(|snapshot| snapshot.path != path);
        self.requested = true;
        // A snapshot that is being written is not among the usable ones yet, and its file must stay.
        if !self.writing && !self.usable.is_empty() {
            self.remove_unusable();
        }
    }

    /// Whether the log was once longer than now, as some snapshots showed at the start.
    pub(super) const fn log_was_truncated(&self) -> bool {
        self.log_was_truncated
    }

    /// Forgets all snapshots, because their log was reset.
    pub(super) fn discard(&mut self) {
        self.usable.clear();
        self.rollbacks += 1;
        self.retry_at = None;
    }

    /// Uses a snapshot that the leader has sent, and no other.
    pub(super) fn use_received(&mut self, snapshot: Snapshot) {
        self.usable = vec![snapshot];
    }

    pub(super) fn newest(&self) -> Option<Snapshot> {
        self.usable.last().cloned()
    }

    /// Requests a snapshot although none is due.
    pub(super) fn request(&mut self) {
        self.requested = true;
    }

    pub(super) fn store(&self) -> SnapshotStore {
        self.store.clone()
    }

    /// Takes the result of the last snapshot, and returns it unless the state was rolled back meanwhile.
    fn finish(&mut self, written: SnapshotWritten) -> Option<Result<Snapshot, String>> {
        (self.writing, self.retry_at) = (false, None);
        (written.rollbacks == self.rollbacks).then_some(written.result)
    }
}

fn restore(store: &SnapshotStore, snapshot: &Snapshot, of: ReplicaIdentity) -> Result<State, String> {
    let reader = store.reader(snapshot).map_err(|error| error.to_string())?;
    if reader.snapshot().base != snapshot.base {
        return Err("the file holds another snapshot".to_owned());
    }
    let mut restore = Restore::new(of.group, of.groups);
    for chunk in reader.chunks() {
        let chunk = chunk.map_err(|error| error.to_string())?;
        restore.feed(&chunk).map_err(|error| error.to_string())?;
    }
    restore.finish().map_err(|error| error.to_string())
}

/// Writes a frozen state. Blocks on the disk.
fn write(store: &SnapshotStore, base: LogBase, frozen: FrozenState) -> Result<Snapshot, String> {
    let mut writer = store.write(base).map_err(|error| error.to_string())?;
    for part in frozen.into_parts() {
        writer.write(&part).map_err(|error| error.to_string())?;
    }
    writer.finish().map_err(|error| error.to_string())
}

impl Replica {
    /// As [`Self::snapshot_when_due`], but cheap enough for every batch. The search for a segment to free visits all
    /// queues, so it is left to retention while the disk has space.
    pub(super) fn snapshot_after_apply(&mut self, now: Instant) {
        let unsaved = self.snapshots.bytes_since_newest(self.progress.at().applied_end);
        if self.snapshots.requested || unsaved >= self.snapshots.interval() || self.space.is_short() {
            self.snapshot_when_due(now);
        }
    }

    /// Starts a snapshot when enough was applied since the last one, or when part of the log can be deleted after it.
    pub(super) fn snapshot_when_due(&mut self, now: Instant) {
        if self.snapshots.writing
            || self.is_fenced()
            || self.snapshots.retry_at.is_some_and(|retry_at| now < retry_at)
        {
            return;
        }
        let unsaved = self.snapshots.bytes_since_newest(self.progress.at().applied_end);
        let newest = self.snapshots.newest_index().unwrap_or(LogIndex::ZERO);
        if self.progress.may_lose(newest) {
            // The next snapshot would replace the only one that matches the log after a power cut.
            return;
        }
        let due = (self.snapshots.requested && self.applied() > newest)
            || unsaved >= self.snapshots.interval()
            || (self.worth_a_snapshot(unsaved) && self.snapshot_would_free_segment());
        if !due {
            return;
        }
        // This must be read now: if the log is truncated while the snapshot is written, it may get another batch here.
        let base = match self.host.jobs.blocking(|| self.log.base_at(self.applied())) {
            Ok(base) => base,
            Err(error) => {
                self.snapshots.retry_at = Some(now + RETRY_AFTER);
                warn!(group = %self.identity.group, %error, "cannot start a snapshot");
                return;
            }
        };
        (self.snapshots.writing, self.snapshots.requested) = (true, false);
        if self.progress.may_lose(self.progress.at().persisted) {
            self.log.request_flush();
        }
        let (frozen, store) = (self.state.freeze(), self.snapshots.store.clone());
        let (inputs, rollbacks) = (self.inputs.clone(), self.snapshots.rollbacks);
        // The log can only be truncated after the next snapshot, so older snapshots are deleted to make space for it.
        let kept = self.snapshots.usable.last().filter(|_| self.snapshots.lacks_space).cloned();
        self.host.jobs.run(Box::new(move || {
            let room = kept.map_or(Ok(()), |kept| store.keep_only(&kept).map_err(|error| error.to_string()));
            let result = room.and_then(|()| write(&store, base, frozen));
            let _ = inputs.send(Input::SnapshotWritten(SnapshotWritten { rollbacks, result }));
        }));
    }

    /// Whether enough was applied for a snapshot that only serves to truncate the log. On a full disk any amount is
    /// enough, since nothing more can be applied before there is space.
    fn worth_a_snapshot(&self, unsaved: u64) -> bool {
        unsaved >= self.log.segment_bytes() || (self.must_truncate() && unsaved > 0)
    }

    pub(super) fn snapshot_written(&mut self, written: SnapshotWritten, now: Instant) {
        match self.snapshots.finish(written) {
            Some(Ok(snapshot)) => {
                let (through, bytes) = (snapshot.base.last, snapshot.file_bytes);
                info!(group = %self.identity.group, %through, bytes, "snapshot written");
                self.snapshots.lacks_space = false;
                self.log.keep_room_for_snapshot(snapshot.file_bytes);
                self.snapshots.usable.push(snapshot);
                // The store keeps two snapshots.
                let old = self.snapshots.usable.len().saturating_sub(2);
                self.snapshots.usable.drain(..old);
                self.truncate_log_prefix();
            }
            Some(Err(error)) => {
                let lacks_space = self.space.is_short();
                let lacked_space = std::mem::replace(&mut self.snapshots.lacks_space, lacks_space);
                let retries_at_once = lacks_space && !lacked_space;
                self.snapshots.retry_at = Some(if retries_at_once { now } else { now + RETRY_AFTER });
                warn!(group = %self.identity.group, error, "cannot write a snapshot");
            }
            // The directory may already have the snapshot that the leader is sending, which must stay.
            None if self.is_receiving_snapshot() => {}
            None => self.host.jobs.blocking(|| self.snapshots.remove_unusable()),
        }
    }

    /// Rolls the state back to `through` or earlier, since later entries were truncated from the log.
    pub(super) fn rewind(&mut self, through: LogIndex) -> Result<(), String> {
        if !self.progress.uncommit_after(through) {
            return Ok(());
        }
        self.snapshots.rollbacks += 1;
        // The memory may not hold the old state and the loaded one together.
        self.take_state(LoadedState::empty(self.identity));
        let loaded = match self.load_state(through) {
            Ok(loaded) => loaded,
            Err(error) if self.view().membership.members().len() > 1 => {
                warn!(group = %self.identity.group, %error,
                    "log truncated below its oldest snapshot; resetting it and requesting a snapshot");
                return self.reset(&LogBase::default(), None, self.host.clock.instant());
            }
            Err(error) => return Err(error.to_string()),
        };
        self.take_state(loaded);
        self.publisher.set_metadata(&self.state);
        self.tenure.set_caught_up(false);
        Ok(())
    }

    /// Loads the newest state that includes nothing after `through` and matches the log.
    pub(super) fn load_state(&mut self, through: LogIndex) -> LoadResult {
        let first = self.log.first();
        self.host.jobs.blocking(|| self.snapshots.load(through, first, self.identity))
    }

    pub(super) fn take_state(&mut self, loaded: LoadedState) {
        self.state = loaded.state;
        self.progress.state_replaced(loaded.applied.index, loaded.end);
    }
}
