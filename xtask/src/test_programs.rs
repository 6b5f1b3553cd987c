//! Builds test programs of the workspace, and finds their paths in cargo's messages.

use std::io::{BufRead, BufReader};
use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::cargo::{WORKSPACE, cargo};

/// A program that cargo has built.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Program {
    pub(crate) package: String,
    pub(crate) target: String,
    /// Whether it is a test program. Otherwise it is the binary itself.
    pub(crate) is_test: bool,
    pub(crate) path: PathBuf,
}

/// Builds all tests, and the broker and the fault scenarios with the same features.
pub(crate) fn build_all() -> Result<Vec<Program>> {
    let mut child = cargo()
        .args(["build", "--message-format", "json-render-diagnostics"])
        .args(WORKSPACE)
        .args(["--tests", "--bin", "mainstay-broker", "--bin", "mainstay-faults"])
        .stdout(Stdio::piped())
        .spawn()
        .context("start cargo")?;
    let stdout = child.stdout.take().context("no stdout")?;
    let mut programs = Vec::new();
    for line in BufReader::new(stdout).lines() {
        programs.extend(program(&line.context("read cargo's messages")?));
    }
    ensure!(child.wait()?.success(), "the tests do not compile");
    Ok(programs)
}

/// The broker of the tests. Unlike the optimised one, it is linked dynamically.
pub(crate) fn broker() -> Result<PathBuf> {
    let broker =
        build_all()?.into_iter().find(|program| program.target == "mainstay-broker" && !program.is_test);
    Ok(broker.context("cargo built no broker")?.path)
}

/// The fields we need from a line of `cargo --message-format=json`.
#[derive(Debug, Deserialize)]
struct Artifact {
    package_id: String,
    target: ArtifactTarget,
    profile: ArtifactProfile,
    executable: Option<PathBuf>,
}

#[derive(Debug, Deserialize)]
struct ArtifactTarget {
    name: String,
}

#[derive(Debug, Deserialize)]
struct ArtifactProfile {
    test: bool,
}

/// The program that a line of `cargo --message-format=json` announces, if any.
pub(crate) fn program(line: &str) -> Option<Program> {
    // Messages of other kinds have other fields.
    let artifact: Artifact = serde_json::from_str(line).ok()?;
    Some(Program {
        package: package_name(&artifact.package_id)?.to_owned(),
        target: artifact.target.name,
        is_test: artifact.profile.test,
        path: artifact.executable?,
    })
}

/// The package name in `path+file:///work/broker/storage#mainstay-storage@0.1.0` or `path+file:///work/xtask#0.1.0`.
fn package_name(id: &str) -> Option<&str> {
    let (folder, name) = id.rsplit_once('#')?;
    match name.split_once('@') {
        Some((name, _)) => Some(name),
        None => folder.rsplit('/').next(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn programs_are_recognised() {
        let line = |executable: &str| {
            format!(
                r#"{{"reason":"compiler-artifact","package_id":"path+file:///w/broker/storage#mainstay-storage@0.1.0",
                "manifest_path":"/w/broker/storage/Cargo.toml","target":{{"kind":["test"],"name":"storage"}},
                "profile":{{"test":true}},"executable":{executable}}}"#
            )
        };
        let found = program(&line(r#""/w/target/debug/deps/storage-1""#)).unwrap();
        assert_eq!((found.package.as_str(), found.target.as_str()), ("mainstay-storage", "storage"));
        assert!(found.is_test);
        assert_eq!(program(&line("null")), None);
        assert_eq!(program(r#"{"reason":"build-finished","success":true}"#), None);
    }

    #[test]
    fn packages_named_as_their_folder_have_short_ids() {
        assert_eq!(package_name("path+file:///w/xtask#0.1.0"), Some("xtask"));
        assert_eq!(package_name("path+file:///w/crds#mainstay-crds@0.1.0"), Some("mainstay-crds"));
    }
}
