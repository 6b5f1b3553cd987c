//! Test programs that contain all planted bugs. An environment variable chooses the active one when a program starts.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};

use anyhow::{Context, Result};
use tempfile::TempDir;

use super::suites::{PROCESSES, Suite};
use crate::e2e;
use crate::test_programs::{self, Program};

const BROKER: &str = "mainstay-broker";

/// The programs of all suites.
#[derive(Debug)]
pub(super) struct Binaries {
    programs: Vec<Program>,
    /// Deleted on drop.
    folder: TempDir,
    folders: AtomicU32,
}

impl Binaries {
    /// Builds the programs that these suites need.
    pub(super) fn build(suites: &[&Suite]) -> Result<Self> {
        let mut programs = test_programs::build_all()?;
        let folder =
            TempDir::new_in(e2e::repository().join("target")).context("create a folder for programs")?;
        for program in programs.iter_mut().filter(|program| !program.is_test) {
            // A link under a name of our own, because cargo replaces the original in later builds.
            let own = folder.path().join(&program.target);
            std::fs::hard_link(&program.path, &own)
                .with_context(|| format!("link {}", program.path.display()))?;
            program.path = own;
        }
        let binaries = Self { programs, folder, folders: AtomicU32::new(0) };
        for suite in suites {
            binaries.of(suite)?;
        }
        Ok(binaries)
    }

    pub(super) fn of(&self, suite: &Suite) -> Result<&Path> {
        self.program(suite.package, suite.target(), suite.package != PROCESSES)
    }

    pub(super) fn broker(&self) -> Result<&Path> {
        self.program(BROKER, BROKER, false)
    }

    /// The path of a new folder that nothing else uses.
    pub(super) fn folder(&self) -> PathBuf {
        self.folder.path().join(self.folders.fetch_add(1, Ordering::Relaxed).to_string())
    }

    fn program(&self, package: &str, target: &str, is_test: bool) -> Result<&Path> {
        self.programs
            .iter()
            .find(|program| {
                program.package == package && program.target == target && program.is_test == is_test
            })
            .map(|program| &*program.path)
            .with_context(|| format!("cargo built no {target} of {package}"))
    }
}
