//! A cache of compiled code, shared by all checkouts of this repository.
//!
//! There is one copy, for one set of versions, build profiles and compiler. Cargo decides what it can use: a unit with
//! other features or flags has another name, and a unit with newer sources is compiled again.
//!
//! Our own units come from one checkout only, the one whose source times are in the cache. Without those times cargo
//! could treat outdated code as fresh.

mod sources;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::SystemTime;

use anyhow::{Context, Result};
use mainstay_clusters::Step;

use self::sources::Sources;
use crate::e2e;
use crate::images::Profile;

/// The names of our own packages begin with one of these.
const OWN_PREFIXES: [&str; 2] = ["mainstay", "xtask"];
/// How often the copy is reused for other versions. Then it is deleted, because old units accumulate in it.
const MAX_REUSES: u32 = 8;
/// The file with the number of reuses.
const REUSES_FILE: &str = "age";
/// The file with the times of our sources.
const SOURCES_FILE: &str = "sources.json";
/// Where cargo keeps the fingerprints of units.
const FINGERPRINTS: &str = ".fingerprint";

/// Which units are copied.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Units {
    All,
    Dependencies,
}

/// Copies compiled code into a checkout in which only this program was built. If more was built there, only
/// dependencies are copied, into the folders that have none.
pub(crate) fn restore() -> Result<()> {
    let cache = Cache::open()?;
    let mut folders = Vec::new();
    for (target, cached) in cache.folders() {
        folders.push((is_built(&target)?, target, cached));
    }
    let is_new = folders.iter().all(|(is_built, ..)| !is_built);
    let sources = cache.sources().filter(|_| is_new);
    let units = if sources.is_some() { Units::All } else { Units::Dependencies };
    for (_, target, cached) in folders.iter().filter(|(is_built, ..)| !is_built) {
        if cached.join(FINGERPRINTS).is_dir() {
            let step = Step::start(format!("copying compiled code from {}", cached.display()), "");
            discard_fingerprints(target)?;
            copy(cached, target, units)?;
            step.done();
        }
    }
    sources.map_or(Ok(()), |sources| sources.restore_times(&e2e::repository()))
}

/// Saves what this checkout has compiled, if it had to compile anything.
pub(crate) fn save() -> Result<()> {
    let cache = Cache::open()?;
    let has_new = |(target, cached): &(PathBuf, PathBuf)| -> Result<bool> {
        let before = units(cached, Units::All)?;
        let now = units(target, Units::All)?;
        Ok(now.iter().any(|(unit, made)| before.get(unit).is_none_or(|before| before < made)))
    };
    let changed = cache.folders().iter().map(has_new).collect::<Result<Vec<_>>>()?;
    if !changed.contains(&true) {
        return Ok(());
    }
    let sources = Sources::of_repository(&e2e::repository())?;
    // The whole folder is replaced at once, so the copy is never incomplete.
    let (unfinished, old) = (cache.folder.with_extension("unfinished"), cache.folder.with_extension("old"));
    for left in [&unfinished, &old] {
        remove(left)?;
    }
    for (target, cached) in cache.folders() {
        let copied = unfinished.join(cached.file_name().context("a cache folder has a name")?);
        if is_built(&target)? {
            copy(&target, &copied, Units::All)?;
        } else {
            copy(&cached, &copied, Units::Dependencies)?;
        }
    }
    fs::write(unfinished.join(SOURCES_FILE), serde_json::to_vec(&sources)?)
        .context("write the sources' times")?;
    let _ = fs::copy(cache.folder.join(REUSES_FILE), unfinished.join(REUSES_FILE));
    fs::rename(&cache.folder, &old).with_context(|| format!("move {}", cache.folder.display()))?;
    fs::rename(&unfinished, &cache.folder).with_context(|| format!("move {}", unfinished.display()))?;
    remove(&old)
}

