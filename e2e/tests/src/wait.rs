//! How scenarios wait. The machine may be slow or freeze for seconds, so they wait for states under one generous limit,
//! and leave bounds on time to [`mainstay_checker::timing`].

use std::time::Duration;

use anyhow::{Context, Result};
use mainstay_clusters::wait_until;

/// A wait that takes longer than this hangs. It allows for a rollout on a busy machine, for cached DNS records, and for
/// the kubelet, which updates a mounted Secret within two minutes.
pub(crate) const LIMIT: Duration = Duration::from_secs(300);

/// [`LIMIT`] as an option of kubectl and helm.
pub(crate) fn timeout_option() -> String {
    format!("--timeout={}s", LIMIT.as_secs())
}

/// Waits until `missing` returns `Ok(None)`. An error ends the wait at once.
pub(crate) fn wait_for(what: &str, missing: impl FnMut() -> Result<Option<String>>) -> Result<()> {
    wait_until(what, LIMIT, missing).map(drop)
}

/// Asks until there is an answer. Any single call may time out, or meet a group that is electing a leader.
pub(crate) fn first_answer<T>(what: &str, ask: impl FnMut() -> Result<T>) -> Result<T> {
    first_answer_within(what, LIMIT, ask)
}

/// The same with another limit.
pub(crate) fn first_answer_within<T>(
    what: &str,
    limit: Duration,
    mut ask: impl FnMut() -> Result<T>,
) -> Result<T> {
    let mut answer = None;
    wait_until(what, limit, || {
        Ok(ask().map(|found| answer = Some(found)).err().map(|error| format!("{error:#}")))
    })?;
    answer.context("no answer")
}
