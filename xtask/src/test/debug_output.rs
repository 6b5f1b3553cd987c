//! Finds `Debug` formatting in the messages of broker, operator and command line. Clippy's `use_debug` sees only
//! `write!` and `print!`.

use std::path::Path;

use anyhow::{Result, ensure};

/// Macros whose output only developers read.
const EXEMPT: [&str; 5] = ["debug!(", "trace!(", "assert", "panic!(", "unreachable!("];
/// A comment with these words exempts the next statement.
const MARK: &str = "is no message";

pub(super) fn check() -> Result<()> {
    let (root, mut found) = (crate::e2e::repository(), Vec::new());
    for folder in ["broker", "cli", "crds", "operator"] {
        search(&root.join(folder), &mut found)?;
    }
    ensure!(found.is_empty(), "write these with Display, because people read them:\n{}", found.join("\n"));
    Ok(())
}

fn search(path: &Path, found: &mut Vec<String>) -> Result<()> {
    if ["tests", "tests.rs", "benches", "examples", "planted"].iter().any(|name| path.ends_with(name)) {
        return Ok(());
    }
    if path.is_dir() {
        for entry in path.read_dir()? {
            search(&entry?.path(), found)?;
        }
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        let lines = debug_lines(&std::fs::read_to_string(path)?);
        found.extend(lines.iter().map(|line| format!("{}:{line}", path.display())));
    }
    Ok(())
}

/// The numbers of the lines before the tests that have `{:?}`, or a field of a log line with `?`.
fn debug_lines(source: &str) -> Vec<usize> {
    let (mut found, mut is_exempt) = (Vec::new(), false);
    for (index, line) in source.lines().take_while(|line| !line.ends_with("mod tests {")).enumerate() {
        is_exempt |= line.contains(MARK) || EXEMPT.iter().any(|name| line.contains(name));
        let is_field =
            |word: &str| word.strip_prefix('?').is_some_and(|name| name.starts_with(char::is_lowercase));
        let has_debug = line.contains(":?}") || line.contains(":#?}") || line.split([' ', '(']).any(is_field);
        if has_debug && !is_exempt && !line.trim_start().starts_with("//") {
            found.push(index + 1);
        }
        is_exempt &= !line.ends_with([';', ')']) && !line.ends_with("),");
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_messages_for_people_count() {
        let source =
            "info!(?role);\ndebug!(\n?role\n);\nformat!(\"{a:?}\", f()?);\nf()?;\nmod tests {\n{a:?}";
        assert_eq!(debug_lines(source), [1, 5]);
    }
}
