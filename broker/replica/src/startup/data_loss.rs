//! Detects and records that a replica may have lost acknowledged entries. Such a replica does not vote until it has
//! caught up.
//!
//! A log itself tells whether it may be incomplete: after a machine failure with flush Async, or after a corrupt suffix
//! was moved away. That the whole log is lost shows only in the files beside it, which exist only on a node that had
//! one.

use std::path::Path;
use std::sync::Arc;

use mainstay_consensus::{LogIntegrity, Membership};
use mainstay_planted::{Fault, planted};
use mainstay_storage::{
    DataFolder, FileSystem, FolderError, LogOptions, StateError, StateFile, newest_membership,
};

use super::disk::{Disk, StartError};

const MEMBERSHIP: &str = "membership";
/// Exists on nodes that were added to their group later.
const INTEGRITY: &str = "standing";
/// Exists in every log.
const CHECKPOINT: &str = "log/mark";

/// Whether the directory belonged to a group and has lost its log. Call this, and record the loss, before the log is
/// opened: opening creates a new log, and a later start could not tell any more.
pub(super) fn log_is_lost(fs: &dyn FileSystem, folder: &DataFolder) -> bool {
    if planted(Fault::MissLostLog) {
        return false;
    }
    // If a file cannot be checked, assume a loss: recording one too many does no harm.
    let exists = |name, if_unknown| fs.exists(&folder.path().join(Path::new(name))).unwrap_or(if_unknown);
    (exists(MEMBERSHIP, true) || exists(INTEGRITY, true)) && !exists(CHECKPOINT, false)
}

/// How much of a replica's log the other replicas have.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CopiesElsewhere {
    Nothing,
    /// The other replicas may lack the tail, because a write quorum of one was enough to acknowledge it.
    AllButTail,
    All,
}

/// How much of a damaged log the other replicas have. This follows from the newest intact membership in the log, or
/// else from the group's first one.
pub(super) fn copies_elsewhere(
    fs: &Arc<dyn FileSystem>,
    options: &LogOptions,
    membership: &StateFile,
    integrity: &StateFile,
) -> CopiesElsewhere {
    let decode = |bytes: &[u8]| Membership::decode(bytes).ok();
    // Without a readable membership there may be no other replicas, so the log must stay as it is.
    let Ok(newest) = newest_membership(fs, &options.directory, options.group) else {
        return CopiesElsewhere::Nothing;
    };
    let Ok(first) = membership.load() else { return CopiesElsewhere::Nothing };
    let newest = newest.and_then(|batch| decode(&batch.record(0)?));
    match newest.or_else(|| decode(&first?)) {
        Some(membership) if membership.members().len() == 1 => CopiesElsewhere::Nothing,
        Some(membership) if one_copy_commits(&membership) => CopiesElsewhere::AllButTail,
        Some(_) => CopiesElsewhere::All,
        // A node that was added later has its membership only in the log.
        None if integrity.generation() > 0 => CopiesElsewhere::AllButTail,
        None => CopiesElsewhere::Nothing,
    }
}

/// Whether a single copy is enough to commit, or was until the change that is under way.
fn one_copy_commits(membership: &Membership) -> bool {
    let before = membership.replaces();
    membership.one_copy_commits() || before.is_some_and(|before| before.write_quorum() == 1)
}

/// Records that an incomplete log may lack acknowledged entries. A replica without others cannot catch up with anyone,
/// so it accepts the log as it is.
pub(super) fn record_incomplete_log(disk: &mut Disk) -> Result<(), StateError> {
    let alone = match &disk.membership {
        Some(membership) => membership.members().len() == 1,
        // A node that was added later has its membership only in the log.
        None => disk.integrity_file.generation() == 0,
    };
    if alone {
        tracing::warn!("log may have lost its tail, and there is no other replica");
        disk.log.set_complete();
    } else {
        disk.integrity = record_loss(&mut disk.integrity_file, disk.integrity)?;
    }
    Ok(())
}

/// Stores that this replica may have lost acknowledged entries once more.
pub(super) fn record_loss(file: &mut StateFile, integrity: LogIntegrity) -> Result<LogIntegrity, StateError> {
    let integrity = integrity.after_loss();
    file.store(&integrity.encode())?;
    tracing::warn!(
        losses = integrity.losses,
        "log may have lost acknowledged entries; not voting until it has caught up"
    );
    Ok(integrity)
}

/// Lets a recovering replica vote again if an administrator has decided so. Must run after all losses are recorded. The
/// decision counts for one start, and not for a log that has become shorter since.
pub(super) fn apply_acceptance(disk: &mut Disk, fs: &dyn FileSystem) -> Result<(), StartError> {
    let Some(accepted) = disk.folder.accepted_data_loss(fs).map_err(FolderError::Io)? else { return Ok(()) };
    let last = disk.recovered.last;
    if last.index < accepted {
        tracing::warn!(%last, %accepted, "accepted data loss ignored: the log has become shorter since");
    } else if !disk.integrity.caught_up {
        tracing::warn!(%last, "data loss accepted by an administrator; voting with this log");
        disk.integrity.caught_up = true;
        disk.integrity_file.store(&disk.integrity.encode())?;
        // The next start would trust the membership of a complete log, so a log with an outdated one stays incomplete.
        let lacks_newest = disk.membership.as_ref().is_some_and(|known| disk.memberships(known).is_empty());
        if disk.recovered.memberships.is_empty() || !lacks_newest {
            disk.log.set_complete();
        }
    }
    Ok(disk.folder.clear_accepted_data_loss(fs).map_err(FolderError::Io)?)
}
