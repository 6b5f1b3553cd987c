//! Waiting for a state, under the one limit for hanging.
//!
//! The machine may be slow or freeze, so no scenario fails because something took long. Upper bounds are recorded with
//! [`mainstay_checker::timing`], and `cargo xtask bench pauses` judges them.

use std::time::{Duration, Instant};

use anyhow::Result;

/// A state that is not reached in this time will never be reached.
pub(crate) const HANG_LIMIT: Duration = Duration::from_secs(90);
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Repeats `attempt` until it succeeds. After [`HANG_LIMIT`], returns its last error.
pub(crate) async fn eventually<T>(what: &str, mut attempt: impl AsyncFnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt().await {
            Ok(found) => return Ok(found),
            Err(error) if began.elapsed() > HANG_LIMIT => {
                return Err(error.context(format!("timed out after {HANG_LIMIT:?} waiting for {what}")));
            }
            Err(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