/// Copies the dependencies that this checkout has compiled for system tests into another checkout.
pub(crate) fn share_dependencies(checkout: &Path) -> Result<()> {
    Profile::Quick.folders().iter().try_for_each(|name| {
        let folder = Path::new("target").join(name);
        copy(&e2e::repository().join(&folder), &checkout.join(&folder), Units::Dependencies)
    })
}

/// The cache folder for the current versions, build profiles and compiler. The lock keeps other checkouts out.
struct Cache {
    folder: PathBuf,
    _lock: File,
}

impl Cache {
    /// If the copy was made for other versions, it is reused, because most units are the same.
    fn open() -> Result<Self> {
        let all = mainstay_clusters::cache_folder()?.join("dependencies");
        fs::create_dir_all(&all).with_context(|| format!("create {}", all.display()))?;
        let lock_path = all.with_extension("lock");
        let lock = File::create(&lock_path).with_context(|| format!("create {}", lock_path.display()))?;
        lock.lock().with_context(|| format!("lock {}", lock_path.display()))?;
        Ok(Self { folder: folder_for(&all, &key()?)?, _lock: lock })
    }

    /// The times of the sources from which the cached units were compiled.
    fn sources(&self) -> Option<Sources> {
        let bytes = fs::read(self.folder.join(SOURCES_FILE)).ok()?;
        serde_json::from_slice(&bytes).ok()
    }

    /// Cargo's folder for each profile and platform, with the folder of its copy.
    fn folders(&self) -> [(PathBuf, PathBuf); 3] {
        let [host, platform] = Profile::Quick.folders();
        ["debug", &host, &platform].map(|name| {
            (e2e::repository().join("target").join(name), self.folder.join(name.replace('/', "-")))
        })
    }
}

/// Returns the folder `key` in `all` and deletes all others. If it does not exist, another folder of the same compiler
/// is renamed. The part of `key` before the dash stands for the compiler.
fn folder_for(all: &Path, key: &str) -> Result<PathBuf> {
    let folder = all.join(key);
    for other in fs::read_dir(all)?.flatten().filter(|other| other.path() != folder) {
        let (path, name) = (other.path(), other.file_name().to_string_lossy().into_owned());
        let reuses = fs::read_to_string(path.join(REUSES_FILE))
            .ok()
            .and_then(|reuses| reuses.parse().ok())
            .unwrap_or(0);
        let same_compiler = name.split('-').next() == key.split('-').next();
        if same_compiler && reuses < MAX_REUSES && !folder.exists() {
            fs::rename(&path, &folder).with_context(|| format!("move {}", path.display()))?;
            fs::write(folder.join(REUSES_FILE), (reuses + 1).to_string())?;
        } else {
            remove(&path)?;
        }
    }
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    Ok(folder)
}

fn key() -> Result<String> {
    let read =
        |file: &str| fs::read_to_string(e2e::repository().join(file)).with_context(|| format!("read {file}"));
    let (mut compiler, mut hash) = (DefaultHasher::new(), DefaultHasher::new());
    mainstay_clusters::output(Command::new("rustc").arg("-vV"))?.hash(&mut compiler);
    external_packages(&read("Cargo.lock")?).for_each(|package| package.hash(&mut hash));
    let manifest = read("Cargo.toml")?;
    manifest.split_once("[profile").map(|(_, profiles)| profiles).hash(&mut hash);
    Ok(format!("{:016x}-{:016x}", compiler.finish(), hash.finish()))
}

/// The packages in a `Cargo.lock` that do not belong to the workspace.
fn external_packages(lock: &str) -> impl Iterator<Item = &str> {
    lock.split("[[package]]").filter(|package| package.contains("\nsource = "))
}

/// Whether more than this program was built. All other programs of the workspace need `mainstay-proto`.
fn is_built(target: &Path) -> Result<bool> {
    Ok(fingerprints(target)?.iter().any(|name| name.starts_with("mainstay-proto-")))
}

/// Makes cargo build everything again. Some libraries contain the path in which they were compiled, so units that were
/// compiled against one copy do not fit another.
fn discard_fingerprints(target: &Path) -> Result<()> {
    remove(&target.join(FINGERPRINTS))
}

