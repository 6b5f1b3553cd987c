//! Checks that releases contain no planted bugs.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use mainstay_planted::{Fault, VARIABLE};

use crate::cargo::cargo;
use crate::process::THIS_PROGRAM;

/// Checks that a release build with planted bugs does not compile.
pub(super) fn refuses_planted_bugs() -> Result<()> {
    let output = cargo()
        .args([
            "check",
            "--quiet",
            "--locked",
            "--release",
            "--package",
            "mainstay-planted",
            "--features",
            "enabled",
        ])
        .output()
        .context("start cargo")?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(!output.status.success(), "a release build with planted bugs compiles");
    ensure!(
        said.contains("must not contain planted bugs"),
        "the release does not compile, but for another reason: {said}"
    );
    Ok(())
}

/// Checks that these programs contain neither the name of a planted bug nor the variable that activates one.
pub(crate) fn is_clean<'a>(programs: impl IntoIterator<Item = &'a Path>) -> Result<()> {
    // This program contains all the names, so the search must find them here.
    let own = find_names(Path::new(THIS_PROGRAM))?;
    ensure!(
        names().all(|name| own.contains(name)),
        "xtask contains all names, but only these were found in it: {own:?}"
    );
    for program in programs {
        let found = find_names(program)?;
        ensure!(found.is_empty(), "{} contains planted bugs: {found:?}", program.display());
    }
    Ok(())
}

fn names() -> impl Iterator<Item = &'static str> {
    Fault::ALL.iter().map(|fault| fault.name()).chain([VARIABLE])
}

fn find_names(program: &Path) -> Result<BTreeSet<&'static str>> {
    let bytes = std::fs::read(program).with_context(|| format!("read {}", program.display()))?;
    Ok(find_names_in(&bytes))
}

fn find_names_in(bytes: &[u8]) -> BTreeSet<&'static str> {
    let mut by_first: [Vec<&'static str>; 256] = std::array::from_fn(|_| Vec::new());
    for name in names() {
        by_first[usize::from(name.as_bytes()[0])].push(name);
    }
    let mut found = BTreeSet::new();
    for (at, first) in bytes.iter().enumerate() {
        for name in &by_first[usize::from(*first)] {
            if bytes[at..].starts_with(name.as_bytes()) {
                found.insert(*name);
            }
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_with_planted_bugs_is_recognised() {
        let own = std::env::current_exe().unwrap();
        let error = is_clean([own.as_path()]).unwrap_err().to_string();
        assert!(error.contains("SkipFsync") && error.contains(VARIABLE), "{error}");
        is_clean([Path::new("/bin/sh")]).unwrap();
    }

    #[test]
    fn names_are_found_in_bytes() {
        assert_eq!(find_names_in(b"SSkipFsyncRetryFsyn").into_iter().collect::<Vec<_>>(), ["SkipFsync"]);
    }
}
