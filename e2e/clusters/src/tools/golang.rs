//! Builds programs from Go modules. The cache key covers everything that a build depends on, so later runs and other
//! checkouts use the same binaries.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail};
use sha2::{Digest, Sha256};

use super::cache;
use crate::command;
use crate::progress::Step;

/// Inlining and debug information take much of the compiler's time, and a test cluster needs neither. The standard
/// library keeps its inlining, because the programs spend most of their time in it.
const COMPILER_FLAGS: [&str; 2] = ["-gcflags=all=-l -dwarf=false", "-gcflags=std=-dwarf=false"];
/// The compiler collects garbage less often while it has enough memory.
const COMPILER_MEMORY: [(&str, &str); 2] = [("GOGC", "400"), ("GOMEMLIMIT", "3GiB")];

/// A program from a Go module. Its `go.mod` and `go.sum` are in `e2e/clusters/tools/<module>`.
#[derive(Debug)]
pub(crate) struct GoProgram {
    /// The file name of the binary.
    pub name: &'static str,
    /// The folder of the module.
    pub module: &'static str,
    /// The package to build, as for `go build`.
    pub package: &'static str,
    pub link_flags: &'static str,
    /// Name and version for messages.
    pub title: &'static str,
    /// How long the first build takes.
    pub cost: &'static str,
}

impl GoProgram {
    /// Returns the path of the binary. Builds it if it is not in the cache.
    pub(crate) fn ensure(&self) -> Result<PathBuf> {
        let name = format!("{}-{}", self.name, self.key()?);
        Ok(cache::ensure(&name, |directory| self.build(&directory.join(self.name)))?.join(self.name))
    }

    fn build(&self, binary: &Path) -> Result<()> {
        let step = Step::start(
            format!("building {} from Go modules", self.title),
            &format!("{} the first time, cached afterwards in {}", self.cost, binary.display()),
        );
        let mut build = self.go();
        build
            .args(["build", "-trimpath", "-mod=readonly", "-buildvcs=false", "-ldflags"])
            .arg(format!("-s -w {}", self.link_flags))
            .args(COMPILER_FLAGS)
            .envs(COMPILER_MEMORY)
            .arg("-o")
            .arg(binary)
            .arg(self.package);
        command::output(&mut build).with_context(|| format!("build {}", self.title))?;
        step.done();
        Ok(())
    }

    fn source(&self) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("tools").join(self.module)
    }

    fn go(&self) -> Command {
        let mut go = Command::new("go");
        go.current_dir(self.source())
            // Static binaries need no C compiler.
            .env("CGO_ENABLED", "0")
            .env("GOWORK", "off")
            .env("GOFLAGS", "")
            .env_remove("GOOS")
            .env_remove("GOARCH");
        go
    }

    /// Changes with the module's files, the Go version and the build options.
    fn key(&self) -> Result<String> {
        let version = match command::output(self.go().args(["env", "GOVERSION"])) {
            Ok(version) => version,
            Err(error) if command::find("go").is_some() => return Err(error),
            Err(_) => {
                bail!("building {} needs Go 1.25 or newer, and there is no `go` on the PATH", self.title)
            }
        };
        let mut hash = Sha256::new();
        for part in [version.trim(), env::consts::ARCH, self.package, self.link_flags]
            .into_iter()
            .chain(COMPILER_FLAGS)
        {
            hash.update(part.as_bytes());
            hash.update([0]);
        }
        for file in files(&self.source())? {
            let content = fs::read(&file).with_context(|| format!("read {}", file.display()))?;
            hash.update(file.file_name().unwrap_or_default().as_encoded_bytes());
            hash.update([0]);
            hash.update(content.len().to_le_bytes());
            hash.update(content);
        }
        Ok(crate::image::hex(&hash.finalize()[..8]))
    }
}

/// All files in the folder and below, sorted.
fn files(folder: &Path) -> Result<Vec<PathBuf>> {
    let mut entries: Vec<PathBuf> = fs::read_dir(folder)
        .and_then(|entries| entries.map(|entry| entry.map(|entry| entry.path())).collect())
        .with_context(|| format!("list {}", folder.display()))?;
    entries.sort();
    let below = entries.into_iter().map(|path| if path.is_dir() { files(&path) } else { Ok(vec![path]) });
    Ok(below.collect::<Result<Vec<_>>>()?.concat())
}
