//! The cache for tools, shared by all checkouts. An entry is a directory, and is used only once it is complete.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};

/// The file that marks an entry as complete.
const READY: &str = "ready";

/// The directory of the cache.
///
/// # Errors
/// If neither `MAINSTAY_CACHE` nor `HOME` is set.
pub fn cache_folder() -> Result<PathBuf> {
    if let Some(folder) = env::var_os("MAINSTAY_CACHE") {
        return Ok(PathBuf::from(folder).join("tools"));
    }
    let base = env::var_os("XDG_CACHE_HOME")
        .map(PathBuf::from)
        .or_else(|| env::var_os("HOME").map(|home| PathBuf::from(home).join(".cache")))
        .context("neither MAINSTAY_CACHE nor HOME is set: there is no place to keep built tools")?;
    Ok(base.join("mainstay/tools"))
}

/// Returns the directory of the entry `name`. If the entry is missing, `fill` gets the empty directory first.
///
/// # Errors
/// If `fill` fails. The next call then starts again.
pub fn ensure(name: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    ensure_in(&cache_folder()?, name, fill)
}

fn ensure_in(cache: &Path, name: &str, fill: impl FnOnce(&Path) -> Result<()>) -> Result<PathBuf> {
    let directory = cache.join(name);
    fs::create_dir_all(cache).with_context(|| format!("create {}", cache.display()))?;
    // Another run may fill the same entry at this time.
    let lock_path = cache.join(format!("{name}.lock"));
    let lock = File::create(&lock_path).with_context(|| format!("create {}", lock_path.display()))?;
    lock.lock().with_context(|| format!("lock {}", lock_path.display()))?;
    if !directory.join(READY).exists() {
        if directory.exists() {
            fs::remove_dir_all(&directory).with_context(|| format!("remove {}", directory.display()))?;
        }
        fs::create_dir(&directory).with_context(|| format!("create {}", directory.display()))?;
        fill(&directory)?;
        File::create(directory.join(READY)).with_context(|| format!("complete {}", directory.display()))?;
    }
    Ok(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_filled_again_after_a_failure_and_never_after_a_success() {
        let cache = tempfile::tempdir().unwrap();
        let interrupted = |directory: &Path| {
            fs::write(directory.join("half"), "")?;
            anyhow::bail!("interrupted")
        };
        assert!(ensure_in(cache.path(), "tool", interrupted).is_err());
        let directory = ensure_in(cache.path(), "tool", |_| Ok(())).unwrap();
        assert!(!directory.join("half").exists());
        assert_eq!(ensure_in(cache.path(), "tool", interrupted).unwrap(), directory);
    }
}
