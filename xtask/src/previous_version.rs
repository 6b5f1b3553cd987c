//! Broker and operator of earlier versions, for tests that upgrade them. They are compiled from the history of this
//! repository, once, and then stay in the tools' cache.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use mainstay_clusters::{Step, output};

use crate::cargo::cargo;
use crate::e2e;
use crate::images::{Profile, Programs};

/// The last commit with the feature level of the first release. It changes only when that level is no longer supported.
const LOWER_FEATURE_LEVEL: &str = "a2d2b0a432039047263bb100bed19dec127a6a24";
/// Names the commit of [`Version::Recent`], such as the base of a pull request.
const UPGRADE_FROM: &str = "MAINSTAY_UPGRADE_FROM";
/// Where the build profiles begin in `Cargo.toml`.
const PROFILES: &str = "[profile";
const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Version {
    /// The last change of the broker before the day (UTC) on which `HEAD` was committed. It depends only on the history,
    /// and is the same for all commits of a day, so it is rarely compiled.
    Recent,
    /// An upgrade from this version has to raise the feature level.
    LowerFeatureLevel,
}

impl Version {
    /// These programs of the version. `None` if this clone has too little history to compile them.
    ///
    /// # Errors
    /// If they do not compile.
    pub(crate) fn programs(self, names: &[&'static str]) -> Result<Option<Programs>> {
        let Some(commit) = self.commit()? else { return Ok(None) };
        let mut paths = Vec::new();
        for &name in names {
            let directory = mainstay_clusters::ensure_cached(&format!("{name}-{commit}"), |directory| {
                build(&commit, name, directory).with_context(|| format!("build {name} of commit {commit}"))
            })?;
            paths.push((name, directory.join(name)));
        }
        Ok(Some(Programs::new(paths, "previous")))
    }

    fn commit(self) -> Result<Option<String>> {
        let resolve = |name: &str| git(&["rev-parse", "--verify", &format!("{name}^{{commit}}")]);
        let named = std::env::var(UPGRADE_FROM).ok().filter(|name| !name.is_empty());
        match (self, named) {
            (Self::LowerFeatureLevel, _) => Ok(resolve(LOWER_FEATURE_LEVEL).ok()),
            (Self::Recent, Some(name)) => resolve(&name).map(Some).context(UPGRADE_FROM),
            (Self::Recent, None) => {
                // Sources from an archive have no history at all.
                let Ok(committed) = git(&["log", "-1", "--format=%ct"]) else { return Ok(None) };
                let day = committed.parse::<u64>()? / SECONDS_PER_DAY * SECONDS_PER_DAY;
                let before = format!("--min-age={}", day - 1);
                let commit = git(&["rev-list", "-1", "--first-parent", &before, "HEAD", "--", "broker"])?;
                Ok(Some(commit).filter(|commit| !commit.is_empty()))
            }
        }
    }
}

fn git(arguments: &[&str]) -> Result<String> {
    Ok(output(Command::new("git").current_dir(e2e::repository()).args(arguments))?.trim().to_owned())
}

/// Builds one program into `directory`.
fn build(commit: &str, name: &'static str, directory: &Path) -> Result<()> {
    let step = Step::start(format!("building {name} of commit {commit:.7}"), "some minutes, once");
    let sources = directory.join("sources");
    fs::create_dir(&sources).with_context(|| format!("create {}", sources.display()))?;
    git(&["archive", &format!("--output={}/sources.tar", sources.display()), commit])?;
    output(Command::new("tar").current_dir(&sources).args(["--extract", "--file", "sources.tar"]))?;
    let manifest = sources.join("Cargo.toml");
    let ours = fs::read_to_string(e2e::repository().join("Cargo.toml"))?;
    fs::write(&manifest, manifest_beside(&fs::read_to_string(&manifest)?, &ours, commit)?)?;
    output(cargo().current_dir(&sources).args(["update", "--workspace"]))?;
    let mut cargo = Profile::Quick.build_command(&[name]);
    // The build directory of this checkout has most dependencies already.
    cargo.current_dir(&sources).env("CARGO_BUILD_BUILD_DIR", e2e::repository().join("target"));
    output(cargo.args(["--target-dir", "target"]))?;
    let built = sources.join("target").join(Profile::Quick.directory()).join(name);
    fs::copy(&built, directory.join(name)).with_context(|| format!("copy {}", built.display()))?;
    fs::remove_dir_all(&sources).with_context(|| format!("remove {}", sources.display()))?;
    step.done();
    Ok(())
}

/// The manifest of an earlier version that can share our build directory. With our profiles, it uses our compiled
/// dependencies. With the commit in its version, cargo never takes its crates for ours.
fn manifest_beside(theirs: &str, ours: &str, commit: &str) -> Result<String> {
    let parts = theirs.split_once(PROFILES).zip(ours.split_once(PROFILES));
    let ((workspace, _), (_, profiles)) = parts.context("Cargo.toml has no build profiles")?;
    let (start, rest) = workspace.split_once("\nversion = \"").context("Cargo.toml has no version")?;
    ensure!(
        start.ends_with("[workspace.package]"),
        "the version is not the first key of [workspace.package]"
    );
    let (version, rest) = rest.split_once('"').context("the version does not end")?;
    Ok(format!("{start}\nversion = \"{version}-g{commit:.7}\"{rest}{PROFILES}{profiles}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_earlier_version_gets_our_profiles_and_a_version_of_its_own() {
        let theirs = "[workspace.package]\nversion = \"0.1.0\"\n[profile.old]\n";
        let manifest = manifest_beside(theirs, "[workspace]\n[profile.new]\n", "0123456789").unwrap();
        assert_eq!(manifest, "[workspace.package]\nversion = \"0.1.0-g0123456\"\n[profile.new]\n");
    }
}
