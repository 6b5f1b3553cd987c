//! Keeps inputs that libFuzzer found, for the tests: for each target, the fewest small inputs that together reach all
//! the code that small inputs reached and the seeds do not.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;

use super::{Fuzzer, create};
use crate::e2e;

/// Longer inputs are not kept.
const INPUT_BYTES: u64 = 512;
/// Limit for all inputs of a target together. The smallest are kept.
const TARGET_BYTES: usize = 6 << 10;

impl Fuzzer {
    /// Writes the inputs that are kept for a target. Returns their number and their size in bytes.
    pub(super) fn keep(&self, target: &str) -> Result<(usize, usize)> {
        let mut found = self.beyond_seeds(target)?;
        found.sort_by_key(|input| (input.len(), input.clone()));
        let mut bytes = 0;
        found.retain(|input| {
            bytes += input.len();
            bytes <= TARGET_BYTES
        });
        let file = e2e::repository().join("e2e/fuzz/tests/reached").join(target);
        if found.is_empty() {
            let _ = fs::remove_file(&file);
        } else {
            let lines: String = found.iter().map(|input| STANDARD.encode(input) + "\n").collect();
            fs::write(&file, lines).with_context(|| format!("write {}", file.display()))?;
        }
        Ok((found.len(), found.iter().map(Vec::len).sum()))
    }

    fn beyond_seeds(&self, target: &str) -> Result<Vec<Vec<u8>>> {
        let folder = self.subfolder("keep")?.join(target);
        let (seeds, small) = (folder.join("seeds"), folder.join("small"));
        let _ = fs::remove_dir_all(&folder);
        for folder in [&seeds, &small] {
            create(folder)?;
        }
        // Inputs that were kept earlier compete with the new ones.
        for path in files(&self.subfolder("seeds")?.join(target))? {
            copy(&path, if is_kept(&path) { &small } else { &seeds })?;
        }
        let begun_with = files(&seeds)?;
        for path in files(&self.subfolder("corpus")?.join(target))? {
            if path.metadata().is_ok_and(|known| known.len() <= INPUT_BYTES) {
                copy(&path, &small)?;
            }
        }
        let output = self
            .command(target)
            // Counts each edge once, however often an input passes it.
            .args(["-set_cover_merge=1", "-use_counters=0"])
            .args([&seeds, &small])
            .output()
            .context("start the fuzz target")?;
        ensure!(
            output.status.success(),
            "cannot merge the inputs of {target}: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        let added = files(&seeds)?.into_iter().filter(|path| !begun_with.contains(path));
        added.map(|path| fs::read(&path).with_context(|| format!("read {}", path.display()))).collect()
    }
}

/// Whether the input was kept earlier. The program with the fuzz targets names such files `kept-…`.
fn is_kept(path: &Path) -> bool {
    path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("kept-"))
}

fn copy(path: &Path, folder: &Path) -> Result<()> {
    let name = path.file_name().context("a file without a name")?;
    fs::copy(path, folder.join(name)).with_context(|| format!("copy {}", path.display()))?;
    Ok(())
}

fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let entries = fs::read_dir(folder).with_context(|| format!("list {}", folder.display()))?;
    entries.map(|entry| Ok(entry?.path())).collect()
}
