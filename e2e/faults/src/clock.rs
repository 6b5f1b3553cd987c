//! The wall clock of a broker, which can be set while the broker runs. libfaketime reads the offset from a file. The
//! monotonic clock is not affected. A statically linked program does not load the library.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

const FILE: &str = "clock";
const LIBRARY: &str = "faketime/libfaketimeMT.so.1";

/// The clock of a broker with its files in one folder.
#[derive(Debug)]
pub(crate) struct WallClock {
    file: PathBuf,
    library: PathBuf,
}

impl WallClock {
    /// A correct clock.
    pub(crate) fn new(folder: &Path) -> Result<Self> {
        let clock = Self { file: folder.join(FILE), library: library()? };
        clock.set(0)?;
        Ok(clock)
    }

    /// Sets the clock this many seconds ahead, or behind if negative.
    pub(crate) fn set(&self, seconds: i64) -> Result<()> {
        // The file is replaced atomically, because the broker may read it at any time.
        let fresh = self.file.with_extension("new");
        std::fs::write(&fresh, format!("{seconds:+}\n"))?;
        std::fs::rename(&fresh, &self.file).with_context(|| format!("write {}", self.file.display()))
    }

    /// Makes a program use this clock.
    pub(crate) fn apply_to(&self, command: &mut Command) {
        command
            .env("LD_PRELOAD", &self.library)
            .env("FAKETIME_TIMESTAMP_FILE", &self.file)
            .env("FAKETIME_DONT_FAKE_MONOTONIC", "1")
            .env("FAKETIME_NO_CACHE", "1");
    }
}

fn library() -> Result<PathBuf> {
    let folders = std::fs::read_dir("/usr/lib").context("search for libfaketime")?.flatten();
    let mut paths = folders.map(|folder| folder.path().join(LIBRARY));
    paths.find(|path| path.is_file()).context("libfaketime is missing; install the Debian package `faketime`")
}
