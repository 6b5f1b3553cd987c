//! Remembers which seed of a simulation showed a bug, so that the next run begins with it and ends at once.
//!
//! After a change of the code another seed may show the bug. So all usual seeds still follow. A remembered
//! seed is used only if it is one of them, so the file saves time but never decides whether a bug is caught.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::{Context, Result};
use mainstay_planted::Fault;

/// The seeds by the names of the bugs.
#[derive(Debug, Default)]
pub(super) struct Seeds(BTreeMap<String, u64>);

impl Seeds {
    /// Reads the seeds of the last run on this machine. Without them, each simulation begins with its usual seed.
    pub(super) fn load() -> Self {
        let text = path().and_then(|path| Ok(std::fs::read(path)?)).unwrap_or_default();
        Self(serde_json::from_slice(&text).unwrap_or_default())
    }

    pub(super) fn of(&self, fault: Fault) -> Option<u64> {
        self.0.get(fault.name()).copied()
    }

    /// Takes the seed from the message with which a test failed.
    pub(super) fn remember(&mut self, fault: Fault, message: &str) {
        if let Some(seed) = seed_in(message) {
            self.0.insert(fault.name().to_owned(), seed);
        }
    }

    pub(super) fn save(&self) -> Result<()> {
        let path = path()?;
        // Another run may read the file meanwhile.
        let unfinished = path.with_extension(format!("{}.new", std::process::id()));
        std::fs::write(&unfinished, serde_json::to_vec_pretty(&self.0)?)?;
        std::fs::rename(&unfinished, &path).with_context(|| format!("write {}", path.display()))
    }
}

fn path() -> Result<PathBuf> {
    let folder = mainstay_clusters::cache_folder()?;
    std::fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    Ok(folder.join("planted-bugs.json"))
}

/// The seed that the message of a failed simulation names.
pub(super) fn seed_in(message: &str) -> Option<u64> {
    let (_, after) = message.split_once("MAINSTAY_SEED=")?;
    after.split(|c: char| !c.is_ascii_digit()).next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_is_found_in_the_messages_of_simulations() {
        assert_eq!(seed_in("Async, MAINSTAY_SEED=3092: check one-serves: two serve"), Some(3092));
        assert_eq!(seed_in("assertion failed"), None);
    }
}
