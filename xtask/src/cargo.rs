//! Starts cargo as a person would.

use std::process::Command;

use crate::e2e;

/// Selects the whole workspace with the features that the tests need. Every command that builds tests uses it, so
/// everything is compiled once. The programs contain all planted bugs; an environment variable activates one.
pub(crate) const WORKSPACE: [&str; 4] =
    ["--workspace", "--locked", "--features", "mainstay-planted/enabled,mainstay-broker/opentelemetry"];

/// The cargo that started this program, in the root directory of the repository.
pub(crate) fn cargo() -> Command {
    let mut cargo = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    cargo.current_dir(e2e::repository());
    // Some build scripts read the variables about this package. Half of the workspace would be compiled again whenever
    // they change.
    for (name, _) in std::env::vars_os() {
        let of_package = name
            .to_str()
            .is_some_and(|name| ["CARGO_PKG_", "CARGO_MANIFEST_"].iter().any(|part| name.starts_with(part)));
        if of_package {
            cargo.env_remove(&name);
        }
    }
    cargo
}
