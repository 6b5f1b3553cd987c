//! Opens the files of a replica and decides which of them to trust.
//!
//! Invariant: before a log that cannot be used is reset, the loss is recorded durably, so this replica does not
//! vote until it has caught up. No log is reset if no other replica has its content.

use std::path::PathBuf;
use std::sync::Arc;

use mainstay_consensus::{
    HardState, HardStateError, LogIntegrity, LogIntegrityError, Membership, MembershipError,
};
use mainstay_record::{Batch, EntryId, LogIndex, LogPosition};
use mainstay_storage::inspect::{Repair, repair};
use mainstay_storage::{
    DataFolder, FileSystem, FolderError, Log, LogBase, LogOptions, OpenError, Recovered, SnapshotError,
    SnapshotStore, StateError, StateFile, finish_rescue, move_corrupt_suffix,
};

use super::data_loss::{self, CopiesElsewhere};
use crate::input::{Input, Inputs};
use crate::replica::ReplicaIdentity;
use crate::settings::Settings;
use crate::snapshot_transfer::Transfers;
use crate::snapshots::{LoadedState, MissingSnapshot, Snapshots};
use crate::state_files::{TransferMarker, UnfinishedTransfer};

/// Why a replica cannot start. Its files are unchanged, except for what the recovery of the log has completed.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    #[error(transparent)]
    DataFolder(#[from] FolderError),
    #[error(transparent)]
    State(#[from] StateError),
    #[error(transparent)]
    Log(#[from] OpenError),
    #[error(
        "{0}. No other replica has this log. `mainstay log repair --set-aside-damage --data {folder}` keeps the intact \
         batches before and after the damage",
        folder = .1.display()
    )]
    DamagedAlone(OpenError, PathBuf),
    #[error("data folder {}: {problem}", path.display())]
    Folder { path: PathBuf, problem: String },
    #[error(transparent)]
    Snapshots(#[from] SnapshotError),
    #[error("{}: {source}", path.display())]
    HardState { path: PathBuf, source: HardStateError },
    #[error("{}: {source}", path.display())]
    LogIntegrity { path: PathBuf, source: LogIntegrityError },
    #[error("{}: {source}", path.display())]
    Membership { path: PathBuf, source: MembershipError },
}

/// The open files of a replica, and what they contain.
pub(crate) struct Disk {
    pub(crate) folder: DataFolder,
    pub(crate) log: Log,
    pub(crate) transfers: Transfers,
    pub(crate) recovered: Recovered,
    pub(crate) snapshots: Snapshots,
    pub(crate) loaded: LoadedState,
    pub(crate) marker: TransferMarker,
    pub(crate) membership_file: StateFile,
    /// The latest known membership; `None` before the node joined a group.
    pub(crate) membership: Option<Membership>,
    pub(crate) forced_file: StateFile,
    pub(crate) forced_membership: Option<Membership>,
    pub(crate) hard_state_file: StateFile,
    pub(crate) hard_state: HardState,
    pub(crate) integrity_file: StateFile,
    pub(crate) integrity: LogIntegrity,
}

impl Disk {
    /// Blocks on the disk. The log sends its events to `inputs`.
    pub(super) fn open(
        settings: &Settings,
        fs: &Arc<dyn FileSystem>,
        identity: ReplicaIdentity,
        folder: DataFolder,
        inputs: &Inputs,
    ) -> Result<Self, StartError> {
        let file = |name| StateFile::open(Arc::clone(fs), folder.path().join(name));
        let (hard_state_file, mut integrity_file) = (file("granted")?, file("standing")?);
        let (membership_file, marker_file) = (file("membership")?, file("refill")?);
        let forced_file = file("adopted")?;
        let mut integrity = load_integrity(&integrity_file, &folder)?;
        if data_loss::log_is_lost(&**fs, &folder) && !is_alone(&membership_file, &folder)? {
            integrity = data_loss::record_loss(&mut integrity_file, integrity)?;
        }
        let options = log_options(settings, &folder);
        tolerate_failed_rescue(finish_rescue(&**fs, folder.path(), settings.group).map(drop))?;
        let (log, recovered) = match open_log(settings, fs, options.clone(), inputs.clone()) {
            Err(error @ (OpenError::Damaged { .. } | OpenError::DamagedFile { .. })) => {
                let elsewhere = data_loss::copies_elsewhere(fs, &options, &membership_file, &integrity_file);
                if elsewhere == CopiesElsewhere::Nothing {
                    return Err(StartError::DamagedAlone(error, folder.path().to_owned()));
                }
                // This comes before the log is truncated: a membership in the rest of the log may be an older one, of
                // this replica alone.
                integrity = data_loss::record_loss(&mut integrity_file, integrity)?;
                if elsewhere == CopiesElsewhere::All {
                    move_corrupt_suffix(Arc::clone(fs), &options)?;
                } else {
                    // Other replicas may lack the intact batches behind the damage, so these go into quarantine files.
                    let repaired = repair(Arc::clone(fs), folder.path(), Repair::MoveCorruptSuffix);
                    tolerate_failed_rescue(repaired.map(drop))?;
                }
                // The leader sends the missing batches.
                open_log(settings, fs, options, inputs.clone())?
            }
            opened => opened?,
        };
        let hard_state = load_hard_state(&hard_state_file, &folder)?;
        let membership = load_membership(&membership_file, &recovered, &folder)?;
        let forced_membership = forced_file.load()?;
        let forced_membership =
            forced_membership.map(|bytes| decode_membership(&bytes, &folder, "adopted")).transpose()?;
        let (marker, mut transfer) = TransferMarker::open(marker_file).map_err(|error| {
            StartError::Folder { path: folder.path().join("refill"), problem: error.to_string() }
        })?;
        let store = SnapshotStore::open(Arc::clone(fs), folder.path(), settings.group)?;
        let snapshots = Snapshots::open(store, settings.snapshot_every, &recovered)?;
        let mut disk = Self {
            folder,
            log,
            transfers: Transfers::default(),
            recovered,
            snapshots,
            loaded: LoadedState::empty(identity),
            marker,
            membership_file,
            membership,
            forced_file,
            forced_membership,
            hard_state_file,
            hard_state,
            integrity_file,
            integrity,
        };
        disk.abandon_if_begun(&mut transfer)?;
        disk.load_state(identity, transfer)?;
        if disk.recovered.incomplete {
            data_loss::record_incomplete_log(&mut disk)?;
        }
        data_loss::apply_acceptance(&mut disk, &**fs)?;
        Ok(disk)
    }

    /// Resets the log if an unfinished transfer has written to it; the leader then starts another one. If the log is
    /// still the old one, the transfer stays in `unfinished`.
    fn abandon_if_begun(&mut self, unfinished: &mut Option<UnfinishedTransfer>) -> Result<(), StartError> {
        let (is_empty, base) = (self.recovered.last == EntryId::ZERO, self.recovered.base.last);
        let has_begun = |transfer: &mut UnfinishedTransfer| is_empty || transfer.log_base.last == base;
        let Some(transfer) = unfinished.take_if(has_begun) else { return Ok(()) };
        // A plain reset leaves a marker without a base. Its old log has snapshots, which an unfinished transfer lacks.
        let is_old_log = transfer.log_base.last == EntryId::ZERO && self.snapshots.newest_index().is_some();
        self.abandon_transfer(transfer, is_old_log)
    }

    /// Resets the log of an unfinished transfer. The loss was recorded before the transfer was, unless the log was
    /// empty then. If no loss is recorded, the log may hold acknowledged entries, so the loss is recorded now.
    fn abandon_transfer(&mut self, transfer: UnfinishedTransfer, is_old_log: bool) -> Result<(), StartError> {
        tracing::warn!("found an unfinished snapshot transfer; resetting the log and requesting another one");
        if self.integrity.caught_up && self.recovered.last != EntryId::ZERO {
            self.record_lost_log()?;
        }
        self.membership = transfer.membership;
        let membership = self.membership.as_ref().filter(|_| is_old_log);
        let quarantine_after = membership.and_then(|membership| self.only_copy_after(membership));
        // Entries that the leader's log once had need no quarantine, which might not fit on the disk.
        let shared = self.recovered.extent().shared_with(&transfer.log_base.history());
        self.reset_log(quarantine_after.map(|after| after.max(shared.unwrap_or(after))));
        Ok(())
    }

    /// Must run before a log is reset that may hold acknowledged entries. The log may also be the only proof of the
    /// highest epoch that this replica voted for, so that is stored, too.
    fn record_lost_log(&mut self) -> Result<(), StartError> {
        self.hard_state.voted_epoch = self.hard_state.voted_epoch.max(self.recovered.last.epoch);
        self.hard_state_file.store(&self.hard_state.encode())?;
        self.integrity = data_loss::record_loss(&mut self.integrity_file, self.integrity)?;
        Ok(())
    }

    /// Loads the newest snapshot that matches the log, so that only the rest of the log is applied again.
    ///
    /// With an unfinished `transfer` that has not reset the log yet, the log is used and the transfer forgotten: a
    /// later restart must not reset a log that holds newly acknowledged entries. The leader offers the snapshot again
    /// if it is still needed. Without a matching snapshot, the log is reset. Its tail may still have been waiting for
    /// space in quarantine.
    fn load_state(
        &mut self,
        of: ReplicaIdentity,
        transfer: Option<UnfinishedTransfer>,
    ) -> Result<(), StartError> {
        let first = self.recovered.base.last.index.next();
        self.loaded = match self.snapshots.load(self.recovered.last.index, first, of) {
            Ok(loaded) => {
                if transfer.is_some() {
                    self.marker.clear()?;
                }
                loaded
            }
            Err(error) => {
                match transfer {
                    Some(transfer) => self.abandon_transfer(transfer, true)?,
                    None => self.discard_log(&error)?,
                }
                LoadedState::empty(of)
            }
        };
        tracing::info!(through = %self.loaded.applied, "state loaded");
        Ok(())
    }

    /// Resets a log that a leader has truncated below its oldest snapshot. Such a log is useless, and that leader has
    /// everything. If the snapshots are damaged or gone instead, it is unknown whether another replica has the state,
    /// so the start fails and an operator has to decide.
    fn discard_log(&mut self, error: &MissingSnapshot) -> Result<(), StartError> {
        let others = self.membership.clone().filter(|membership| membership.members().len() > 1);
        let Some(membership) = others.filter(|_| self.snapshots.log_was_truncated()) else {
            let (path, problem) = (self.folder.path().to_owned(), error.to_string());
            return Err(StartError::Folder { path, problem });
        };
        tracing::warn!(%error, "log truncated below its oldest snapshot; resetting it and requesting a snapshot");
        self.record_lost_log()?;
        let quarantine_after = self.only_copy_after(&membership);
        self.marker
            .set(&UnfinishedTransfer { log_base: LogBase::default(), membership: Some(membership) })?;
        self.reset_log(quarantine_after);
        Ok(())
    }

    /// Where quarantine has to begin before a reset. With a write quorum of one, no other replica may have this log.
    fn only_copy_after(&self, membership: &Membership) -> Option<LogIndex> {
        membership.one_copy_commits().then_some(self.recovered.base.last.index)
    }

    fn reset_log(&mut self, quarantine_after: Option<LogIndex>) {
        self.transfers.reset_log(&self.log, LogBase::default(), quarantine_after);
        self.snapshots.discard();
        let recovered = &mut self.recovered;
        recovered.base = LogBase::default();
        (recovered.last, recovered.end) = (EntryId::ZERO, LogPosition(0));
        recovered.epochs.clear();
        recovered.memberships.clear();
    }

    /// The memberships in the log, with their indexes. None of them counts if `known` is newer, because then the log
    /// has lost its tail.
    pub(crate) fn memberships(&self, known: &Membership) -> Vec<(LogIndex, Membership)> {
        let decode = |batch: &Batch| Some((batch.index(), Membership::decode(&batch.record(0)?).ok()?));
        let in_log: Vec<_> = self.recovered.memberships.iter().filter_map(decode).collect();
        let is_newest = in_log.last().is_some_and(|(_, last)| last.version() >= known.version());
        if is_newest { in_log } else { Vec::new() }
    }
}

/// Accepts that intact batches could not be copied into quarantine files. They stay where they are, and the next start
/// tries again, perhaps with more space.
fn tolerate_failed_rescue(rescued: Result<(), OpenError>) -> Result<(), OpenError> {
    match rescued {
        Err(error @ OpenError::Rescue(_)) => {
            tracing::warn!(%error, "cannot quarantine intact batches now; the next start tries again");
            Ok(())
        }
        rescued => rescued,
    }
}

fn log_options(settings: &Settings, folder: &DataFolder) -> LogOptions {
    LogOptions {
        directory: folder.path().to_owned(),
        group: settings.group,
        segment_bytes: settings.segment_bytes,
        flush: settings.flush,
        cache_bytes: settings.cache_bytes,
    }
}

fn open_log(
    settings: &Settings,
    fs: &Arc<dyn FileSystem>,
    options: LogOptions,
    inputs: Inputs,
) -> Result<(Log, Recovered), OpenError> {
    let events = move |event| drop(inputs.send(Input::Log(event)));
    let (log, recovered) = (settings.open_log)(Arc::clone(fs), options, Box::new(events))?;
    if let Some(torn) = &recovered.torn_tail {
        tracing::warn!(
            segment = %torn.segment.display(), offset = torn.offset, bytes = torn.bytes, damage = %torn.what,
            "truncated a torn tail of the log, which never became durable"
        );
    }
    tracing::info!(
        last = %recovered.last,
        end = %recovered.end,
        clean = recovered.clean,
        incomplete = recovered.incomplete,
        stopped = recovered.stopped.as_ref().map(|stopped| &*stopped.what),
        "log opened"
    );
    Ok((log, recovered))
}

fn load_hard_state(file: &StateFile, folder: &DataFolder) -> Result<HardState, StartError> {
    let Some(bytes) = file.load()? else { return Ok(HardState::default()) };
    HardState::decode(&bytes)
        .map_err(|source| StartError::HardState { path: folder.path().join("granted"), source })
}

fn load_integrity(file: &StateFile, folder: &DataFolder) -> Result<LogIntegrity, StartError> {
    let Some(bytes) = file.load()? else { return Ok(LogIntegrity::default()) };
    LogIntegrity::decode(&bytes)
        .map_err(|source| StartError::LogIntegrity { path: folder.path().join("standing"), source })
}

/// The latest membership: usually the last one in the log, but the one in `file` if the log has none, or has lost its
/// tail and only holds older ones.
fn load_membership(
    file: &StateFile,
    recovered: &Recovered,
    folder: &DataFolder,
) -> Result<Option<Membership>, StartError> {
    let decode = |bytes: &[u8]| decode_membership(bytes, folder, "membership");
    let from_log = recovered.memberships.last().and_then(|batch| batch.record(0));
    let from_log = from_log.map(|record| decode(&record)).transpose()?;
    let from_file = file.load()?.map(|bytes| decode(&bytes)).transpose()?;
    let is_newer = |membership: &Membership| match &from_log {
        Some(from_log) => recovered.incomplete && membership.version() > from_log.version(),
        None => true,
    };
    Ok(from_file.filter(is_newer).or(from_log))
}

/// Whether the stored membership is of this replica alone.
fn is_alone(file: &StateFile, folder: &DataFolder) -> Result<bool, StartError> {
    let Some(bytes) = file.load()? else { return Ok(false) };
    Ok(decode_membership(&bytes, folder, "membership")?.members().len() == 1)
}

fn decode_membership(bytes: &[u8], folder: &DataFolder, file: &str) -> Result<Membership, StartError> {
    let damaged = |source| StartError::Membership { path: folder.path().join(file), source };
    Membership::decode(bytes).map_err(damaged)
}
