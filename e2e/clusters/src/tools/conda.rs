//! Programs that conda-forge has already compiled, for machines with `micromamba`.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;

use super::cache;
use crate::command;
use crate::progress::Step;

/// Packages that are installed together, each as `NAME=VERSION`.
#[derive(Debug)]
pub(crate) struct CondaPackages(pub &'static [&'static str]);

pub(crate) fn is_available() -> bool {
    command::find("micromamba").is_some()
}

impl CondaPackages {
    /// Returns the directory with their programs. Installs them if they are not in the cache.
    pub(crate) fn ensure(&self) -> Result<PathBuf> {
        let name = format!("conda-{}", self.0.join("-").replace('=', "-"));
        let directory = cache::ensure(&name, |directory| {
            let step = Step::start(format!("installing {} from conda-forge", self.0.join(", ")), "once");
            let downloads = directory.join("downloads");
            let mut micromamba = Command::new("micromamba");
            micromamba
                .args(["create", "--yes", "--quiet", "--override-channels", "--channel", "conda-forge"])
                .env("MAMBA_ROOT_PREFIX", &downloads)
                .env("CONDA_PKGS_DIRS", &downloads)
                .arg("--prefix")
                .arg(directory.join("environment"));
            command::output(micromamba.args(self.0))?;
            std::fs::remove_dir_all(downloads)?;
            step.done();
            Ok(())
        })?;
        Ok(directory.join("environment/bin"))
    }
}
