//! The parts that changes of topics and of consumer groups share: attributes, refusals, and lists of changes.

use std::collections::BTreeMap;

use futures::StreamExt;
use futures::future::BoxFuture;
use mainstay_remoting::response;
use mainstay_service::{Error, Reason};

use crate::exchange::{Failure, Handled, ok, reject};

/// Changes of a list that are in progress at once, so that they share writes to the log.
const CONCURRENT_CHANGES: usize = 64;

/// The attributes of a request, each with its new value or with `None` for its default. Tools write `+name` and `-name`,
/// but an export has no signs.
pub(super) fn attributes(given: &BTreeMap<String, String>) -> impl Iterator<Item = (&str, Option<&str>)> {
    given.iter().map(|(key, value)| match key.strip_prefix('-') {
        Some(name) => (name, None),
        None => (key.strip_prefix('+').unwrap_or(key), Some(value.as_str())),
    })
}

/// Refuses a setting that cannot take effect.
pub(super) fn impossible(why: impl ToString) -> Failure {
    reject(response::ILLEGAL_OPERATION, why)
}

pub(super) fn invalid(why: impl ToString) -> Failure {
    reject(response::INVALID_PARAMETER, why)
}

pub(super) fn update_failure(error: Error) -> Failure {
    if error.reason == Reason::FailedPrecondition { impossible(error) } else { error.into() }
}

/// Names the entry of a list that is refused before any entry is applied.
pub(super) fn refused_entry(name: &str, failure: &Failure) -> Failure {
    reject(failure.code(), format!("nothing was changed, because of '{name}': {failure}"))
}

/// Applies all changes of a list, whether or not others fail.
pub(super) async fn apply_all(changes: Vec<BoxFuture<'_, Result<(), Failure>>>) -> Handled {
    let count = changes.len();
    let mut results = futures::stream::iter(changes).buffered(CONCURRENT_CHANGES);
    let (mut failed, mut first) = (0, None);
    while let Some(result) = results.next().await {
        match result {
            Ok(()) => {}
            Err(Failure::NotLeader) => return Err(Failure::NotLeader),
            Err(failure) => (failed, first) = (failed + 1, first.or(Some(failure))),
        }
    }
    first.map_or_else(
        || Ok(ok().into()),
        |first| {
            let text =
                format!("{failed} of {count} entries have failed, and the others are in force: {first}");
            Err(reject(first.code(), text))
        },
    )
}