fn remove(folder: &Path) -> Result<()> {
    match fs::remove_dir_all(folder) {
        Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
            Err(error).with_context(|| format!("remove {}", folder.display()))
        }
        _ => Ok(()),
    }
}

/// The names of all units with a fingerprint, including our own.
fn fingerprints(folder: &Path) -> Result<Vec<String>> {
    let fingerprints = folder.join(FINGERPRINTS);
    if !fingerprints.is_dir() {
        return Ok(Vec::new());
    }
    let entries = fs::read_dir(&fingerprints).with_context(|| format!("list {}", fingerprints.display()))?;
    Ok(entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect())
}

/// The units in one of cargo's folders, as `NAME-HASH`, with the time when they were built.
fn units(folder: &Path, which: Units) -> Result<BTreeMap<String, SystemTime>> {
    let is_own = |name: &String| OWN_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    let bound = match which {
        Units::All => bound_to_path(folder)?,
        Units::Dependencies => BTreeSet::new(),
    };
    let mut units = BTreeMap::new();
    for name in fingerprints(folder)? {
        if is_own(&name)
            && (which == Units::Dependencies || hash_of(&name).is_some_and(|hash| bound.contains(hash)))
        {
            continue;
        }
        let fingerprints = fs::read_dir(folder.join(FINGERPRINTS).join(&name))?.flatten();
        let times = fingerprints.map(|note| note.metadata()?.modified()).collect::<Result<Vec<_>, _>>()?;
        if let Some(made) = times.into_iter().max() {
            units.insert(name, made);
        }
    }
    Ok(units)
}

/// The hash in `NAME-HASH` or `NAME-HASH.d`.
fn hash_of(name: &str) -> Option<&str> {
    name.split('.').next().and_then(|stem| stem.rsplit('-').next())
}

/// The hashes of units that contain the path of their checkout, for example to find files of the repository. They are
/// of no use to another checkout.
fn bound_to_path(folder: &Path) -> Result<BTreeSet<String>> {
    let mut bound = BTreeSet::new();
    let Ok(entries) = fs::read_dir(folder.join("deps")) else { return Ok(bound) };
    for path in entries
        .flatten()
        .map(|entry| entry.path())
        .filter(|path| path.extension().is_some_and(|end| end == "d"))
    {
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        // The compiler lists the variables that the source reads with `env!`.
        let has_path = |line: &str| {
            ["CARGO_MANIFEST_DIR", "CARGO_BIN_EXE_", "CARGO_TARGET_TMPDIR"].iter().any(|name| {
                line.strip_prefix("# env-dep:").is_some_and(|variable| variable.starts_with(name))
            })
        };
        if text.lines().any(has_path) {
            bound.extend(path.file_name().and_then(|name| hash_of(name.to_str()?)).map(str::to_owned));
        }
    }
    Ok(bound)
}

/// Copies units. Files keep their times, because cargo compares them.
fn copy(from: &Path, to: &Path, which: Units) -> Result<()> {
    let units = units(from, which)?;
    let hashes: BTreeSet<&str> = units.keys().filter_map(|unit| hash_of(unit)).collect();
    // Fingerprints come last, because cargo treats a unit with a fingerprint as complete.
    for part in ["build", "deps", FINGERPRINTS] {
        fs::create_dir_all(to.join(part)).with_context(|| format!("create {}", to.display()))?;
        let Ok(entries) = fs::read_dir(from.join(part)) else { continue };
        for entry in entries.flatten() {
            let name = entry.file_name().to_string_lossy().into_owned();
            if hash_of(&name).is_some_and(|hash| hashes.contains(hash)) {
                copy_all(&entry.path(), &to.join(part).join(&name))?;
            }
        }
    }
    Ok(())
}

