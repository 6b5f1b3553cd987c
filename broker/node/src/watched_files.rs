//! Watches files that may be replaced while the broker runs, such as mounted Secrets. They are polled.

use std::time::Duration;

use tokio_util::sync::CancellationToken;
use tracing::error;

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// Calls `check` on a blocking thread every two seconds until `stop`. Each call gets the result of the previous one.
/// `what` names the content of the files for the log.
pub async fn watch_files<State: Send + 'static>(
    what: &'static str,
    mut state: State,
    check: impl Fn(State) -> State + Clone + Send + 'static,
    stop: CancellationToken,
) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(POLL_INTERVAL) => {}
            () = stop.cancelled() => return,
        }
        let check = check.clone();
        match tokio::task::spawn_blocking(move || check(state)).await {
            Ok(next) => state = next,
            Err(error) => {
                error!(%error, "changes to the files of the {what} are no longer noticed");
                return;
            }
        }
    }
}
