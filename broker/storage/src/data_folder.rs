//! The data folder of a broker: locked against other processes, and marked with its format version.

use std::ffi::OsStr;
use std::io::{ErrorKind, IoSlice};
use std::path::{Path, PathBuf};

use mainstay_record::LogIndex;

use crate::error::{FolderError, IoContext, IoFailure};
use crate::fs::{FileLock, FileSystem, make_folder, read_file, remove_if_there, replace_file, sync_parent};

const FORMAT_VERSION: u32 = 1;
const FORMAT_TEXT: &str = "mainstay data folder, format ";
const FORMAT_FILE: &str = "format";
const LOCK_FILE: &str = "lock";
const ACCEPTED_LOSS_FILE: &str = "accept-data-loss";
/// Names that may exist in a folder that is not a data folder yet.
const HARMLESS: [&str; 3] = [LOCK_FILE, "format.tmp", "lost+found"];

/// A broker's data folder. It stays locked until this is dropped.
#[derive(Debug)]
pub struct DataFolder {
    path: PathBuf,
    _lock: Box<dyn FileLock>,
}

impl DataFolder {
    /// Creates the folder if necessary, locks it, and checks its format version. A folder with other content is
    /// refused.
    pub fn open(fs: &dyn FileSystem, path: impl Into<PathBuf>) -> Result<Self, FolderError> {
        let path = path.into();
        make_folder(fs, &path)?;
        let lock_path = path.join(LOCK_FILE);
        let lock = match fs.lock(&lock_path) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Err(FolderError::InUse { path }),
            result => result.during("lock", lock_path)?,
        };
        check_format(fs, &path)?;
        Ok(Self { path, _lock: lock })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Records an administrator's decision for the next start: the replica votes with its log, which ends at `last`,
    /// although it may lack acknowledged entries.
    pub fn accept_data_loss(&self, fs: &dyn FileSystem, last: LogIndex) -> Result<(), IoFailure> {
        let text = last.0.to_string();
        replace_file(fs, &self.path.join(ACCEPTED_LOSS_FILE), &[IoSlice::new(text.as_bytes())]).map(drop)
    }

    /// The end of the log that an administrator has accepted. A file with other content is no decision.
    pub fn accepted_data_loss(&self, fs: &dyn FileSystem) -> Result<Option<LogIndex>, IoFailure> {
        let text = read_file(fs, &self.path.join(ACCEPTED_LOSS_FILE))?;
        Ok(text.and_then(|text| std::str::from_utf8(&text).ok()?.parse().ok()).map(LogIndex))
    }

    /// Removes the decision durably, so that it does not cover a later loss.
    pub fn clear_accepted_data_loss(&self, fs: &dyn FileSystem) -> Result<(), IoFailure> {
        let path = self.path.join(ACCEPTED_LOSS_FILE);
        remove_if_there(fs, &path)?;
        sync_parent(fs, &path)
    }
}

fn check_format(fs: &dyn FileSystem, path: &Path) -> Result<(), FolderError> {
    let marker = path.join(FORMAT_FILE);
    let Some(text) = read_file(fs, &marker)? else {
        let names = fs.list(path).during("list", path)?;
        if names.iter().any(|name| !HARMLESS.map(OsStr::new).contains(&name.as_os_str())) {
            return Err(FolderError::NotADataFolder { path: path.to_owned() });
        }
        let text = format!("{FORMAT_TEXT}{FORMAT_VERSION}\n");
        replace_file(fs, &marker, &[IoSlice::new(text.as_bytes())])?;
        return Ok(());
    };
    let version = std::str::from_utf8(&text).ok().and_then(|text| text.strip_prefix(FORMAT_TEXT));
    match version.and_then(|version| version.trim_end().parse().ok()) {
        Some(FORMAT_VERSION) => Ok(()),
        Some(found) => {
            Err(FolderError::UnknownFormat { path: path.to_owned(), found, known: FORMAT_VERSION })
        }
        None => Err(FolderError::DamagedFormat { path: path.to_owned() }),
    }
}
