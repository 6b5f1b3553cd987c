//! The ceiling of the disk: writes and fdatasyncs, one after the other, on a pre-written file.

use std::fs::OpenOptions;
use std::io::Write;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::Context;

use crate::stats::{Latencies, Stats};

/// The smallest write of a log, in bytes.
pub(crate) const SMALL_WRITE: usize = 4096;
/// The size of 64 records of 1 KiB, in bytes.
pub(crate) const GROUP_COMMIT: usize = 64 * 1024;
const FILE_BYTES: usize = 64 * 1024 * 1024;
const APPENDED_BYTES: usize = 512 * 1024 * 1024;

/// Writes and syncs `size` bytes at a time, for `duration`, in a temporary file below `directory`. One operation is one
/// write with its sync.
pub(crate) fn probe(directory: &Path, size: usize, duration: Duration) -> anyhow::Result<Stats> {
    let scratch = tempfile::tempdir_in(directory).context("--directory cannot be written")?;
    let mut file =
        OpenOptions::new().read(true).write(true).create_new(true).open(scratch.path().join("probe"))?;
    let zeros = vec![0u8; 1024 * 1024];
    for _ in 0..FILE_BYTES / zeros.len() {
        file.write_all(&zeros)?;
    }
    file.sync_all()?;
    let block = vec![0x5au8; size];
    let mut latencies = Latencies::new()?;
    let started = Instant::now();
    let mut at = 0;
    while started.elapsed() < duration {
        let before = Instant::now();
        file.write_all_at(&block, at as u64)?;
        file.sync_data()?;
        latencies.record(before.elapsed())?;
        at = (at + size) % FILE_BYTES;
    }
    Ok(latencies.stats(1, started.elapsed()))
}

/// Seconds that a million KiB take to reach the page cache of a new file, without a sync.
pub(crate) fn append_cost(directory: &Path) -> anyhow::Result<f64> {
    let mut file = tempfile::tempfile_in(directory).context("--directory cannot be written")?;
    let (block, started) = (vec![0x5au8; GROUP_COMMIT], Instant::now());
    (0..APPENDED_BYTES / GROUP_COMMIT).try_for_each(|_| file.write_all(&block))?;
    Ok(started.elapsed().as_secs_f64() * 1e6 / (APPENDED_BYTES / 1024) as f64)
}