fn copy_all(from: &Path, to: &Path) -> Result<()> {
    if from.is_dir() {
        fs::create_dir_all(to)?;
        return fs::read_dir(from)?
            .flatten()
            .try_for_each(|entry| copy_all(&entry.path(), &to.join(entry.file_name())));
    }
    let _ = fs::remove_file(to);
    // Compiler and linker replace libraries and programs and never write into them, so a hard link is safe.
    let is_output = from.extension().is_none_or(|end| end == "rlib" || end == "rmeta" || end == "so");
    let is_large = fs::metadata(from)?.len() > 1 << 16;
    if is_output && is_large && fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to).with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    let modified = fs::metadata(from)?.modified()?;
    Ok(File::options().write(true).open(to)?.set_modified(modified)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_reused_a_few_times_for_other_versions_with_the_same_compiler() {
        let all = tempfile::tempdir().unwrap();
        let first = folder_for(all.path(), "a-0").unwrap();
        fs::write(first.join("unit"), "x").unwrap();
        for version in 1..=MAX_REUSES {
            let folder = folder_for(all.path(), &format!("a-{version}")).unwrap();
            assert!(folder.join("unit").exists(), "version {version}");
            assert_eq!(fs::read_dir(all.path()).unwrap().count(), 1);
        }
        assert!(!folder_for(all.path(), "a-last").unwrap().join("unit").exists());
        fs::write(all.path().join("a-last/unit"), "x").unwrap();
        assert!(!folder_for(all.path(), "b-last").unwrap().join("unit").exists(), "another compiler");
    }

    #[test]
    fn packages_of_the_workspace_are_ignored() {
        let lock = "version = 4\n\n[[package]]\nname = \"ours\"\n\n[[package]]\nname = \"serde\"\nsource = \"registry\"\n";
        let found: Vec<_> = external_packages(lock).collect();
        assert!(found.len() == 1 && found[0].contains("serde"), "{found:?}");
    }

    fn write(folder: &Path, files: &[(&str, &str)]) {
        for (file, content) in files {
            let path = folder.join(file);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, content).unwrap();
        }
    }

    #[test]
    fn units_are_copied_with_their_times_except_those_with_a_path_in_them() {
        let folder = tempfile::tempdir().unwrap();
        let from = folder.path().join("from");
        write(
            &from,
            &[
                (".fingerprint/serde-0a/lib-serde", "1"),
                (".fingerprint/mainstay-broker-0b/lib-broker", "2"),
                (".fingerprint/mainstay-clusters-0c/lib-clusters", "3"),
                ("deps/libserde-0a.rlib", "4"),
                ("deps/serde-0a.d", "# env-dep:CARGO_MANIFEST_DIR=/registry/serde"),
                ("deps/libbroker-0b.rlib", "5"),
                ("deps/broker-0b.d", "# env-dep:CARGO_PKG_VERSION=1"),
                ("deps/libclusters-0c.rlib", "6"),
                ("deps/clusters-0c.d", "# env-dep:CARGO_MANIFEST_DIR=/checkout/clusters"),
                ("build/serde-0a/out/made.rs", "7"),
            ],
        );
        let old = SystemTime::UNIX_EPOCH + std::time::Duration::from_secs(1_000_000);
        File::options().write(true).open(from.join("deps/serde-0a.d")).unwrap().set_modified(old).unwrap();
        for (which, broker) in [(Units::Dependencies, None), (Units::All, Some("5"))] {
            let to = folder.path().join(format!("{which:?}"));
            copy(&from, &to, which).unwrap();
            let read = |file: &str| fs::read_to_string(to.join(file)).ok();
            assert_eq!(read("deps/libserde-0a.rlib").as_deref(), Some("4"));
            assert_eq!(read("build/serde-0a/out/made.rs").as_deref(), Some("7"));
            assert_eq!(read(".fingerprint/serde-0a/lib-serde").as_deref(), Some("1"));
            assert_eq!(fs::metadata(to.join("deps/serde-0a.d")).unwrap().modified().unwrap(), old);
            assert_eq!(read("deps/libbroker-0b.rlib").as_deref(), broker);
            assert_eq!(read("deps/libclusters-0c.rlib"), None);
        }
    }
}
