//! Broker and operator of earlier versions, for tests that upgrade them. They are compiled from the history of this
//! repository, once, and then stay in the tools' cache.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use mainstay_clusters::{Step, output, succeeds};

use crate::cargo::cargo_in_background;
use crate::images::{IMAGE_PACKAGES, Profile, Programs};
use crate::{compiled, e2e};

/// The last commit of the newest version that has landed. When another version has landed, the first change after it
/// sets this to its last commit.
pub(crate) const LAST_LANDED: &str = "2eb4ac584c08e53b65651173f6e6c5a9fc6b5fa1";
/// A version with a lower feature level, so that an upgrade from it has to raise the level.
pub(crate) const LOWER_FEATURE_LEVEL: &str = "a2d2b0a432039047263bb100bed19dec127a6a24";

/// Where the build profiles begin in `Cargo.toml`.
const PROFILES: &str = "[profile";

/// The programs of a commit. `None` if this clone has too little history to compile them. Call this after [`crate::images::build`],
/// whose dependencies it uses.
///
/// # Errors
/// If they do not compile.
pub(crate) fn programs(commit: &str) -> Result<Option<Programs>> {
    let folder = mainstay_clusters::cache_folder()?.join(format!("mainstay-{commit}"));
    let is_built = || IMAGE_PACKAGES.iter().all(|name| folder.join(name).is_file());
    let object = format!("{commit}^{{commit}}");
    if !is_built()
        && !succeeds(Command::new("git").current_dir(e2e::repository()).args(["cat-file", "-e", &object]))
    {
        return Ok(None);
    }
    fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
    // Another run may build it at this time.
    let lock_path = folder.join("lock");
    let lock = File::create(&lock_path).with_context(|| format!("create {}", lock_path.display()))?;
    lock.lock().with_context(|| format!("lock {}", lock_path.display()))?;
    if !is_built() {
        build(commit, &folder.join("sources"), &folder).context("build the previous version")?;
    }
    Ok(Some(Programs::in_folder(&folder, "previous")))
}

/// Builds the programs in the folder `sources`, which an interrupted build may have left behind, and deletes the
/// folder.
fn build(commit: &str, sources: &Path, programs: &Path) -> Result<()> {
    let step = Step::start("building the previous version", "some minutes, once for each version");
    fs::create_dir_all(sources).with_context(|| format!("create {}", sources.display()))?;
    let archive = sources.join("sources.tar");
    output(
        Command::new("git")
            .current_dir(e2e::repository())
            .args(["archive", "--output"])
            .arg(&archive)
            .arg(commit),
    )?;
    output(Command::new("tar").current_dir(sources).arg("--extract").arg("--file").arg(&archive))?;
    use_our_profiles(sources)?;
    compiled::share_dependencies(sources)?;
    let mut cargo = Profile::Quick.build_command(cargo_in_background(), &IMAGE_PACKAGES);
    output(cargo.current_dir(sources).args(["--target-dir", "target"]))?;
    let [_, folder] = Profile::Quick.folders();
    for name in IMAGE_PACKAGES {
        let built = sources.join("target").join(&folder).join(name);
        fs::rename(&built, programs.join(name)).with_context(|| format!("move {}", built.display()))?;
    }
    fs::remove_dir_all(sources).with_context(|| format!("remove {}", sources.display()))?;
    step.done();
    Ok(())
}

/// Compiled dependencies can be shared only between equal build profiles.
fn use_our_profiles(sources: &Path) -> Result<()> {
    let manifest = sources.join("Cargo.toml");
    let (theirs, ours) =
        (fs::read_to_string(&manifest)?, fs::read_to_string(e2e::repository().join("Cargo.toml"))?);
    let parts = theirs.split_once(PROFILES).zip(ours.split_once(PROFILES));
    let ((workspace, _), (_, profiles)) = parts.context("Cargo.toml has no build profiles")?;
    Ok(fs::write(manifest, [workspace, PROFILES, profiles].concat())?)
}
